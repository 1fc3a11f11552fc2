"""Rebuild a cluster from its data directories, or from the rows that its storage nodes hold in memory.

Entry points: `startup.NodeStartup` and `coordinator.recover` (from memory).

Reading order: verdict, proof, startup, from_disk, coordinator, participant.
"""
