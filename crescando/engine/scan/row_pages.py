"""Turn the rows of reads outside a cycle into pages. Reads with equal outputs share one, and its arrays."""

from collections.abc import Sequence
from itertools import accumulate, chain
from operator import attrgetter
from typing import Any

import numpy as np

from crescando.compute.statement.shape import Operation, column_of
from crescando.engine.base import Rows
from crescando.schema import DataType

Outputs = tuple[tuple[str, ...], tuple[DataType, ...]]
"""The names and the types of the columns."""

_HEAD, _SCOPE = attrgetter("number", "position"), attrgetter("scope")


class RowPage:
    """The reads of one sender so far, with their rows of physical values, and a bound on their size."""

    def __init__(self, outputs: Outputs) -> None:
        self._outputs, self.n_bytes = outputs, 0
        self._reads: list[Operation] = []
        self._counts: list[int] = []
        self._rows: list[tuple[Any, ...]] = []

    def add(
        self, reads: Sequence[Operation], counts: list[int], rows: list[tuple[Any, ...]], n_bytes: int
    ) -> None:
        """Add some reads, each with its number of the rows."""
        self._reads += reads
        self._counts += counts
        self._rows += rows
        self.n_bytes += n_bytes

    def finish(self) -> Rows:
        """Return the page."""
        (names, types), reads, rows, n = self._outputs, self._reads, self._rows, len(self._reads)
        columns = tuple(map(column_of, types, zip(*rows, strict=True) if rows else [()] * len(types)))
        numbers_and_positions = chain(*zip(*map(_HEAD, reads), strict=True))
        head = np.array([*numbers_and_positions, *range(n), 0, *accumulate(self._counts)], np.int64)
        return Rows(
            head[:n],
            head[n : 2 * n],
            head[2 * n : 3 * n],
            tuple(map(_SCOPE, reads)),
            head[3 * n :],
            names,
            columns,
        )
