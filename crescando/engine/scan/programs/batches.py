"""Advance a batch of executions. Their scans of one table visit each zone together, in one kernel call.

Benchmark for the threshold: ``bench-joins``.
"""

from collections.abc import Sequence
from functools import partial

import numpy as np

from crescando.compute import kernels
from crescando.compute.guard import GUARD, call_with
from crescando.compute.kernels import program_format as ops
from crescando.compute.kernels import programs
from crescando.engine.memory import NoRoomError
from crescando.engine.parallel import SERIAL, Workers
from crescando.engine.scan.programs.division import PART_WORK_MIN, divide
from crescando.engine.scan.programs.execution import Execution
from crescando.engine.scan.programs.scans import ProgramScan

_ROUNDS_MAX = 8
"""The most turns of Python and the kernel in one `advance`."""

_TRIAL_WORK = 100_000
"""A scan does this much before it is known whether more threads would help."""


def advance(executions: Sequence[Execution], budget: int, workers: Workers = SERIAL) -> None:
    """Continue some reads until each has ended, waits for memory, or has done about `budget` more work.

    The budget is that of each thread. Any thread may call this.
    """
    limits, n_threads = [each.work + budget for each in executions], workers.width
    with np.errstate(all="ignore"):
        for _ in range(_ROUNDS_MAX):
            running, scans, left, is_any_left = list[Execution](), list[ProgramScan](), 0, False
            for execution, limit in zip(executions, limits, strict=True):
                if execution.is_done:
                    continue
                execution.proceed()
                if not execution.is_done and execution.work < limit:
                    is_any_left = is_any_left or bool(execution.scans) or not execution.is_waiting
                    if execution.scans:
                        running += (execution,)
                        scans += execution.scans
                        left = max(left, limit - execution.work)
            if not is_any_left:
                return
            if n_threads > 1 and scans:
                _run_in_parallel(scans, left, workers)
            elif scans:
                _run(scans, left)
            for execution in running:
                first = execution.scans[0]
                for scan in *execution.scans, *first.parts:
                    work, scan.frame[ops.WORK] = scan.frame.item(ops.WORK), 0
                    scan.work += work
                    execution.work += work


def _run_in_parallel(scans: list[ProgramScan], budget: int, workers: Workers) -> None:
    if new := [each for each in scans if each.work < _TRIAL_WORK and not each.is_part]:
        _run(new, _TRIAL_WORK)
        scans = [each for each in scans if each.frame[ops.STATUS] == ops.READY]
    for each in scans[:] if len(scans) < workers.width else ():
        try:
            scans += divide(each, workers.width // len(scans))
        except Exception as error:  # noqa: BLE001  # The frame of a part may find no memory.
            _fail(each, error)
            return
    n_tasks = min(workers.width, len(scans), len(scans) * budget // PART_WORK_MIN)
    if n_tasks > 1:
        bounds = [len(scans) * number // n_tasks for number in range(n_tasks + 1)]
        workers.run([partial(_run, scans[bounds[n] : bounds[n + 1]], budget) for n in range(n_tasks)])
    elif scans:
        _run(scans, budget)


def _fail(scan: ProgramScan, error: Exception) -> None:
    """Leave an error for the execution of a scan to raise."""
    scan.error = error.with_traceback(None) if isinstance(error, NoRoomError) else error


def _run(scans: Sequence[ProgramScan], budget: int) -> None:
    """Call the kernel and do what it asks for, until no scan asks or one has used the budget."""
    kernel, addresses = kernels.selected(programs.advance), np.array([x.address for x in scans], np.int64)
    left = budget
    while left > 0:
        kernel(addresses, left)
        if not (suspended := [each for each in scans if each.frame[ops.STATUS] > ops.DONE]):
            return
        for each in suspended:
            try:
                with np.errstate(all="ignore"):
                    call_with(GUARD, each.binding, each.resume)
            except Exception as error:  # noqa: BLE001  # Its execution raises it.
                _fail(each, error)
                return
        left = budget - max([each.frame.item(ops.WORK) for each in scans])
