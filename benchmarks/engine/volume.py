"""How near a scan comes to the memory's own speed.

Rules of the file: operations are pending as the engine gets them and answers
are arrays. The speed of memory is measured in
the same run, on one core, by a sum over more values than any cache holds.
"""

from collections.abc import Callable
from functools import partial
from typing import Any

import numpy as np

from benchmarks.engine.contest import Timing, timed
from benchmarks.engine.engine_side import EngineSide
from benchmarks.engine.plan import Stock
from benchmarks.report import progress
from benchmarks.tickets.generate import tickets
from benchmarks.tickets.work import Draw
from benchmarks.verdicts import Goal, Outcome, judge, spread
from crescando.compute.statement.operations import Operations

LARGE_ROWS = 6_000_000
ARCS = 3
"""Ring arcs of one engine: a process of a store with three copies of each row holds three."""

PIECE_ROWS = 1_000_000
FEW, MANY = 1_000, 10_000
NOBODY = 1 << 40
"""Negative passenger numbers down to so many are nobody's."""


class Volume:
    """The large table: an engine with three arcs, and keys that its rows have."""

    def __init__(self, stock: Stock) -> None:
        plan = stock.plan
        self.n_rows = plan.large_rows
        first = tickets(min(PIECE_ROWS, self.n_rows), plan.seed)
        progress(f"loading {self.n_rows:,} rows into 3 key ranges of one engine")
        self.side = EngineSide(first, arcs=ARCS)
        for place in range(1, -(-self.n_rows // PIECE_ROWS)):
            begin = place * PIECE_ROWS
            count = min(PIECE_ROWS, self.n_rows - begin)
            self.side.load(tickets(count, plan.seed + place, begin))
        self.draw = Draw(first, plan.seed + 2)
        self.few, self.many = min(FEW, plan.batch), min(MANY, plan.batch)


def _trials(stock: Stock, make: Callable[[], Any], do: Callable[[Any], Any]) -> Timing:
    """Time what is done with new operations each time; the first time is a warm-up."""
    seconds = []
    count = 1
    for turn in range(stock.plan.trials + 1):
        operations = make()
        count = sum(map(len, operations))
        taken_s, _ = timed(do, operations)
        if turn:
            seconds.append(taken_s)
    return Timing(tuple(seconds), count)


def read_bandwidth(n_bytes: int, trials: int) -> dict[str, Any]:
    """Give what one core reads in sequence, in GB/s."""
    values = np.ones(n_bytes // 8, np.int64)
    try:
        import numba
    except ImportError:
        summed: Callable[[Any], Any] = np.sum
        how = "numpy sum"
    else:
        how = "numba sum"

        def in_a_loop(array: Any) -> int:
            total = 0
            for place in range(array.size):
                total += array[place]
            return total

        summed = numba.njit(nogil=True)(in_a_loop)
    summed(values)
    rates = []
    for _ in range(trials):
        taken_s, found = timed(summed, values)
        assert found == values.size
        rates.append(values.nbytes / taken_s / 1e9)
    return {"gb_s": spread(rates), "how": how}


def measure_bandwidth(stock: Stock) -> Outcome:
    """How near a probe and a whole cycle come to reading the column, and what a second core adds."""
    volume = Volume(stock)
    memory = read_bandwidth(stock.plan.read_bytes, max(stock.plan.trials, 3))
    bandwidth = memory["gb_s"]["median"] * 1e9
    probes = _probe_seconds_per_row(stock, volume)
    probed = 8 / probes[volume.few]
    # Numbers are as wide in memory as in the schema: their widths need no look into the engine.
    cycles = {
        name: (width, _trials(stock, partial(_by_number, volume, name), volume.side.rows))
        for name, width in (("passenger_id", 8), ("customer_no", 4))
    }
    shares = {
        name: 100 * width * volume.n_rows / bandwidth / timing.median_s
        for name, (width, timing) in cycles.items()
    }
    one, two = _one_and_two(stock)
    why = stock.plan.unjudged(LARGE_ROWS, volume.n_rows)
    goals = [
        Goal("probe at 1k, of the read bandwidth", 100 * probed / bandwidth, 40, 50, "%", unjudged=why),
        # Of the column that is probed.
        Goal("whole cycle at 1k", shares["passenger_id"], 18, 25, "%", unjudged=why),
        Goal(
            "two partitions on two cores",
            one.median_s / two.median_s,
            1.5,
            1.8,
            unjudged=stock.plan.unjudged(),
        ),
    ]
    return judge(
        goals,
        rows=volume.n_rows,
        sequential_read=memory,
        probe={
            "of": "an int64 column",
            **{
                f"{n} constants": {
                    "ns_per_row": round(1e9 * probe_s, 3),
                    "gb_s": round(8e-9 / probe_s, 2),
                    "of_the_read_bandwidth_percent": round(100 * 8 / probe_s / bandwidth, 1),
                }
                for n, probe_s in probes.items()
            },
        },
        cycles={
            f"an int{8 * width} column": {
                **timing.told(),
                "of_the_read_bandwidth_percent": round(shares[name], 1),
            }
            for name, (width, timing) in cycles.items()
        },
        partitions={"one": one.told(), "two": two.told(), "merged": True, "rows": stock.plan.rows},
    )


def _probe_seconds_per_row(stock: Stock, volume: Volume) -> dict[int, float]:
    """Give by number of constants what a row costs that meets none: a large table's time less a small one's.

    The constants lie anywhere, so that every row is looked up.
    """
    small_rows = max(volume.n_rows // 8, 1)
    small = EngineSide(tickets(small_rows, stock.plan.seed))
    sides = {small_rows: small, volume.n_rows: volume.side}
    absent = [
        (-int(number),) for number in np.random.default_rng(stock.plan.seed).integers(1, NOBODY, volume.many)
    ]
    told = {}
    for n in dict.fromkeys((volume.few, volume.many)):
        medians = {}
        for n_rows, side in sides.items():
            shape = side.read("passenger_id = ?", [1])
            timing = _trials(
                stock,
                lambda side=side, shape=shape, n=n: side.operations(shape, absent[:n]),  # type: ignore[misc]
                side.rows,
            )
            medians[n_rows] = timing.median_s
        gained_s = medians[volume.n_rows] - medians[small_rows]
        # On tables so small that noise decides, the whole time counts.
        told[n] = (gained_s if gained_s > 0 else medians[volume.n_rows]) / (volume.n_rows - small_rows)
    return told


def _by_number(volume: Volume, column: str) -> list[Operations]:
    numbers = volume.draw.numbers(volume.few, column)
    shape = volume.side.read(f"{column} = ?", [1])
    return volume.side.operations(shape, [(number,) for number in numbers])


def _one_and_two(stock: Stock) -> tuple[Timing, Timing]:
    """Time the same reads on one thread and on two, taking turns; answers are whole."""
    sides = [stock.engine(1), stock.engine(2)]
    seconds: list[list[float]] = [[], []]
    for turn in range(stock.plan.trials + 1):
        keys = [(key,) for key in stock.draw.points(stock.plan.batch).keys]
        found = []
        for place in (0, 1) if turn % 2 else (1, 0):
            side = sides[place]
            pending = side.operations(side.read("rloc = ?", ["x"]), keys)
            taken_s, rows = timed(side.rows, pending)
            found.append(sum(int(each.offsets[-1]) for each in rows))
            if turn:
                seconds[place].append(taken_s)
        assert found[0] == found[1]
    one, two = (Timing(tuple(taken), stock.plan.batch) for taken in seconds)
    return one, two
