"""Choose ring moves that even out the row counts, for the supervisor's automatic balancing (RB13 §6.4).

The supervisor has the rows of each sub-range counted. `placement.best_move` then moves one of the emptiest
processes so that it relieves the fullest; the move is proposed only if the gain is large enough.
"""

from collections.abc import Mapping
from typing import TYPE_CHECKING

from crescando.common import scopes
from crescando.common.lazy import lazy_import
from crescando.routing.control import MessageId
from crescando.routing.rubberband.config import Rubberband
from crescando.routing.rubberband.healing import plan_change
from crescando.routing.rubberband.messages import Reconfigure
from crescando.types import KeyRange, ProcessId

if TYPE_CHECKING:
    from crescando.routing.rubberband.placement import (
        RangeSizes,
        best_move,
        cut,
        measured_borders,
        rows_per_process,
    )
else:
    lazy_import(
        globals(),
        "crescando.routing.rubberband.placement",
        "RangeSizes",
        "best_move",
        "cut",
        "measured_borders",
        "rows_per_process",
    )

SUBRANGES = 16
"""Number of sub-ranges of each key range whose rows are counted."""


class RingBalancer:
    """The supervisor's `Balancer` for a Rubberband ring."""

    def ranges(self, config: Rubberband, /) -> Mapping[ProcessId, tuple[KeyRange, ...]]:
        """Return the sub-ranges that each primary owner should count; none during a change or a failure."""
        if config.changes or config.pending or config.failed:
            return {}
        by_owner: dict[ProcessId, list[KeyRange]] = {}
        for range_id, key_range in enumerate(config.ring.key_ranges):
            parts = scopes.cut(list(cut(key_range, SUBRANGES)), sorted(set(measured_borders(config.ring))))
            by_owner.setdefault(config.ring.owners(range_id)[0], []).extend(parts)
        return {process: tuple(parts) for process, parts in by_owner.items()}

    def layout(self, config: Rubberband, /) -> MessageId | None:
        """Return the layout's version. Counts taken under another version are stale."""
        return config.layout

    def move(
        self,
        config: Rubberband,
        sizes: Mapping[KeyRange, tuple[int, int]],
        /,
        *,
        gain: float,
        rows_min: int,
    ) -> Reconfigure | None:
        """Return the best move, given the (rows, bytes) of each sub-range, or None.

        The fullest process must hold at least `rows_min` rows, and the move must reduce the maximum by the
        fraction `gain`.
        """
        known = RangeSizes.of(sizes)
        if config.changes or max(rows_per_process(config.ring, known).values()) < max(1, rows_min):
            return None
        best = best_move(config.ring, known, config.ring.processes, config.permits)
        if best is None or best.gain < gain or config.crowding(best.change) > config.crowding():
            return None
        return plan_change(config, best.change)
