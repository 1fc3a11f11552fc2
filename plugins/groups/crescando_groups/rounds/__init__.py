"""Atomic multicast in rounds, to which each group contributes one *bundle* (batch) of messages."""

from crescando_groups.rounds.direct import PipelinedRounds, RoundBroadcast, Rounds
from crescando_groups.rounds.tolerant import MajorityTolerant, PipelinedTolerant, Tolerant

PROTOCOLS = (RoundBroadcast, Rounds, PipelinedRounds, Tolerant, PipelinedTolerant, MajorityTolerant)

__all__ = [
    "PROTOCOLS",
    "MajorityTolerant",
    "PipelinedRounds",
    "PipelinedTolerant",
    "RoundBroadcast",
    "Rounds",
    "Tolerant",
]
