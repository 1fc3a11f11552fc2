"""Check a finished demo run: session order, operation results, ring coverage and replica contents.

Expected values come from the SQLite replay in `crescando.tools.demo.replay`. Violations accumulate in a
`CheckSummary`.
"""

import math
from bisect import bisect_left
from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import groupby
from operator import attrgetter
from typing import Any, cast

from crescando.tools.demo.flights import Row
from crescando.tools.demo.operations import Key, is_read
from crescando.tools.demo.record import FailedWrite, NoResult, OperationRecord, ReadResult, WriteCounts
from crescando.tools.demo.replay import ExpectedCounts, ExpectedRows, SqliteReplay
from crescando.types import RING_MAX, KeyRange, ProcessId

MESSAGES_MAX = 20
"""Maximum messages kept per kind of violation. The counts are not capped."""

PlainRows = Callable[[Any], list[tuple[Any, ...]]]
"""Converts an `Answer` to tuples, with timestamps as strings."""


@dataclass(slots=True)
class CheckSummary:
    """Counts and descriptions of the violations found.

    Attributes
    ----------
    n_checked : int
        Operations compared with SQLite.
    answers_differ : int
        Reads whose rows, and writes whose row counts, differ from SQLite's.
    unanswered : int
        Operations with an unknown outcome.
    unknown_writes : int
        The writes among them. SQLite cannot follow the store past the first, which may have taken effect.
    order_faults : int
        Log positions that are duplicated or contradict a session's submission order.
    writes_lost : int
        Acknowledged writes missing from a replica. The initial load counts as one write.
    n_replicas, replicas_differ : int
        Replicas of key ranges that were compared, and those that differ.
    ring_faults : int
        Under-replicated ranges, gaps or overlaps in the ring, and killed processes that still serve.
    messages : list of str
        Descriptions of the first violations of each kind.
    """

    n_checked: int = 0
    answers_differ: int = 0
    unanswered: int = 0
    unknown_writes: int = 0
    order_faults: int = 0
    writes_lost: int = 0
    n_replicas: int = 0
    replicas_differ: int = 0
    ring_faults: int = 0
    messages: list[str] = field(default_factory=list)

    @property
    def digests_equal(self) -> bool:
        """Whether replicas were compared and none differs."""
        return self.n_replicas > 0 and self.replicas_differ == 0 and self.ring_faults == 0

    def add_message(self, kind: str, text: str) -> None:
        """Record a message, up to `MESSAGES_MAX` per kind."""
        if sum(message.startswith(kind) for message in self.messages) < MESSAGES_MAX:
            self.messages.append(f"{kind}: {text}")


def check_order(
    records: Sequence[OperationRecord], summary: CheckSummary, *, moved_max: int, loaded: Sequence[int] = ()
) -> None:
    """Check that log positions are unique and follow each session's submission order.

    The only exception is a read whose replica failed: the client may resend it after later operations.
    `check_answers` checks that no write among those changes its result.

    Parameters
    ----------
    moved_max : int
        The number of reads that the client reports having resent.
    loaded : sequence of int
        Log positions of the initial load, which must precede all `records`.
    """
    _check_loaded(records, loaded, summary)
    seen: dict[int, OperationRecord] = {}
    for record in records:
        if record.position is None:
            continue
        if record.position in seen:
            summary.order_faults += 1
            summary.add_message(
                "order",
                f"position {record.position} was assigned to both {record} and {seen[record.position]}",
            )
        seen[record.position] = record
    n_moved = 0
    for agent in sorted({record.agent for record in records}):
        own = sorted((r for r in records if r.agent == agent), key=lambda record: record.sequence)
        known = [record for record in own if record.position is not None]
        _check_session(known, summary)
        n_moved += len(known) - _longest_increasing([record.position or 0 for record in known])
    if n_moved > moved_max:
        summary.order_faults += n_moved - moved_max
        summary.add_message(
            "order", f"{n_moved} reads are out of session order, but only {moved_max} were resent"
        )


def _check_loaded(records: Sequence[OperationRecord], loaded: Sequence[int], summary: CheckSummary) -> None:
    newest = max(loaded, default=-1)
    early = [r for r in records if r.position is not None and r.position <= newest]
    n_duplicates = len(loaded) - len(set(loaded))
    if early or n_duplicates:
        summary.order_faults += len(early) + n_duplicates
        summary.add_message(
            "order",
            f"the initial load has {n_duplicates} duplicate positions and is ordered after {early[:3]}",
        )


def _check_session(own: list[OperationRecord], summary: CheckSummary) -> None:
    """Check that no operation of one session precedes a write that it had submitted before."""
    last_write = -1
    for record in own:
        position = record.position
        assert position is not None
        if position < last_write:
            summary.order_faults += 1
            summary.add_message(
                "order", f"{record} is not ordered after its session's previous write, at {last_write}"
            )
        if not is_read(record.operation):
            last_write = max(last_write, position)


