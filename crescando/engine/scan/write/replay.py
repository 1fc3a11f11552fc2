"""Replay a batch on its row images (`write_set`) after the scan, with the result of executing it in log
order.

An operation's effect on a row depends only on that row's history, so only the order of the operations *on
each row* matters. The *time* of a match is ``batch index * width + occurrence``, where the occurrence orders
rows of one insert that have the same key. Each image has a *clock*: the time up to which it has been
replayed.

Images advance together in vectorised *rounds*. In a round, each image finds its next matching write, the
reads before that write see its current values, and the write is applied. `coalescing` applies runs of simple
writes without rounds. To bound memory, the batch is replayed in *windows* of consecutive operations.

*Static* matches hold as long as the row is live, because no update assigns a column that their predicate
tests; they are reused from the scan. *Dynamic* matches, which include all matches on rows that an insert or
upsert names, are evaluated again after any round that may have changed them.

Benchmark for the threshold: ``bench-engine``.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from operator import lt
from typing import NamedTuple

import numpy as np

from crescando.compute.columns.sort_keys import I64, expand_ranges
from crescando.compute.expressions.fused import Evaluator
from crescando.compute.expressions.values import Errors
from crescando.compute.statement.shape import Kind
from crescando.engine.scan.match.group import ShapeGroup
from crescando.engine.scan.match.matcher import Matched
from crescando.engine.scan.read.families import Collectors
from crescando.engine.scan.write.coalescing import Coalescer, WriteRuns, is_worth_coalescing
from crescando.engine.scan.write.inserts import InsertRows
from crescando.engine.scan.write.matches import (
    NO_EVENTS,
    DirtyMatches,
    EventPart,
    RowEvents,
    by_group,
    chain,
    join_events,
    merge,
)
from crescando.engine.scan.write.write_set import RowImages, RowVersions
from crescando.engine.scan.write.writer import RowWriter
from crescando.engine.storage.table import ScanTable

WINDOW_PAIRS = 1 << 18
"""The target number of matches per window, which bounds the memory of unselective writes."""

WINDOW_OPERATIONS = 2_048
"""The most operations per window if there are dynamic matches. Each write of a hot row rematches it with all
later operations of the window, so the cost is quadratic.
"""

PAIRS_MAX = 1 << 22
"""A window with more matches than this is replayed in halves."""

Rematch = Callable[[RowImages, I64, list[int], int, int], Iterable[tuple[int, Matched]]]
"""(images, rows, groups, start, stop): yields matches by group, at least for batch indices ``start:stop``."""

_NEVER = np.iinfo(np.int64).max


def updated_columns(groups: Sequence[ShapeGroup]) -> frozenset[int]:
    """Return the columns that a batch's updates assign."""
    return frozenset[int]().union(*(group.plan.assigned for group in groups if not group.plan.is_insert))


class TooManyPairs(Exception):  # noqa: N818  # A signal to halve a window, not a fault.
    """A window exceeds `PAIRS_MAX` matches; the lookup that raised this changed nothing."""


class _Window(NamedTuple):
    """The operations at batch indices ``start:stop``, and their groups, excluding inserts and upserts."""

    start: int
    stop: int
    groups: list[int]


