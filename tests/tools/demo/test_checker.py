"""The checker's own rules, one small case each."""

import pytest

from crescando.tools.demo.checker import (
    CheckSummary,
    ReplicaCheck,
    ReplicaRows,
    check_answers,
    check_order,
    check_ring,
)
from crescando.tools.demo.operations import Operation, Purge, ReadTail
from crescando.tools.demo.record import FailedWrite, NoResult, OperationRecord, ReadResult, WriteCounts
from crescando.tools.demo.replay import ExpectedCounts, ExpectedRows
from crescando.types import RING_MAX, KeyRange, ProcessId

READ: Operation = ReadTail("N1")
WRITE: Operation = Purge("JFK", "2013-01-01T00:00:00Z", "2013-01-01T01:00:00Z")


def faults_of(*told: tuple[str, int], agent: int = 0, moved_max: int = 0) -> int:
    """Check one session that was told these positions, in the order of submission."""
    records = [
        OperationRecord(
            agent,
            sequence,
            READ if kind == "read" else WRITE,
            ReadResult(position, None) if kind == "read" else WriteCounts(position, 0),
            0.001,
        )
        for sequence, (kind, position) in enumerate(told)
    ]
    verdict = CheckSummary()
    check_order(records, verdict, moved_max=moved_max)
    return verdict.order_faults


def test_ascending_positions_are_in_order() -> None:
    assert faults_of(("read", 1), ("write", 4), ("read", 6), ("write", 9)) == 0


@pytest.mark.parametrize(
    "told",
    [
        (("write", 4), ("write", 3)),
        (("write", 4), ("read", 3)),
        (("read", 4), ("write", 3)),
        (("read", 4), ("read", 3)),
        (("read", 4), ("read", 4)),
        (("write", 5), ("read", 8), ("write", 7), ("read", 9)),
    ],
)
def test_positions_against_the_order_of_submission_are_faults(told: tuple[tuple[str, int], ...]) -> None:
    assert faults_of(*told) > 0


def test_positions_of_loading_are_unique_and_below_all() -> None:
    record = OperationRecord(0, 0, READ, ReadResult(10, None), 0.001)
    faults = []
    for loaded in ((), (3, 4), (3, 3), (3, 10), (3, 11)):
        verdict = CheckSummary()
        check_order([record], verdict, moved_max=0, loaded=loaded)
        faults.append(verdict.order_faults)

    assert faults == [0, 0, 1, 1, 1]


def test_read_sent_again_may_lie_behind_later_reads() -> None:
    told = (("write", 1), ("read", 9), ("read", 3), ("read", 4), ("write", 12))

    assert faults_of(*told, moved_max=1) == 0
    assert faults_of(*told, moved_max=0) == 1


@pytest.mark.parametrize(("left", "n_faults"), [([(1,)], 0), ([], 1)])
def test_read_sent_again_may_follow_only_writes_that_keep_its_result(left, n_faults) -> None:
    class Replay:
        rows = ((1,),)

        def execute(self, operation, position):
            if operation is READ:
                return ExpectedRows(list(self.rows))
            self.rows = left
            return ExpectedCounts(1, 0)

    records = [
        OperationRecord(0, 0, READ, ReadResult(9, left), 0.001),
        OperationRecord(0, 1, WRITE, WriteCounts(5, 1), 0.001),
    ]
    verdict = CheckSummary()
    check_order(records, verdict, moved_max=1)
    check_answers(records, Replay(), list, verdict)
    assert (verdict.order_faults, verdict.answers_differ) == (n_faults, 0)


@pytest.mark.parametrize(("fails_after", "n_different"), [(1, 1), (3, 0), (5, 0), (9, 1)])
def test_a_failed_write_must_fail_between_its_neighbours_in_the_session(fails_after, n_different) -> None:
    class Replay:
        position = -1

        def execute(self, operation, position):
            self.position = position
            return ExpectedCounts(1, 0)

        def n_rejected(self, write):
            return 2 if self.position == fails_after else 1

    sessions = (
        [WriteCounts(3, 1), FailedWrite(2), WriteCounts(7, 1)],
        [WriteCounts(at, 1) for at in (1, 5, 9)],
    )
    records = [
        OperationRecord(agent, sequence, WRITE, outcome, 0.001)
        for agent, outcomes in enumerate(sessions)
        for sequence, outcome in enumerate(outcomes)
    ]
    verdict = CheckSummary()
    check_answers(records, Replay(), list, verdict)
    assert (verdict.n_checked, verdict.unknown_writes, verdict.answers_differ) == (6, 0, n_different)


STORAGES = tuple(ProcessId("storage", f"s{index}") for index in range(3))
HALVES = (KeyRange(0, RING_MAX // 2), KeyRange(RING_MAX // 2 + 1, RING_MAX))


def ring_faults(*owned: tuple[ProcessId, KeyRange], n_replicas_min: int = 2) -> int:
    """Check a ring."""
    verdict = CheckSummary()
    check_ring(owned, n_replicas_min, verdict)
    return verdict.ring_faults


def test_covered_ring_has_no_faults() -> None:
    assert ring_faults(*((process, half) for process in STORAGES[:2] for half in HALVES)) == 0


@pytest.mark.parametrize(
    "ranges",
    [
        (),
        (HALVES[0],),
        (HALVES[1],),
        (HALVES[0], KeyRange(RING_MAX // 2, RING_MAX)),
        (HALVES[0], KeyRange(RING_MAX // 2 + 2, RING_MAX)),
        (HALVES[0], KeyRange(RING_MAX // 2 + 1, RING_MAX - 1)),
    ],
)
def test_ring_with_a_hole_or_an_overlap_has_faults(ranges: tuple[KeyRange, ...]) -> None:
    assert ring_faults(*((process, each) for process in STORAGES[:2] for each in ranges)) > 0


def test_same_owner_named_twice_is_one_replica() -> None:
    assert ring_faults(*((STORAGES[0], half) for half in HALVES for _ in range(2))) == 2


def test_answers_after_a_write_of_unknown_outcome_are_not_compared():
    class Replay:
        def execute(self, operation, position):
            return ExpectedCounts(1, 0)

    outcomes = WriteCounts(3, 2), NoResult("no quorum"), WriteCounts(9, 0)
    records = [OperationRecord(0, n, WRITE, outcome, 0.001) for n, outcome in enumerate(outcomes)]
    verdict = CheckSummary()
    check_answers(records, Replay(), list, verdict)
    assert (verdict.unknown_writes, verdict.n_checked, verdict.answers_differ) == (1, 1, 1)


@pytest.mark.parametrize(("delay", "n_different"), [(5, 0), (6, 1)])
def test_replicas_are_then_compared_with_each_other(delay, n_different):
    class Replay:
        def writer_of(self, key):
            return 0

    verdict = CheckSummary(unknown_writes=1)
    check = ReplicaCheck(Replay(), verdict)
    check.compare(ReplicaRows(STORAGES[0], HALVES[0], [("noon", "UA", 1, 5)]))
    check.compare(ReplicaRows(STORAGES[1], HALVES[0], [("noon", "UA", 1, delay)]))
    check.finish()
    assert verdict.replicas_differ == n_different
