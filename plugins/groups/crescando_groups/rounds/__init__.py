"""Atomic multicast protocols in which groups exchange bundles of messages in rounds."""

from crescando_groups.rounds.direct import PipelinedRounds, RoundBroadcast, Rounds

PROTOCOLS = (RoundBroadcast, Rounds, PipelinedRounds)

__all__ = ["PROTOCOLS", "PipelinedRounds", "RoundBroadcast", "Rounds"]
