"""Assemble the results of a batch into `Results` messages for each sender.

Senders are reported in order of first appearance, so equal batches produce equal output.
"""

from collections.abc import Iterable, Mapping, Sequence
from operator import itemgetter
from typing import TYPE_CHECKING, Any

import msgspec
import numpy as np

from crescando.compute.statement.functions import Cause
from crescando.compute.statement.operations import OperationArrays
from crescando.compute.statement.row_errors import MEMORY_DENIED
from crescando.compute.statement.shape import Operation, column_of
from crescando.engine import paging
from crescando.engine.base import Failed, Partials, Results, Rows
from crescando.engine.paging import PAGE_BYTES
from crescando.engine.parallel import Workers
from crescando.engine.scan.match.group import ShapeGroup
from crescando.engine.scan.row_pages import Outputs, RowPage
from crescando.engine.write_batches import WriteBatchFailures
from crescando.engine.write_results import Rejection, Remark, Written, join_written, split_written
from crescando.errors import QueryMemoryError
from crescando.types import ProcessId, Scope

if TYPE_CHECKING:
    from crescando.engine.scan.read.collector import Collector
    from crescando.engine.scan.write.writer import WriteTally

_NO_PROCESS = ProcessId("", "")


class ResultBuilder:
    """Collects the results of one batch by sender; `senders` may contain duplicates."""

    def __init__(self, senders: Iterable[ProcessId]) -> None:
        # By sender: its Rows, Partials, Written and Failed, in this order.
        self._parts: dict[ProcessId, tuple[list[Any], list[Any], list[Any], list[Any]]] = {}
        for sender in senders:
            if sender not in self._parts:
                self._parts[sender] = [], [], [], []
        self._n_pages = 0
        """The results of reads other than those of `add_sum`, which are too small to need counting."""
        self.transactions = WriteBatchFailures()
        self._counts: dict[
            ProcessId, tuple[list[int], list[int], list[int], Scope, list[int], list[Remark]]
        ] = {}
        """By sender, the fields of the `Written` of `add_counts`."""
        self._row_pages: dict[tuple[ProcessId, Outputs], RowPage] = {}

    def fail(self, members: OperationArrays, local: int, kind: str, text: str) -> None:
        """Report that the member at index `local` was not executed. This fails its write batch, if any."""
        number, position = int(members.number[local]), int(members.position[local])
        fault = Failed(number, position, members.scope_of(local), kind, (), text)
        step = int(members.step[local])
        if step >= 0:
            self.transactions.refuse(members.sender_of(local), step, fault)
        else:
            self._parts[members.sender_of(local)][3].append(fault)

    def fail_all(self, members: OperationArrays, kind: str, text: str) -> None:
        """Report that none of the members was executed."""
        for local in range(len(members)):
            self.fail(members, local, kind, text)

    def add_reads(self, collector: Collector, workers: Workers) -> None:
        """Report the rows, partial aggregates and failures of a collector's reads."""
        try:
            pages, failures = collector.results(workers)
        except (MemoryError, QueryMemoryError) as error:
            members, cancelled = collector.members, collector.cancelled
            message = MEMORY_DENIED if isinstance(error, MemoryError) else str(error)
            self.fail_all(members if cancelled is None else members.keep(~cancelled), "read", message)
            return
        for sender, page in pages:
            self._n_pages += 1
            self._parts[sender][isinstance(page, Partials)].append(page)
        for local, failed in failures.items():
            self._parts[collector.members.sender_of(local)][3].append(failed)

    def add_writes(self, group: ShapeGroup, tally: WriteTally) -> None:
        """Report the outcomes of a group's writes."""
        written = tally.written(group)
        for sender, indices in group.members.by_sender(group.every):
            subset = written if len(indices) == len(written) else written.keep(indices)
            self._parts[sender][2].append(subset)

    def add(self, sender: ProcessId, result: Rows | Partials) -> None:
        """Report the result of a read that was executed outside a cycle."""
        self._parts[sender][type(result) is Partials].append(result)
        self._n_pages += 1

    def add_rows(
        self, reads: Sequence[Operation], outputs: Outputs, counts: list[int], rows: list[tuple[Any, ...]]
    ) -> bool:
        """Like `add`, for reads of one sender with their numbers of the rows; False if they exceed a page."""
        n_bytes = 8 * len(rows) * len(outputs[1]) + len(msgspec.msgpack.encode(rows))
        if rows and n_bytes > paging.PAGE_BYTES:
            return False
        key = reads[0].sender, outputs
        if key in self._row_pages and self._row_pages[key].n_bytes + n_bytes > paging.PAGE_BYTES:
            self.add(key[0], self._row_pages.pop(key).finish())
        if key not in self._row_pages:
            self._row_pages[key] = RowPage(outputs)
        self._row_pages[key].add(reads, counts, rows, n_bytes)
        return True

    def add_sum(self, sender: ProcessId, result: Partials) -> None:
        """Like `add`, for a single integer sum."""
        self._parts[sender][1].append(result)

    def add_counts(
        self,
        run: Sequence[Operation],
        ranges: Scope,
        affected: list[int],
        returned: Sequence[tuple[int, tuple[Any, ...]]],
        duplicates: Mapping[int, list[tuple[Any, ...]]],
    ) -> None:
        """Report writes of one sender that were executed outside a cycle.

        `affected` is as in `Written`, and `duplicates` has the rejected keys by index into it. A single write
        can have `returned` rows, each after its key range.
        """
        if (sender := run[0].sender) not in self._counts:
            self._counts[sender] = [], [], [], ranges, [], []
        numbers, positions, steps, _, counts, remarks = self._counts[sender]
        for cell in sorted({*map(itemgetter(0), returned), *duplicates}) if returned or duplicates else ():
            (write, range_index), keys = divmod(cell, len(ranges)), duplicates.get(cell, ())
            rejection = Rejection(min(keys), Cause.DUPLICATE_KEY.message) if keys else None
            values = zip(*[row for index, row in returned if index == cell], strict=True)
            columns = tuple(map(column_of, [each.column.type for each in run[0].shape.returning], values))
            remarks.append(Remark(len(numbers) + write, range_index, len(keys), rejection, columns))
        for each in run:
            numbers += (each.number,)
            positions += (each.position,)
            steps += (each.step if each.step > 0 else 0,)
        counts += affected

    def add_load_step(self, sender: ProcessId, outcome: Written | Failed) -> None:
        """Report the outcome of a load step."""
        self._parts[sender][3 if isinstance(outcome, Failed) else 2].append(outcome)

    def take(self, executed: int) -> list[Results]:
        """Return the results of reads collected since the last call, without empty ones."""
        senders = list(self._parts)
        self._parts = {sender: parts for sender, parts in self._parts.items() if any(parts)}
        results = self.results(executed)
        self._parts = {sender: ([], [], [], []) for sender in senders}
        return results

    def results(self, executed: int) -> list[Results]:
        """Return each sender's `Results`, split at about `PAGE_BYTES`. The caller fills in `process`."""
        for sender, (numbers, positions, steps, ranges, counts, remarks) in self._counts.items():
            cells, n = np.array(numbers + positions + steps + counts, np.int64), len(numbers)
            heads = cells[:n], cells[n : 2 * n], cells[2 * n : 3 * n]
            self._parts[sender][2].append(Written(*heads, ranges, cells[3 * n :], (*remarks,)))
        for (sender, _), page in self._row_pages.items() if self._row_pages else ():
            self.add(sender, page.finish())
        self._counts, self._row_pages = {}, {}
        for sender, fault in self.transactions.failures():
            self._parts[sender][3].append(fault)
        messages: list[Results] = []
        for sender, (rows, partials, written, failed) in self._parts.items():
            is_small = len(rows) + len(partials) + len(written) <= 1 if self._n_pages else len(written) <= 1
            if is_small and not (written and written[0].remarks):
                messages.append(
                    Results(_NO_PROCESS, sender, executed, (*rows,), (*partials,), (*written,), (*failed,))
                )
                continue
            first, *others = _pack_messages([*rows, *partials])
            packs = split_written(join_written(written), PAGE_BYTES) if written else []
            messages.extend(Results(_NO_PROCESS, sender, executed, written=(pack,)) for pack in packs[:-1])
            messages.append(
                Results(_NO_PROCESS, sender, executed, *_by_kind(first), tuple(packs[-1:]), tuple(failed))
            )
            messages.extend(Results(_NO_PROCESS, sender, executed, *_by_kind(pack)) for pack in others)
        return messages


def _pack_messages(pages: list[Rows | Partials]) -> list[list[Rows | Partials]]:
    """Group consecutive results into messages of about `PAGE_BYTES`; return at least one, possibly empty."""
    packs: list[list[Rows | Partials]] = [[]]
    n_bytes = 0
    for page in pages:
        if packs[-1] and n_bytes + page.n_bytes > PAGE_BYTES:
            packs.append([])
            n_bytes = 0
        packs[-1].append(page)
        n_bytes += page.n_bytes
    return packs


def _by_kind(pack: list[Rows | Partials]) -> tuple[tuple[Rows, ...], tuple[Partials, ...]]:
    rows = tuple(page for page in pack if isinstance(page, Rows))
    return rows, tuple(page for page in pack if isinstance(page, Partials))
