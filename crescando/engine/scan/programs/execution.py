"""One read, from the choice of its program to its result. It can proceed in any thread."""

from __future__ import annotations

from crescando.engine.kernels import program_format as ops
from crescando.engine.scan.programs.binding import Binding, Request, Resources
from crescando.engine.scan.programs.facts import DeclinedError, OutdatedError, UnsupportedError
from crescando.engine.scan.programs.pages import Page
from crescando.engine.scan.programs.prepared import Prepared
from crescando.engine.scan.programs.scans import Scan, Steps
from crescando.engine.scan.programs.states import Lease
from crescando.engine.scan.programs.teams import Team
from crescando.engine.statement.row_errors import SCAN_FAULT
from crescando.errors import CrescandoError

_ATTEMPTS_MAX = 256
"""A read that outdates so many programs is declined. The next one continues with what it has learned."""

_STEP_WORK = 20_000
"""The work that is counted for each step in Python."""


class Execution:
    """Only one thread at a time may let it proceed; see `batches`.

    Attributes
    ----------
    pages : list or None
        The result, once it `is_done`. None means that it was cancelled or declined.
    failure : str or None
        Why it was declined.
    scans : sequence of Scan
        Those that the kernel must advance before it can proceed.
    work : int
        The work so far, in units of about a nanosecond.
    is_prepared : bool
        Whether its shape had a program when it began, so that it probably needs no compilation.
    lease : Lease or None
        Keeps its states open until it ends.
    """

    __slots__ = (
        "_counters",
        "_is_cancelled",
        "_scan",
        "_steps",
        "binding",
        "failure",
        "is_done",
        "is_prepared",
        "lease",
        "pages",
        "prepared",
        "scans",
        "team",
        "work",
    )

    def __init__(
        self,
        prepared: Prepared,
        request: Request,
        resources: Resources,
        lease: Lease,
        counters: dict[str, int],
    ) -> None:
        self.prepared, self.is_prepared = prepared, bool(prepared.programs)
        self.binding = Binding(request, resources, prepared.facts, is_join=prepared.is_join)
        self.is_done, self.work, self._counters, self._is_cancelled = False, 0, counters, False
        self.pages: list[Page] | None = None
        self.failure: str | None = None
        self.team: Team | None = None
        self.lease: Lease | None = lease
        self.scans: list[Scan] = []
        self._scan: Scan | None = None
        self._steps: Steps[list[Page]] | None = None

    def join(self, team: Team) -> None:
        """Become a member of a team, before proceeding for the first time."""
        self.team = team
        team.n_members += 1

    def cancel(self) -> None:
        """Make it end without a result, within one tile if it is running."""
        self._is_cancelled = True
        for each in self.scans:
            each.frame[ops.IS_CANCELLED] = 1

    def proceed(self) -> None:
        """Unless its scans are still running, do the work up to the next one."""
        if self._is_cancelled:
            self.end()
            return
        try:
            self._step()
        except StopIteration as stop:
            self.pages, self.prepared.work = stop.value, self.work
            self._counters["program_reads"] += 1
            self._counters["operations"] += 1
            self.end()
        except (DeclinedError, CrescandoError, MemoryError) as error:
            self.failure = str(error) or "the storage process is out of memory"
            self._counters["program_declines"] += 1
            self.end()
        except Exception:
            self.failure = SCAN_FAULT
            self.end()
            raise

    def _step(self) -> None:
        error = None
        if (scan := self._scan) is not None:
            self.scans = []
            for each in scan, *scan.parts:
                error = error or each.error
                if each.frame[ops.STATUS] != ops.DONE:
                    self.scans += (each,)
            if self.scans and error is None:
                return
            for each in scan, *scan.parts:
                self._counters["rows_scanned"] += each.frame.item(ops.N_VISITED) * ops.ZONE_ROWS
        if self._steps is None:
            self._steps = _steps(self.prepared, self.binding, self.team)
        self._scan, self.scans = None, []
        self._scan = next(self._steps) if error is None else self._steps.throw(error)
        if self._scan is not None:
            self.scans = [self._scan]
        self.work += _STEP_WORK

    def end(self) -> None:
        """Free its memory and its states. None of its scans may be running."""
        if self._steps is not None:
            self._steps.close()
        if self.team is not None:
            self.team.n_members -= 1
        self._scan, self.scans, self._steps, self.team = None, [], None, None
        self.lease, self.is_done = None, True


def _steps(prepared: Prepared, binding: Binding, team: Team | None) -> Steps[list[Page]]:
    for _ in range(_ATTEMPTS_MAX):
        try:
            return (yield from prepared.program(binding, team).run(binding, team))
        except OutdatedError:
            prepared.programs = []
        except UnsupportedError:
            prepared.is_supported = False
            raise
        finally:
            binding.products, binding.held, binding.n_bytes = {}, [], 0  # The products refer to the binding.
    raise UnsupportedError
