"""Find the large writes of a batch, and split the batch at them.

A row image costs tens of times as much as writing the row in place (`blocks`). The scan of a cycle therefore
counts the matches of each write, and stops as soon as one is *large*; no row has changed by then. The
operations before a large write, that write and those after it then run one after another. Where a batch is
split affects only speed, so replicas need not agree on it.
"""

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from crescando.compute.columns.sort_keys import I64, sorted_distinct
from crescando.engine.scan.match.group import ShapeGroup

LARGE_ROWS_MIN, LARGE_SHARE_MIN = 1 << 14, 1 / 128
"""A large write matches this many rows and this share of those scanned, which pays for the further scans."""

UNCOUNTED = 16
"""Small batches are not counted: a task starts at `LARGE_ROWS_MIN` matches divided by this."""

_NEARLY_LARGE = 4
"""Writes with a large one's matches divided by this are split off too, since each would stop another scan."""


class LargeWritesFound(Exception):  # noqa: N818  # A signal to split a batch, not a fault.
    """A scan has stopped at the large writes with these ascending batch `indices`."""

    def __init__(self, indices: I64) -> None:
        super().__init__()
        self.indices = indices


class MatchCounter:
    """Counts the matches of each write in one of the `n_tasks` that scan `n_scanned` rows together."""

    def __init__(self, n_scanned: int, n_tasks: int) -> None:
        self._counts: I64 = np.zeros(0, np.int64)
        self._large_rows = max(LARGE_ROWS_MIN, LARGE_SHARE_MIN * n_scanned) / n_tasks

    def add(self, operations: I64) -> None:
        """Count matches by batch index, and raise `LargeWritesFound` if there is a large write."""
        earlier, self._counts = self._counts, np.bincount(operations, minlength=len(self._counts))
        self._counts[: len(earlier)] += earlier
        if self._counts.max(initial=0) >= self._large_rows:
            raise LargeWritesFound((self._counts * _NEARLY_LARGE >= self._large_rows).nonzero()[0])


class Part(NamedTuple):
    """Consecutive operations of a batch: either one large write, or any that share a cycle."""

    groups: list[ShapeGroup]
    is_large: bool


def split(groups: Sequence[ShapeGroup], large: I64) -> list[Part]:
    """Split a batch at the writes with the ascending batch indices `large`; the parts are in log order."""
    parts: dict[int, list[ShapeGroup]] = {}
    for group in groups:
        # Part 2n + 1 is the large write n, and part 2n has the operations before it.
        numbers = large.searchsorted(group.order, "left") + large.searchsorted(group.order, "right")
        for number in sorted_distinct(numbers).tolist():
            is_inside = numbers == number
            parts.setdefault(number, []).append(group if is_inside.all() else group.keep(is_inside))
    return [Part(parts[number], number % 2 == 1) for number in sorted(parts)]
