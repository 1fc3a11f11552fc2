"""Run many seeds in worker processes and summarise their verdicts.

A soak passes if no seed has a violation. A long soak must also reach every kind of fault and every rare
situation often enough, since a checker that is never exercised proves nothing.
"""

import logging
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor, as_completed
from dataclasses import dataclass, field
from functools import partial
from typing import TextIO

from crescando.testing.harness.verdict import Verdict
from crescando.testing.runs import WORLDS

SEEDS_PER_TASK = 25

SHOWN_MAX = 40
"""Maximum number of failing seeds listed in a summary."""

COVERAGE_FROM_SEEDS = 20_000
"""The coverage minimums below apply from this number of seeds."""

FAULTS_MIN = 1_000
SITUATIONS_MIN = 200
SHARE_MIN = 0.30
"""Minimum share of seeds with a fault during a change of the routers' membership."""


@dataclass(slots=True)
class SoakTotals:
    """The totals of many verdicts.

    Attributes
    ----------
    seeds_with : Counter
        The number of seeds in which each counter was non-zero.
    violations : dict
        The first violations of each failing seed.
    """

    n_seeds: int = 0
    virtual_s: float = 0.0
    counted: Counter[str] = field(default_factory=Counter)
    seeds_with: Counter[str] = field(default_factory=Counter)
    violations: dict[int, list[str]] = field(default_factory=dict)

    def add(self, verdict: Verdict) -> None:
        self.n_seeds += 1
        self.virtual_s += verdict.virtual_s
        self.counted.update(verdict.counted)
        self.seeds_with.update(name for name, n in verdict.counted.items() if n)
        if verdict.violations:
            self.violations[verdict.seed] = verdict.violations[:5]

    def merge(self, other: SoakTotals) -> None:
        self.n_seeds += other.n_seeds
        self.virtual_s += other.virtual_s
        self.counted.update(other.counted)
        self.seeds_with.update(other.seeds_with)
        self.violations.update(other.violations)


def tally_seeds(run: Callable[[int], Verdict], seeds: range) -> SoakTotals:
    """Run seeds sequentially in this process."""
    logging.disable(logging.WARNING)
    tally = SoakTotals()
    for seed in seeds:
        tally.add(run(seed))
    return tally


def soak(world: str, seeds: range, *, workers: int = 2, progress: TextIO | None = None) -> SoakTotals:
    """Run seeds of one of `WORLDS` in worker processes, reporting progress on standard error."""
    progress = progress or sys.stderr
    total = SoakTotals()
    begun_s = time.monotonic()
    task = partial(tally_seeds, WORLDS[world].attempt)
    with ProcessPoolExecutor(max_workers=workers) as pool:
        pending = [pool.submit(task, part) for part in _parts(seeds)]
        for done in as_completed(pending):
            total.merge(done.result())
            rate = total.n_seeds / (time.monotonic() - begun_s)
            left_s = (len(seeds) - total.n_seeds) / rate
            print(
                f"\r{total.n_seeds}/{len(seeds)} seeds, {rate:.0f}/s, {left_s:.0f} s left, "
                f"{len(total.violations)} failing",
                end="",
                file=progress,
                flush=True,
            )
    print(file=progress)
    return total


def _parts(seeds: range) -> Iterator[range]:
    for first in range(seeds.start, seeds.stop, SEEDS_PER_TASK):
        yield range(first, min(first + SEEDS_PER_TASK, seeds.stop))


def shortfalls(world: str, tally: SoakTotals) -> list[str]:
    """List the coverage minimums that a long soak missed. A short soak has none."""
    if tally.n_seeds < COVERAGE_FROM_SEEDS:
        return []
    spec = WORLDS[world]
    short = [
        f"{name}: {tally.counted[name]} of {minimum}"
        for names, minimum in ((spec.kinds, FAULTS_MIN), (spec.situations, SITUATIONS_MIN))
        for name in names
        if tally.counted[name] < minimum
    ]
    if spec.share and tally.seeds_with[spec.share] < SHARE_MIN * tally.n_seeds:
        short.append(f"{spec.share}: in {tally.seeds_with[spec.share]} of {tally.n_seeds} seeds")
    return short


def summary(world: str, tally: SoakTotals) -> str:
    """Return the final report of a soak."""
    spec = WORLDS[world]
    lines = [f"{tally.n_seeds} seeds, {tally.virtual_s / 3600:.1f} simulated hours"]
    for title, names in (("faults", spec.kinds), ("situations", spec.situations)):
        lines.append(f"{title} (times; seeds):")
        lines += [f"  {name:28} {tally.counted[name]:9}; {tally.seeds_with[name]}" for name in names]
    others = sorted(tally.counted.keys() - {*spec.kinds, *spec.situations})
    lines.append("also:")
    lines += [f"  {name:28} {tally.counted[name]:9}; {tally.seeds_with[name]}" for name in others]
    if spec.share:
        share = tally.seeds_with[spec.share] / max(1, tally.n_seeds)
        lines.append(f"seeds with a fault during a membership change: {share:.1%}")
    lines += [f"too rare: {text}" for text in shortfalls(world, tally)]
    lines.append(f"violations: {len(tally.violations)} seeds")
    shown = sorted(tally.violations.items())[:SHOWN_MAX]
    lines += [f"  seed {seed}: {'; '.join(found)[:400]}" for seed, found in shown]
    return "\n".join(lines)
