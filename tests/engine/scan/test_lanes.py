"""Which deferred reads share a scan, and which state they read."""

import pytest
from msgspec.structs import replace

from crescando.compute.statement.row_errors import JOINS_OVERLOADED
from crescando.compute.statement.shape import (
    Aggregate,
    Apply,
    ColumnRef,
    Kind,
    Operation,
    Parameter,
    Shape,
    column_of,
)
from crescando.engine.scan import executors
from crescando.engine.scan.engine import ScanEngine
from crescando.engine.scan.programs import teams
from crescando.engine.scan.programs.execution import Execution
from crescando.types import FULL_RING, KeyRange
from tests.compute.compiled import using
from tests.engine.scan.programs.harness import spy
from tests.engine.scan.test_joins import (
    BOOL,
    INT,
    JOIN,
    SCHEMA,
    SENDER,
    STRING,
    filled,
    shape_of,
)

UPSERT = Shape(Kind.UPSERT, 1, SCHEMA.version, columns=(0, 1))


class Log:
    """An engine with the keys 1 to 3, whose next position is 2."""

    def __init__(self):
        self.engine, self.position = filled(ScanEngine(long_rows=0)), 1

    def send(self, shape, *parameters, scope=FULL_RING):
        self.position += 1
        operation = Operation(self.position, SENDER, self.position, shape, parameters, (scope,))
        return self.engine.execute_or_defer([operation])

    def upsert(self, keys, label="a"):
        self.send(UPSERT, column_of(INT, keys), column_of(STRING, [label] * len(keys)))

    def finish(self):
        """Return the position and the count that each read reports."""
        results = []
        for scan in self.engine.deferred():
            scan.start()
            while scan.n_reads:
                results += scan.resume(bool)
            scan.release()
        parts = [part for each in results for part in each.partials]
        return sorted(pair for x in parts for pair in zip(x.position, x.states[0].digit, strict=True))


@pytest.fixture(autouse=True)
def compiled_kernels():
    with using("numba"):
        yield


def test_joins_between_writes_share_a_batch_and_read_their_own_states():
    log = Log()
    log.send(shape_of())
    log.upsert([4])
    log.send(shape_of(replace(JOIN, kind="semi")))
    log.upsert([5])

    assert len(log.engine.deferred()) == 1
    assert log.finish() == [(2, 3), (4, 4)]


def test_a_join_keeps_its_state_when_its_table_is_dropped():
    log = Log()
    log.send(shape_of())
    log.upsert([4])
    log.engine.drop_table(1)

    assert log.finish() == [(2, 3)]


def test_floating_joins_read_the_state_at_which_their_batch_starts():
    log = Log()
    log.send(shape_of(floats=True))
    log.upsert([4])
    log.send(shape_of(replace(JOIN, kind="semi"), floats=True))
    log.upsert([5])

    assert not log.engine._programs.states.retained()
    assert log.finish() == [(5, 5), (5, 5)]


def test_writes_do_not_separate_floating_joins_from_their_team():
    log = Log()
    for key in range(4, 4 + teams.MEMBERS_MIN):
        log.send(shape_of(floats=True))
        log.upsert([key])

    with spy(Execution, "for_team") as formed:
        assert len(set(log.finish())) == 1
    assert [len(each.args[1]) for each in formed.call_args_list] == [teams.MEMBERS_MIN]
    assert log.engine.statistics()["shared_reads"] == teams.MEMBERS_MIN


def test_a_floating_join_reads_the_last_state_before_its_table_is_dropped():
    log = Log()
    log.send(shape_of(floats=True))
    log.upsert([4])
    log.engine.drop_table(1)

    assert log.finish() == [(3, 4)]


def test_a_floating_join_can_be_cancelled_before_it_begins():
    log = Log()
    log.send(shape_of(floats=True))
    log.send(shape_of(floats=True))
    log.engine.deferred()[0].cancel({(SENDER, 2)})

    assert log.finish() == [(3, 3)]


