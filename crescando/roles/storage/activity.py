"""Distinguish a storage process that is executing a long statement from one that is stuck.

Neither confirms its deliveries, but only the first uses CPU time outside the event loop. That time is sampled
when a ping arrives, so statements pay nothing for it.
"""

from collections.abc import Callable
from math import inf

SAMPLE_S = 1.0
"""The shortest interval over which the use of the CPU is averaged."""

WORKING_SHARE = 0.02
"""The share of one core from which the process counts as working. Idle threads use far less."""


class Activity:
    """The recent work of one storage process.

    Attributes
    ----------
    clock : callable
        Returns the CPU time outside the event loop. The driver sets it.
    is_working : bool
        Whether that time has grown in the last interval.
    cycle_s : float
        How much it has grown since the first sample of the running cycle; 0 without one, or if that is stuck.
    """

    def __init__(self) -> None:
        self.clock: Callable[[], float] = lambda: 0.0
        self.is_working = False
        self.cycle_s = 0.0
        self._interval_began_s, self._cpu_before_interval_s = -inf, 0.0
        self._cycle_began_s: float | None = None
        self._cpu_before_cycle_s = 0.0

    def sample(self, cycle_began_s: float | None, now_s: float) -> None:
        """Update the attributes. `cycle_began_s` is None between cycles."""
        cpu_s, elapsed_s = self.clock(), now_s - self._interval_began_s
        if elapsed_s >= SAMPLE_S:
            self.is_working = cpu_s - self._cpu_before_interval_s >= WORKING_SHARE * elapsed_s
            self._interval_began_s, self._cpu_before_interval_s = now_s, cpu_s
        if cycle_began_s is None or cycle_began_s != self._cycle_began_s:
            self._cycle_began_s, self._cpu_before_cycle_s = cycle_began_s, cpu_s
        self.cycle_s = cpu_s - self._cpu_before_cycle_s if self.is_working else 0.0
