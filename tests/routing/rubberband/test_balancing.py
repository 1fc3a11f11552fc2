"""Evening out a ring by load: every move is worth it, and there is an end to them."""

import random
from bisect import bisect_left, bisect_right
from itertools import pairwise

import pytest

from crescando.routing.rubberband import Ready, Rebalance, Reconfigure, Rubberband, Suspect
from crescando.routing.rubberband.balancing import SUBRANGES, RingBalancer
from crescando.routing.rubberband.placement import RangeSizes, rows_per_process
from crescando.types import KeyRange
from tests.routing.worlds import CLIENT, config_message, simple, storage, super_
from tests.scale import quick_cases, scaled

GAIN = 0.1


class Rows:
    """Rows at ring positions, most of them in few places."""

    def __init__(self, rng: random.Random, n: int = 20_000) -> None:
        spots = [rng.getrandbits(64) for _ in range(3)]
        self.at = sorted(
            (rng.choice(spots) + int(rng.gauss(0, 1 << 60))) % (1 << 64)
            if rng.random() < 0.7
            else rng.getrandbits(64)
            for _ in range(n)
        )

    def weigh(self, key_range: KeyRange) -> tuple[int, int]:
        n = bisect_right(self.at, key_range.high) - bisect_left(self.at, key_range.low)
        return n, 10 * n

    def heaviest(self, config: Rubberband) -> int:
        """Count, exactly, what the process holds that holds most."""
        ring = config.ring
        return max(sum(self.weigh(arc)[0] for arc in ring.owned_ranges(p)) for p in ring.processes)


def move(config: Rubberband, rows: Rows, *, rows_min: int = 0) -> Reconfigure | None:
    balancer = RingBalancer()
    asked = balancer.ranges(config)
    weights = {part: rows.weigh(part) for parts in asked.values() for part in parts}
    return balancer.move(config, weights, gain=GAIN, rows_min=rows_min)


def carried_out(config: Rubberband, body: Reconfigure, number: int) -> Rubberband:
    message = config_message(CLIENT, body, number)
    config.destset(message)
    config = config.apply(message)
    for index, copy in enumerate(body.copies):
        (change,) = config.changes
        config = config.apply(config_message(copy.receiver, Ready(change.id, index), 100 * number + index))
    assert not config.changes
    return config


@quick_cases(every=3)
@pytest.mark.parametrize("seed", range(scaled(6, 25)))
def test_moves_lighten_the_heaviest_process_until_none_is_worth_it(seed: int) -> None:
    rng = random.Random(seed)
    rows = Rows(rng)
    n = rng.randint(3, 9)
    ids = sorted({rng.getrandbits(64) for _ in range(n)})
    config = simple(n, rng.randint(1, min(3, n - 1)), ring_ids=ids)
    first = heaviest = rows.heaviest(config)
    n_moves = 0

    while (body := move(config, rows)) is not None:
        n_moves += 1
        assert n_moves <= 20, f"seed {seed}: it goes on for ever"
        config = carried_out(config, body, n_moves + 1)
        after = rows.heaviest(config)
        # Parts are taken to be even inside: what was foreseen is nearly so.
        assert after <= heaviest * (1 - GAIN) * 1.05, f"seed {seed}, move {n_moves}: {heaviest} -> {after}"
        heaviest = after

    assert heaviest <= first
    # What was found even stays so.
    assert move(config, rows) is None


def test_an_even_ring_is_left_alone() -> None:
    config = simple(4, 2)
    rows = Rows(random.Random(1))
    rows.at = [position << 50 for position in range(1 << 14)]

    assert move(config, rows) is None


def test_few_rows_are_not_worth_a_move() -> None:
    config = simple(4, 1)
    rows = Rows(random.Random(1), 50)
    rows.at = [position << 56 for position in range(50)]
    assert isinstance((found := move(config, rows)), Reconfigure)
    assert isinstance(found.transformation, Rebalance)

    assert move(config, rows, rows_min=1_000) is None


def test_every_range_is_asked_of_one_owner_in_parts() -> None:
    config = simple(4, 2, ring_ids=[5, 1 << 61, 1 << 62, 1 << 63])

    asked = RingBalancer().ranges(config)

    parts = sorted(part for parts in asked.values() for part in parts)
    assert parts[0].low == 0
    assert all(one.high + 1 == other.low for one, other in pairwise(parts))
    assert len(parts) > 4 * SUBRANGES
    for process, its in asked.items():
        assert all(process in config.live_owners(part) for part in its)
    weights = RangeSizes.of(dict.fromkeys(parts, (1, 1)))
    assert sum(rows_per_process(config.ring, weights).values()) == 2 * len(parts)


def test_nothing_is_asked_while_a_process_is_missing_or_a_change_under_way() -> None:
    config = simple(4, 2)
    failed = config.apply(config_message(super_(0), Suspect(storage(0))))
    assert RingBalancer().ranges(failed) == {}

    config = simple(4, 1)
    rows = Rows(random.Random(3))
    rows.at = [position << 49 for position in range(5_000)]
    body = move(config, rows)
    assert body is not None
    assert RingBalancer().ranges(config.apply(config_message(CLIENT, body, 2))) == {}
