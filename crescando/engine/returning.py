"""Collect the RETURNING rows of writes in the scan engine.

Invariants:

- Each output is a plain column of the row just before or just after the write, and NULL before an insert or
  after a delete. It is never an expression, which could fail after the write was applied.
- Rejected rows return nothing.
- Rows are kept per key range, like the counts, so the replica that reports a range also reports its rows.
"""

from collections.abc import Sequence

import numpy as np

from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.expressions.frame import RowSource, gather
from crescando.compute.expressions.values import Value, concatenate, to_column
from crescando.compute.statement.shape import Column, Returned


class ReturnedRows:
    """The RETURNING rows of the writes of one shape.

    A *cell* is an integer that identifies one write in one key range.
    """

    def __init__(self, outputs: Sequence[Returned]) -> None:
        self._outputs = outputs
        self._cells: list[I64] = []
        self._parts: list[list[Value]] = []

    def outputs_from(
        self, source: RowSource, rows: I64, exists: Mask | bool, *, is_before: bool
    ) -> dict[int, Value]:
        """Return the outputs, by index, that come from the old (`is_before`) or the new version of `rows`.

        `source` must hold that version. Outputs are NULL where `exists` is false.
        """
        found = {}
        for index, output in enumerate(self._outputs):
            if output.is_before is is_before:
                value = gather(source, output.column.column, rows)
                if exists is not True:
                    present = np.broadcast_to(exists, len(rows))
                    value.valid = present if value.valid is None else value.valid & present
                found[index] = value
        return found

    def add(self, cells: I64, before: dict[int, Value], after: dict[int, Value]) -> None:
        """Add rows, given the cell of each and the two results of `outputs_from`."""
        outputs = before | after
        self._cells.append(cells)
        self._parts.append([outputs[index] for index in range(len(self._outputs))])

    def by_cell(self) -> dict[int, tuple[Column, ...]]:
        """Return the rows of each cell in no particular order."""
        if not any(map(len, self._cells)):
            return {}
        lengths = [len(cells) for cells in self._cells]
        cells = np.concatenate(self._cells)
        joined = [
            concatenate([part[index] for part in self._parts], lengths) for index in range(len(self._outputs))
        ]
        order = np.argsort(cells, kind="stable")
        ordered = cells[order]
        starts = np.append(True, ordered[1:] != ordered[:-1]).nonzero()[0]
        stops = np.append(starts[1:], len(ordered))
        joined = [value.take(order) for value in joined]
        # String columns get a dictionary per cell; other columns are sliced.
        plain = {index: to_column(value) for index, value in enumerate(joined) if value.dictionary is None}
        rows = np.arange(len(order))

        def cell(start: int, stop: int) -> tuple[Column, ...]:
            return tuple(
                plain[index].slice(start, stop) if index in plain else to_column(value.take(rows[start:stop]))
                for index, value in enumerate(joined)
            )

        return {
            int(ordered[start]): cell(start, stop)
            for start, stop in zip(starts.tolist(), stops.tolist(), strict=True)
        }
