"""Who shares the next cycle: in order as far as order can be seen, and fair beyond."""

import random
from collections import Counter
from collections.abc import Sequence

import msgspec
import numpy as np
import pytest

from crescando.compute.statement.operations import Operations, singles
from crescando.compute.statement.shape import Apply, ColumnRef, Kind, Operation, Parameter, Shape
from crescando.roles.storage.scheduler import budget as costs
from crescando.roles.storage.scheduler.admission import (
    INTERACTIVE_READS,
    QUANTUM,
    SHORT_CYCLES,
    SHORT_SHARE,
    Admission,
    Admitted,
)
from crescando.roles.storage.scheduler.backpressure import HOLD_S, Backpressure
from crescando.roles.storage.scheduler.batches import OperationBatch
from crescando.roles.storage.scheduler.budget import EACH_S, SCAN_S, WORK_PER_SCAN, CostModel
from crescando.schema import DataType
from crescando.types import FULL_RING, ProcessId
from tests.scale import quick_cases, quick_cover, scaled

READS = [Shape(Kind.READ, table, 0) for table in range(1, 5)]
WRITE = Shape(Kind.DELETE, 1, 0)
CLIENTS = [ProcessId("client", name, 1) for name in ("alice", "bob", "carol")]
ALICE, BOB, CAROL = CLIENTS


