"""Execute one batch in one pass over one table (RB13 §3.1).

`ScanEngine` creates a `Cycle` per table and batch. `Cycle.scan` matches every block with all operations.
Reads collect the rows that no write matches directly. The other rows are *dirty*: `Cycle.finish` copies them
into *row images* (working copies), replays reads and writes on these in log order (`write.replay`), and
stores the final versions.

If the batch has atomic writes, `write.rehearsal` first finds those that fail, and the replay leaves them out.

No stored row changes until the scan and the replay are complete. A write that matches many rows stops the
scan, and runs outside a cycle; see `write.splitting`.

Benchmark for the threshold: ``bench-engine``.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import TYPE_CHECKING

import numpy as np

from crescando.common.lazy import lazy_import
from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.expressions.frame import RowFrame, Selection
from crescando.compute.expressions.fused import Evaluator
from crescando.compute.guard import GUARD, call_with
from crescando.compute.statement.shape import ATOMIC
from crescando.engine.base import Cancelled
from crescando.engine.memory import Reservation
from crescando.engine.parallel import Workers
from crescando.engine.scan.cycle_guard import CycleGuard
from crescando.engine.scan.match import extents
from crescando.engine.scan.match.batch import BatchMatcher
from crescando.engine.scan.match.extents import BatchExtents, ZoneMap
from crescando.engine.scan.match.group import ShapeGroup, coverage_of
from crescando.engine.scan.match.matcher import Matched
from crescando.engine.scan.match.sampling import TableSample
from crescando.engine.scan.pacing import BlockQueue, first_block_rows
from crescando.engine.scan.read.families import Collectors, Families
from crescando.engine.scan.results import ResultBuilder
from crescando.engine.scan.task import ScanContext, ScanTask
from crescando.engine.scan.working_memory import MemoryGuard, held_bytes
from crescando.engine.scan.write.inserts import KeySlots, prepare_inserts
from crescando.engine.scan.write.matches import DirtyMatches
from crescando.engine.scan.write.replay import WriteReplay, updated_columns
from crescando.engine.scan.write.write_set import RowImages
from crescando.engine.scan.write.writer import RowWriter, WriteTally
from crescando.engine.storage.segment import Block
from crescando.engine.storage.table import ScanTable
from crescando.types import KeyRange

if TYPE_CHECKING:
    from crescando.compute.expressions.string_work import chunks
    from crescando.engine.scan.read.collector import Collector
    from crescando.engine.scan.write.capture import ChangeRecorder
    from crescando.engine.scan.write.contention import Touches
    from crescando.engine.scan.write.rehearsal import rehearse
else:
    lazy_import(globals(), "crescando.compute.expressions.string_work", "chunks")
    lazy_import(globals(), "crescando.engine.scan.write.contention", "Touches")
    lazy_import(globals(), "crescando.engine.scan.write.rehearsal", "rehearse")

TASK_COST_MIN = 1 << 18
"""The least work, in index probes of about a nanosecond, that is worth a separate scan task. Handing a task
to a thread takes about 0.25 ms of CPU time (measured).
"""

_UNFILTERED_READS_MAX = 8
"""More unfiltered reads than this get small blocks, since reads are cancelled only between blocks."""

LONG_STRING = 1_024
"""Blocks are split by the estimated cost of string functions only if a tested string has this many bytes."""

_NONE: I64 = np.zeros(0, np.int64)


class Cycle:
    """One batch on one table. Call `scan` and then `finish`, or their resumable variants.

    `n_operations` is the size of the whole batch, including operations that are in none of the `groups`
    because they are invalid or concern another table.

    Its reads claim memory from `reservation`, and wait for that only if they `may_wait`.
    """

    def __init__(
        self,
        table: ScanTable,
        groups: Sequence[ShapeGroup],
        ranges: tuple[KeyRange, ...],
        n_operations: int,
        evaluator: Evaluator,
        sample: TableSample,
        reservation: Reservation,
        *,
        may_wait: bool = False,
    ) -> None:
        self._table, zone_map = table, ZoneMap(table, sample)
        self.reservation, self._may_wait = reservation, may_wait
        self.n_scanned = 0
        """The stored rows in the zones that the scan visits."""
        self._groups = groups
        self._ranges = ranges
        self._evaluator = evaluator
        self._writes = [group for group in groups if not group.plan.is_read]
        self._n_operations = n_operations
        self._tally = WriteTally(n_operations, ranges)
        updated = updated_columns(self._writes)
        uncertain = [i for i, group in enumerate(groups) if group.plan.tested & updated] if updated else ()
        self._matches = DirtyMatches(groups, n_operations, uncertain)
        self._inserts = {
            i: prepare_inserts(g, table, ranges) for i, g in enumerate(groups) if g.plan.is_insert
        }
        self._slots = KeySlots(table, tuple(self._inserts.values())) if self._inserts else None
        self._slot_images: I64 = _NONE if self._slots is None else np.full(self._slots.n_slots, -1)
        """The row image of each distinct inserted key (`KeySlots`); -1 unless a stored row has that key."""
        # The index of a range of strings sorts their dictionary, which claims its memory.
        self._matcher = call_with(
            GUARD, self._guard(None), BatchMatcher, table, groups, n_operations, evaluator, sample
        )
        self._coverage = coverage_of(groups, n_operations, ranges, table)
        located = self._matcher.located
        if self._slots is not None and self._slots.located is not None:
            located = located | dict.fromkeys(self._inserts, self._slots.located)
        self._extents = BatchExtents(zone_map, groups, n_operations, located)
        families = Families(groups, n_operations, table.declared_ids, evaluator, self._extents)
        self._context = ScanContext(
            groups, self._matcher, self._coverage, families, self._slots, self._extents
        )
        # The results of the other tasks are merged into the first.
        self._first_task = ScanTask(self._context, self._matches)
        self._dirty_rows, self._collectors = self._first_task.dirty_rows, self._first_task.collectors

    @property
    def n_dirty(self) -> int:
        """The number of stored rows that the batch may have changed."""
        return self._dirty_rows.n_rows

    @property
    def held_bytes(self) -> int:
        """After the scan, the estimated memory of what the reads have collected."""
        return sum(map(held_bytes, self._collectors.all()))

    def scan(
        self,
        block_rows: int | None,
        workers: Workers,
        cancelled: Cancelled | None = None,
        *,
        stops_at_large: bool = True,
    ) -> None:
        """Match all rows, in parallel tasks if there is enough work, or raise `LargeWritesFound`."""
        divided = self._divide(block_rows or self._block_rows(), workers)
        tasks = self._make_tasks(n_tasks := len(divided))
        for task in tasks:
            task.stops_at_large, task.n_tasks = stops_at_large, n_tasks
        n_first = first_block_rows(self._groups, self._table)
        queues = [blocks if n_first is None else BlockQueue(blocks, n_first) for blocks in divided]
        self._run_tasks(list(zip(tasks, queues, strict=True)), workers, cancelled)
        self._merge(tasks)

    def scan_in_steps(
        self,
        block_rows: int | None,
        workers: Workers,
        cancelled: Cancelled,
        should_pause: Callable[[], bool],
        guard: MemoryGuard,
    ) -> Iterator[None]:
        """Like `scan`, but yield after a block when `should_pause`, and raise what `guard` raises."""
        block_rows = block_rows or guard.block_rows(self._block_rows())
        n_first = first_block_rows(self._groups, self._table)
        queues = [BlockQueue(guard.ramped(blocks), n_first) for blocks in self._divide(block_rows, workers)]
        tasks = self._make_tasks(len(queues))

        def until_pause(task: ScanTask, queue: BlockQueue) -> Iterator[Block]:
            while queue:
                yield from queue.step()
                guard.check(task.collectors.all(), len(tasks))
                if should_pause():
                    return

        while unfinished := [(task, queue) for task, queue in zip(tasks, queues, strict=True) if queue]:
            yield
            work = [(task, until_pause(task, queue)) for task, queue in unfinished]
            self._run_tasks(work, workers, cancelled)
        self._merge(tasks)

    def _run_tasks(
        self, work: Sequence[tuple[ScanTask, Iterable[Block]]], workers: Workers, cancelled: Cancelled | None
    ) -> None:
        """Run each task on its blocks; a single task runs in the calling thread."""
        if len(work) == 1:
            work[0][0].scan(work[0][1], cancelled, self._guard(cancelled))
        else:
            workers.run(
                [partial(task.scan, blocks, cancelled, self._guard(cancelled)) for task, blocks in work]
            )

    def _guard(self, cancelled: Cancelled | None) -> CycleGuard | None:
        if len(self._writes) == len(self._groups):
            return None
        return CycleGuard(self._groups, self.reservation, cancelled, may_wait=self._may_wait)

    def _block_rows(self) -> int:
        is_partial = self._coverage is not None and any(self._coverage.is_partial)
        n_unfiltered = sum(len(self._groups[index].members) for index in self._matcher.unfiltered)
        return self._matcher.block_rows(with_unfiltered=is_partial or n_unfiltered > _UNFILTERED_READS_MAX)

    def _divide(self, block_rows: int, workers: Workers) -> list[list[Block]]:
        """Return the blocks of each scan task."""
        runs, n_tasks = self._extents.runs(block_rows), 1
        self.n_scanned = self._extents.n_rows
        if workers.width > 1:
            probe_cost = self._matcher.probe_cost + (0 if self._slots is None else self._slots.probe_cost)
            n_tasks = min(workers.width, max(int(self.n_scanned * probe_cost) // TASK_COST_MIN, 1))
        divided = extents.divided(runs, n_tasks, block_rows)
        if slow := [group for group in self._groups if self._has_long_strings(group)]:
            divided = [
                [x for block in blocks for x in self._split_by_string_work(block, slow)] for blocks in divided
            ]
        return divided

    def _make_tasks(self, n_tasks: int) -> list[ScanTask]:
        if n_tasks > 1:
            call_with(GUARD, self._guard(None), self._matcher.build_indexes)
        return [
            self._first_task,
            *(ScanTask(self._context, self._matches.empty_copy()) for _ in range(1, n_tasks)),
        ]

    def _merge(self, tasks: Sequence[ScanTask]) -> None:
        for task in tasks[1:]:
            self._first_task.merge(task)
        for slots, images in zip(self._first_task.slots, self._first_task.slot_images, strict=True):
            self._slot_images[slots] = images

    def _has_long_strings(self, group: ShapeGroup) -> bool:
        """Whether the predicate of some reads applies a function to long strings."""
        plan, dictionaries = group.plan, self._table.dictionaries
        if not (plan.is_read and plan.residual) or plan.fixes_key:
            return False
        return any(dictionaries[each].longest >= LONG_STRING for each in plan.tested if each in dictionaries)

    def _split_by_string_work(self, block: Block, groups: Sequence[ShapeGroup]) -> list[Block]:
        """Split a block whose string functions would take long, since reads are cancelled only between
        blocks.
        """
        n_splits = 1
        for group in groups:
            frame = RowFrame(block, group.constants, None, 0, self._evaluator)
            n_splits = max(n_splits, len(chunks(group.plan.residual, frame) or ()))
        step = -(-block.n_rows // n_splits)
        return [
            Block(block.segment, start, min(start + step, block.stop), block.types, block.dictionaries)
            for start in range(block.start, block.stop, step)
        ]

    def finish(
        self, builder: ResultBuilder, workers: Workers, recorder: ChangeRecorder | None = None
    ) -> None:
        """Apply the writes to the table, and report the result of every operation."""
        if recorder is None and self._is_append_only():
            self._append()
        elif self._dirty_rows.n_rows or self._inserts:
            self._replay(recorder).write_back()
        for collector in self._collectors.all():
            self._report(collector, builder, workers)
        for group in self._writes:
            builder.add_writes(group, self._tally)

    def try_writes(self, is_uncertain: Mask) -> tuple[WriteTally, int]:
        """Like `finish`, but leave the table unchanged. Return the rejected rows, and `Touches.n_certain`."""
        if not (self._dirty_rows.n_rows or self._inserts) or self._is_append_only():
            return self._tally, self._n_operations
        touches = self._stored_touches() if is_uncertain.any() else None
        self._replay(touches)
        return self._tally, self._n_operations if touches is None else touches.n_certain(is_uncertain)

    def _stored_touches(self) -> Touches:
        touches, (images, slot_images) = Touches(self._table), self._make_images()
        for rows in self._inserts.values():
            valid = rows.error == 0
            touches.add(slot_images[rows.slot[valid]], rows.group.order[rows.operation[valid]])
        matching = [index for index in range(len(self._groups)) if index not in self._inserts]
        if matching and images.n_stored:
            for index, found in self._rematch(
                images, np.arange(images.n_stored), matching, 0, self._n_operations
            ):
                touches.add(found.rows, self._groups[index].order[found.operations])
        return touches

    def report_in_steps(
        self, builder: ResultBuilder, workers: Workers, cancelled: Cancelled
    ) -> Iterator[None]:
        """Like `finish`, but report only the reads, and leave the table unchanged."""
        if self._dirty_rows.n_rows or self._inserts:
            yield
            self._replay(None)
        for collector in self._collectors.all():
            yield
            if cancelled():
                collector.cancel(cancelled())
            self._report(collector, builder, workers)

    def _report(self, collector: Collector, builder: ResultBuilder, workers: Workers) -> None:
        call_with(GUARD, self._guard(None), builder.add_reads, collector, workers)
        self._may_wait = False  # The cycle cannot start again once it has reported a result.

    def _is_append_only(self) -> bool:
        """Whether the batch only inserts valid rows with new, distinct keys, and so needs no replay."""
        if self._slots is None or len(self._inserts) < len(self._groups) or self._dirty_rows.n_rows:
            return False
        if self._slots.any_reserved:
            return False
        return self._slots.n_rows == self._slots.n_slots and not any(
            rows.missing_not_null or rows.error.any() or rows.group.plan.shape.returning
            for rows in self._inserts.values()
        )

    def _append(self) -> None:
        """Append all inserted rows directly to the table."""
        for rows in self._inserts.values():
            self._tally.affected(rows.group.order[rows.operation], rows.range_index)
            self._table.add_rows(rows.range_index, rows.values, rows.position)

    def _replay(self, recorder: ChangeRecorder | None) -> RowImages:
        """Replay the batch, and return its final row images."""
        is_atomic, is_failing = self._atomic_writes(), None
        if is_atomic is not None:
            is_failing = np.zeros_like(is_atomic)
            images = self._rehearse(is_atomic, is_failing)
            if images is not None and recorder is None and len(self._writes) == len(self._groups):
                return images
        images, writer, replay = self._begin_replay(self._collectors, recorder, is_failing)
        self._tally = writer.tally
        replay.run(0, self._n_operations)
        return images

    def _atomic_writes(self) -> Mask | None:
        """Return by batch index which operations are atomic writes, or None if there are none."""
        is_atomic = np.zeros(self._n_operations, np.bool_)
        for group in self._writes:
            is_atomic[group.order] = group.members.step == ATOMIC
        return is_atomic if is_atomic.any() else None

    def _rehearse(self, is_atomic: Mask, is_failing: Mask) -> RowImages | None:
        """Mark the failing writes. If one pass has replayed all, keep its tally and return its images."""
        images, writer, replay = self._begin_replay(None, None, is_failing)

        def run_pass(start: int, stop: int) -> Mask:
            self._tally = writer.tally = self._initial_tally()
            replay.run(start, stop)
            return writer.tally.rejecting()

        return images if rehearse(run_pass, images, is_atomic, is_failing) else None

    def _begin_replay(
        self, collectors: Collectors | None, recorder: ChangeRecorder | None, is_failing: Mask | None
    ) -> tuple[RowImages, RowWriter, WriteReplay]:
        images, slot_images = self._make_images()
        writer = RowWriter(self._table, images, self._initial_tally(), self._evaluator, recorder, is_failing)
        replay = WriteReplay(
            self._table,
            images,
            self._groups,
            self._inserts,
            slot_images,
            self._rematch,
            self._matches,
            collectors,
            writer,
            self._evaluator,
        )
        return images, writer, replay

    def _initial_tally(self) -> WriteTally:
        """Return a tally of the inserted rows that are invalid whatever the table holds."""
        tally = WriteTally(self._n_operations, self._ranges)
        for rows in self._inserts.values():
            bad = rows.error.nonzero()[0]
            keys = [rows.values[key].take(bad) for key in self._table.declared_ids]
            order = rows.group.order[rows.operation[bad]]
            tally.rejected(order, rows.range_index[bad], keys, rows.error[bad])
        return tally

    def _rematch(
        self, images: RowImages, rows: I64, indices: list[int], start: int, stop: int
    ) -> Iterator[tuple[int, Matched]]:
        """Match row images within each read's scope; see `replay.Rematch`."""
        for found in self._matcher.rematch(Selection(images, rows), indices, start, stop):
            found.rows = at = rows[found.rows]
            if self._coverage is not None:
                seen = self._coverage.visible(found.operations, images.range_index[at], images.position[at])
                found = found if seen is None else found.pick(seen)
            yield from self._matcher.by_group(found)

    def _make_images(self) -> tuple[RowImages, I64]:
        """Return the row images before the batch, and the image of each inserted key."""
        if self._slots is None:
            return RowImages(self._table, self._dirty_rows, 0), _NONE
        slot_images = self._slot_images.copy()
        unmatched = (slot_images < 0).nonzero()[0]
        images = RowImages(self._table, self._dirty_rows, len(unmatched))
        new = images.n_stored + np.arange(len(unmatched))
        slot_images[unmatched] = new
        images.is_insert_target[slot_images] = True
        images.range_index[new] = self._slots.range_index[unmatched]
        images.position[new] = self._slots.position[unmatched]
        for key_id, key in zip(self._table.key_ids, self._slots.keys, strict=True):
            images.store(key_id, new, key.take(unmatched))
        return images, slot_images
