"""Apply a *run* of consecutive writes to one row in a single step, for all rows at once.

`replay` otherwise needs one *round*, a vectorized step, per write of a row, which is slow for a heavily
updated counter. If the writes only assign or add constants, and change no column that a predicate tests,
every version of a column is the last constant assigned plus a prefix sum. An upsert of a live row counts as
an assignment, and an insert of one is rejected as a duplicate.

A run ends before a write that deletes the row or might fail (an error, a NULL operand, an overflow). Such
writes, and those that create a row, are left to the rounds.

Benchmark for the thresholds: ``bench-engine``.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import pairwise
from typing import Any

import msgspec
import numpy as np
from numpy.typing import NDArray

from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.columns.sort_keys import I64, Mask, expand_ranges, sorted_distinct
from crescando.compute.expressions.decimals import exceeds_precision
from crescando.compute.expressions.evaluate import evaluate
from crescando.compute.expressions.frame import RowFrame
from crescando.compute.expressions.fused import Evaluator
from crescando.compute.expressions.values import Value, overlay
from crescando.compute.statement.functions import Cause
from crescando.compute.statement.shape import Apply, Assignment, ColumnRef, Kind, Parameter
from crescando.engine.plan import columns_of
from crescando.engine.scan.match.group import ShapeGroup
from crescando.engine.scan.write.inserts import InsertRows
from crescando.engine.scan.write.matches import NO_EVENTS, RowEvents, by_group
from crescando.engine.scan.write.write_set import RowImages
from crescando.engine.scan.write.writer import RowWriter, fit_to_column
from crescando.engine.storage.table import ScanTable
from crescando.schema import DataType

_RUN_MIN = 4
"""The shortest run that is coalesced: a guess at where finding it costs as much as the rounds it saves."""

_FIRST_RUN_MIN = 1
"""The shortest run on the first pass over a window, if at least half of its writes can be coalesced."""

_MANY_WRITES = 256
"""From this many writes on, even short runs repay the fixed cost of finding them."""

_CHUNK_WRITES = 1 << 14
"""About this many writes are computed together, so that the intermediate arrays stay in the cache."""

_UNLIMITED = 1 << 40

_SUM_MAX = float(1 << 62)


class Versions(msgspec.Struct):
    """A column's value after each write of some runs.

    `value` is defined only where `touched`: from the run's first write to this column onwards.
    """

    value: Value
    touched: Mask


class WriteRuns(msgspec.Struct):
    """One run of writes for each of some row images, laid end to end.

    Attributes
    ----------
    first, last : ndarray of int64, shape (n_images,)
        Each image's first and last write, as indices into `writes`.
    columns : dict of int to Versions
        The versions of each written column, by column id.
    """

    images: I64
    first: I64
    last: I64
    writes: RowEvents
    columns: dict[int, Versions] = msgspec.field(default_factory=dict)

    def column_at(self, version: I64, columns: Callable[[int], Value], column_id: int) -> Value:
        """Return a column of some row versions.

        A version ``v >= 0`` is the row after write v, and ``-1 - i`` is image i before its run. `columns`
        returns a column of all images as it was before the runs.
        """
        owner = np.where(version < 0, -1 - version, np.searchsorted(self.last, version))
        value = columns(column_id).take(self.images[owner])
        versions = self.columns.get(column_id)
        if versions is None:
            return value
        written = ((version >= 0) & versions.touched[version]).nonzero()[0]
        return overlay(value, written, versions.value.take(version[written]))


def increment_of(assignment: Assignment) -> tuple[Parameter, int] | None:
    """Return the parameter and its sign if an assignment is ``SET c = c ± ?`` in exact arithmetic."""
    term = assignment.term
    if not isinstance(term, Apply) or term.op not in ("+", "-") or len(term.args) != 2:
        return None
    left, right = term.args
    if term.op == "+" and isinstance(left, Parameter):
        left, right = right, left
    if not (isinstance(left, ColumnRef) and isinstance(right, Parameter)) or left.column != assignment.column:
        return None
    same = left.type.is_integer and right.type.is_integer
    same = same or (left.type.is_decimal and right.type.is_decimal and left.type.scale == right.type.scale)
    return (right, 1 if term.op == "+" else -1) if same else None


def can_coalesce(group: ShapeGroup) -> bool:
    """Whether a group's writes only assign or add constants to live rows, and return nothing."""
    shape = group.plan.shape
    if shape.kind in (Kind.READ, Kind.DELETE) or shape.returning:
        return False
    return all(increment_of(each) is not None or not columns_of(each.term) for each in shape.assignments)


