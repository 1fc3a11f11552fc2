"""Uniform FIFO atomic broadcast: routers agree on one sequence of batches.

Entry point: `base.AtomicBroadcast`.
Reading order: base, quorum, membership, multipaxos.
"""

from crescando.consensus.base import AtomicBroadcast

__all__ = ["AtomicBroadcast"]
