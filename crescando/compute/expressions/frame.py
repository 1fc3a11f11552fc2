"""The input of expression evaluation: table rows paired with the parameters of operations.

A frame can hold all rows of a source with one operation's parameters, or arbitrary (row, operation) pairs.
The evaluator treats both the same way.
"""

from collections.abc import Hashable
from typing import Protocol

import numpy as np

from crescando.compute.columns.sort_keys import I64
from crescando.compute.expressions.constants import Constants
from crescando.compute.expressions.fused import Evaluator
from crescando.compute.expressions.values import Value
from crescando.compute.statement.shape import Parameter


class RowSource(Protocol):
    """Rows that can be read by column, such as a block of a segment or the results of replayed writes."""

    @property
    def n_rows(self) -> int:
        """The number of rows."""
        ...

    def column(self, column_id: int) -> Value:
        """Return one column by its catalog id."""
        ...


class GatherSource:
    """A source that can decode selected rows without decoding the whole column."""

    __slots__ = ()

    def take(self, column_id: int, rows: I64) -> Value:
        """Return the given rows of one column."""
        raise NotImplementedError


def gather(source: RowSource, column_id: int, rows: I64) -> Value:
    """Return the given rows of one column of any source."""
    return (
        source.take(column_id, rows)
        if isinstance(source, GatherSource)
        else source.column(column_id).take(rows)
    )


class Selection:
    """A subset of another source's rows. Each column is gathered on first use."""

    __slots__ = ("_columns", "_rows", "_source")

    def __init__(self, source: RowSource, rows: I64) -> None:
        self._source = source
        self._rows = rows
        self._columns: dict[int, Value] = {}

    @property
    def n_rows(self) -> int:
        """The number of rows."""
        return len(self._rows)

    def column(self, column_id: int) -> Value:
        """Return one column by its catalog id."""
        found = self._columns.get(column_id)
        if found is None:
            found = self._columns[column_id] = gather(self._source, column_id, self._rows)
        return found


class RowFrame:
    """Rows of a source, each paired with an operation.

    `rows` gives the source row of each frame row, or is None for all rows in order. `operations` gives each
    frame row's operation as an index into `constants`, or is a single index for all of them.
    """

    __slots__ = ("_columns", "constants", "evaluator", "n_rows", "operations", "results", "rows", "source")

    def __init__(
        self,
        source: RowSource,
        constants: Constants,
        rows: I64 | None,
        operations: I64 | int,
        evaluator: Evaluator,
    ) -> None:
        self.source = source
        self.constants = constants
        self.rows = rows
        self.operations = operations
        self.evaluator = evaluator
        self.n_rows = source.n_rows if rows is None else len(rows)
        self._columns: dict[int, Value] = {}
        self.results: dict[Hashable, Value] = {}
        """The latest results of functions, the most recently used last; see `repeats`."""

    def column(self, column_id: int) -> Value:
        """Return a column for the frame's rows."""
        found = self._columns.get(column_id)
        if found is None:
            if self.rows is None:
                found = self.source.column(column_id)
            else:
                found = gather(self.source, column_id, self.rows)
            self._columns[column_id] = found
        return found

    def parameter(self, parameter: Parameter) -> Value:
        """Return a parameter for the frame's rows; it has length 1 if they share one operation."""
        value = self.constants.scalar(parameter)
        if isinstance(self.operations, int):
            return value.take(np.array([self.operations]))
        return value.take(self.operations)
