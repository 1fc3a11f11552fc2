"""Uniform FIFO atomic broadcast: routers agree on one sequence of batches.

Entry point: `base.BasicBroadcast`.
Reading order: base, plugin, quorum, membership, multipaxos.
"""

from crescando.consensus.base import (
    EPOCH_SHIFT,
    NO_BALLOT,
    AtomicBroadcast,
    Ballot,
    BasicBroadcast,
    BroadcastOutput,
    ReadRounds,
    Reconfiguration,
)
from crescando.consensus.membership import Change
from crescando.consensus.multipaxos.plugin import MultiPaxos
from crescando.consensus.multipaxos.timing import PaxosTiming
from crescando.consensus.plugin import ConsensusContext, Payloads
from crescando.consensus.quorum import Membership
from crescando.process import Declaration

__all__ = [
    "EPOCH_SHIFT",
    "NO_BALLOT",
    "AtomicBroadcast",
    "Ballot",
    "BasicBroadcast",
    "BroadcastOutput",
    "Change",
    "ConsensusContext",
    "Declaration",
    "Membership",
    "MultiPaxos",
    "PaxosTiming",
    "Payloads",
    "ReadRounds",
    "Reconfiguration",
]