def _longest_increasing(positions: Sequence[int]) -> int:
    """Return the length of the longest strictly increasing subsequence."""
    ends: list[int] = []
    for position in positions:
        at = bisect_left(ends, position)
        ends[at : at + 1] = [position]
    return len(ends)


def check_answers(
    records: Sequence[OperationRecord],
    replay: SqliteReplay,
    plain_rows: PlainRows,
    summary: CheckSummary,
    on_checked: Callable[[int], None] = lambda n_checked: None,
) -> None:
    """Replay the operations in SQLite in log order and compare their results.

    `replay` must hold the initial rows, and holds the final rows afterwards. `on_checked` periodically
    receives the number of operations compared.
    """
    known: list[tuple[int, OperationRecord]] = []
    for record in records:
        if isinstance(record.outcome, NoResult):
            summary.unanswered += 1
            summary.add_message("unanswered", f"{record.operation}: {record.outcome.reason}")
        elif record.position is not None:
            known.append((record.position, record))
    known.sort(key=lambda pair: pair[0])
    unknown = [each for each in records if isinstance(each.outcome, NoResult) and not is_read(each.operation)]
    summary.unknown_writes = len(unknown)
    certain = min((_previous_write(each, known) for each in unknown), default=math.inf)
    known = [(position, record) for position, record in known if position <= certain]
    passed = _passed_reads(known)
    failures = _FailureCheck((each for each in _failures(records) if each.before <= certain), replay, summary)
    failures.try_after(-1)
    for position, record in known:
        reads = passed.get(position, [])
        before = [_rows_now(replay, each, position) for each in reads]
        expected = replay.execute(record.operation, position)
        if before != [_rows_now(replay, each, position) for each in reads]:
            summary.order_faults += 1
            summary.add_message("order", f"{record} changes the result of a read submitted before it")
        if not _matches(record, expected, plain_rows):
            summary.answers_differ += 1
            summary.add_message("answer", _difference(record, expected, plain_rows))
        if not is_read(record.operation):
            failures.try_after(position)
        summary.n_checked += 1
        if summary.n_checked % 256 == 0:
            on_checked(summary.n_checked)
    failures.finish()
    on_checked(summary.n_checked)


@dataclass(frozen=True, slots=True)
class _Failure:
    """A failed write, with the log positions between which its session's order places it."""

    record: OperationRecord
    after: int
    before: float


def _failures(records: Iterable[OperationRecord]) -> Iterator[_Failure]:
    """Place each failed write between its session's previous write and its next operation."""
    for _, own in groupby(sorted(records, key=attrgetter("agent", "sequence")), attrgetter("agent")):
        last_write = -1
        failed: list[OperationRecord] = []
        for record in own:
            if isinstance(record.outcome, FailedWrite):
                failed.append(record)
            elif record.position is not None:
                yield from (_Failure(each, last_write, record.position) for each in failed)
                failed = []
                if not is_read(record.operation):
                    last_write = record.position
        yield from (_Failure(each, last_write, math.inf) for each in failed)


class _FailureCheck:
    """Checks that SQLite rejects as many rows of each failed write, at some position that it may have had."""

    def __init__(self, failures: Iterable[_Failure], replay: SqliteReplay, summary: CheckSummary) -> None:
        self._later = deque(sorted(failures, key=attrgetter("after")))
        self._unexplained: list[_Failure] = []
        self._replay = replay
        self._summary = summary

    def try_after(self, position: int) -> None:
        """Try the failed writes that may have followed `position`, up to which SQLite has been replayed."""
        while self._later and self._later[0].after <= position:
            self._unexplained.append(self._later.popleft())
            self._summary.n_checked += 1
        self._unexplained = [
            each
            for each in self._unexplained
            if position >= each.before
            or each.record.outcome != FailedWrite(self._replay.n_rejected(each.record.operation))
        ]

    def finish(self) -> None:
        """Report the failures that no position explains."""
        for each in self._unexplained:
            self._summary.answers_differ += 1
            self._summary.add_message(
                "answer",
                f"after {each.after}, {each.record.operation}: SQLite does not confirm {each.record.outcome}",
            )


def _previous_write(write: OperationRecord, known: Iterable[tuple[int, OperationRecord]]) -> int:
    """Return the position of the last known write that its session submitted before a write, or -1."""
    positions = (
        position
        for position, each in known
        if each.agent == write.agent and each.sequence < write.sequence and not is_read(each.operation)
    )
    return max(positions, default=-1)


def _passed_reads(known: Iterable[tuple[int, OperationRecord]]) -> dict[int, list[OperationRecord]]:
    """Return, by the position of each write, the earlier reads of its session that are ordered after it."""
    passed: dict[int, list[OperationRecord]] = {}
    reads: dict[int, list[tuple[int, OperationRecord]]] = {}
    for position, record in sorted(known, key=lambda pair: pair[1].sequence):
        own = reads.setdefault(record.agent, [])
        if is_read(record.operation):
            own.append((position, record))
        else:
            own[:] = [(at, read) for at, read in own if at > position]
            passed[position] = [read for _, read in own]
    return passed


