"""Split long results into pages, so that no result message is large.

The rows or groups of several reads are laid end to end, and a page is a slice of them. A read's result may
therefore continue on the next page.

A row's size depends only on its values, so whether a read exceeds its cap does not depend on the
storage layout or on the other reads in its scan.
"""

from collections.abc import Iterator, Sequence
from itertools import pairwise

import msgspec
import numpy as np

from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.columns.sort_keys import I64
from crescando.compute.expressions.values import Value

PAGE_BYTES = 8 << 20
"""The target size of a page: large enough to send efficiently, small enough not to delay other messages."""

PAGE_ROWS = 1 << 16
"""The most rows of a page of a stream. A capped read fails beyond this or `PAGE_BYTES`."""


class PageSpan(msgspec.Struct, frozen=True):
    """One page: rows ``start:stop``, which belong to reads ``first:last``.

    Attributes
    ----------
    part : int
        The number of earlier pages of its first read.
    has_more : bool
        Whether its last read continues on the next page.
    """

    start: int
    stop: int
    first: int
    last: int
    part: int
    has_more: bool


def row_sizes(values: Sequence[Value], n_rows: int) -> I64:
    """Return the bytes of each row, including its strings; all zeros if the rows certainly fit one page."""
    if fit_one_page(values, n_rows):
        return np.zeros(n_rows, np.int64)
    sizes = string_sizes(values, n_rows)
    # Use the type's width, since the stored width and the presence of a mask depend on the layout.
    sizes += sum([PHYSICAL[value.type].itemsize + 1 for value in values])
    return sizes


def string_sizes(values: Sequence[Value], n_rows: int) -> I64:
    """Return the bytes of each row's strings."""
    sizes = np.zeros(n_rows, np.int64)
    for value in values:
        if value.dictionary is not None:
            codes = np.ascontiguousarray(value.data, np.int32)
            if value.valid is not None:
                codes = np.where(value.valid, codes, np.int32(-1))
            value.dictionary.add_lengths(sizes, codes)
    return sizes


def fit_one_page(values: Sequence[Value], n_rows: int) -> bool:
    """Whether all rows certainly fit one page."""
    return sum(map(_row_bytes_max, values)) * n_rows <= PAGE_BYTES


def _row_bytes_max(value: Value) -> int:
    """Return an upper bound on the bytes of a column in one row."""
    return PHYSICAL[value.type].itemsize + 1 + (0 if value.dictionary is None else value.dictionary.longest)


def beyond_page(sizes: I64 | None, offsets: I64) -> I64:
    """Return the reads that exceed a page, given their row offsets and, if needed, each row's bytes."""
    exceeds = np.diff(offsets) > PAGE_ROWS
    if sizes is not None:
        exceeds |= np.diff(np.append(0, np.cumsum(sizes))[offsets]) > PAGE_BYTES
    return exceeds.nonzero()[0]


def paginate(sizes: I64, offsets: I64) -> Iterator[PageSpan]:
    """Split rows into pages, given the bytes of each row and the reads' offsets, from 0 to the row count."""
    n_rows, n_reads = len(sizes), len(offsets) - 1
    ends = np.cumsum(sizes)
    if n_rows == 0 or int(ends[-1]) <= PAGE_BYTES:
        yield PageSpan(0, n_rows, 0, n_reads, 0, False)
        return
    # A page ends with the row that reaches the next multiple of the page size.
    marks = np.arange(1, int(ends[-1]) // PAGE_BYTES + 1) * PAGE_BYTES
    inner = np.unique(np.searchsorted(ends, marks) + 1)
    bounds = [0, *(bound for bound in inner.tolist() if bound < n_rows), n_rows]
    begins, finishes = offsets[:-1], offsets[1:]
    for number, (start, stop) in enumerate(pairwise(bounds)):
        # A read without rows belongs to the page that covers its offset, or to the last page.
        first = int(min(np.searchsorted(finishes, start, "right"), np.searchsorted(begins, start)))
        last = n_reads if stop == n_rows else int(np.searchsorted(begins, stop))
        origin = int(begins[first])
        part = number - (int(np.searchsorted(bounds, origin, "right")) - 1) if origin < start else 0
        yield PageSpan(start, stop, first, last, part, bool(finishes[last - 1] > stop))
