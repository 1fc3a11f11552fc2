"""Execute one batch in one pass over one table (RB13 §3.1).

`Cycle.scan` matches every block with all operations. Reads collect the rows that no write matches directly.
The other rows are *dirty*: `Cycle.finish` copies them into row images, replays reads and writes on these in
log order (`write.replay`), and stores the final versions.

No stored row changes until the scan and the replay are complete.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial

import numpy as np

from crescando.engine.base import Cancelled
from crescando.engine.columns.sort_keys import I64
from crescando.engine.expressions.frame import Frame, Selection
from crescando.engine.expressions.fused import Evaluator
from crescando.engine.expressions.string_work import pieces
from crescando.engine.parallel import Workers
from crescando.engine.scan.match.batch import BatchMatcher
from crescando.engine.scan.match.group import Group, cover
from crescando.engine.scan.match.matcher import Matched
from crescando.engine.scan.match.sampling import Sample
from crescando.engine.scan.read.families import Families
from crescando.engine.scan.results import Answers
from crescando.engine.scan.task import Part, Search
from crescando.engine.scan.working_memory import MemoryGuard
from crescando.engine.scan.write.capture import Recorder
from crescando.engine.scan.write.inserts import KeySlots, arrive
from crescando.engine.scan.write.matches import Found
from crescando.engine.scan.write.replay import Replay, updated_columns
from crescando.engine.scan.write.write_set import Images
from crescando.engine.scan.write.writer import Tally, Writer
from crescando.engine.storage.segment import Block
from crescando.engine.storage.table import Table
from crescando.types import KeyRange

PART_LOOKS_MIN = 1 << 18
"""The least work, in index probes of about a nanosecond, that is worth a separate scan task. Handing a task
to a thread takes about 0.25 ms of CPU time (measured).
"""

_WHOLE_READS_MAX = 8
"""More unfiltered reads than this get small blocks, since reads are cancelled only between blocks."""

LONG_STRING = 1_024
"""Blocks are split by their string work only if a tested column has a string of this many bytes."""

_NONE: I64 = np.zeros(0, np.int64)


class Cycle:
    """One batch on one table. Call `scan` and then `finish`, or their resumable variants.

    `n_operations` is the size of the whole batch, including operations that are in none of the `groups`
    because they are invalid or concern another table.
    """

    def __init__(
        self,
        table: Table,
        groups: Sequence[Group],
        arcs: tuple[KeyRange, ...],
        n_operations: int,
        evaluator: Evaluator,
        sample: Sample,
    ) -> None:
        self._table = table
        self._groups = groups
        self._arcs = arcs
        self._evaluator = evaluator
        self._writes = [group for group in groups if not group.plan.is_read]
        self._tally = Tally(n_operations, arcs)
        updated = updated_columns(self._writes)
        uncertain = [i for i, group in enumerate(groups) if group.plan.tested & updated] if updated else ()
        self._found = Found(groups, n_operations, uncertain)
        self._incoming = {i: arrive(g, table, arcs) for i, g in enumerate(groups) if g.plan.gives_rows}
        self._slots = KeySlots(table, tuple(self._incoming.values())) if self._incoming else None
        self._slot_images: I64 = _NONE if self._slots is None else np.full(self._slots.n_slots, -1)
        self._matcher = BatchMatcher(table, groups, n_operations, evaluator, sample)
        self._coverage = cover(groups, n_operations, arcs)
        families = Families(groups, n_operations, table.key_ids, evaluator)
        self._search = Search(groups, self._matcher, self._coverage, families, self._slots)
        # The results of the other tasks are merged into the first.
        self._first = Part(self._search, self._found)
        self._origins, self._readers = self._first.origins, self._first.readers

    @property
    def n_dirty(self) -> int:
        """The number of stored rows that the batch may have changed."""
        return self._origins.n_rows

    def scan(self, block_rows: int | None, workers: Workers, cancelled: Cancelled | None = None) -> None:
        """Match all rows, in parallel tasks if there is enough work."""
        divided = self._divide(block_rows or self._block_rows(), workers)
        parts = self._make_parts(len(divided))
        _feed(list(zip(parts, divided, strict=True)), workers, cancelled)
        self._join(parts)

    def scan_in_steps(
        self, block_rows: int | None, workers: Workers, cancelled: Cancelled, should_pause: Callable[[], bool]
    ) -> Iterator[None]:
        """Like `scan`, but yield after a block when `should_pause`.

        Raises
        ------
        MemoryExceeded
            If several reads together hold too much memory.
        """
        guard = MemoryGuard(self._table, self._groups)
        block_rows = block_rows or guard.block_rows(self._block_rows())
        queues = [deque(guard.ramped(blocks)) for blocks in self._divide(block_rows, workers)]
        parts = self._make_parts(len(queues))

        def until_pause(part: Part, queue: deque[Block]) -> Iterator[Block]:
            while queue:
                yield queue.popleft()
                guard.check(part.readers.all(), len(parts))
                if should_pause():
                    return

        while left := [(part, queue) for part, queue in zip(parts, queues, strict=True) if queue]:
            yield
            _feed([(part, until_pause(part, queue)) for part, queue in left], workers, cancelled)
        self._join(parts)

    def _block_rows(self) -> int:
        is_cut = self._coverage is not None and any(self._coverage.is_cut)
        n_whole = sum(len(self._groups[index].members) for index in self._matcher.whole)
        return self._matcher.block_rows(with_whole=is_cut or n_whole > _WHOLE_READS_MAX)

    def _divide(self, block_rows: int, workers: Workers) -> list[list[Block]]:
        """Return the blocks of each scan task."""
        table, n_parts = self._table, 1
        if workers.width > 1:
            n_looks = self._matcher.n_looks + (0 if self._slots is None else self._slots.n_looks)
            n_parts = min(workers.width, max(int(table.n_stored * n_looks) // PART_LOOKS_MIN, 1))
        divided = table.parts(n_parts, block_rows)
        if slow := [group for group in self._groups if self._has_long_strings(group)]:
            divided = [[x for block in blocks for x in self._cancellable(block, slow)] for blocks in divided]
        return divided

    def _make_parts(self, n_parts: int) -> list[Part]:
        if n_parts > 1:
            self._matcher.get_ready()
        return [self._first, *(Part(self._search, self._found.fresh()) for _ in range(1, n_parts))]

    def _join(self, parts: Sequence[Part]) -> None:
        for part in parts[1:]:
            self._first.join(part)
        for slots, images in zip(self._first.slots, self._first.slot_images, strict=True):
            self._slot_images[slots] = images

    def _has_long_strings(self, group: Group) -> bool:
        """Whether the predicate of some reads applies a function to long strings."""
        plan, pools = group.plan, self._table.pools
        if not (plan.is_read and plan.residual) or plan.fixes_key:
            return False
        return any(pools[each].longest >= LONG_STRING for each in plan.tested if each in pools)

    def _cancellable(self, block: Block, groups: Sequence[Group]) -> list[Block]:
        """Split a block by its string work, since reads are cancelled only between blocks."""
        n_pieces = 1
        for group in groups:
            frame = Frame(block, group.constants, None, 0, self._evaluator)
            n_pieces = max(n_pieces, len(pieces(group.plan.residual, frame) or ()))
        step = -(-block.n_rows // n_pieces)
        return [
            Block(block.segment, start, min(start + step, block.stop), block.types, block.pools)
            for start in range(block.start, block.stop, step)
        ]

    def finish(self, answers: Answers, workers: Workers, recorder: Recorder | None = None) -> None:
        """Apply the writes to the table, and report the result of every operation."""
        if recorder is None and self._is_plain_load():
            self._append()
        elif self._origins.n_rows or self._incoming:
            self._replay(recorder).write_back()
        for reader in self._readers.all():
            answers.read(reader, workers)
        for group in self._writes:
            answers.wrote(group, self._tally)

    def answer_in_steps(self, answers: Answers, workers: Workers, cancelled: Cancelled) -> Iterator[None]:
        """Like `finish`, but report only the reads, and leave the table unchanged."""
        if self._origins.n_rows or self._incoming:
            yield
            self._replay(None)
        for reader in self._readers.all():
            yield
            if cancelled():
                reader.cancel(cancelled())
            answers.read(reader, workers)

    def _is_plain_load(self) -> bool:
        """Whether the batch only inserts valid rows with new, distinct keys, and so needs no replay."""
        if self._slots is None or len(self._incoming) < len(self._groups) or self._origins.n_rows:
            return False
        if self._slots.any_reserved:
            return False
        return self._slots.n_rows == self._slots.n_slots and not any(
            rows.missing_not_null or rows.error.any() or rows.group.plan.shape.returning
            for rows in self._incoming.values()
        )

    def _append(self) -> None:
        """Append all inserted rows directly to the table."""
        for rows in self._incoming.values():
            self._tally.affected(rows.group.order[rows.operation], rows.arc)
            self._table.take_in(rows.arc, rows.values, rows.position)

    def _replay(self, recorder: Recorder | None) -> Images:
        images = self._make_images()
        writer = Writer(self._table, images, self._tally, self._evaluator, recorder)
        for rows in self._incoming.values():
            bad = rows.error.nonzero()[0]
            keys = [rows.values[key].take(bad) for key in self._table.key_ids]
            order = rows.group.order[rows.operation[bad]]
            self._tally.rejected(order, rows.arc[bad], keys, rows.error[bad])
        replay = Replay(
            self._table,
            images,
            self._groups,
            self._incoming,
            self._slot_images,
            self._rematch,
            self._found,
            self._readers,
            writer,
            self._evaluator,
        )
        replay.run(self._found.counts())
        return images

    def _rematch(
        self, images: Images, rows: I64, indices: list[int], start: int, stop: int
    ) -> Iterator[tuple[int, Matched]]:
        """Match row images within each read's scope; see `replay.Rematch`."""
        for found in self._matcher.rematch(Selection(images, rows), indices, start, stop):
            found.rows = at = rows[found.rows]
            if self._coverage is not None:
                seen = self._coverage.visible(found.operations, images.arc[at], images.position[at])
                found = found if seen is None else found.pick(seen)
            yield from self._matcher.by_group(found)

    def _make_images(self) -> Images:
        if self._slots is None:
            return Images(self._table, self._origins, 0)
        void = (self._slot_images < 0).nonzero()[0]
        images = Images(self._table, self._origins, len(void))
        born = images.n_stored + np.arange(len(void))
        self._slot_images[void] = born
        images.is_key_group[self._slot_images] = True
        images.arc[born] = self._slots.arc[void]
        images.position[born] = self._slots.position[void]
        for key_id, key in zip(self._table.key_ids, self._slots.keys, strict=True):
            images.store(key_id, born, key.take(void))
        return images


def _feed(
    work: Sequence[tuple[Part, Iterable[Block]]], workers: Workers, cancelled: Cancelled | None
) -> None:
    """Run each task on its blocks; a single task runs in the calling thread."""
    if len(work) == 1:
        work[0][0].scan(work[0][1], cancelled)
    else:
        workers.run([partial(part.scan, blocks, cancelled) for part, blocks in work])
