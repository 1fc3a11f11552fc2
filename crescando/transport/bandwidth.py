"""Bandwidth limits of the simulated network.

A connection transmits one piece of a message at a time, so the connections that cross a throttle share it in
turns.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field

from crescando.types import ProcessId

PIECE_S = 0.02
"""The longest time for which one piece occupies a throttle."""


@dataclass(slots=True, eq=False)
class Throttle:
    """A full-duplex link between the `nodes` of a host and `peers`, or all other nodes if that is None.

    `bytes_per_s` applies to each direction, and may change during a run. `n_bytes` counts both directions.
    """

    nodes: frozenset[str]
    bytes_per_s: float
    peers: frozenset[str] | None = None
    n_bytes: int = 0
    _busy_until_s: dict[bool, float] = field(default_factory=dict)

    def carries(self, sender: ProcessId, receiver: ProcessId) -> bool:
        """Return whether the traffic between two processes crosses this link."""
        if (sender.node in self.nodes) == (receiver.node in self.nodes):
            return False
        outside = receiver if sender.node in self.nodes else sender
        return self.peers is None or outside.node in self.peers

    def reserve(self, sender: ProcessId, n_bytes: int, now_s: float) -> float:
        """Queue a piece behind the others of its direction, and return when it will have crossed."""
        is_outbound = sender.node in self.nodes
        start_s = max(now_s, self._busy_until_s.get(is_outbound, 0.0))
        self._busy_until_s[is_outbound] = start_s + n_bytes / self.bytes_per_s
        self.n_bytes += n_bytes
        return self._busy_until_s[is_outbound]


def piece_bytes(path: Sequence[Throttle], n_left: int) -> int:
    """Return how many of a message's remaining bytes cross some throttles as one piece."""
    limits = [max(1.0, throttle.bytes_per_s * PIECE_S) for throttle in path]
    return int(min([n_left, *limits]))
