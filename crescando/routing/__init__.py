"""Stateful routing: which processes receive each message of the log.

Entry point: `base.Config` and `base.Multicast`.
Reading order: batch, base, broadcast, ecast, rubberband.
"""

from crescando.routing.base import Config, Multicast, Refusal

__all__ = ["Config", "Multicast", "Refusal"]
