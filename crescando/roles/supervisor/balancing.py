"""Decide when a supervisor rebalances the ring automatically; by default it never does.

At each interval the supervisor asks one replica of each key range for its size, then proposes at most one
move.

Invariants:

- Only the first supervisor in name order balances, and only while the ring is healthy and not changing.
- Sizes are discarded if the layout changed while they were collected.
- A move must shrink the largest process by a minimum fraction, so that moves do not oscillate.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Any, Protocol

from crescando.errors import SpecError
from crescando.roles.protocol.messages import SizeReply, SizeRequest
from crescando.routing.base import Config
from crescando.routing.control import Reconfigure
from crescando.types import KeyRange, ProcessId


@dataclass(frozen=True, slots=True)
class BalancingPolicy:
    """Automatic rebalancing, which moves processes on the ring to even out their data.

    Parameters
    ----------
    is_on : bool
        Whether automatic rebalancing is enabled. An administrator can rebalance in either case.
    every_s : float
        Interval between checks of the data distribution, in seconds.
    gain : float
        Minimum fraction, between 0 and 1, by which a move must shrink the largest process.
    rows_min : int
        Minimum number of rows on the largest process. Below it, the ring is not rebalanced.

    Raises
    ------
    SpecError
        If a setting is invalid.
    """

    is_on: bool = False
    every_s: float = 60.0
    gain: float = 0.2
    rows_min: int = 100_000

    def __post_init__(self) -> None:
        if not 0 < self.gain < 1:
            raise SpecError(f"balancing.gain must be a fraction between 0 and 1, not {self.gain!r}")
        if not self.every_s > 0:
            raise SpecError(f"balancing.every_s must be greater than 0, not {self.every_s!r}")
        if not self.rows_min >= 0:
            raise SpecError(f"balancing.rows_min must be at least 0, not {self.rows_min!r}")


class Balancer[D: Config](Protocol):
    """The routing-specific part of balancing, as pure functions of the Config."""

    def ranges(self, config: D, /) -> Mapping[ProcessId, tuple[KeyRange, ...]]:
        """Return the key ranges to measure on each process; none while the ring is degraded or changing."""
        ...

    def layout(self, config: D, /) -> Any:
        """Return a value that changes whenever measured sizes become invalid."""
        ...

    def move(
        self, config: D, sizes: Mapping[KeyRange, tuple[int, int]], /, *, gain: float, rows_min: int
    ) -> Reconfigure | None:
        """Return a worthwhile move, if there is one, given the (rows, bytes) of each key range."""
        ...


class Balancing[C: Config]:
    """One supervisor's balancing rounds. `proposed` counts the moves that they have found."""

    def __init__(self, me: ProcessId, balancer: Balancer[C] | None, policy: BalancingPolicy) -> None:
        self.me = me
        self.policy = policy
        self.proposed = 0
        self._balancer = balancer
        self._next_s: float | None = None
        self._request = 0
        self._layout: Any = None
        self._pending: dict[ProcessId, tuple[KeyRange, ...]] = {}
        self._sizes: dict[KeyRange, tuple[int, int]] = {}

    def poll(
        self, config: C, supers: Collection[ProcessId], now_s: float
    ) -> list[tuple[ProcessId, SizeRequest]]:
        """Begin a round if one is due, and return its size requests. Called periodically."""
        if self._balancer is None or not self.policy.is_on or not supers or min(supers) != self.me:
            self._next_s = None
            return []
        if self._next_s is None:
            self._next_s = now_s + self.policy.every_s
        if now_s < self._next_s:
            return []
        self._next_s = now_s + self.policy.every_s
        self._request += 1
        self._pending = dict(self._balancer.ranges(config))
        self._sizes = {}
        self._layout = self._balancer.layout(config)
        return [
            (process, SizeRequest(self._request, ranges)) for process, ranges in sorted(self._pending.items())
        ]

    def on_reply(self, config: C, peer: ProcessId, reply: SizeReply) -> Reconfigure | None:
        """Record a reply. After the last one of a round, return the move to propose, if any."""
        ranges = self._pending.get(peer, ())
        if reply.request != self._request or len(reply.sizes) != len(ranges) or not ranges:
            return None
        self._sizes.update(zip(ranges, reply.sizes, strict=True))
        del self._pending[peer]
        if self._pending or self._balancer is None or self._balancer.layout(config) != self._layout:
            return None
        policy = self.policy
        move = self._balancer.move(config, self._sizes, gain=policy.gain, rows_min=policy.rows_min)
        self.proposed += move is not None
        return move
