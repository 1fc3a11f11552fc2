"""A sample of a table's live rows. With evenly spaced ones, ``id % 2 = 1`` could match none of them."""

import numpy as np

from crescando.compute.columns.sort_keys import I64
from crescando.compute.expressions.values import Value, concatenate
from crescando.engine.preparing import SAMPLE_ROWS
from crescando.engine.storage.segment import Block
from crescando.engine.storage.table import ScanTable

_GOLDEN_RATIO = (5**0.5 - 1) / 2


class ScatteredSample:
    """About `SAMPLE_ROWS` distinct rows, as a source of columns. It is valid until the table changes."""

    def __init__(self, table: ScanTable) -> None:
        self._parts: list[tuple[Block, I64]] = []
        n_stored = table.n_stored
        step = max(n_stored // SAMPLE_ROWS, 1)
        for block in table.blocks(n_stored or 1):
            numbers = np.arange(block.n_rows // step)
            rows = step * numbers + (numbers * _GOLDEN_RATIO % 1 * step).astype(np.int64)
            if (live := block.live()) is not None:
                rows = rows[live[rows]]
            if len(rows):
                self._parts.append((block, rows))
        self.n_rows = sum(len(rows) for _, rows in self._parts)

    def column(self, column_id: int) -> Value:
        """Return one column, unless there are no rows."""
        values = [block.take(column_id, rows) for block, rows in self._parts]
        return concatenate(values, [len(rows) for _, rows in self._parts])
