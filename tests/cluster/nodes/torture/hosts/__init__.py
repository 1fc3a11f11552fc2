"""The torture test across hosts: ``python -m tests.cluster.nodes.torture.hosts`` (``make torture-hosts``).

Reading order: fleet, faults, client, registers, verdict, run.
"""
