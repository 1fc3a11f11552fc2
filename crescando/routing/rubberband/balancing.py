"""Choose ring moves that even out the row counts, for the supervisor's automatic balancing (RB13 §6.4)."""

from __future__ import annotations

from collections.abc import Mapping

from crescando.routing.control import MessageId
from crescando.routing.rubberband.config import Rubberband
from crescando.routing.rubberband.healing import planned
from crescando.routing.rubberband.messages import Reconfigure
from crescando.routing.rubberband.placement import Weights, cut, lightening, loads
from crescando.types import KeyRange, ProcessId

PARTS = 16
"""Number of sub-ranges of each key range whose rows are counted."""


class RingBalancer:
    """The supervisor's `Balancer` for a Rubberband ring."""

    def ranges(self, config: Rubberband, /) -> Mapping[ProcessId, tuple[KeyRange, ...]]:
        """Return the sub-ranges that each primary owner should count; none during a change or a failure."""
        if config.changes or config.pending or config.failed:
            return {}
        asked: dict[ProcessId, list[KeyRange]] = {}
        for arc, key_range in enumerate(config.ring.arcs):
            asked.setdefault(config.ring.owners(arc)[0], []).extend(cut(key_range, PARTS))
        return {process: tuple(parts) for process, parts in asked.items()}

    def layout(self, config: Rubberband, /) -> MessageId | None:
        """Return the layout's version. Counts taken under another version are stale."""
        return config.layout

    def move(
        self,
        config: Rubberband,
        weights: Mapping[KeyRange, tuple[int, int]],
        /,
        *,
        gain: float,
        rows_min: int,
    ) -> Reconfigure | None:
        """Return the best move, given the (rows, bytes) of each sub-range, or None.

        The fullest process must hold at least `rows_min` rows, and the move must reduce the maximum by the
        fraction `gain`.
        """
        known = Weights.of(weights)
        if config.changes or max(loads(config.ring, known).values()) < max(1, rows_min):
            return None
        best = lightening(config.ring, known, config.ring.processes, config.permits)
        if best is None or best.gain < gain:
            return None
        return planned(config, best.change)
