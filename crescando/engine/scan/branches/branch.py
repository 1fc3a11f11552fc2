"""A *branch*: the effects of one large write, computed ahead of its log position.

A write's effect on a row depends only on that row. A branch therefore needs no snapshot: it reads the live
segments between cycles, and computes a row again if another write changes it. Its commit does the same for
the last such rows, and installs the new arrays.

Invariants:

- A branch is only a cache. With or without it, a write has the same rows, counts and errors.
- Anything may happen to the table between two steps. Each step first discards the revisions that are void.
- New strings enter the table's dictionaries at once. Those keep their codes while a branch is open.
"""

from abc import ABC, abstractmethod
from collections.abc import Iterator
from functools import partial
from typing import ClassVar

import numpy as np

from crescando.compute.columns.dictionary import Dictionary
from crescando.compute.columns.sort_keys import I64
from crescando.compute.statement.shape import Shape
from crescando.engine.parallel import SERIAL, Workers
from crescando.engine.scan.branches.revisions import SegmentRevision
from crescando.engine.storage.segment import Block, Segment
from crescando.engine.storage.table import ScanTable

SCANNED_ROWS = 1 << 16
"""The rows of a segment that one step tests."""

THREADS_MAX = 4
"""The segments of one step. Part of the work holds the interpreter lock, so more only prolong a step."""

STRING_ROWS_MIN, STRING_ROWS_MAX = 16, 1 << 14
STRING_BYTES = 1 << 20
"""With strings, a step computes so many rows that it adds about this much, within those limits."""

READY_ROWS = 1 << 13
"""A branch is ready once its commit would have to compute at most this many rows."""

PASSES_MAX = 2
"""It is also ready after this many times the table's rows, since other writes may outpace it."""


