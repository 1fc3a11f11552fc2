"""Run one seed and report an exception as a violation.

The verdict includes the fault schedule, so that such a seed can be replayed and shrunk like any other.
"""

import traceback
from collections.abc import Callable, Sequence
from typing import Protocol

from crescando.testing.harness.faults import Fault
from crescando.testing.harness.verdict import Verdict


class RunSeed(Protocol):
    """Runs one seed, under its own fault schedule or the given one."""

    def __call__(self, seed: int, *, faults: Sequence[Fault] | None = None) -> Verdict: ...


DrawFaults = Callable[[int], list[Fault]]
"""Returns a seed's own fault schedule."""


def attempt(run: RunSeed, draw: DrawFaults, seed: int, *, faults: Sequence[Fault] | None = None) -> Verdict:
    """Run a seed and return a verdict, even if the run raises."""
    try:
        return run(seed, faults=faults)
    except Exception as error:  # noqa: BLE001  # Any exception is a violation.
        frame = traceback.extract_tb(error.__traceback__)[-1]
        violation = f"the run failed: {error!r} in {frame.name}, {frame.filename}:{frame.lineno}"
        return Verdict(seed, [violation], draw(seed) if faults is None else list(faults))
