"""Batches of equality reads at the engine's interface, against a join with the constants in Polars.

Both sides take Python values and return Arrow tables of decoded strings, which are compared in full.
The better of our one and two threads counts.
"""

from benchmarks.engine.contest import arrow_checksum, contest, fastest
from benchmarks.engine.plan import Stock
from benchmarks.peers.databases.polars import Polars
from benchmarks.report import progress
from benchmarks.verdicts import Goal, Outcome, judge

OURS = {"1 thread": 1, "2 threads": 2}
GOALS = {1_000: (2.5, 4.0), 10_000: (1.5, 2.5), 50_000: (1.3, 2.0)}


def measure_reads(stock: Stock) -> Outcome:
    """Compare each batch size with the fastest of Polars's joins."""
    polars, draw = stock.rival(Polars), stock.draw.points
    batches, goals = {}, []
    for n in stock.plan.batches:
        progress(f"reads: batches of {n:,}")
        sides = {name: stock.engine(threads).points for name, threads in OURS.items()}
        if polars is not None:
            ways = polars.points()
            way = fastest(ways, [draw(max(n // share, 16)) for share in (256, 16, 1)], arrow_checksum)
            sides[polars.name] = ways[way]
        timings = contest(sides, [draw(n) for _ in range(stock.plan.trials + 1)], arrow_checksum)
        batches[str(n)] = {name: timing.told() for name, timing in timings.items()}
        ratio = None
        if polars is not None:
            ratio = max(timings[name].rate_s for name in OURS) / timings[polars.name].rate_s
            batches[str(n)][polars.name]["way"] = way
        why = stock.skipped.get(Polars.name) or stock.plan.unjudged()
        goals.append(Goal(f"polars, batch join, {n:,}", ratio, *GOALS.get(n, (1.0, 1.0)), unjudged=why))
    return judge(goals, batches=batches, **stock.about([polars] if polars else []))