@pytest.fixture(autouse=True)
def tried(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Let as many reads enter as if as many had before, where that is not what a test is about."""
    if "untried" not in request.node.name:
        monkeypatch.setattr(costs, "UNTRIED_WEIGHT", 1e9)


def operation(at: int, shape: Shape, client: ProcessId = ALICE) -> Operation:
    return Operation(at, client, at, shape, (), (FULL_RING,))


def admission(operations_max: int = 1 << 14, target_s: float = 1e9) -> Admission[str]:
    return Admission(operations_max, target_s)


def put(waiting: Admission[str], at: int, shape: Shape = READS[0], client: ProcessId = ALICE) -> None:
    waiting.put(operation(at, shape, client), at, 100)


def positions(waiting: Admission[str]) -> list[int]:
    return order_of(waiting.take())


def order_of(admitted: Admitted[str]) -> list[int]:
    """Give the positions of what is executed, in order; a transaction's once."""
    done: list[int] = []
    for step in admitted.steps:
        if isinstance(step, str):
            done.append(int(step.removeprefix("change ")))
        else:
            done += [each.position for each in singles(step) if each.step <= 0]
    return done


def taken_by(waiting: Admission[str]) -> Counter[ProcessId]:
    return Counter(each.sender for each in singles(waiting.take().entries))


def bunch(operations: Sequence[Operation], size: int) -> OperationBatch:
    """Return a delivery as the decoder does: as columns if it is a run."""
    work, first = operations, operations[0]
    if len(operations) >= 3 and all(each.shape is first.shape for each in operations):
        at = np.array([each.position for each in operations])
        work = Operations(at, at, first.sender, first.shape, np.zeros_like(at), ((FULL_RING,),), ())
    return OperationBatch(work, size, all(each.shape.kind is Kind.READ for each in operations))


@quick_cases(every=3)
@pytest.mark.parametrize("seed", range(scaled(15, 60)))
def test_no_read_sees_another_write_than_in_the_order_and_everything_is_taken_once(seed: int) -> None:
    rng = random.Random(seed)
    waiting = admission(rng.choice((1, 3, 50, 400)), rng.choice((1e-9, 3e-3, 1e9)))
    writes: list[int] = []
    done: list[int] = []
    n_cycles = at = 0
    while at < 600:
        roll, client = rng.random(), rng.choice(CLIENTS)
        if roll < 0.05:
            waiting.put(f"change {at}", at, 1)
            writes.append(at)
            at += 1
        elif roll < 0.15:
            steps = [msgspec.structs.replace(operation(at, WRITE), step=step) for step in range(2)]
            waiting.put(steps, at, 1)
            writes.append(at)
            at += 1
        else:
            share = rng.choice((0.0, 0.1, 0.5, 1.0))
            shapes = [
                WRITE if rng.random() < share else rng.choice(READS) for _ in range(rng.choice((1, 5, 60)))
            ]
            together = [operation(at + place, shape, client) for place, shape in enumerate(shapes)]
            writes += [each.position for each in together if each.shape is WRITE]
            waiting.put_batch(bunch(together, 1))
            at += len(together)
        if rng.random() < 0.3:
            admitted = waiting.take()
            done += order_of(admitted)
            assert admitted.upto >= max(order_of(admitted))
            waiting.costs.learn(admitted.budget.weights, rng.uniform(0, 0.1))
    while len(waiting):
        taken = positions(waiting)
        assert taken, "a cycle always takes something"
        n_cycles += 1
        done += taken

    assert sorted(done) == list(range(at))
    assert waiting.n == waiting.n_bytes == waiting.backlog_s == 0
    assert n_cycles <= at

    is_write = set(writes)
    assert [each for each in done if each in is_write] == writes
    n_before = 0
    for each in done:
        if each in is_write:
            n_before += 1
        else:
            assert n_before == sum(1 for write in writes if write < each), f"read {each} sees other writes"


def test_a_batch_is_whole_whoever_took_turns() -> None:
    waiting = admission()
    for at in range(500):
        put(waiting, at, READS[at % 3], CLIENTS[at % 3])

    assert sorted(positions(waiting)) == list(range(500))


def test_one_read_does_not_wait_behind_a_million_of_another_client() -> None:
    waiting = admission(operations_max=1_000)
    for at in range(50_000):
        put(waiting, at)
    put(waiting, 50_000, client=BOB)

    assert 50_000 in positions(waiting)


def many(waiting: Admission[str], n: int, client: ProcessId, first: int = 0, shape: Shape = READS[0]) -> None:
    for at in range(first, first + n):
        put(waiting, at, shape, client)


def test_few_reads_have_a_cycle_without_the_many_of_others() -> None:
    waiting = admission()
    many(waiting, 5_000, BOB)
    many(waiting, INTERACTIVE_READS, ALICE, 5_000, READS[1])
    many(waiting, 2, CAROL, 6_000, READS[2])

    assert taken_by(waiting) == {ALICE: INTERACTIVE_READS, CAROL: 2}
    assert taken_by(waiting) == {BOB: 5_000}


def test_who_always_waits_for_few_does_not_keep_out_who_waits_for_many() -> None:
    waiting = admission(operations_max=100)
    many(waiting, 1_000, BOB)
    taken = []
    for turn in range(10):
        many(waiting, 1, ALICE, 1_000 + turn)
        taken.append(taken_by(waiting))

    assert taken[0::2] == [{ALICE: 1}] * 5
    # Between, they share one as ever.
    assert taken[1::2] == [{ALICE: 1, BOB: 99}] * 5


def test_what_is_left_of_many_is_not_few() -> None:
    waiting = admission(operations_max=1_000)
    many(waiting, 505, ALICE)
    many(waiting, 505, BOB, 505)
    assert len(positions(waiting)) == 1_000
    many(waiting, 1_000, CAROL, 2_000)

    taken = taken_by(waiting)

    assert taken[CAROL] > 900
    assert taken[ALICE] + taken[BOB] == 10


def test_few_reads_share_a_cycle_if_nobody_waits_for_many() -> None:
    waiting = admission()
    for place, client in enumerate(CLIENTS):
        many(waiting, INTERACTIVE_READS, client, place * INTERACTIVE_READS)

    assert taken_by(waiting) == dict.fromkeys(CLIENTS, INTERACTIVE_READS)


@pytest.mark.parametrize("cost", ["scan_s", "each_s"])
def test_few_reads_that_take_long_have_no_cycle_of_their_own(cost: str) -> None:
    waiting = admission(target_s=0.02)
    setattr(waiting.costs.of(READS[1]), cost, 0.006)
    many(waiting, 500, BOB)
    many(waiting, 1, ALICE, 500, READS[1])

    assert BOB in taken_by(waiting)


def test_shapes_of_few_reads_are_scanned_for_once() -> None:
    waiting = admission(target_s=0.02)
    waiting.costs.of(READS[1]).scan_s = 0.004
    many(waiting, 5_000, BOB)
    many(waiting, 2, ALICE, 5_000, READS[1])
    many(waiting, 2, CAROL, 6_000, READS[1])

    assert taken_by(waiting) == {ALICE: 2, CAROL: 2}


def test_cycles_are_short_for_a_while_after_one_of_few_reads() -> None:
    waiting = admission(target_s=0.02)
    waiting.costs.of(READS[0]).each_s = 1e-5
    many(waiting, 100_000, BOB)
    long = len(positions(waiting))
    many(waiting, 1, ALICE, 200_000)
    assert taken_by(waiting) == {ALICE: 1}

    sizes = [len(positions(waiting)) for _ in range(SHORT_CYCLES + 2)]

    # What the scan leaves of the time is for operations.
    assert long == pytest.approx((0.02 - SCAN_S) / 1e-5, abs=1.5)
    assert sizes[:SHORT_CYCLES] == pytest.approx(
        [(SHORT_SHARE * 0.02 - SCAN_S) / 1e-5] * SHORT_CYCLES, abs=1.5
    )
    assert sizes[SHORT_CYCLES:] == [long] * 2


def test_a_write_waits_for_few_reads_and_many_before_it() -> None:
    waiting = admission()
    many(waiting, 1_000, BOB)
    many(waiting, 1, ALICE, 1_000)
    put(waiting, 1_001, WRITE, ALICE)
    many(waiting, 1, ALICE, 1_002)

    assert positions(waiting) == [1_000]
    assert positions(waiting) == [*range(1_000), 1_001, 1_002]


def test_few_reads_share_a_cycle_with_others_that_take_hardly_longer() -> None:
    waiting = admission()
    many(waiting, INTERACTIVE_READS + 1, BOB)
    many(waiting, 1, ALICE, INTERACTIVE_READS + 1)

    assert taken_by(waiting) == {BOB: INTERACTIVE_READS + 1, ALICE: 1}


def test_a_slow_read_of_one_client_keeps_quick_ones_out_of_no_cycle() -> None:
    waiting = admission(target_s=0.02)
    waiting.costs.of(READS[1]).scan_s = 0.006
    many(waiting, 5_000, BOB)
    many(waiting, 1, ALICE, 5_000, READS[1])
    many(waiting, 1, CAROL, 5_001)

    assert taken_by(waiting) == {CAROL: 1}
    assert taken_by(waiting).keys() == {BOB}, "beside these it has no room"
    assert taken_by(waiting)[ALICE] == 1


def test_few_reads_that_came_one_by_one_are_weighed_together() -> None:
    waiting = admission(target_s=0.02)
    waiting.costs.of(READS[1]).each_s = 0.001
    many(waiting, 5_000, BOB)
    many(waiting, 5, ALICE, 5_000, READS[1])

    assert BOB in taken_by(waiting)


def test_who_was_left_waiting_is_first_after_a_cycle_of_few_reads() -> None:
    waiting = admission(operations_max=1)
    many(waiting, 5_000, BOB)
    many(waiting, 2, ALICE, 5_000)

    assert taken_by(waiting) == {ALICE: 1}
    assert taken_by(waiting) == {BOB: 1}


def test_cancelled_reads_no_longer_count() -> None:
    waiting = admission()
    many(waiting, 1_000, ALICE)
    many(waiting, 5_000, BOB, 1_000)
    waiting.drop(ALICE, set(range(1, 1_000)))

    assert taken_by(waiting) == {ALICE: 1}

    waiting = admission()
    many(waiting, INTERACTIVE_READS + 1, ALICE)
    many(waiting, 1, BOB, 100)
    waiting.drop(ALICE, set(range(1, INTERACTIVE_READS + 1)))

    assert taken_by(waiting) == {ALICE: 1, BOB: 1}


def test_who_never_waits_for_many_at_once_always_waits_for_few() -> None:
    waiting = admission(operations_max=1)
    many(waiting, 5_000, BOB)
    many(waiting, 12, ALICE, 5_000)
    for turn in range(20):
        many(waiting, 1, ALICE, 6_000 + turn)
        assert waiting.take().budget.is_brief
        assert not waiting.take().budget.is_brief


@quick_cover
@pytest.mark.parametrize("n_few", [0, 50, 900])
@pytest.mark.parametrize("n", [1, INTERACTIVE_READS + 1])
def test_slow_reads_find_room_beside_quick_ones_without_end(n: int, n_few: int) -> None:
    waiting = admission(operations_max=400, target_s=0.01)
    waiting.costs.of(READS[1]).scan_s = 0.02
    many(waiting, 5_000, BOB)
    many(waiting, n, ALICE, 0, READS[1])
    many(waiting, 5_000, CAROL)

    for turn in range(12):
        for place in range(n_few):
            many(waiting, 1, ProcessId("client", f"{turn}.{place}"))
        if ALICE in taken_by(waiting):
            break
    else:
        pytest.fail("nobody's turn came in twelve cycles")


def test_a_slow_shape_of_a_client_has_its_turn_beside_a_fast_one_without_end() -> None:
    waiting = admission(operations_max=2 * QUANTUM, target_s=0.01)
    waiting.costs.of(READS[1]).scan_s = 0.02
    many(waiting, 5_000, BOB)
    many(waiting, 5_000, ALICE, 5_000)
    many(waiting, 1, ALICE, 10_000, READS[1])

    assert any(10_000 in positions(waiting) for _ in range(6))


def test_a_large_scan_makes_room_for_who_had_none_before() -> None:
    waiting = admission(target_s=0.01)
    for shape, scan_s, each_s in zip(READS, (0.001, 0.0001, 0.007), (0.001, 0.0085, 1e-6), strict=False):
        waiting.costs.of(shape).scan_s, waiting.costs.of(shape).each_s = scan_s, each_s
    for place, client in enumerate((BOB, ALICE, CAROL)):
        put(waiting, place, READS[place], client)

    assert taken_by(waiting) == dict.fromkeys(CLIENTS, 1)


def test_calling_off_what_waits_no_more_makes_many_not_few() -> None:
    waiting = admission(operations_max=1_000)
    many(waiting, 505, ALICE)
    many(waiting, 505, BOB, 505)
    waiting.take()
    many(waiting, 5_000, CAROL, 2_000)
    waiting.drop(BOB, {1 << 40})

    assert not waiting.take().budget.is_brief


def test_scans_that_others_share_count_once() -> None:
    waiting = admission(target_s=0.01)
    waiting.costs.of(READS[1]).scan_s = 0.0015
    many(waiting, INTERACTIVE_READS + 1, BOB)
    many(waiting, INTERACTIVE_READS + 1, CAROL, 100)
    many(waiting, 1, ALICE, 200, READS[1])

    assert not waiting.take().budget.is_brief


def test_clients_share_a_cycle_evenly() -> None:
    waiting = admission(operations_max=QUANTUM * 9)
    for client in CLIENTS:
        for at in range(5_000):
            put(waiting, at, client=client)

    assert taken_by(waiting) == dict.fromkeys(CLIENTS, QUANTUM * 3)


def test_who_was_last_is_first_in_the_next_cycle() -> None:
    waiting = admission(operations_max=QUANTUM)
    for client in CLIENTS:
        for at in range(1_000):
            put(waiting, at, client=client)

    assert [list(taken_by(waiting)) for _ in range(4)] == [[ALICE], [BOB], [CAROL], [ALICE]]


def test_reads_alone_are_cut_by_the_time_of_their_scans() -> None:
    waiting = admission(target_s=2.5 * SCAN_S)
    for at, shape in enumerate(READS):
        put(waiting, at, shape)
        put(waiting, 10 + at, shape)

    # Of two shapes everything enters, since they are scanned for anyway.
    assert sorted(positions(waiting)) == [0, 1, 10, 11]
    assert sorted(positions(waiting)) == [2, 3, 12, 13]


def test_a_slow_shape_does_not_hold_up_a_fast_one() -> None:
    waiting = admission(target_s=0.02)
    slow, fast = READS[:2]
    waiting.costs.of(slow).each_s = 0.005
    for at in range(100):
        put(waiting, at, slow)
    put(waiting, 100, fast, BOB)

    admitted = waiting.take()

    assert 100 in order_of(admitted)
    assert admitted.budget.expected_s < 0.03


def test_operations_may_take_as_long_as_the_scans_they_share() -> None:
    waiting = admission(target_s=0.02)
    waiting.costs.of(READS[0]).scan_s = 1.0
    for at in range(20_000):
        put(waiting, at)

    assert len(positions(waiting)) == 16_384


def test_operations_may_take_twice_as_long_as_the_largest_scan() -> None:
    waiting = admission(target_s=0.01)
    cost = waiting.costs.of(WRITE)
    cost.scan_s, cost.each_s = 0.008, 1e-4
    for at in range(1_000):
        put(waiting, at, WRITE)

    assert len(positions(waiting)) == pytest.approx(WORK_PER_SCAN * 0.008 / 1e-4, abs=1)


def test_a_mixture_is_not_cut_into_a_cycle_for_each_write() -> None:
    waiting = admission(target_s=0.02)
    for shape in (*READS, WRITE):
        waiting.costs.of(shape).scan_s = 0.1
    for at in range(1_000):
        put(waiting, at, WRITE if at % 2 else READS[at % 4])

    n_cycles = 0
    while len(waiting):
        waiting.take()
        n_cycles += 1
    assert n_cycles <= 3


def test_writes_alone_are_cut_by_their_time() -> None:
    waiting = admission(target_s=0.02)
    for at in range(10_000):
        put(waiting, at, WRITE)

    admitted = waiting.take()

    assert len(order_of(admitted)) < 0.02 / EACH_S
    assert admitted.budget.expected_s <= 0.02 + EACH_S


def test_what_a_client_wants_no_more_is_dropped() -> None:
    waiting = admission()
    for at in range(6):
        put(waiting, at, READS[at % 2])
        put(waiting, 10 + at, client=BOB)
    put(waiting, 6, WRITE)
    put(waiting, 7)

    dropped = waiting.drop(ALICE, {0, 1, 2, 3, 6, 7})

    assert dropped == {0, 1, 2, 3, 7}
    assert sorted(positions(waiting)) == [4, 5, 6, 10, 11, 12, 13, 14, 15]
    assert waiting.n == waiting.n_bytes == 0


def test_costs_are_learned_from_cycles_of_changing_company() -> None:
    costs = CostModel()
    truth = {READS[0]: (0.003, 3e-6), READS[1]: (0.030, 1e-6), READS[2]: (0.0005, 1e-3)}
    rng = random.Random(1)
    for _ in range(400):
        company = {shape: rng.choice((1, 10, 3_000)) for shape in truth if rng.random() < 0.5}
        took_s = sum(truth[shape][0] + truth[shape][1] * n for shape, n in company.items())
        costs.learn({costs.of(shape): float(n) for shape, n in company.items()}, took_s)

    for shape, (scan_s, each_s) in truth.items():
        told_s = costs.of(shape).scan_s + 1_000 * costs.of(shape).each_s
        assert told_s == pytest.approx(scan_s + 1_000 * each_s, rel=1.0), shape


def test_a_backlog_is_confirmed_by_and_by() -> None:
    restraint = Backpressure(0.1)
    assert not restraint.should_withhold(0.1, 0.0)
    assert restraint.wake_at_s is None

    held = [restraint.should_withhold(9.0, 0.01 * step) for step in range(300)]

    assert held[0]
    assert held.count(False) == pytest.approx(3.0 / HOLD_S, abs=1), "it confirms every now and then"
    assert not restraint.should_withhold(0.0, 3.0)


def test_whoever_waits_to_confirm_asks_to_be_called_again() -> None:
    restraint = Backpressure(0.1)
    assert restraint.should_withhold(1.0, 5.0)
    assert restraint.wake_at_s == 5.0 + HOLD_S
    assert not restraint.should_withhold(1.0, 5.0 + HOLD_S)


@pytest.mark.parametrize("seed", range(scaled(5, 20)))
def test_what_is_put_together_enters_as_if_put_one_by_one(seed: int) -> None:
    rng = random.Random(seed)
    operations_max = rng.choice((200, 5_000))
    apart, together = admission(operations_max), admission(operations_max)
    at = 0
    for _ in range(30):
        client, size = rng.choice(CLIENTS), rng.choice((1, 1500, 9000))
        kinds = rng.choice(([*READS], [WRITE], [*READS, WRITE]))
        batch = [operation(at + n, rng.choice(kinds), client) for n in range(rng.randint(1, 40))]
        at += len(batch)
        for each in batch:
            apart.put(each, each.position, size)
        together.put_batch(bunch(batch, size))
        assert (apart.n, apart.n_bytes) == (together.n, together.n_bytes)
        assert together.backlog_s == pytest.approx(apart.backlog_s)
        if rng.random() < 0.4:
            left, right = apart.take(), together.take()
            if operations_max == 200:
                assert len(order_of(left)) == len(order_of(right))
                continue
            assert sorted(order_of(left)) == sorted(order_of(right))
            assert (left.upto, left.n_bytes) == (right.upto, right.n_bytes)
            assert sorted(right.budget.weights.values()) == pytest.approx(
                sorted(left.budget.weights.values())
            )


def test_reads_among_writes_are_dropped_too() -> None:
    waiting = admission()
    mixed = [operation(at, WRITE if at in (2, 7) else READS[at % 2]) for at in range(10)]
    waiting.put_batch(bunch(mixed, 100))

    assert waiting.drop(BOB, {0, 4}) == set()
    assert waiting.drop(ALICE, {0, 2, 4, 5, 8, 77}) == {0, 4, 5, 8}
    assert positions(waiting) == [1, 2, 3, 6, 7, 9]
    assert waiting.n == waiting.n_bytes == 0


def test_a_mixture_is_cut_where_there_is_no_more_room() -> None:
    waiting = admission(operations_max=7)
    waiting.put_batch(
        bunch([operation(at, WRITE if at % 3 == 0 else READS[at % 2]) for at in range(20)], 100)
    )

    assert [sorted(positions(waiting)) for _ in range(3)] == [
        list(range(7)),
        list(range(7, 14)),
        list(range(14, 20)),
    ]


def test_a_mixture_is_cut_by_its_time() -> None:
    waiting = admission(target_s=0.02)
    slow = READS[1]
    waiting.costs.of(slow).each_s = 0.005
    waiting.put_batch(bunch([operation(at, WRITE if at % 2 == 0 else slow) for at in range(101)], 100))

    admitted = waiting.take()

    assert admitted.budget.expected_s < 0.03
    assert len(order_of(admitted)) < 10


@quick_cover
@pytest.mark.parametrize("each_s", [1e-6, 1e-4, 2e-3, 2e-2])
@pytest.mark.parametrize("scan_s", [1e-3, 5e-2])
def test_untried_reads_are_no_cycle_of_a_minute(scan_s: float, each_s: float) -> None:
    """Three thousand reads of a shape that nobody has seen, each of which may find all there is."""
    waiting = admission(target_s=costs.CYCLE_S)
    for at in range(3_000):
        put(waiting, at, READS[0], CLIENTS[at % 3])
    took_s: list[float] = []
    sizes: list[int] = []
    while len(waiting):
        admitted = waiting.take()
        sizes.append(admitted.budget.n)
        took_s.append(scan_s + each_s * sizes[-1])
        waiting.costs.learn(admitted.budget.weights, took_s[-1])

    assert sum(sizes) == 3_000
    # Until it is known how long they take, twice as many are tried each time.
    assert max(took_s) <= max(3 * costs.CYCLE_S, 3 * scan_s + 4 * costs.UNTRIED_WEIGHT * each_s)
    if each_s == 1e-6:
        assert len(sizes) <= 12, "what is cheap is soon done"


def run_cycle(
    waiting: Admission[str], scan_s: float, each_s: float, held_up_s: float = 0.0
) -> tuple[int, float]:
    """Execute what shares the next cycle; gives how many did, and the time."""
    admitted = waiting.take()
    took_s = scan_s * len(admitted.budget.weights) + each_s * admitted.budget.n + held_up_s
    admitted.budget.learn(took_s)
    return admitted.budget.n, took_s


def keep_busy(waiting: Admission[str], kinds: Sequence[Shape], at: int) -> int:
    """Let hundreds wait, as clients do that ask as fast as they are answered."""
    while len(waiting) < 300:
        waiting.put_batch(bunch([operation(at + n, kinds[n % len(kinds)]) for n in range(100)], 100))
        at += 100
    return at


@pytest.mark.parametrize("wrong_s", [0.015, 0.3])
@pytest.mark.parametrize("kinds", [[READS[0]], [WRITE], [READS[0], WRITE]], ids=["reads", "writes", "both"])
def test_estimates_that_let_one_in_at_a_time_are_found_out(kinds: list[Shape], wrong_s: float) -> None:
    waiting = admission(target_s=costs.CYCLE_S)
    for shape in kinds:
        cost = waiting.costs.of(shape)
        cost.scan_s = cost.each_s = wrong_s
    at, sizes = 0, list[int]()
    for _ in range(60):
        at = keep_busy(waiting, kinds, at)
        sizes.append(run_cycle(waiting, 0.015, 1e-4)[0])

    assert sizes[0] <= WORK_PER_SCAN * len(kinds), "it is what shall be found out"
    assert min(sizes[30:]) >= 30


def test_estimates_are_found_out_though_somebody_always_waits_for_few() -> None:
    waiting = admission(target_s=costs.CYCLE_S)
    slow, quick = READS[:2]
    waiting.costs.of(slow).scan_s = waiting.costs.of(slow).each_s = 0.3
    at, sizes = 0, list[int]()
    for _ in range(400):
        at = keep_busy(waiting, [slow], at)
        put(waiting, at, quick, BOB)
        at += 1
        admitted = waiting.take()
        n_slow = int(admitted.budget.weights.get(waiting.costs.of(slow), 0.0))
        admitted.budget.learn(0.0005 + (0.015 + 1e-4 * n_slow if n_slow else 0.0))
        if n_slow:
            sizes.append(n_slow)

    assert sizes[0] <= WORK_PER_SCAN
    assert 100 < len(sizes) < 300, "there must be cycles of few reads, and others"
    assert np.median(sizes[100:]) > 200


@quick_cover
@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("kinds", [[READS[0]], [WRITE], [READS[0], WRITE]], ids=["reads", "writes", "both"])
def test_a_host_that_stood_still_does_not_make_operations_enter_one_by_one(
    kinds: list[Shape], seed: int
) -> None:
    """Seen beside thirty busy processes: one read a scan for minutes, though a thousand waited."""
    rng = random.Random(seed)
    waiting = admission(target_s=costs.CYCLE_S)
    at = 0
    for _ in range(300):
        at = keep_busy(waiting, kinds, at)
        run_cycle(waiting, 0.015, 1e-4, rng.uniform(0.1, 2.0) if rng.random() < 0.2 else 0.0)

    n_done, passed_s = 0, 0.0
    while passed_s < 3.0:
        at = keep_busy(waiting, kinds, at)
        n, took_s = run_cycle(waiting, 0.015, 1e-4)
        n_done, passed_s = n_done + n, passed_s + took_s

    # From when the host goes on, half of what could be done: twice as long for operations as for a scan.
    share = WORK_PER_SCAN / (len(kinds) + WORK_PER_SCAN)
    assert n_done / passed_s > 0.5 * share / 1e-4, f"seed {seed}"


@pytest.mark.parametrize("each_s", [1e-4, 1e-3, 0.05, 1.0])
def test_what_is_tried_beyond_the_estimates_costs_little_time(each_s: float) -> None:
    """Operations that are as slow as they look: few share a cycle, and hardly any cycle has more."""
    waiting = admission(target_s=costs.CYCLE_S)
    took: list[float] = []
    at = 0
    for _ in range(600):
        at = keep_busy(waiting, [WRITE], at)
        took.append(run_cycle(waiting, 0.015, each_s)[1])
    settled = took[100:]

    usual_s = 0.015 + max(WORK_PER_SCAN * 0.015, each_s)
    assert np.quantile(settled, 0.98) < 1.5 * usual_s
    assert max(settled) < 2.5 * usual_s


def test_a_trial_that_shows_nothing_is_ever_rarer_until_a_cycle_is_held_up() -> None:
    trials = costs.Trials()

    def pause() -> int:
        """Give how many cycles it takes until more are tried."""
        for n in range(1_000):
            if trials.is_trial:
                trials.learn(20, 0.04, 0.04, is_full=True)
                return n
            trials.learn(10, 0.02, 0.02, is_full=True)
        raise AssertionError

    assert [pause() for _ in range(7)] == [16, 32, 64, 128, 256, 256, 256]
    trials.learn(10, 1.0, 0.02, is_full=True)
    assert pause() <= costs.TRIAL_PAUSE


def test_nothing_is_tried_when_nothing_is_left_waiting() -> None:
    trials = costs.Trials()
    for _ in range(1_000):
        trials.learn(10, 0.02, 0.02, is_full=False)
        assert not trials.is_trial


def comparing(column, kind=Kind.READ):
    where = Apply("=", (ColumnRef(column, DataType.INT64), Parameter(0, DataType.INT64)), DataType.BOOL)
    return Shape(kind, 1, 0, where)


def drain(waiting, shapes, seconds):
    """Execute one operation per entry of `shapes`; returns the size of each cycle."""
    waiting.put_batch(bunch([operation(at, shape) for at, shape in enumerate(shapes)], 100))
    sizes = []
    while len(waiting):
        load = waiting.take().budget
        load.learn(seconds(load.n))
        sizes.append(load.n)
    return sizes


@pytest.mark.parametrize("scan_s", [0.002, 0.03, 0.3])
@pytest.mark.parametrize(("n_reads", "n_writes"), [(300, 0), (8, 4)])
def test_untried_shapes_that_share_a_scan_soon_share_a_cycle(n_reads, n_writes, scan_s):
    rng, waiting = random.Random(1), admission(target_s=costs.CYCLE_S)
    shapes = [*map(comparing, range(n_reads)), *(comparing(n, Kind.DELETE) for n in range(n_writes))]

    rounds = [drain(waiting, rng.choices(shapes, k=1024), lambda n: scan_s + 4e-5 * n) for _ in range(30)]

    assert rounds[0][0] <= costs.UNTRIED_SHAPES * costs.UNTRIED_WEIGHT
    assert max(map(len, rounds[2:])) <= 2


@pytest.mark.parametrize("n_ranges", [3, 6])
def test_writes_to_several_ranges_of_a_large_table_share_cycles(n_ranges):
    waiting, write = admission(target_s=costs.CYCLE_S), comparing(0, Kind.DELETE)
    waiting.costs.of(write).each_s = 0.01

    rounds = [drain(waiting, [write] * 64, lambda n: 0.01 * min(n, n_ranges) + 2e-4 * n) for _ in range(9)]

    assert max(map(len, rounds)) <= 3


@pytest.mark.parametrize(
    ("n_writes", "each_s", "n_admitted"), [(63, 0.002, 63), (64, 0.002, 64), (65, 0.002, 64), (64, 0.02, 12)]
)
def test_writes_extend_a_cycle_up_to_a_count_and_a_time(n_writes, each_s, n_admitted):
    waiting, write = admission(target_s=costs.CYCLE_S), comparing(0, Kind.DELETE)
    waiting.costs.of(write).each_s = each_s

    assert drain(waiting, [write] * n_writes, lambda n: each_s * n)[0] == n_admitted


def test_slow_writes_do_not_fill_a_cycle():
    waiting, write = admission(target_s=costs.CYCLE_S), comparing(0, Kind.DELETE)
    rounds = [drain(waiting, [write] * size, lambda n: 0.1 * n) for size in (1, 20) * 15]

    assert max(rounds[-1]) <= 4


def test_a_slow_shape_is_distinguished_from_others_of_its_scan():
    waiting, slow, quick = admission(target_s=costs.CYCLE_S), comparing(0), comparing(1)
    for _ in range(40):
        drain(waiting, [slow], lambda n: 0.001 + 0.05 * n)
        drain(waiting, [quick] * 100, lambda n: 0.001 + 1e-5 * n)

    assert drain(waiting, [quick] * 100, lambda n: 0.001 + 1e-5 * n) == [100]
    assert max(drain(waiting, [slow] * 10, lambda n: 0.001 + 0.05 * n)) <= 2


def test_shared_scans_do_not_extend_a_cycle_while_a_light_client_competes():
    waiting, shapes = admission(target_s=0.01), [*map(comparing, range(20))]
    waiting.put_batch(bunch([operation(at, shapes[at % 20], BOB) for at in range(5_000)], 100))
    put(waiting, 5_000, shapes[0])

    assert taken_by(waiting) == {ALICE: 1}
    assert waiting.take().budget.expected_s <= SHORT_SHARE * 0.01 + EACH_S