class WriteReplay:
    """Executes one batch on its row images.

    Parameters
    ----------
    inserts : dict of int to InsertRows
        By group index, with key slots assigned.
    slot_images : ndarray of int64
        The image of each key slot.
    matches : DirtyMatches
        The scan's matches on the stored values.
    collectors : Collectors or None
        None to replay only the writes.
    """

    def __init__(
        self,
        table: ScanTable,
        images: RowImages,
        groups: Sequence[ShapeGroup],
        inserts: dict[int, InsertRows],
        slot_images: I64,
        rematch: Rematch,
        matches: DirtyMatches,
        collectors: Collectors | None,
        writer: RowWriter,
        evaluator: Evaluator,
    ) -> None:
        self._table = table
        self._images = images
        self._groups = groups
        self._inserts = inserts
        self._rematch = rematch
        self._matching = [
            index
            for index, group in enumerate(groups)
            if index not in inserts and (collectors is not None or not group.plan.is_read)
        ]
        self._matches = matches
        self._collectors = collectors
        self._writer = writer
        self._evaluator = evaluator
        self._insert_events = self._order_inserts(slot_images)
        updated = updated_columns(groups)
        self._is_dynamic = [bool(group.plan.tested & updated) for group in groups]
        # Upserts change columns too, but only in the rows that they name, which are always rematched.
        upserted = frozenset[int]().union(
            *(group.plan.assigned for group in groups if group.plan.shape.kind is Kind.UPSERT)
        )
        changing = updated | (upserted - set(table.key_ids))
        self._tests_changing = [bool(group.plan.tested & changing) for group in groups]
        read_columns = frozenset[int]().union(*(g.plan.used for g in groups if g.plan.is_read))
        self._read_columns = read_columns | set(table.declared_ids)
        self._versions = RowVersions(images, self._read_columns)
        self._n_reads = 0
        self._reads: dict[int, list[tuple[I64, I64, Errors]]] = {}
        self._static = self._static_events()

    def _static_events(self) -> tuple[RowEvents, RowEvents]:
        """Return the static matches that the scan kept, as (writes, reads)."""
        kinds: tuple[list[EventPart], list[EventPart]] = [], []
        for index in self._matching:
            if not self._is_dynamic[index] and self._matches.is_complete(index):
                kinds[self._groups[index].plan.is_read].extend(self._matches.parts(index, self._width))
        events = tuple(join_events(parts, self._span) for parts in kinds)
        if self._inserts:
            is_target = self._images.is_insert_target
            events = tuple(subset.pick((~is_target[subset.image]).nonzero()[0]) for subset in events)
        return events[0], events[1]

    def _order_inserts(self, slot_images: I64) -> RowEvents:
        """Return the valid inserted and upserted rows as events, and set the time scale.

        `_width` is the number of time steps per operation, and `_span` that of the whole batch.
        """
        parts: list[EventPart] = []
        occurrences = {index: _occurrences(rows) for index, rows in self._inserts.items()}
        self._width = 1 + max((int(o.max()) for o in occurrences.values() if len(o)), default=0)
        last = max((int(group.order[-1]) for group in self._groups), default=0)
        self._span = (last + 1) * self._width
        for index, rows in self._inserts.items():
            indices = (rows.error == 0).nonzero()[0]
            time = rows.group.order[rows.operation[indices]] * self._width + occurrences[index]
            if occurrences[index].any():
                rows.is_repeated = np.zeros(len(rows.error), np.bool_)
                rows.is_repeated[indices] = occurrences[index] > 0
            parts.append((slot_images[rows.slot[indices]], time, index, indices, None))
        return join_events(parts, self._span)

    def run(self, first: int, end: int) -> None:
        """Replay the operations at batch indices ``first:end``, after all earlier ones."""
        for low, high in self._windows(self._matches.counts[first:end]):
            start, active = first + low, np.arange(self._images.n_rows)
            self._advance(start, first + high, active, np.full(len(active), start * self._width - 1))
        self._flush_reads()

    def _windows(self, pairs_per_operation: I64) -> Iterator[tuple[int, int]]:
        longest = len(pairs_per_operation)
        if any(self._is_dynamic) or self._inserts:
            longest = WINDOW_OPERATIONS
        ends = np.cumsum(pairs_per_operation)
        start = 0
        while start < len(ends):
            before = int(ends[start - 1]) if start else 0
            stop = int(ends.searchsorted(before + WINDOW_PAIRS, side="right"))
            stop = min(max(stop, start + 1), start + longest, len(ends))
            yield start, stop
            start = stop

    def _advance(self, start: int, stop: int, active: I64, clock: I64) -> None:
        """Replay the operations at batch indices ``start:stop`` on the `active` images, from their clocks."""
        window = self._window(start, stop)
        try:
            static, dynamic = self._match_window(window, active, clock)
        except TooManyPairs:
            self._halve(start, stop, active, clock)
            return
        within = (self._insert_events.time >= start * self._width) & (
            self._insert_events.time < stop * self._width
        )
        static_writes = merge(static[0], self._insert_events.pick(within.nonzero()[0]))
        static_reads = static[1]
        # If no write assigns a tested column, matches stay valid until a row is inserted or deleted.
        is_stable = not any(self._tests_changing[index] for index in window.groups)
        coalescer, reads = None, static_reads
        writes = merge(static_writes, dynamic[0])
        is_static = not any(self._is_dynamic[index] for index in window.groups)
        if is_static and self._writer.recorder is None and is_worth_coalescing(writes):
            coalescer = Coalescer(
                self._table,
                self._images,
                self._groups,
                self._inserts,
                self._writer,
                self._evaluator,
                self._width,
            )
            coalescer.begin(writes, with_targets=is_stable)
            reads = merge(static_reads, dynamic[1])
        is_new = len(active) == self._images.n_rows and bool((clock < start * self._width).all())
        # One round per iteration. `static` and `dynamic` are pairs (writes, reads).
        while len(active):
            if coalescer is not None:
                clock = self._coalesce(coalescer, active, clock, reads, is_new=is_new)
                is_new = False
                if coalescer.n_left == 0:
                    static_writes, dynamic = NO_EVENTS, (NO_EVENTS, dynamic[1])
            write, due = self._next_writes(active, clock, static_writes, dynamic[0])
            self._read_current(active, clock, due, static_reads, dynamic[1])
            written = (due != _NEVER).nonzero()[0]
            if len(written) == 0:
                break
            was_alive = self._images.alive[active]
            self._apply(write.pick(written) if len(written) < len(active) else write)
            active, clock, was_alive = active[written], due[written], was_alive[written]
            is_same = is_stable and bool((self._images.alive[active] == was_alive).all())
            # A deleted row needs no further rounds, unless an insert or upsert may recreate it.
            remaining = self._images.alive[active] | self._images.is_insert_target[active]
            active, clock = active[remaining], clock[remaining]
            start = int(clock.min(initial=_NEVER - 1) + 1) // self._width
            if start >= stop:
                break  # No image remains, or no operation remains for them.
            if is_same:
                continue
            try:
                dynamic = self._match_dynamic(window._replace(start=start), active, clock)
            except TooManyPairs:
                self._halve(start, stop, active, clock)
                return
            if coalescer is not None and is_stable and self._inserts:
                coalescer.begin(merge(static_writes, dynamic[0]), with_targets=True)
                reads = merge(static_reads, dynamic[1])
        if self._n_reads > WINDOW_PAIRS:
            self._flush_reads()

    def _halve(self, start: int, stop: int, active: I64, clock: I64) -> None:
        """Replay a window that has too many matches as two consecutive halves."""
        middle = (start + stop) // 2
        self._advance(start, middle, active, clock)
        self._advance(middle, stop, active, np.maximum(clock, middle * self._width - 1))

    def _window(self, start: int, stop: int) -> _Window:
        groups = self._matching
        if not self._is_whole(start, stop):
            groups = [i for i in groups if lt(*self._groups[i].order.searchsorted((start, stop)))]
        return _Window(start, stop, groups)

    def _is_whole(self, start: int, stop: int) -> bool:
        return start == 0 and stop * self._width >= self._span

    def _match_window(
        self, window: _Window, active: I64, clock: I64
    ) -> tuple[tuple[RowEvents, RowEvents], tuple[RowEvents, RowEvents]]:
        """Return a window's static and dynamic matches on live images, each as (writes, reads)."""
        alive = self._images.alive
        static = [self._within(events, window.start, window.stop) for events in self._static]
        unknown = [i for i in window.groups if not self._is_dynamic[i] and not self._matches.is_complete(i)]
        if unknown:
            plain = active[alive[active] & ~self._images.is_insert_target[active]]
            more = self._find(window, [(unknown, plain)])
            static = [merge(*both) for both in zip(static, more, strict=True)]
        return (static[0], static[1]), self._match_dynamic(window, active, clock)

    def _within(self, events: RowEvents, start: int, stop: int) -> RowEvents:
        """Return the events of a window whose images are live."""
        alive = self._images.alive[: self._images.n_stored]
        if self._is_whole(start, stop) and alive.all():
            return events
        inside = (events.time >= start * self._width) & (events.time < stop * self._width)
        return events.pick((inside & self._images.alive[events.image]).nonzero()[0])

    def _match_dynamic(self, window: _Window, active: I64, clock: I64) -> tuple[RowEvents, RowEvents]:
        """Return the dynamic (writes, reads) that match the active images now, after their clocks."""
        dynamic_groups = [index for index in window.groups if self._is_dynamic[index]]
        if not (dynamic_groups or self._inserts):
            return NO_EVENTS, NO_EVENTS
        living = active[self._images.alive[active]]
        is_target = self._images.is_insert_target[living]
        found = self._find(window, [(window.groups, living[is_target]), (dynamic_groups, living[~is_target])])
        if found[0] is found[1] is NO_EVENTS:
            return found
        times = np.full(self._images.n_rows, -1)
        times[active] = clock
        writes, reads = (events.pick((events.time > times[events.image]).nonzero()[0]) for events in found)
        return writes, reads

    def _find(self, window: _Window, wanted: Iterable[tuple[list[int], I64]]) -> tuple[RowEvents, RowEvents]:
        """Match each (group indices, images) request within a window; return (writes, reads).

        Raises
        ------
        TooManyPairs
            If a window of several operations has more than `PAIRS_MAX` matches.
        """
        n_pairs = 0
        writes: list[EventPart] = []
        reads: list[EventPart] = []
        start, stop, _ = window
        for indices, images in wanted:
            if not (indices and len(images)):
                continue
            for index, found in self._rematch(self._images, images, indices, start, stop):
                group = self._groups[index]
                order = group.order[found.operations]
                kept = (order >= start) & (order < stop)
                found = found.pick(kept)
                part = found.rows, order[kept] * self._width, index, found.operations, found.errors
                (reads if group.plan.is_read else writes).append(part)
                n_pairs += len(found.rows)
                if stop - start > 1 and n_pairs > PAIRS_MAX:
                    raise TooManyPairs
        return join_events(writes, self._span), join_events(reads, self._span)

    def _next_writes(
        self, active: I64, clock: I64, static: RowEvents, dynamic: RowEvents
    ) -> tuple[RowEvents, I64]:
        """Return the next write of each active image, and its time (`_NEVER` if there is none)."""
        at_static, due_static = self._next_events(active, clock, static)
        if len(dynamic.code) == 0:
            return static.pick(at_static) if len(static.code) else static, due_static
        at_dynamic, due_dynamic = self._next_events(active, clock, dynamic)
        if len(static.code) == 0:
            return dynamic.pick(at_dynamic), due_dynamic
        both = chain(static, dynamic)
        first = due_static <= due_dynamic
        indices = np.where(first, at_static, at_dynamic + len(static.code))
        return both.pick(indices), np.minimum(due_static, due_dynamic)

    def _next_events(self, active: I64, clock: I64, events: RowEvents) -> tuple[I64, I64]:
        """Return the index and time of each active image's first event after its clock."""
        if len(events.code) == 0:
            return np.zeros(len(active), np.int64), np.full(len(active), _NEVER)
        index = events.code.searchsorted(active * self._span + clock, side="right")
        index = np.minimum(index, len(events.code) - 1)
        time = events.time[index]
        found = (events.image[index] == active) & (time > clock)
        return index, np.where(found, time, _NEVER)

    def _read_current(self, active: I64, clock: I64, due: I64, static: RowEvents, dynamic: RowEvents) -> None:
        """Execute the reads between each image's clock and its next write, on a copy of its values."""
        if len(static.code) == 0 and len(dynamic.code) == 0:
            return
        reads = []
        low = active * self._span + clock
        high = active * self._span + np.minimum(due, self._span)
        for events in (static, dynamic):
            if len(events.code) == 0:
                continue
            starts = events.code.searchsorted(low, side="right")
            counts = events.code.searchsorted(high, side="left") - starts
            if counts.any():
                reads.append(events.pick(expand_ranges(starts, np.maximum(counts, 0))))
        reads = [events for events in reads if len(events.code)]
        if not reads:
            return
        events = reads[0] if len(reads) == 1 else chain(reads[0], reads[1])
        images, copies = np.unique(events.image, return_inverse=True)
        self._buffer_reads(events, copies + self._versions.take(images))

    def _coalesce(
        self, coalescer: Coalescer, active: I64, clock: I64, reads: RowEvents, *, is_new: bool
    ) -> I64:
        """Apply the runs of writes that can be coalesced, and return the new clocks."""
        after = clock.copy()
        for runs in coalescer.find(active, clock, self._span, is_new=is_new):
            at = runs.images
            if len(active) < self._images.n_rows:
                at = active.searchsorted(runs.images)
            after[at] = runs.writes.time[runs.last]
            if len(reads.code):
                self._read_within_runs(runs, clock[at], after[at], reads)
            coalescer.store(runs)
        return after

    def _read_within_runs(self, runs: WriteRuns, clock: I64, after: I64, reads: RowEvents) -> None:
        """Execute the reads that fall within runs, each on the version left by the write before it."""
        begin = runs.images * self._span
        starts = reads.code.searchsorted(begin + clock, side="right")
        counts = reads.code.searchsorted(begin + after, side="left") - starts
        if not counts.any():
            return
        events = reads.pick(expand_ranges(starts, counts))
        owner = np.repeat(np.arange(len(begin)), counts)
        version = runs.writes.code.searchsorted(events.code) - 1
        version = np.where(version < runs.first[owner], -1 - owner, version)
        versions, copies = np.unique(version, return_inverse=True)
        first = self._versions.add(
            len(versions), lambda column_id: runs.column_at(versions, self._images.column, column_id)
        )
        self._buffer_reads(events, copies + first)

    def _buffer_reads(self, events: RowEvents, copies: I64) -> None:
        """Buffer read events, with the index in `_versions` of the row version that each sees."""
        self._n_reads += len(copies)
        for index, indices in by_group(events.group):
            chunk = copies[indices], events.item[indices], events.error[indices]
            self._reads.setdefault(index, []).append(chunk)

    def _apply(self, writes: RowEvents) -> None:
        """Apply one write to each of some images."""
        for index, indices in by_group(writes.group):
            group = self._groups[index]
            images, items, errors = writes.image[indices], writes.item[indices], writes.error[indices]
            if group.plan.is_insert:
                self._writer.insert(self._inserts[index], images, items)
                continue
            if np.count_nonzero(errors):
                bad = errors.nonzero()[0]
                self._writer.reject(group, images[bad], items[bad], errors[bad])
                kept = (errors == 0).nonzero()[0]
                images, items = images[kept], items[kept]
            if len(images):
                self._writer.apply(group, images, items)

    def _flush_reads(self) -> None:
        """Pass the buffered reads to their collectors, and release the row versions."""
        if self._collectors is None:
            return
        for index, chunks in self._reads.items():
            copies, operations, errors = (np.concatenate(column) for column in zip(*chunks, strict=True))
            self._collectors.add(index, self._versions, copies, operations, errors)
        self._reads.clear()
        self._n_reads = 0
        self._versions = RowVersions(self._images, self._read_columns)


def _occurrences(rows: InsertRows) -> I64:
    """Number the valid rows that share an operation and a key, from 0 in input order."""
    indices = (rows.error == 0).nonzero()[0]
    operation, slot = rows.operation[indices], rows.slot[indices]
    if not np.count_nonzero(operation[1:] == operation[:-1]):
        return np.zeros(len(indices), np.int64)
    order = np.lexsort((slot, operation))
    is_first = np.ones(len(indices), np.bool_)
    ordered_operation, ordered_slot = operation[order], slot[order]
    is_first[1:] = (ordered_operation[1:] != ordered_operation[:-1]) | (ordered_slot[1:] != ordered_slot[:-1])
    starts = (
        np.maximum.accumulate(np.where(is_first, np.arange(len(indices)), 0)) if len(indices) else indices
    )
    numbers = np.empty(len(indices), np.int64)
    numbers[order] = np.arange(len(indices)) - starts
    return numbers
