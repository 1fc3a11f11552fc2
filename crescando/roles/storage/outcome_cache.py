"""Cache the outcomes of writes, so that any replica can report them if the reporting replica fails.

`Reporter` fills the caches and answers inquiries from them; a write is never executed again. Operations are
identified by their client's sequence *number*.

Invariants:

- An outcome is kept until its client acknowledges it, up to a limit per client. Above it the oldest are
  evicted, and a client that still needs one gets `CountUnknownError`.
- The outcomes of an expelled client are kept for a limited time and up to a total limit, since it may
  reconnect. Those of a client that left voluntarily are dropped.
- Outcomes move with a transferred key range, so that its new owner can report them.
"""

from bisect import bisect_left, insort
from collections import deque
from collections.abc import Iterator, Sequence
from itertools import groupby, pairwise, repeat
from operator import attrgetter

import msgspec
import numpy as np

from crescando.compute.statement.operations import Operations
from crescando.compute.statement.shape import Kind
from crescando.engine.base import Failed
from crescando.engine.write_results import Written, split_written
from crescando.roles.protocol.messages import Inquire, InquiryReply, Queued
from crescando.roles.protocol.requests import RETURNED_BYTES_MAX
from crescando.roles.storage.scheduler.batches import OperationBatch
from crescando.types import FULL_RING, ProcessId, Scope

_READ = Kind.READ
_WHOLE: Scope = (FULL_RING,)
_NOTHING: tuple[Scope, bool] = ((), True)

CANCELLED_MAX = 4096
"""Limit on the cancellations per client that wait for their read's delivery. Losing one only wastes work."""


class WriteOutcomes:
    """The unacknowledged outcomes of one client's successful writes, in blocks.

    Local writes arrive in ascending number order. *Late* outcomes, from transferred ranges or delayed load
    chunks, arrive in any order.
    """

    def __init__(self) -> None:
        self._blocks: deque[Written] = deque()
        self._late: list[Written] = []
        """Sorted by first number."""
        self._last = 0  # The highest number in `_blocks`.
        self._n = 0
        self._returned_bytes = 0

    def __len__(self) -> int:
        return self._n

    def keep(self, written: Written, limit: int) -> None:
        """Add outcomes, evicting the oldest above `limit`. RETURNING rows are kept only if they fit."""
        if self._blocks and written.number.item(0) <= self._last:
            # A load chunk whose data arrived late.
            self.keep_late(written, limit)
            return
        self._last = written.number.item(-1)
        self._blocks.append(self._account(written))
        if self._n > limit:
            self._evict(limit)

    def keep_late(self, written: Written, limit: int) -> None:
        """Add outcomes that may be out of order."""
        insort(self._late, self._account(written), key=_first_number)
        self._evict(limit)

    def forget(self, upto: int) -> None:
        """Drop the outcomes up to and including a number."""
        if upto >= self._last and not self._late:
            self._blocks.clear()
            self._n = self._returned_bytes = 0
        while self._blocks and self._blocks[0].number.item(-1) <= upto:
            self._count(self._blocks.popleft(), -1)
        if self._blocks and _first_number(self._blocks[0]) <= upto:
            self._replace_first(self._blocks[0].after(upto))
        if self._late and _first_number(self._late[0]) <= upto:
            late, self._late = self._late, []
            for block in late:
                self._count(block, -1)
                left = block.after(upto)
                if len(left):
                    self._count(left, 1)
                    insort(self._late, left, key=_first_number)

    def find(self, numbers: Sequence[int]) -> tuple[Written, ...]:
        """Return the cached outcomes of the given writes."""
        ordered = sorted(numbers)
        wanted = np.array(ordered, np.int64)
        found = []
        for block in self:
            # There may be hundreds of blocks, and few contain a requested number.
            at = bisect_left(ordered, _first_number(block))
            if at < len(ordered) and ordered[at] <= block.number.item(-1):
                found.append(block.keep(np.isin(block.number, wanted)))
        return tuple(block for block in found if len(block))

    def __iter__(self) -> Iterator[Written]:
        yield from self._blocks
        yield from self._late

    def _account(self, written: Written) -> Written:
        if written.remarks:
            written = written.without_returned(self._oversized(written))
        self._count(written, 1)
        return written

    def _evict(self, limit: int) -> None:
        while self._n > limit:
            if self._late and (
                not self._blocks or _first_number(self._late[0]) < _first_number(self._blocks[0])
            ):
                self._count(self._late.pop(0), -1)
                continue
            first = self._blocks[0]
            excess = min(self._n - limit, len(first))
            self._replace_first(first.after(int(first.number[excess - 1])))

    def _oversized(self, written: Written) -> set[int]:
        """Return the writes whose RETURNING rows do not fit."""
        room = RETURNED_BYTES_MAX - self._returned_bytes
        oversized = set[int]()
        for write, remarks in groupby(written.remarks, attrgetter("write")):
            n_bytes = sum(remark.returned_bytes for remark in remarks)
            if n_bytes > room:
                oversized.add(write)
            else:
                room -= n_bytes
        return oversized

    def _replace_first(self, left: Written) -> None:
        self._count(self._blocks.popleft(), -1)
        if len(left):
            self._blocks.appendleft(left)
            self._count(left, 1)

    def _count(self, written: Written, sign: int) -> None:
        self._n += sign * written.number.size
        for remark in written.remarks:
            self._returned_bytes += sign * remark.returned_bytes


