"""The results of writes: affected and rejected row counts per key range, and RETURNING rows.

Engines produce `Written`, which stores the counts of many writes in arrays and needs a `Remark` object only
for a write that rejected or returned rows. `Written.reports` creates objects per write, so it is called last.

Invariants:

- The writes of a `Written` are in log order.
- The writes of a write batch are consecutive, distinguished by `step`, and never split between results.
"""

from collections.abc import Container, Iterator, Sequence
from itertools import groupby, pairwise
from operator import attrgetter

import msgspec
import numpy as np

from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.statement.shape import Column, Scalar, column_bytes
from crescando.types import KeyRange, Scope


class Rejection(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The smallest key that one write rejected in one key range, and the cause."""

    key: tuple[Scalar, ...]
    cause: str
    row: tuple[Scalar, ...] = ()
    """The row's values before the write, in the `atomic_writes.checked_columns`."""


class Count(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The result of one write in one key range, or in part of one."""

    key_range: KeyRange
    affected: int
    rejected: int
    rejection: Rejection | None = None
    returned: tuple[Column, ...] = ()
    """The RETURNING columns, one row per affected row; empty if there are none or too many."""
    step: int = 0
    """Index of the write within its write batch."""


class WriteReport(msgspec.Struct, frozen=True, gc=False):
    """The result of one write or write batch, with a `Count` per step and key range."""

    number: int
    position: int
    counts: tuple[Count, ...]


class Remark(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The rejected and returned rows of one write in one key range.

    `write` and `arc` index the writes and key ranges of a `Written`. The other fields are as in `Count`.
    """

    write: int
    arc: int
    rejected: int
    rejection: Rejection | None = None
    returned: tuple[Column, ...] = ()

    @property
    def returned_bytes(self) -> int:
        """Approximate memory use of the returned rows in bytes."""
        return sum(map(column_bytes, self.returned))


class Written(msgspec.Struct, frozen=True, array_like=True):
    """The results of one sender's writes, in the key ranges that the process owns and the writes touch.

    Attributes
    ----------
    number, position, step : ndarray of int64, shape (n,)
        Sequence number, log position and index within the write batch, ordered by position and step.
        The writes of a write batch share number and position.
    arcs : tuple of KeyRange
        The key ranges.
    affected : ndarray of int64, shape (n * n_ranges,)
        Rows that write i affected in range j, at ``i * n_ranges + j``.
    remarks : tuple of Remark
        Rejected and returned rows, ordered by write and range.
    """

    number: I64
    position: I64
    step: I64
    arcs: tuple[KeyRange, ...]
    affected: I64
    remarks: tuple[Remark, ...] = ()

    @classmethod
    def of(cls, number: int, position: int, counts: Sequence[Count], step: int = 0) -> Written:
        """Return the result of a single write, from its count in each key range."""
        remarks = tuple(
            Remark(0, index, count.rejected, count.rejection, count.returned)
            for index, count in enumerate(counts)
            if count.rejected or count.returned
        )
        return cls(
            np.array([number], np.int64),
            np.array([position], np.int64),
            np.array([step], np.int64),
            tuple(count.key_range for count in counts),
            np.array([count.affected for count in counts], np.int64),
            remarks,
        )

    def __len__(self) -> int:
        return len(self.number)

    @property
    def n_bytes(self) -> int:
        """Approximate memory use in bytes."""
        columns = self.number.nbytes + self.position.nbytes + self.step.nbytes + self.affected.nbytes
        return columns + sum(_REMARK_BYTES + remark.returned_bytes for remark in self.remarks)

    @property
    def begins(self) -> Mask:
        """A mask of the writes that stand alone or begin a write batch."""
        is_first = np.ones(len(self), np.bool_)
        is_first[1:] = self.number[1:] != self.number[:-1]
        return is_first

    def matrix(self) -> I64:
        """Return the affected row counts with shape (n, n_ranges)."""
        return self.affected.reshape(len(self), len(self.arcs))

    def keep(self, writes: I64 | Mask | slice) -> Written:
        """Return the selected writes, in the order of the selection."""
        number = self.number[writes]
        remarks: tuple[Remark, ...] = ()
        if self.remarks:
            new_index = np.full(len(self), -1)
            new_index[writes] = np.arange(len(number))
            moved = zip(self.remarks, new_index[[each.write for each in self.remarks]].tolist(), strict=True)
            remarks = tuple(msgspec.structs.replace(each, write=to) for each, to in moved if to >= 0)
            remarks = tuple(sorted(remarks, key=attrgetter("write", "arc")))
        affected = self.matrix()[writes].ravel()
        return Written(number, self.position[writes], self.step[writes], self.arcs, affected, remarks)

    def after(self, number: int) -> Written:
        """Return the writes with a sequence number above `number`."""
        return self.keep(slice(int(np.searchsorted(self.number, number, side="right")), None))

    def within(self, scope: Scope) -> Written:
        """Return the results for the key ranges that lie entirely within a scope."""
        return self._select_ranges(
            [index for index, key_range in enumerate(self.arcs) if _is_within(key_range, scope)]
        )

    def touching(self, scope: Scope) -> Written:
        """Return the results for the key ranges that overlap a scope."""
        return self._select_ranges(
            [index for index, key_range in enumerate(self.arcs) if _touches(key_range, scope)]
        )

    def _select_ranges(self, kept: list[int]) -> Written:
        if len(kept) == len(self.arcs):
            return self
        new_index = {old: new for new, old in enumerate(kept)}
        return msgspec.structs.replace(
            self,
            arcs=tuple(self.arcs[old] for old in kept),
            affected=self.matrix()[:, kept].ravel(),
            remarks=tuple(
                msgspec.structs.replace(remark, arc=new_index[remark.arc])
                for remark in self.remarks
                if remark.arc in new_index
            ),
        )

    def without_returned(self, writes: Container[int]) -> Written:
        """Return a copy without the RETURNING rows of the writes at these indexes."""
        remarks = tuple(
            msgspec.structs.replace(remark, returned=()) if remark.write in writes else remark
            for remark in self.remarks
        )
        return msgspec.structs.replace(self, remarks=remarks)

    def reports(self) -> Iterator[WriteReport]:
        """Yield one report per write or write batch."""
        numbers, positions = self.number.tolist(), self.position.tolist()
        if numbers and numbers[0] == numbers[-1] and len(self.arcs) == 1 and not self.remarks:
            # One write or write batch.
            each = zip(self.affected.tolist(), self.step.tolist(), strict=True)
            counts = tuple([Count(self.arcs[0], n, 0, None, (), step) for n, step in each])
            yield WriteReport(numbers[0], positions[0], counts)
            return
        per_write = self._counts()
        if len(set(numbers)) == len(numbers):
            yield from map(WriteReport, numbers, positions, per_write)
            return
        starts = self.begins.nonzero()[0].tolist()
        for start, stop in zip(starts, [*starts[1:], len(numbers)], strict=True):
            counts = tuple(count for step_counts in per_write[start:stop] for count in step_counts)
            yield WriteReport(numbers[start], positions[start], counts)

    def _counts(self) -> list[tuple[Count, ...]]:
        """Return the counts of each write; writes with equal counts share one tuple."""
        cache: dict[tuple[int, ...], tuple[Count, ...]] = {}

        def plain(row: tuple[int, ...]) -> tuple[Count, ...]:
            per_write = cache[row] = tuple(
                Count(key_range, affected, 0) for key_range, affected in zip(self.arcs, row, strict=True)
            )
            return per_write

        n_ranges = len(self.arcs)
        rows = zip(*[iter(self.affected.tolist())] * n_ranges, strict=True)
        per_write = [cache.get(row) or plain(row) for row in rows]
        if not n_ranges:
            per_write = [()] * len(self)
        for write, remarks in groupby(self.remarks, attrgetter("write")):
            by_range = {remark.arc: remark for remark in remarks}
            per_write[write] = tuple(
                _with_remark(count, by_range.get(index)) for index, count in enumerate(per_write[write])
            )
        for write in self.step.nonzero()[0].tolist():
            step = int(self.step[write])
            per_write[write] = tuple(msgspec.structs.replace(count, step=step) for count in per_write[write])
        return per_write


_REMARK_BYTES = 256
"""Approximate size of a `Remark`, excluding returned rows."""


def _with_remark(count: Count, remark: Remark | None) -> Count:
    if remark is None:
        return count
    return Count(count.key_range, count.affected, remark.rejected, remark.rejection, remark.returned)


def _is_within(key_range: KeyRange, scope: Scope) -> bool:
    return any(low <= key_range.low and key_range.high <= high for low, high in scope)


def _touches(key_range: KeyRange, scope: Scope) -> bool:
    return any(low <= key_range.high and key_range.low <= high for low, high in scope)


def join_written(parts: Sequence[Written]) -> Written:
    """Merge results that have the same key ranges into log order."""
    if len(parts) == 1:
        return parts[0]
    starts = np.cumsum([0, *map(len, parts)]).tolist()
    joined = Written(
        np.concatenate([part.number for part in parts]),
        np.concatenate([part.position for part in parts]),
        np.concatenate([part.step for part in parts]),
        parts[0].arcs,
        np.concatenate([part.affected for part in parts]),
        tuple(
            msgspec.structs.replace(remark, write=start + remark.write)
            for start, part in zip(starts, parts, strict=False)
            for remark in part.remarks
        ),
    )
    return joined.keep(np.lexsort((joined.step, joined.position)))


def split_written(written: Written, page_bytes: int) -> list[Written]:
    """Split a result into pages with about `page_bytes` of returned rows, keeping write batches whole."""
    if len(written) == 1 or not any(remark.returned for remark in written.remarks):
        return [written]
    sizes = np.zeros(len(written), np.int64)
    for remark in written.remarks:
        sizes[remark.write] += remark.returned_bytes
    begins = written.begins
    pages = (np.cumsum(sizes) - sizes) // page_bytes
    pages = pages[begins][np.cumsum(begins) - 1]
    cuts = [0, *(np.diff(pages).nonzero()[0] + 1).tolist(), len(written)]
    return [written.keep(slice(start, stop)) for start, stop in pairwise(cuts)]
