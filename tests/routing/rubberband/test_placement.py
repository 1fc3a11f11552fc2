"""Weights of ranges, and positions, against a count of single rows."""

import random
from collections import Counter
from itertools import pairwise

import pytest

from crescando.routing.rubberband.keyspace import Expand, Rebalance, transformed
from crescando.routing.rubberband.placement import (
    RangeSizes,
    _candidates,
    best_position,
    cut,
    cut_at,
    rows_per_process,
)
from crescando.routing.rubberband.ring import Ring
from crescando.types import FULL_RING, RING_MAX, KeyRange
from tests.routing.worlds import storage
from tests.scale import quick_cover, scaled

SEEDS = range(scaled(5, 20))


def some(rng: random.Random, n: int) -> list[int]:
    return [rng.randrange(RING_MAX) for _ in range(n)]


def a_ring(rng: random.Random, n: int, replication: int) -> Ring:
    return Ring(tuple(sorted(some(rng, n))), tuple(map(storage, range(n))), replication)


def weighed(rows: list[int], parts: tuple[KeyRange, ...]) -> RangeSizes:
    return RangeSizes.of(
        {part: (n := sum(part.low <= row <= part.high for row in rows), 10 * n) for part in parts}
    )


@pytest.mark.parametrize("seed", SEEDS)
def test_what_processes_hold_is_counted_row_by_row(seed: int) -> None:
    rng = random.Random(seed)
    ring = a_ring(rng, rng.randint(2, 7), rng.randint(1, 2))
    rows = [rng.randrange(RING_MAX) for _ in range(300)]
    weights = weighed(rows, cut_at(ring.ids))

    counted: Counter[object] = Counter()
    for row in rows:
        arc = next(place for place, (low, high) in enumerate(ring.key_ranges) if low <= row <= high)
        counted.update(ring.owners(arc))

    assert rows_per_process(ring, weights) == {process: counted[process] for process in ring.processes}
    assert weights.n_rows == 300
    assert sum(map(weights.bytes_in, ring.key_ranges)) == 3000


@pytest.mark.parametrize("seed", SEEDS)
def test_a_share_of_a_range_lies_below_the_position_that_is_told(seed: int) -> None:
    rng = random.Random(seed)
    parts = cut_at(some(rng, 12))
    weights = RangeSizes.of({part: (rng.choice((0, 0, rng.randrange(10_000))), 0) for part in parts})
    low, high = sorted(some(rng, 2))
    key_range = KeyRange(low, high)

    for part in range(9):
        at = weights.quantile(key_range, part, 8)

        assert low <= at <= high
        if weights.rows_in(key_range):
            below = weights.rows_in(KeyRange(low, at - 1)) if at > low else 0
            assert abs(below - weights.rows_in(key_range) * part // 8) <= 2


@pytest.mark.parametrize("width", [1, 2, 5, 16, 1 << 40, 1 << 64])
def test_a_range_is_cut_into_all_of_it(width: int) -> None:
    parts = list(cut(KeyRange(0, width - 1), 16))

    assert len(parts) == min(16, width)
    assert parts[0].low == 0
    assert parts[-1].high == width - 1
    assert all(left.high + 1 == right.low for left, right in pairwise(parts))


@pytest.mark.parametrize("seed", SEEDS)
def test_a_newcomer_halves_the_heaviest_of_single_copies(seed: int) -> None:
    rng = random.Random(seed)
    ring = a_ring(rng, 4, 1)
    rows = [rng.randrange(RING_MAX) for _ in range(2000)]
    weights = weighed(rows, tuple(part for arc in cut_at(ring.ids) for part in cut(arc, 64)))
    before = sorted(rows_per_process(ring, weights).values())

    at = best_position(ring, storage(9), weights)
    after = rows_per_process(transformed(ring, Expand(storage(9), at)), weights)

    second = before[-2]
    assert max(after.values()) <= max(second, before[-1] // 2 + before[-1] // 16)


@quick_cover
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("replication", [1, 2, 3])
def test_no_position_of_many_tried_at_random_is_much_better(seed: int, replication: int) -> None:
    rng = random.Random(seed)
    ring = a_ring(rng, 5, replication)
    heavy = rng.randrange(RING_MAX)
    rows = [
        rng.randrange(RING_MAX) if rng.random() < 0.5 else (heavy + rng.randrange(1 << 60)) % RING_MAX
        for _ in range(1000)
    ]
    weights = weighed(rows, tuple(part for arc in cut_at(ring.ids) for part in cut(arc, 32)))
    mover = rng.choice([storage(9), ring.processes[2]])
    change = Rebalance if mover in ring.processes else Expand

    def heaviest(at: int) -> int:
        return max(rows_per_process(transformed(ring, change(mover, at)), weights).values())

    chosen = heaviest(best_position(ring, mover, weights))

    assert chosen <= 1.13 * min(heaviest(rng.randrange(RING_MAX)) for _ in range(100))


@pytest.mark.parametrize("seed", SEEDS)
def test_of_the_positions_that_are_tried_none_is_better_as_rings_tell_it(seed: int) -> None:
    rng = random.Random(seed)
    ring = a_ring(rng, rng.randint(3, 6), rng.randint(1, 3))
    parts = [part for arc in cut_at(ring.ids) for part in cut(arc, 8)]
    weights = RangeSizes.of({part: (rng.randrange(100), 0) for part in parts})
    mover = rng.choice([storage(9), ring.processes[1]])
    change = Rebalance if mover in ring.processes else Expand

    def score(at: int) -> tuple[int, int, int]:
        borne = rows_per_process(transformed(ring, change(mover, at)), weights).values()
        return max(borne), sum(each * each for each in borne), at

    tried = set(_candidates(ring, weights, None)) - set(ring.ids)

    assert best_position(ring, mover, weights) == min(tried, key=score)


def test_an_empty_ring_is_divided_by_its_width() -> None:
    ring = Ring((0,), (storage(0),), 1)

    at = best_position(ring, storage(1), RangeSizes())

    assert at == 1 << 63


@pytest.mark.parametrize("n_rows", [1, 2, 5, 20])
def test_a_few_rows_do_not_decide_a_new_position(n_rows):
    rng = random.Random(n_rows)
    ring = a_ring(rng, 3, 3)
    weights = weighed([rng.randrange(RING_MAX) for _ in range(n_rows)], cut_at(ring.ids))

    assert best_position(ring, storage(9), weights) == best_position(ring, storage(9), RangeSizes())


def test_ranges_that_are_not_the_whole_ring_are_refused() -> None:
    with pytest.raises(ValueError, match="whole ring"):
        RangeSizes.of({KeyRange(1, RING_MAX): (1, 1)})
    assert RangeSizes.of({FULL_RING: (1, 1)}).n_rows == 1
