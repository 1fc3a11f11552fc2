"""Remove the unused strings of a column in short steps, between which its table can be read and written.

A cleanup marks the strings in use, copies them to a new dictionary, and recodes each segment into a new
array. Only its last step changes the table. The marks are merely an estimate, since rows change meanwhile:
recoding copies any string that they have missed.

Each step yields its *work*, as the number of rows that could be recoded in the same time.
"""

from collections.abc import Callable, Generator, Iterable, Iterator
from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.compute.columns.dictionary import I32, Dictionary
from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.expressions.values import both_valid
from crescando.engine.storage.recoding import RecodedColumn
from crescando.engine.storage.segment import Segment

STEP_ROWS = 1 << 17
"""The rows or codes that one step reads, which takes a few milliseconds."""

STEP_BYTES = 1 << 21
"""The strings that one step copies."""

LARGE_BYTES = 1 << 22
"""A smaller dictionary can be hashed or enlarged by the write that needs it."""

PASSES_MAX = 8
"""After this many passes over the rows that have changed, the last step recodes all that remain."""

WASTE = 1 / 32
"""When memory is short, a segment or dictionary is rewritten if that frees this fraction of it."""

PINNED_WASTE = 3 / 4
"""A rebuild frees nothing while a pin retains the old dictionary. It then waits until this fraction is
unused, so that the copy is small.
"""

_BYTES_PER_ROW = 8
"""Copying this much of a string is as much work as recoding a row."""