def is_worth_coalescing(writes: RowEvents) -> bool:
    """Whether there are many writes or a long run; otherwise a few rounds are cheaper."""
    image = writes.image
    later = image[_RUN_MIN - 1 :]
    return len(image) >= _MANY_WRITES or bool(np.count_nonzero(later == image[: len(later)]))


class Coalescer:
    """Finds and applies the runs of one replay window. `n_left` counts the writes not yet coalesced.

    `width` is the number of time steps per operation.
    """

    def __init__(
        self,
        table: ScanTable,
        images: RowImages,
        groups: Sequence[ShapeGroup],
        inserts: Mapping[int, InsertRows],
        writer: RowWriter,
        evaluator: Evaluator,
        width: int,
    ) -> None:
        self._width = width
        self._table = table
        self._images = images
        self._groups = groups
        self._inserts = inserts
        self._writer = writer
        self._evaluator = evaluator
        self._can_coalesce = np.array([can_coalesce(group) for group in groups], np.bool_)
        # Per image, the most writes to attempt in one run; it shrinks after a failure.
        self._lookahead: I64 = np.full(images.n_rows, _UNLIMITED)
        self.begin(NO_EVENTS, with_targets=False)

    def begin(self, writes: RowEvents, *, with_targets: bool) -> None:
        """Start over with the window's known writes, whose matches must hold as long as their rows are live.

        `with_targets` states that this is also true of the rows whose keys inserts or upserts name.
        """
        self._writes = writes
        eligible = self._can_coalesce[writes.group] & (writes.error == 0)
        if (is_failing := self._writer.is_failing) is not None:
            eligible &= ~is_failing[writes.time // self._width]
        if not with_targets:
            eligible[self._images.is_insert_target[writes.image]] = False
        breaks = ~eligible
        breaks[1:] |= writes.image[1:] != writes.image[:-1]
        self._eligible = eligible
        self._ends = np.append(breaks.nonzero()[0], len(eligible))
        n_eligible = int(np.count_nonzero(eligible))
        self._all_eligible = n_eligible == len(eligible)
        self._shortest = _FIRST_RUN_MIN if 2 * n_eligible >= len(eligible) else _RUN_MIN
        self.n_left = len(eligible)

    def find(self, active: I64, clock: I64, span: int, *, is_new: bool) -> Iterator[WriteRuns]:
        """Yield, in chunks, the sufficiently long runs that begin at each active image's next write.

        Parameters
        ----------
        active, clock : ndarray of int64, shape (n,)
            The images, ascending, and the time up to which each has been replayed.
        span : int
            An exclusive upper bound on times.
        is_new : bool
            Whether all images that have writes are active, and none of these writes has been applied.
        """
        writes = self._writes
        if len(writes.code) == 0:
            return
        shortest, self._shortest = self._shortest, _RUN_MIN
        if is_new and self._all_eligible and shortest <= 1:
            start = np.append(0, self._ends[:-1])
            images = writes.image[start]
            if self._images.alive[images].all():
                yield from self._in_chunks(images, start, self._ends.copy(), shortest)
                return
        start = np.searchsorted(writes.code, active * span + clock, side="right")
        end = np.searchsorted(self._ends, start, side="right").clip(max=len(self._ends) - 1)
        stop = np.minimum(self._ends[end], start + self._lookahead[active])
        inside = np.minimum(start, len(writes.code) - 1)
        possible = self._eligible[inside] & (writes.image[inside] == active) & self._images.alive[active]
        chosen = (possible & (stop - start >= shortest)).nonzero()[0]
        runs = self._compute(active[chosen], start[chosen], stop[chosen], shortest)
        if runs is not None:
            yield runs

    def _in_chunks(self, images: I64, start: I64, stop: I64, shortest: int) -> Iterator[WriteRuns]:
        """Yield runs that lie end to end, in chunks of about `_CHUNK_WRITES` writes."""
        cuts = np.searchsorted(start, np.arange(_CHUNK_WRITES, int(stop[-1]), _CHUNK_WRITES))
        bounds = [0, *sorted_distinct(cuts).tolist(), len(images)]
        for first, last in pairwise(bounds):
            chunk = slice(first, last)
            runs = self._compute(images[chunk], start[chunk], stop[chunk], shortest)
            if runs is not None:
                yield runs

    def _compute(self, images: I64, start: I64, stop: I64, shortest: int) -> WriteRuns | None:
        """Compute all versions, ending each run before its first write that may fail."""
        while len(images):
            counts = stop - start
            are_together = int(counts.sum()) == int(stop[-1]) - int(start[0])
            indices = np.arange(start[0], stop[-1]) if are_together else expand_ranges(start, counts)
            writes = self._writes.pick(slice(int(start[0]), int(stop[-1])) if are_together else indices)
            last = np.cumsum(counts) - 1
            first = last - counts + 1
            runs = WriteRuns(images, first, last, writes)
            owner = np.repeat(np.arange(len(images)), counts)
            may_fail = self._fill(runs, owner).nonzero()[0]
            if len(may_fail) == 0:
                self._lookahead[images] = np.minimum(4 * self._lookahead[images], _UNLIMITED)
                return runs
            failed, at = np.unique(owner[may_fail], return_index=True)
            length = may_fail[at] - first[failed]
            # Leave that write to the rounds, and shorten the lookahead in case most writes fail.
            self._break(indices[may_fail[at]])
            self._lookahead[images[failed]] = np.maximum(2 * length, _RUN_MIN)
            stop[failed] = start[failed] + length
            long = stop - start >= shortest
            images, start, stop = images[long], start[long], stop[long]
        return None

    def _break(self, indices: I64) -> None:
        """Exclude some writes from all runs."""
        self._eligible[indices] = False
        self._ends = sorted_distinct(np.concatenate((self._ends, indices)))

    def _fill(self, runs: WriteRuns, owner: I64) -> Mask:
        """Compute the versions of each written column; return which writes may fail."""
        events = runs.writes
        bad = np.zeros(len(events.code), np.bool_)
        by_column: dict[int, _ColumnWrites] = {}
        for index, at in by_group(events.group):
            group = self._groups[index]
            if group.plan.is_insert:
                self._add_upserts(index, events.item[at], at, by_column, len(bad))
                continue
            frame = RowFrame(
                self._images, group.constants, events.image[at], events.item[at], self._evaluator
            )
            for assignment in group.plan.shape.assignments:
                column = assignment.column
                if column not in by_column:
                    by_column[column] = _ColumnWrites(self._table.types[column], len(bad))
                addition = increment_of(assignment)
                if addition is None:
                    value = fit_to_column(
                        self._table, column, evaluate(assignment.term, frame).broadcast(frame.n_rows)
                    )
                    if value.error is not None:
                        bad[at] |= value.error != 0
                    by_column[column].assign(at, value)
                else:
                    value = frame.parameter(addition[0]).broadcast(frame.n_rows)
                    if value.valid is not None:
                        bad[at] |= ~value.valid
                    by_column[column].add(at, value.data.astype(np.int64) * addition[1])
        for column, each in by_column.items():
            base = self._images.column(column).take(runs.images)
            runs.columns[column], may_fail = each.versions(base, runs.first, owner)
            bad |= may_fail
        return bad

    def _add_upserts(
        self, index: int, items: I64, at: I64 | slice, by_column: dict[int, _ColumnWrites], n: int
    ) -> None:
        """Record the values that upserts assign to live rows; inserts assign nothing."""
        if self._groups[index].plan.shape.kind is Kind.INSERT:
            return
        for column, value in self._inserts[index].values.items():
            if column not in self._table.key_ids:
                if column not in by_column:
                    by_column[column] = _ColumnWrites(self._table.types[column], n)
                by_column[column].assign(at, value.take(items))

    def store(self, runs: WriteRuns) -> None:
        """Store each image's last version, and count the writes as applied or rejected."""
        for column, versions in runs.columns.items():
            touched = versions.touched[runs.last]
            value = versions.value.take(runs.last[touched])
            self._images.store(column, runs.images[touched], value)
        self.n_left -= len(runs.writes.code)
        for index, at in by_group(runs.writes.group):
            group, images, operations = self._groups[index], runs.writes.image[at], runs.writes.item[at]
            if group.plan.is_insert:
                operations = self._inserts[index].operation[operations]
            if group.plan.shape.kind is Kind.INSERT:
                causes = np.full(len(images), Cause.DUPLICATE_KEY, np.uint8)
                self._writer.reject(group, images, operations, causes)
            else:
                self._writer.count(group.order[operations], self._images.range_index[images])


class _ColumnWrites:
    """The assignments and increments that the writes of some runs make to one column."""

    def __init__(self, kind: DataType, n: int) -> None:
        self._kind = kind
        self._data: NDArray[Any] = np.zeros(n, PHYSICAL[kind])
        self._valid: Mask | None = None
        self._is_assigned: Mask = np.zeros(n, np.bool_)
        self._added: I64 | None = None
        self._is_added: Mask = np.zeros(n, np.bool_)

    def assign(self, at: I64 | slice, value: Value) -> None:
        """Record that some writes assign a constant."""
        self._data[at] = value.data
        self._is_assigned[at] = True
        if value.valid is not None:
            if self._valid is None:
                self._valid = np.ones(len(self._data), np.bool_)
            self._valid[at] = value.valid

    def add(self, at: I64 | slice, numbers: I64) -> None:
        """Record that some writes add a constant."""
        if self._added is None:
            self._added = np.zeros(len(self._data), np.int64)
        self._added[at] = numbers
        self._is_added[at] = True

    def versions(self, base: Value, first: I64, owner: I64) -> tuple[Versions, Mask]:
        """Return the column's value after each write, and which writes may fail.

        `base` is the value before each run, `first` each run's first write, and `owner` each write's run.
        """
        if self._is_assigned.all():
            known = Versions(
                Value(self._kind, self._data, self._valid, None, base.dictionary), self._is_assigned
            )
            return known, np.zeros(len(owner), np.bool_)
        if self._added is None or self._is_assigned.any():
            return self._mixed(base, first, owner)
        # Only increments, as for a counter: the versions are prefix sums.
        if not self._sums_fit(base):
            return Versions(base, self._is_assigned), np.ones(len(owner), np.bool_)
        sums = np.cumsum(self._added)
        wide = (base.data - (sums[first] - self._added[first]))[owner] + sums
        may_fail = self._out_of_range(wide)
        if base.valid is not None:
            may_fail |= ~base.valid[owner]
        touched = self._is_added
        if not touched.all():
            touched = _last_marked(touched) >= first[owner]
        return Versions(self._value(wide, base), touched), may_fail

    def _mixed(self, base: Value, first: I64, owner: I64) -> tuple[Versions, Mask]:
        """Like `versions`, where some writes assign the column and others add to it or leave it unchanged."""
        latest = _last_marked(self._is_assigned)
        is_assigned = latest >= first[owner]
        latest = np.where(is_assigned, latest, 0)
        data, valid = self._data[latest], None if self._valid is None else self._valid[latest]
        if self._added is None:
            value = Value(self._kind, data, valid, None, base.dictionary)
            return Versions(value, is_assigned), np.zeros(len(owner), np.bool_)
        if not self._sums_fit(base):
            return Versions(base, is_assigned), np.ones(len(owner), np.bool_)
        sums = np.cumsum(self._added)
        before = sums[first] - self._added[first]
        begin = (base.data.astype(np.int64) - before)[owner]
        wide = np.where(is_assigned, data.astype(np.int64) - sums[latest], begin) + sums
        may_fail = self._out_of_range(wide)
        if base.valid is not None:
            may_fail |= ~is_assigned & ~base.valid[owner]
        if valid is not None:
            may_fail |= is_assigned & ~valid
        touched = is_assigned | (_last_marked(self._is_added) >= first[owner])
        return Versions(self._value(wide, base), touched), may_fail

    def _value(self, wide: I64, base: Value) -> Value:
        return Value(self._kind, wide.astype(PHYSICAL[self._kind]), None, None, base.dictionary)

    def _sums_fit(self, base: Value) -> bool:
        """Whether no prefix sum can overflow int64."""
        numbers = (self._added, self._data, base.data)
        sizes = [np.abs(subset.astype(np.float64)) for subset in numbers if subset is not None]
        return bool(sizes[0].sum() + 2 * max(sizes[1].max(), sizes[2].max()) < _SUM_MAX)

    def _out_of_range(self, numbers: I64) -> Mask:
        if self._kind.is_decimal:
            return exceeds_precision(numbers, self._kind)
        bounds = np.iinfo(PHYSICAL[self._kind])
        outside: Mask = (numbers < bounds.min) | (numbers > bounds.max)
        return outside


def _last_marked(marks: Mask) -> I64:
    """Return for each index the latest marked index up to and including it, or -1."""
    found: I64 = np.maximum.accumulate(np.where(marks, np.arange(len(marks)), -1))
    return found
