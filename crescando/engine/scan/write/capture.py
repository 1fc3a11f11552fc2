"""Record the before and after values of the rows that one batch changes, for feeds; see `engine.changes`."""

import numpy as np

from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.expressions.frame import RowSource, gather
from crescando.compute.expressions.values import Value, both_valid, concatenate, to_column
from crescando.engine.changes import CAPTURED_MAX, HAS_AFTER, HAS_BEFORE, Captured, Events
from crescando.engine.storage.table import ScanTable


class ChangeRecorder:
    """Captures row changes. A writer calls `before` and then `after` around each application of writes.

    Beyond `CAPTURED_MAX` changes, only the last log position is reported, without events, and feeds must
    resynchronize.
    """

    def __init__(self, table: ScanTable) -> None:
        self._table = table
        self._n_rows, self._position = 0, -1
        self._before: tuple[list[Value], I64] = [], np.zeros(0, np.int64)
        self._heads: list[tuple[I64, I64, I64, I64]] = []
        self._images: list[list[Value]] = []

    def before(self, source: RowSource, rows: I64, exists: Mask | bool) -> None:
        """Record the rows as they are before their writes."""
        self._n_rows += len(rows)
        if len(rows) and self._n_rows <= CAPTURED_MAX:
            existed = np.broadcast_to(exists, len(rows))
            self._before = (
                self._columns(source, rows, None if exists is True else existed),
                existed * HAS_BEFORE,
            )

    def after(
        self, source: RowSource, rows: I64, exists: bool, positions: I64, order: I64, range_indexes: I64
    ) -> None:
        """Record the same rows after the writes at `positions`, which have this `order` in the batch."""
        self._position = int(positions.max(initial=self._position))
        if len(rows) and self._n_rows <= CAPTURED_MAX:
            before, sides = self._before
            self._heads.append((positions, sides + HAS_AFTER * exists, range_indexes, order))
            self._images.append(before + self._columns(source, rows, None))

    def _columns(self, source: RowSource, rows: I64, exists: Mask | None) -> list[Value]:
        values = []
        for column in self._table.schema.columns:
            values.append(value := gather(source, column.id, rows))
            if column.id not in self._table.key_ids:
                value.valid = both_valid(value.valid, exists)
        return values

    def captured(self) -> list[Captured]:
        """Return the batch's changes, if any."""
        schema, events = self._table.schema, None
        if not self._n_rows:
            return []
        if self._n_rows <= CAPTURED_MAX:
            positions, sides, range_indexes, order = map(np.concatenate, zip(*self._heads, strict=True))
            lengths = [len(head[0]) for head in self._heads]
            columns = [to_column(concatenate(each, lengths)) for each in zip(*self._images, strict=True)]
            anchors = np.array([key_range.low for key_range in self._table.ranges], np.uint64)[range_indexes]
            events = Events.of(positions, sides, anchors, columns)
            if schema.unique_key != schema.primary_key:  # Several stored rows can have had one key.
                events = events.take(order.argsort(kind="stable"))
        return [Captured(schema.id, schema.version, self._position, events)]
