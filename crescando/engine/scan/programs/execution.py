"""Run reads on the states that they have begun on. All functions may be called in any thread."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from crescando.engine import kernels
from crescando.engine.kernels import programs as ops
from crescando.engine.scan.programs.binding import Binding
from crescando.engine.scan.programs.compiler import Page
from crescando.engine.scan.programs.facts import DeclinedError, OutdatedError, UnsupportedError
from crescando.engine.scan.programs.prepared import Prepared
from crescando.engine.scan.programs.scans import Scan, Steps
from crescando.engine.scan.programs.states import Lease
from crescando.errors import CrescandoError

_ATTEMPTS_MAX = 16
"""A read that outdates so many programs is declined. The next one continues with what it has learned."""

_STEP_WORK = 20_000
"""The work that is counted for each step in Python."""

_ROUNDS_MAX = 8
"""The calls of the kernel in one `advance`, between which Python prepares or resumes the scans."""


class Execution:
    """One read. Only one thread at a time may `advance` it.

    Attributes
    ----------
    pages : list or None
        The result, once it `is_done`. None means that it was cancelled or declined.
    work : int
        The work so far, in units of about a nanosecond.
    is_prepared : bool
        Whether its shape had a program when it began, so that it probably needs no compilation.
    """

    __slots__ = (
        "_counters",
        "_is_cancelled",
        "_lease",
        "_steps",
        "is_done",
        "is_prepared",
        "pages",
        "scan",
        "work",
    )

    def __init__(self, prepared: Prepared, binding: Binding, lease: Lease, counters: dict[str, int]) -> None:
        self.is_done, self.is_prepared, self.work = False, bool(prepared.programs), 0
        self.pages: list[Page] | None = None
        self.scan: Scan | None = None
        self._lease: Lease | None = lease
        self._steps, self._counters, self._is_cancelled = _steps(prepared, binding), counters, False

    def cancel(self) -> None:
        """Make it end without a result, within one tile if it is running."""
        self._is_cancelled = True
        if (scan := self.scan) is not None:
            scan.frame[ops.IS_CANCELLED] = 1

    def proceed(self) -> None:
        """Do the next piece of work that the kernel cannot do, if there is one."""
        scan = self.scan
        try:
            if self._is_cancelled:
                self._end()
            elif scan is None or (status := scan.frame[ops.STATUS]) == ops.DONE:
                self.scan = None
                self.scan = next(self._steps)
                self.work += _STEP_WORK
            elif status != ops.READY:
                try:
                    scan.resume()
                except OutdatedError as error:
                    self.scan = self._steps.throw(error)
        except StopIteration as stop:
            self.pages = [stop.value]
            self._counters["program_reads"] += 1
            self._counters["operations"] += 1
            self._end()
        except (DeclinedError, CrescandoError, MemoryError):
            self._counters["program_declines"] += 1
            self._end()

    def _end(self) -> None:
        self._steps.close()
        self.scan, self._lease, self.is_done = None, None, True


def _steps(prepared: Prepared, first: Binding) -> Steps[Page]:
    binding = first
    for _ in range(_ATTEMPTS_MAX):
        try:
            program = prepared.program(binding)
            for prepare in program.preparations:
                yield from prepare(binding)
            yield (scan := Scan(program.code, binding, program.words_max))
            return program.finish(scan)
        except OutdatedError:
            prepared.programs = []
        except UnsupportedError:
            prepared.is_supported = False
            raise
        finally:
            binding.products.clear()  # They refer to the binding.
        binding = Binding(first.parameters, first.states, first.resources)
    raise DeclinedError


def advance(executions: Sequence[Execution], budget: int) -> None:
    """Continue some reads until each has ended or has done about `budget` more work.

    Their scans of one table visit each zone together, in one call that releases the interpreter lock.
    """
    kernel, limits = kernels.compiled("programs").advance, [each.work + budget for each in executions]
    with np.errstate(all="ignore"):
        for _ in range(_ROUNDS_MAX):
            running, addresses, left, is_any_left = list[tuple[Execution, Scan]](), list[int](), 0, False
            for execution, limit in zip(executions, limits, strict=True):
                if execution.is_done:
                    continue
                execution.proceed()
                if not execution.is_done and execution.work < limit:
                    is_any_left = True
                    if (scan := execution.scan) is not None:
                        running += ((execution, scan),)
                        addresses += (scan.address,)
                        left = max(left, limit - execution.work)
            if not is_any_left:
                return
            kernel(np.array(addresses, np.int64), left)
            for execution, scan in running:
                execution.work += scan.frame.item(ops.WORK)
                scan.frame[ops.WORK] = 0