def _first_number(written: Written) -> int:
    return written.number.item(0)


class OutcomeCache(msgspec.Struct):
    """The pending operations and unacknowledged write outcomes of one client.

    Attributes
    ----------
    scopes : dict
        By number, each pending operation's scope and whether it is a write.
    written, failed
        The outcomes of executed and of refused writes.
    report_all : set of int
        Pending writes to report for every range owned here, not just for their scope.
    acknowledged : int
        The number up to which the client has every outcome.
    """

    scopes: dict[int, tuple[Scope, bool]] = msgspec.field(default_factory=dict)
    written: WriteOutcomes = msgspec.field(default_factory=WriteOutcomes)
    failed: dict[int, Failed] = msgspec.field(default_factory=dict)
    report_all: set[int] = msgspec.field(default_factory=set)
    acknowledged: int = 0
    cancelled: dict[int, None] = msgspec.field(default_factory=dict)
    """Cancelled reads that may still be delivered, oldest first."""

    def __len__(self) -> int:
        return len(self.written) + len(self.failed)

    def keep_failed(self, failed: Failed, limit: int) -> None:
        """Cache a write's failure, evicting the oldest above `limit`."""
        if failed.number > self.acknowledged:
            self.failed[failed.number] = failed
            if len(self.failed) > limit:
                del self.failed[next(iter(self.failed))]

    def add_pending(self, batch: OperationBatch) -> None:
        """Record queued operations as pending."""
        work, is_write = batch.work, not batch.is_read
        if not isinstance(work, Operations):
            for each in work:
                self.scopes[each.number] = each.scope, each.shape.kind is not _READ
            return
        # Share one tuple per scope instead of allocating one per operation.
        entries = [(scope, is_write) for scope in work.scopes]
        self.scopes.update(
            zip(work.number.tolist(), map(entries.__getitem__, work.scope.tolist()), strict=True)
        )

    def remove_pending(self, numbers: Sequence[int]) -> None:
        """Remove completed operations from the pending ones."""
        deque(map(self.scopes.pop, numbers, repeat(None)), maxlen=0)

    def keep_written(self, written: Written, limit: int) -> list[Written]:
        """Cache the outcomes of executed writes, and return the parts that this replica must report."""
        all_numbers = written.number.tolist()
        unacked = (
            written.after(self.acknowledged)
            if all_numbers and all_numbers[0] <= self.acknowledged
            else written
        )
        # A write that touches only ranges still being received has no outcome here yet.
        if unacked.number.size and unacked.arcs:
            self.written.keep(unacked, limit)
        if all_numbers and all_numbers[0] == all_numbers[-1] and not self.report_all:
            scope = self.scopes.pop(all_numbers[0], _NOTHING)[0]
            part = written if scope in (written.arcs, _WHOLE) else written.within(scope)
            return [part] if part.arcs else []
        numbers = dict.fromkeys(all_numbers)  # The writes of a write batch or transaction share a number.
        scopes = [self.scopes.pop(number, _NOTHING)[0] for number in numbers]
        if self.report_all:
            scopes = [
                _WHOLE if number in self.report_all else scope
                for number, scope in zip(numbers, scopes, strict=True)
            ]
            self.report_all.difference_update(numbers)
        if len(set(map(id, scopes))) == 1:
            parts = [written.within(scopes[0])]
        else:
            indices: dict[Scope, list[int]] = {}
            scope_of = dict(zip(numbers, scopes, strict=True))
            for index, number in enumerate(all_numbers):
                indices.setdefault(scope_of[number], []).append(index)
            parts = [written.keep(np.array(group)).within(scope) for scope, group in indices.items() if scope]
        return [part for part in parts if part.arcs]

    def keep_late(self, written: Written, limit: int) -> None:
        """Cache the unacknowledged outcomes of writes to a transferred range."""
        unacked = written.after(self.acknowledged)
        if len(unacked) and unacked.arcs:
            self.written.keep_late(unacked, limit)

    def export(self, scope: Scope, below: int) -> tuple[list[Written], list[Failed]]:
        """Return the outcomes before log position `below`: the writes to a scope, and all failures."""
        written = []
        for block in self.written:
            part = block.touching(scope)
            part = part.keep(slice(0, int(np.searchsorted(part.position, below))))
            if len(part) and part.arcs:
                written += _sliced(part)
        return written, [failed for failed in self.failed.values() if failed.position < below]

    def acknowledge(self, upto: int) -> None:
        """Drop the outcomes that the client has acknowledged."""
        if upto <= self.acknowledged:
            return
        self.acknowledged = upto
        self.written.forget(upto)
        for number in [known for known in self.failed if known <= upto]:
            del self.failed[number]
        for number in [known for known in self.cancelled if 0 < known <= upto]:
            del self.cancelled[number]

    def cancel(self, number: int) -> None:
        """Remember the cancellation of a read that is not in the queue, in case it is delivered later."""
        if number > self.acknowledged or number < 0:
            self.cancelled[number] = None
            if len(self.cancelled) > CANCELLED_MAX:
                del self.cancelled[next(iter(self.cancelled))]

    def answer(self, inquiry: Inquire) -> InquiryReply:
        """Answer an inquiry. Its pending writes will be reported for every range owned here."""
        queued, others, failed = [], [], []
        for number in inquiry.numbers:
            if number in self.scopes:
                scope, is_write = self.scopes[number]
                if is_write:
                    self.report_all.add(number)
                queued.append(Queued(number, scope, is_write))
            elif number in self.failed:
                failed.append(self.failed[number])
            else:
                others.append(number)
        return InquiryReply(inquiry.inquiry, tuple(queued), self.written.find(others), tuple(failed))


