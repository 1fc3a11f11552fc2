"""Minimise the fault schedule of a failing seed.

This is delta debugging (Zeller and Hildebrandt 2002, "Simplifying and Isolating Failure-Inducing Input"),
applied to the list of faults and then to their durations. The seed stays the same, but removing a fault can
change the message delays that are drawn after it.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace

from crescando.testing.harness.faults import Fault
from crescando.testing.harness.verdict import Verdict

RunFaults = Callable[[Sequence[Fault]], Verdict]


def shrink(run: RunFaults, faults: Sequence[Fault]) -> Verdict:
    """Return the verdict of a minimal failing schedule, which is in its `faults`.

    `run` runs the seed under a given schedule.

    Raises
    ------
    ValueError
        If the seed does not fail under `faults`.
    """
    best = run(faults)
    if best.is_correct:
        raise ValueError(f"seed {best.seed} does not fail under this schedule")
    while True:
        reduced = _drop_faults(run, best)
        best = _shorten(run, reduced)
        if best is reduced:
            return best
        # Shortening one fault may have made others unnecessary.


def _drop_faults(run: RunFaults, best: Verdict) -> Verdict:
    """Remove ever smaller runs of faults for as long as the seed still fails."""
    parts = 2
    while best.faults:
        size = max(1, len(best.faults) // parts)
        found = _first_failing(run, _without_parts(best.faults, size))
        if found is not None:
            best, parts = found, max(parts - 1, 2)
        elif size == 1:
            break
        else:
            parts = min(2 * parts, len(best.faults))
    return best


def _shorten(run: RunFaults, best: Verdict) -> Verdict:
    """Halve each fault's duration for as long as the seed still fails, down to about 10 ms."""
    for index in range(len(best.faults)):
        while best.faults[index].length_s > 0.01:
            fault = best.faults[index]
            shorter = list(best.faults)
            shorter[index] = replace(fault, length_s=fault.length_s / 2)
            verdict = run(shorter)
            if verdict.is_correct:
                break
            best = verdict
    return best


def _without_parts(faults: Sequence[Fault], size: int) -> list[list[Fault]]:
    return [[*faults[:at], *faults[at + size :]] for at in range(0, len(faults), size)]


def _first_failing(run: RunFaults, schedules: list[list[Fault]]) -> Verdict | None:
    for schedule in schedules:
        verdict = run(schedule)
        if not verdict.is_correct:
            return verdict
    return None