def test_a_join_of_part_of_the_ring_does_not_float():
    log = Log()
    log.send(shape_of(floats=True), scope=KeyRange(0, FULL_RING.high - 1))
    log.upsert([4])

    assert log.finish() == [(2, 3)]


def test_joins_of_parts_of_the_ring_divide_the_rows_between_them():
    log, middle = Log(), FULL_RING.high // 3
    log.upsert(range(1_000))
    log.send(shape_of(), scope=KeyRange(0, middle))
    log.send(shape_of(), scope=KeyRange(middle + 1, FULL_RING.high))
    log.upsert([-1])

    (_, first), (_, second) = log.finish()
    assert first + second == 1_000
    assert 250 < first < 420


@pytest.mark.parametrize(("n_more", "lanes"), [(0, [True]), (1, [False])])
def test_a_crowd_of_one_shape_shares_a_cycle(n_more, lanes):
    log, key = Log(), ColumnRef(0, INT)
    log.upsert(range(2_000))
    where = Apply("<", (key, Parameter(0, INT)), BOOL)
    shape = Shape(Kind.READ, 1, SCHEMA.version, where, aggregates=(Aggregate("count", None, "n"),))
    ends = range(3, 3 + executors.CROWD_OF_SHAPE + n_more)
    log.engine.execute_or_defer([Operation(n, SENDER, n, shape, (100 * n,), (FULL_RING,)) for n in ends])

    assert [scan.lane.has_programs for scan in log.engine.deferred()] == lanes
    assert log.finish() == [(n, 100 * n) for n in ends]


@pytest.mark.parametrize(("seconds", "stays_apart"), [(0.01, False), (1.0, True)])
def test_after_a_slow_cycle_a_shape_runs_as_programs_for_a_while(seconds, stays_apart):
    log = Log()
    log.upsert(range(2_000))
    where = Apply("<", (ColumnRef(0, INT), Parameter(0, INT)), BOOL)
    shape = Shape(Kind.READ, 1, SCHEMA.version, where, aggregates=(Aggregate("count", None, "n"),))

    def have_programs(n_reads):
        numbers = range(log.position + 1, log.position + 1 + n_reads)
        log.position += n_reads
        log.engine.execute_or_defer([Operation(n, SENDER, n, shape, (900,), (FULL_RING,)) for n in numbers])
        (scan,) = log.engine.deferred()
        scan.use_stopwatch(lambda: 0.01 * n_reads if scan.lane.has_programs else seconds)
        assert log.finish() == [(n, 900) for n in numbers]
        return scan.lane.has_programs

    assert have_programs(1)
    assert not have_programs(executors.CROWD_OF_SHAPE + 1)
    assert have_programs(executors.CROWD_OF_SHAPE + 1) == stays_apart
    assert not all(have_programs(executors.CROWD_OF_SHAPE + 1) for _ in range(200))


def test_joins_are_refused_while_their_snapshots_exceed_the_memory_limit():
    log = Log()
    log.engine.limit_memory(1)
    failures = []
    for number in range(20):
        log.upsert([1], str(number))
        failures += [failed.text for each in log.send(shape_of()) for failed in each.failed]

    assert failures == [JOINS_OVERLOADED] * 3
    assert log.send(shape_of(floats=True)) == []
    log.finish()
    assert log.send(shape_of()) == []


@pytest.mark.parametrize("n_rows", [1, 20, 2_000])
def test_an_upsert_copies_only_the_columns_that_it_changes(n_rows):
    log = Log()
    log.upsert(range(2_000))
    log.send(shape_of())
    table = log.engine._tables[1]
    shared = set(table.array_ids())

    log.upsert(range(n_rows))
    assert set(table.array_ids()) == shared
    log.upsert(range(n_rows), "b")
    assert set(table.array_ids()) != shared


def test_a_started_batch_accepts_no_further_join():
    log = Log()
    for _ in range(3):
        log.send(shape_of())
    log.engine.deferred()[0].start()
    log.send(shape_of())

    assert [scan.n_reads for scan in log.engine.deferred()] == [3, 1]