def _rows_now(replay: SqliteReplay, read: OperationRecord, position: int) -> Counter[Any]:
    expected = replay.execute(read.operation, position)
    assert isinstance(expected, ExpectedRows)
    return Counter(expected.rows)


def _matches(record: OperationRecord, expected: ExpectedRows | ExpectedCounts, plain_rows: PlainRows) -> bool:
    match record.outcome, expected:
        case ReadResult(answer=answer), ExpectedRows(rows):
            return Counter(plain_rows(answer)) == Counter(rows)
        case WriteCounts(affected=affected), ExpectedCounts():
            return (affected, 0) == (expected.affected, expected.rejected)
    return False


def _difference(
    record: OperationRecord, expected: ExpectedRows | ExpectedCounts, plain_rows: PlainRows
) -> str:
    where = f"at {record.position}, {record.operation}"
    match record.outcome, expected:
        case ReadResult(answer=answer), ExpectedRows(rows):
            actual, wanted = Counter(plain_rows(answer)), Counter(rows)
            return f"{where}: missing {list(wanted - actual)[:3]}, unexpected {list(actual - wanted)[:3]}"
        case WriteCounts(affected=affected), ExpectedCounts():
            return (
                f"{where}: affected {affected}, but SQLite affects {expected.affected} "
                f"and rejects {expected.rejected}"
            )
    return f"{where}: {record.outcome} is not a valid result for this operation"


@dataclass(frozen=True, slots=True)
class ReplicaRows:
    """The rows of one key range on one live process."""

    process: ProcessId
    key_range: KeyRange
    rows: list[Row]


def check_ring(
    owned: Sequence[tuple[ProcessId, KeyRange]], n_replicas_min: int, summary: CheckSummary
) -> None:
    """Check that the key ranges cover the ring exactly once, each with enough live replicas."""
    owners = Counter(key_range for _, key_range in set(owned))
    next_low = 0
    for key_range, n_owners in sorted(owners.items()):
        if key_range.low != next_low:
            summary.ring_faults += 1
            summary.add_message("ring", f"gap or overlap between positions {next_low} and {key_range.low}")
        next_low = key_range.high + 1
        if n_owners < n_replicas_min:
            summary.ring_faults += 1
            summary.add_message("ring", f"{key_range} has {n_owners} live replicas, not {n_replicas_min}")
    if next_low != RING_MAX + 1:
        summary.ring_faults += 1
        summary.add_message("ring", f"no range covers the positions from {next_low}")


class ReplicaCheck:
    """Compares replicas, one at a time, with the final state of the SQLite replay.

    To stay independent of the store's partitioning function, it does not compute which range a row belongs
    to. Instead, every row must appear in exactly one range, and in every replica of that range. After
    a write with an unknown outcome, the first replica of each range takes the place of SQLite.
    """

    def __init__(self, replay: SqliteReplay, summary: CheckSummary) -> None:
        self._replay = replay
        self._table = {} if summary.unknown_writes else replay.table()
        self._verdict = summary
        self._keys: dict[KeyRange, set[Key]] = {}  # The keys of each range's first replica.
        self._lost: set[int] = set()  # Log positions of the writes that a replica lacks.

    def compare(self, replica: ReplicaRows) -> None:
        """Compare a replica's rows with SQLite's, and its keys with those of the range's first replica."""
        self._verdict.n_replicas += 1
        if self._verdict.unknown_writes and replica.key_range not in self._keys:
            self._table.update((_key_of(row), row) for row in replica.rows)
        keys: set[Key] = set()
        faults: set[Key] = set()
        for row in replica.rows:
            key = _key_of(row)
            if self._table.get(key) != row or key in keys:
                faults.add(key)
            keys.add(key)
        faults |= keys ^ self._keys.setdefault(replica.key_range, keys)
        if faults:
            self._report_difference(faults, f"{replica.process} for {replica.key_range}")

    def finish(self) -> None:
        """Check that the ranges together hold every row, each in one range."""
        counts = Counter(key for keys in self._keys.values() for key in keys)
        faults = {key for key in self._table if key not in counts}
        if faults:
            self._report_difference(faults, "all replicas together")
        duplicated = {key for key, count in counts.items() if count > 1}
        if duplicated:
            self._report_difference(duplicated, "two ranges")
        self._verdict.writes_lost = len(self._lost)

    def _report_difference(self, faults: set[Key], where: str) -> None:
        self._verdict.replicas_differ += 1
        examples = [(key, self._table.get(key)) for key in sorted(faults)[:2]]
        self._verdict.add_message("replica", f"{where}: {len(faults)} rows differ; expected {examples}")
        self._lost.update(map(self._replay.writer_of, faults))


def _key_of(row: Row) -> Key:
    return cast(Key, row[:3])
