"""When an embedded store loads the compiled kernels.

Linked kernels load at once. Others are compiled, or loaded by numba, only when that repays the seconds and
the memory.
"""

from functools import partial

from crescando.composition.hosting import Processes
from crescando.composition.runtime.loop import LoopScheduler
from crescando.compute.warming import warm_kernels

ROWS = 50_000
"""A store of this size loads them, after the wait that spares a short program."""

BUSY_S = 1.0
"""A store of any size loads them at once when its scans and lookups have taken this long."""

CHECK_S = 0.25


def load_kernels_on_demand(processes: Processes, scheduler: LoopScheduler) -> None:
    """Check the demand now and periodically, until the kernels are loading. Call it in the loop's thread."""
    counters = [each for me, each in processes.counters().items() if me.role == "storage"]

    def total(*names: str) -> int:
        return sum(each.get(name, 0) for each in counters for name in names)

    is_busy = total("cycle_us", "direct_us", "lookup_us") >= BUSY_S * 1e6
    if is_busy or total("rows", "staged_rows") >= ROWS:
        loader = warm_kernels(may_wait=not is_busy)
        if is_busy or loader is None or not loader.is_alive():
            return
    scheduler.call_at(scheduler.now_s() + CHECK_S, partial(load_kernels_on_demand, processes, scheduler))