class StringCleanup:
    """The cleanup of one column. `segments` returns all current segments that may use its dictionary.

    `is_pinned` returns whether a pin retains a dictionary, and `has_room` whether the process can hold a copy
    of some size.
    """

    def __init__(
        self,
        column_id: int,
        dictionary: Dictionary,
        segments: Callable[[], Iterable[Segment]],
        is_pinned: Callable[[Dictionary], bool] | None = None,
        has_room: Callable[[int], bool] | None = None,
    ) -> None:
        self._column_id, self._old, self._all_segments = column_id, dictionary, segments
        self._is_pinned, self._has_room = is_pinned, has_room
        self.is_postponed = False
        """Whether only a pin or a lack of memory has kept it from rebuilding the dictionary."""
        self._new = Dictionary.with_room(0, binary=dictionary.binary)
        self.n_searched = len(dictionary)
        """The number of strings at the start."""
        self._heap_bytes = len(dictionary.heap().data)
        self.used_bytes = 0
        """About the `string_bytes` of those that are in use, once they have been counted."""
        self._is_marked: Mask = np.zeros(self.n_searched, np.bool_)
        self._mapping: I32 = np.zeros(0, np.int32)
        """By old code, the new code plus one, or 0 if the string has not been copied."""
        self._columns: dict[Segment, RecodedColumn] = {}
        self._is_hashed = self.is_complete = False

    @property
    def n_bytes(self) -> int:
        """The approximate memory. Any thread may read it."""
        columns = sum(each.n_bytes for each in list(self._columns.values()))
        return self._is_marked.nbytes + self._mapping[: len(self._old)].nbytes + self._new.n_bytes + columns

    def run(self, waste: float = 0.5, *, low_memory: bool = False) -> Generator[int, None, Dictionary]:
        """Return the dictionary that the segments now need.

        It is rebuilt if more than half of its strings, or the share `waste` of its bytes, are unused.
        """
        old = self._old
        yield from self._mark()
        n_used, unused_bytes = int(np.count_nonzero(self._is_marked)), 0
        for start in range(0, self.n_searched, STEP_ROWS):
            codes = (~self._is_marked[start : start + STEP_ROWS]).nonzero()[0] + start
            unused_bytes += old.bytes_of(codes)
            yield len(codes) + min(STEP_ROWS, self.n_searched) // 8
        used_bytes = self._heap_bytes - unused_bytes
        self.used_bytes = used_bytes + 4 * n_used
        if 2 * max(1, n_used) >= self.n_searched and unused_bytes <= waste * self._heap_bytes:
            return old
        is_pinned = (
            unused_bytes <= PINNED_WASTE * self._heap_bytes and self._is_pinned and self._is_pinned(old)
        )
        # A purge has no `waste`, and must not leave any string.
        if is_pinned or (waste and self._has_room and not self._has_room(self.used_bytes)):
            self.is_postponed = True
            return old
        yield from self._copy_marked(used_bytes)
        if not low_memory and self._new.string_bytes > LARGE_BYTES:
            for _ in self._new.make_room(len(self._new) // 8, 0):
                yield STEP_ROWS
            self._is_hashed = True
        try:
            yield from self._recode()
        finally:
            for column in self._columns.values():
                column.stale.close()
        # NULL rows hold code 0, which must exist.
        return self._new if len(self._new) else Dictionary(binary=old.binary)

    def _segments(self) -> list[Segment]:
        return [each for each in self._all_segments() if self._column_id in each.data]

    def _read(self, segment: Segment, rows: I64 | slice) -> tuple[NDArray[Any], Mask | None]:
        """Return the codes of those rows that are live and not NULL, and their mask."""
        bits, alive = segment.valid.get(self._column_id), segment.alive
        is_used = both_valid(None if bits is None else bits[rows], None if alive is None else alive[rows])
        codes = segment.data[self._column_id][rows]
        return codes if is_used is None else codes[is_used], is_used

    def _mark(self) -> Iterator[int]:
        segments = self._segments()
        while segments:
            segment, start = segments.pop(), 0
            while start < segment.n_rows:
                stop = min(start + STEP_ROWS, segment.n_rows)
                codes, _ = self._read(segment, slice(start, stop))
                if codes.max(initial=0) >= self.n_searched:
                    codes = codes[codes < self.n_searched]
                self._is_marked[codes] = True
                yield stop - start
                start += STEP_ROWS

    def _marked(self) -> Iterator[I64]:
        for start in range(0, self.n_searched, STEP_ROWS):
            yield self._is_marked[start : start + STEP_ROWS].nonzero()[0] + start

    def _copy_marked(self, n_bytes: int) -> Iterator[int]:
        """Copy the marked strings in the order of their codes, so that sequential codes remain so."""
        self._new = Dictionary.with_room(n_bytes, binary=self._old.binary)
        self._mapping = np.zeros(3 * len(self._old) // 2, np.int32)  # Unwritten pages take no memory.
        for codes in self._marked():
            ends = self._old.slices(codes)[2].cumsum()
            for part in np.split(codes, np.flatnonzero(np.diff(ends // STEP_BYTES)) + 1):
                yield self._copy(part)

    def _copy(self, codes: NDArray[Any]) -> int:
        """Add distinct strings that the new dictionary lacks, and return the work."""
        new, first, n_bytes = self._new, len(self._new), self._new.string_bytes
        if self._is_hashed:
            new.intern_from(self._old, codes)
        else:
            new.append_from(self._old, codes)
        self._mapping[codes] = np.arange(first + 1, len(new) + 1)
        return (new.string_bytes - n_bytes) // _BYTES_PER_ROW

    def _recode(self) -> Iterator[int]:
        """Recode all rows, then those that have changed meanwhile, and install the columns."""
        for _ in range(PASSES_MAX):
            columns = self._current_columns()
            if sum(each.n_pending for each in columns) <= STEP_ROWS // 4:
                break
            for column in columns:
                # Rows that keep changing must not keep it from the other segments.
                for _ in range(column.n_pending // STEP_ROWS + 2):
                    if column.n_pending and not column.stale.has_moved:
                        yield self._recode_some(column)
        columns = self._current_columns()
        for column in columns:
            while column.n_pending:
                self._recode_some(column)
        for column in columns:
            column.install()

    def _current_columns(self) -> list[RecodedColumn]:
        earlier, current = dict(self._columns), {}
        for segment in self._segments():
            if segment in earlier and not earlier[segment].stale.has_moved:
                current[segment] = earlier.pop(segment)
            else:
                current[segment] = RecodedColumn(segment, self._column_id)
        for column in earlier.values():
            column.stale.close()
        self._columns = current
        return list(current.values())

    def _recode_some(self, column: RecodedColumn) -> int:
        """Recode the next pending rows of a segment, and return the work."""
        if len(self._old) > len(self._mapping):
            self._mapping = np.pad(self._mapping, (0, 5 * len(self._old) // 4 - len(self._mapping)))
        rows, work = column.take_pending(STEP_ROWS), 0
        old_codes, is_used = self._read(column.segment, rows)
        codes = self._mapping.take(old_codes)
        if not codes.all():
            work = self._copy(np.unique(old_codes[codes == 0]))
            codes = self._mapping.take(old_codes)
        codes -= 1
        if is_used is not None:
            used_codes, codes = codes, np.zeros(len(is_used), np.int32)
            codes[is_used] = used_codes
        column.store(rows, codes, is_used)
        return work + len(codes)
