"""Serve a cluster process, or a whole embedded store, over the network.

Entry points: `lifecycle.run_node` and `embedded.EmbeddedServer`.

Reading order: node, lifecycle, handover, systemd, embedded.
"""