SLICE = 16_384
"""Limit on the writes whose outcomes are transferred in one message."""

SLICE_BYTES = 1 << 20
"""Limit on their size, which a single write may exceed."""


def _sliced(written: Written) -> list[Written]:
    """Split outcomes into transferable slices without splitting a write batch."""
    begins = written.begins.nonzero()[0]
    cuts = [0, *(int(begins[index]) for index in range(SLICE, len(begins), SLICE)), len(written)]
    slices = [written.keep(slice(start, stop)) for start, stop in pairwise(cuts)]
    return [block for each in slices for block in split_written(each, SLICE_BYTES)]


class OutcomeCaches:
    """The outcome caches of all clients.

    Those of expelled clients are kept for `gone_s`, with at most `gone_records` outcomes in total.
    """

    def __init__(self, gone_s: float, gone_records: int) -> None:
        self._gone_s = gone_s
        self._gone_records = gone_records
        self.by_client: dict[ProcessId, OutcomeCache] = {}
        self._expelled: dict[ProcessId, float] = {}
        """The expiry time of each expelled client's cache, earliest first."""

    def __len__(self) -> int:
        return len(self.by_client)

    def __iter__(self) -> Iterator[OutcomeCache]:
        return iter(self.by_client.values())

    def get(self, client: ProcessId) -> OutcomeCache | None:
        return self.by_client.get(client)

    def of(self, client: ProcessId, *, is_member: bool) -> OutcomeCache:
        """Return a client's cache, creating it if necessary. A new cache for a non-member is not retained."""
        found = self.by_client.get(client)
        if found is None:
            found = OutcomeCache()
            if is_member:
                self.by_client[client] = found
        return found

    def items(self) -> Iterator[tuple[ProcessId, OutcomeCache]]:
        yield from self.by_client.items()

    def of_transferred(self, client: ProcessId, now_s: float, *, is_member: bool) -> OutcomeCache:
        """Return the cache for transferred outcomes. A non-member is treated as newly expelled."""
        if client not in self.by_client and not is_member:
            self.by_client[client] = OutcomeCache()
            self._expelled[client] = now_s + self._gone_s
        return self.of(client, is_member=is_member)

    @property
    def present(self) -> list[ProcessId]:
        """The clients that have a cache and are not known to have left."""
        return [client for client in self.by_client if client not in self._expelled]

    def depart(self, client: ProcessId, now_s: float, *, may_return: bool) -> None:
        """Drop a former member's cache, or start its expiry timer if the client may reconnect."""
        cache = self.by_client[client]
        if may_return and (cache.scopes or len(cache)):
            self._expelled[client] = now_s + self._gone_s
        else:
            del self.by_client[client]

    def flush(self, now_s: float) -> None:
        """Drop the caches of expelled clients that have expired or exceed the total limit."""
        if not self._expelled:
            return
        n_records = sum(len(self.by_client[client]) for client in self._expelled)
        for client, until_s in list(self._expelled.items()):
            cache = self.by_client[client]
            if now_s < until_s and n_records <= self._gone_records:
                break
            n_records -= len(cache)
            del self._expelled[client], self.by_client[client]

    @property
    def wake_at_s(self) -> float | None:
        """When the next cache expires."""
        return next(iter(self._expelled.values()), None)