class Branch(ABC):
    """Implements `engine.preparing.Branch`.

    A row of `table` becomes stale when one of the `used` columns changes. The assignments of `shape` compute
    columns of `target`, which is `table` unless the write fills a copy.
    """

    revision_type: ClassVar[type[SegmentRevision]] = SegmentRevision

    input_strings: ClassVar[int] = 0
    """The strings that a step of `_prepare_input` can add to a dictionary."""

    _workers: Workers = SERIAL
    """Runs `_compute_next` for several segments at once."""

    def __init__(self, table: ScanTable, shape: Shape, target: ScanTable, used: frozenset[int]) -> None:
        self.table, self.shape, self._target, self._used = table, shape, target, used
        self._assigned = {each.column: target.types[each.column] for each in shape.assignments}
        self._revisions: dict[Segment, SegmentRevision] = {}
        self._has_strings = shape.may_grow or any(table.types[each].is_textual for each in self._used)
        self._step_rows = STRING_ROWS_MIN if self._has_strings else SCANNED_ROWS
        self._growth: Iterator[None] | None = None
        self._n_allowed = PASSES_MAX * table.n_stored + READY_ROWS
        self.keeps_rows = self.is_open = True
        self.string_bytes = self.step_bytes = self._n_computed = 0
        table.n_branches += 1

    @property
    def _dictionaries(self) -> dict[int, Dictionary]:
        """Those of the assigned columns. A cleanup can replace them until there is a revision."""
        return {x: self._target.dictionaries[x] for x in self._assigned if x in self._target.dictionaries}

    @property
    def copies_columns(self) -> bool:
        """See `engine.preparing.Branch.copies_columns`."""
        return bool(self._assigned and self.table.relatives)

    @property
    def is_begun(self) -> bool:
        """Whether it has computed anything, and so may hold codes."""
        return bool(self._revisions)

    def close(self) -> None:
        """Free the revisions, and have the table look for the strings that no row has received."""
        if self.is_open and self.string_bytes:
            self._target.schedule_gc()
        self._release()

    def _release(self) -> None:
        if self.is_open:
            self.table.n_branches -= 1
            self.table.request_upkeep()
        self._discard_revisions()
        self._growth, self.is_open = None, False

    def _discard_revisions(self) -> None:
        for revision in self._revisions.values():
            revision.stale.close()
        self._revisions, self._n_allowed = {}, PASSES_MAX * self.table.n_stored + READY_ROWS

    @property
    def n_bytes(self) -> int:
        """The memory of the revisions. Any thread may read it."""
        return sum(each.n_bytes for each in list(self._revisions.values())) if self.keeps_rows else 0

    def pace(self, factor: float) -> None:
        """See `engine.preparing.Branch.pace`."""
        if self._has_strings and self._n_computed > STRING_ROWS_MIN:
            self._step_rows = min(self._step_rows, max(int(factor * self._n_computed), STRING_ROWS_MIN))
        self._n_computed = 0

    def measure_only(self) -> None:
        """See `engine.preparing.Branch.measure_only`."""
        self.keeps_rows = False
        for segment, revision in self._revisions.items():
            revision.stale.close()
            self._revisions[segment] = self.revision_type(segment, self._used, self._assigned)
            self._revisions[segment].n_seen = 0 if revision.stale.has_moved else revision.n_seen

    @property
    def share_done(self) -> float:
        """The share of the table's rows that it has seen."""
        return min(sum(each.n_seen for each in self._revisions.values()) / max(self.table.n_stored, 1), 1.0)

    def _current_revisions(self) -> list[SegmentRevision]:
        earlier, current = dict(self._revisions), {}
        for segment in self.table.all_segments():
            if segment in earlier and not earlier[segment].stale.has_moved:
                current[segment] = earlier.pop(segment)
            else:
                current[segment] = self.revision_type(segment, self._used, self._assigned)
        for revision in earlier.values():
            revision.stale.close()
        self._revisions = current
        return list(current.values())

    def step(self) -> bool:
        """See `engine.preparing.Branch.step`."""
        if not self.is_begun and self._growth is None and self._prepare_dictionaries():
            return False
        if self._growth is not None:
            if next(self._growth, True):
                self._growth = None
            return False
        if self._prepare_input():
            self._plan_growth()
            return False
        if self._n_allowed <= 0:
            return True
        revisions = self._current_revisions()
        with np.errstate(all="ignore"):
            self._extend(revisions)
            if any(each.n_seen < each.segment.n_rows - self._slack(each) for each in revisions):
                self._plan_growth()
                return False
            if not self.keeps_rows or sum(each.stale.n_rows for each in revisions) <= READY_ROWS:
                return True
            self._redo(max(revisions, key=lambda each: each.stale.n_rows))
        return False

    def _prepare_dictionaries(self) -> bool:
        """Take a step before the first revision, or return False if none is needed."""
        # Branches suspend the cleanup of strings, so successive updates would otherwise prevent it.
        if self._target is self.table and self._dictionaries and self.table.advance_upkeep(n_unstarted=1):
            return True
        # After a restart or a cleanup, the first lookup of a string would hash all of them.
        for dictionary in self._dictionaries.values():
            if dictionary.n_unhashed > STRING_ROWS_MAX:
                self._growth = dictionary.make_room(STRING_ROWS_MAX, 0)
                return True
        return False

    def _prepare_input(self) -> bool:
        """Take a step that must precede those on the table's rows, or return False if none is needed."""
        return False

    def _slack(self, revision: SegmentRevision) -> int:
        """Return how many rows of a segment may be left to the commit: only some that arrived meanwhile."""
        return min(revision.segment.n_rows - revision.n_first, READY_ROWS)

    def _plan_growth(self) -> None:
        """Enlarge a dictionary in steps of its own before the next rows fill it."""
        wanted = max(self._step_rows, self.input_strings), 2 * self.step_bytes
        for dictionary in self._dictionaries.values() if self.step_bytes else ():
            if not dictionary.has_room(*wanted):
                self._growth = dictionary.make_room(*wanted)
                return

    def _block(self, segment: Segment, start: int, stop: int) -> Block:
        return Block(segment, start, stop, self.table.types, self.table.dictionaries)

    def _extend(self, revisions: list[SegmentRevision]) -> bool:
        """Compute the next rows of one segment per thread, or return False if all rows have been seen."""
        unseen = [each for each in revisions if each.n_seen < each.segment.n_rows]
        # Rows that keep arriving in one segment must not keep it from the others.
        unseen.sort(key=lambda each: each.n_seen - each.segment.n_rows)
        chosen = unseen[: min(self._workers.width, THREADS_MAX)]
        ends = self._workers.run([partial(self._next_rows, each) for each in chosen])
        for revision, end in zip(chosen, ends, strict=True):
            self._n_allowed -= end - revision.n_seen
            revision.n_seen = end
        return bool(chosen)

    def _next_rows(self, revision: SegmentRevision) -> int:
        with np.errstate(all="ignore"):  # Each thread has its own state.
            return self._compute_next(revision, min(revision.n_seen + SCANNED_ROWS, revision.segment.n_rows))

    def _redo(self, revision: SegmentRevision) -> None:
        if len(rows := revision.take_stale(self._step_rows)):
            self._n_allowed -= len(rows)
            self._compute_again(revision, rows)

    @abstractmethod
    def _compute_next(self, revision: SegmentRevision, stop: int) -> int:
        """Compute unseen rows up to `stop`, but write at most `_step_rows`; return where that has ended."""

    @abstractmethod
    def _compute_again(self, revision: SegmentRevision, rows: I64) -> None:
        """Compute some rows that were stale."""

    def _note_strings(self, n_bytes: int, *, is_full: bool) -> None:
        """Record the size of the strings that a step has added, and whether it has written `_step_rows`."""
        self.step_bytes = n_bytes
        self.string_bytes += n_bytes
        if self._has_strings and (is_full or n_bytes > STRING_BYTES):
            fitting = self._step_rows * STRING_BYTES // max(n_bytes, 1)
            self._step_rows = max(min(fitting, 8 * self._step_rows, STRING_ROWS_MAX), 1)

    def _dictionary_bytes(self) -> int:
        return sum(each.string_bytes for each in self._dictionaries.values())

    # At the log position.

    def _catch_up(self) -> list[SegmentRevision]:
        with np.errstate(all="ignore"):
            while self._prepare_input():
                pass
            for revision in (revisions := self._current_revisions()):
                while revision.stale.n_rows:
                    self._redo(revision)
            while self._extend(revisions):
                pass
        return revisions
