"""Compact a large segment in short steps, between which it can be read and written."""

import numpy as np

from crescando.compute.columns.sort_keys import I64
from crescando.engine.storage import zones
from crescando.engine.storage.segment import Segment
from crescando.engine.storage.stale_rows import StaleRows

STEP_VALUES = 1 << 19
"""The values that one step reads, which takes a few milliseconds."""

STALE_STEPS_MAX = 4
"""A compaction begins again if the changed rows would take more steps, which limits its last one."""

PASSES_MAX = 2
"""After it has copied this many times the segment's rows, the last step catches up with all other writes."""


class Compaction:
    """Copies the live rows of `source` into the empty segment `target`, and repeats those that change.

    The target is indexed by any `key_ids`, so that no lookup has to wait for that.
    """

    def __init__(self, source: Segment, target: Segment, key_ids: tuple[int, ...]) -> None:
        self.source, self.target, self._key_ids = source, target, key_ids
        self._zones, self._column_ids = source.zones, set(source.data)
        self._stale = StaleRows(source, (*source.data, zones.DELETIONS))
        self._origins = np.empty(target.capacity, np.int32)
        """The source's row for each row of the target, ascending."""
        self._n_seen = 0
        self._n_source_rows_max = target.capacity + source.n_dead
        self._step_rows = max(STEP_VALUES // len(source.data), 1)
        self._n_steps_left = PASSES_MAX * (source.n_rows // self._step_rows + 1)

    def close(self) -> None:
        """Stop watching the source."""
        self._stale.close()

    @property
    def is_void(self) -> bool:
        """Whether the source's rows have moved, a column has been added or recoded, or much has changed."""
        source = self.source
        if source.zones is not self._zones or source.data.keys() != self._column_ids:
            return True
        is_outgrown = source.n_rows > self._n_source_rows_max
        return is_outgrown or self._stale.n_rows > STALE_STEPS_MAX * self._step_rows

    def step(self) -> bool:
        """Copy some rows. Return True if the target must now replace the source, before that changes."""
        self._n_steps_left -= 1
        if self._n_steps_left > 0 and self._n_pending > self._step_rows:
            self._advance()
            return False
        if self._key_ids and self.source.is_indexed:
            key_ids, self._key_ids = self._key_ids, ()
            self.target.index(key_ids)
            return False
        while self._n_pending:
            self._advance()
        return True

    @property
    def _n_pending(self) -> int:
        return self.source.n_rows - self._n_seen + self._stale.n_rows

    def _advance(self) -> None:
        source, target, start = self.source, self.target, self._n_seen
        if start == source.n_rows:
            self._repeat(self._stale.take(start, self._step_rows))
            return
        self._n_seen = min(start + self._step_rows, source.n_rows)
        rows = np.arange(start, self._n_seen)
        if source.alive is not None:
            rows = rows[source.alive[start : self._n_seen]]
        if len(rows):
            self._origins[target.n_rows : target.n_rows + len(rows)] = rows
            target.copy_rows(source, rows)

    def _repeat(self, stale: I64) -> None:
        """Bring the copies of some rows up to date. A row that was deleted before its turn has none."""
        source, target = self.source, self.target
        if not target.n_rows:
            return
        origins = self._origins[: target.n_rows]
        copies = origins.searchsorted(stale.astype(np.int32)).clip(max=target.n_rows - 1)
        copies = copies[origins[copies] == stale]
        if source.alive is not None:
            is_live = source.alive[origins[copies]]
            if not is_live.all():
                target.mark_deleted(copies[~is_live])
            copies = copies[is_live]
        rows = origins[copies].astype(np.int64)
        for column_id, column in source.data.items():
            bits = source.valid.get(column_id)
            target.store(column_id, copies, column[rows], None if bits is None else bits[rows])
