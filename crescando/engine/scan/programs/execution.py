"""One read or a team, from the choice of its program to its result. It can proceed in any thread.

Benchmark for the threshold: ``bench-dashboards``.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from crescando.compute.guard import GUARD, call_with
from crescando.compute.kernels import program_format as ops
from crescando.compute.statement.row_errors import MEMORY_DENIED, NO_MEMORY, SCAN_FAULT
from crescando.engine.memory import NoRoomError
from crescando.engine.scan.programs.binding import WHOLE_SCOPE, Binding, Request, Resources
from crescando.engine.scan.programs.facts import (
    MorePassesError,
    OutdatedError,
    ProgramDeclinedError,
    UnsupportedError,
)
from crescando.engine.scan.programs.prepared import AVERAGED, PreparedShape
from crescando.engine.scan.programs.scans import ProgramScan, Steps
from crescando.engine.scan.programs.states import Lease
from crescando.engine.scan.programs.zone_totals import zone_totals
from crescando.errors import CrescandoError, QueryMemoryError

if TYPE_CHECKING:
    from crescando.engine.scan.programs.pages import Page

_ATTEMPTS_MAX = 256
"""A read that outdates so many programs is declined. The next one continues with what it has learned."""

_STEP_WORK = 20_000
"""The work that is counted for each step in Python."""


class Execution:
    """Only one thread at a time may let it proceed; see `batches`.

    Attributes
    ----------
    results : list or None
        The pages of its read, or of each member of its team, once it `is_done`. None means that it was
        cancelled or declined.
    failure : str or None
        Why it was declined.
    scans : sequence of ProgramScan
        Those that the kernel must advance before it can proceed.
    work : int
        The work so far, in units of about a nanosecond.
    is_prepared : bool
        Whether it probably needs neither a compilation nor slow functions, so that its steps are short.
    lease : Lease or None
        Keeps its states open until it ends.
    """

    __slots__ = (
        "_counters",
        "_scan",
        "_steps",
        "binding",
        "failure",
        "is_done",
        "is_prepared",
        "lease",
        "n_scanned_rows",
        "prepared",
        "results",
        "scans",
        "work",
    )

    def __init__(
        self,
        prepared: PreparedShape,
        request: Request,
        resources: Resources,
        lease: Lease | None,
        counters: dict[str, int],
    ) -> None:
        self.prepared, self.is_prepared = prepared, prepared.has_short_steps
        self.binding = Binding(request, resources, prepared.facts, is_join=prepared.is_join)
        self.is_done, self.work, self._counters = False, 0, counters
        self.results: list[list[Page]] | None = None
        self.failure: str | None = None
        self.lease, self.n_scanned_rows = lease, 0
        self.scans: list[ProgramScan] = []
        self._scan: ProgramScan | None = None
        self._steps: Steps[list[list[Page]]] | None = None

    @property
    def is_waiting(self) -> bool:
        """Whether it cannot proceed until other queries have freed memory, or computed its results."""
        if (is_over := self.binding.is_wait_over) is not None:
            return not (self.binding.is_cancelled or is_over())
        reservation = self.binding.reservation
        return not (reservation is None or self._scan or self.binding.is_cancelled or reservation.is_due)

    @property
    def is_out_of_memory(self) -> bool:
        """Whether it has failed for a lack of memory, which no other executor would have either."""
        return self.failure is not None and self.failure.startswith(NO_MEMORY)

    def for_team(self, members: Sequence[Execution], differing: frozenset[int]) -> Execution:
        """Return an execution for this one and others, all of which keep their states open meanwhile."""
        team = Execution(self.prepared, self.binding.request, self.binding.resources, None, self._counters)
        team.binding.members, team.binding.differing = [each.binding for each in members], differing
        return team

    def cancel(self) -> None:
        """Make it end without a result, within one tile if it is running."""
        self.binding.is_cancelled = True
        for each in self.scans:
            each.frame[ops.IS_CANCELLED] = 1

    def proceed(self) -> None:
        """Unless its scans are still running, do the work up to the next one."""
        if self.binding.is_cancelled:
            self.end()
            return
        try:
            call_with(GUARD, self.binding, self._step)
        except StopIteration as stop:
            self.results = stop.value
            if self.binding.members:
                self.prepared.team_work = self.work
                self._counters["shared_reads"] += len(stop.value)
            else:
                self.prepared.work = self.work
                self.prepared.n_apart -= 1
                is_reusing = self.binding.n_reused_rows > self.n_scanned_rows
                self.prepared.reusing_share += (is_reusing - self.prepared.reusing_share) / AVERAGED
            self.prepared.facts.peak_bytes = self.binding.peak_bytes or self.prepared.facts.peak_bytes
            self.prepared.has_short_steps = not self.prepared.facts.has_slow_calls
            if self.binding.n_reused_rows:
                self._counters["rows_reused"] += self.binding.n_reused_rows
                self._counters["reusing_reads"] += 1
            self._counters["program_reads"] += len(stop.value)
            self._counters["operations"] += len(stop.value)
            self.end()
        except (ProgramDeclinedError, CrescandoError, MemoryError) as error:
            self.failure = MEMORY_DENIED if isinstance(error, MemoryError) else str(error)
            self._counters["program_declines"] += 1
            self.end()
        except Exception:
            self.failure = SCAN_FAULT
            self.end()
            raise

    def _step(self) -> None:
        error = None
        if self._scan is not None:
            self.scans, error = _unfinished(self._scan)
            if self.scans and error is None:
                return
            n_visited = sum([each.frame.item(ops.N_VISITED) for each in (self._scan, *self._scan.parts)])
            self._counters["rows_scanned"] += n_visited * ops.ZONE_ROWS
            self.n_scanned_rows += n_visited * ops.ZONE_ROWS
        if self._steps is None:
            self._steps = _steps(self.prepared, self.binding)
        self._scan, self.scans = None, []
        self._scan = next(self._steps) if error is None else self._steps.throw(error)
        if self._scan is not None:
            self.scans = [self._scan]
        self.work += _STEP_WORK

    def end(self) -> None:
        """Free its memory and its states. None of its scans may be running."""
        if self._steps is not None:
            self._steps.close()
        self._scan, self.scans, self._steps = None, [], None
        self.lease, self.is_done = None, True
        if self.binding.reservation is not None:
            self.binding.reservation.release()


def _unfinished(scan: ProgramScan) -> tuple[list[ProgramScan], Exception | None]:
    """Return the parts of a scan that are still running, and take the first error of any."""
    running: list[ProgramScan] = []
    error = None
    for each in scan, *scan.parts:
        error, each.error = error or each.error, None  # Its traceback would keep the part in a cycle.
        if each.frame[ops.STATUS] != ops.DONE:
            running += (each,)
    return running, error


def _steps(prepared: PreparedShape, binding: Binding) -> Steps[list[list[Page]]]:
    for _ in range(_ATTEMPTS_MAX):
        binding.n_reused_rows = 0
        binding.n_attempts += 1
        try:
            while binding.reservation is not None and not binding.reservation.try_again():
                yield None
            if prepared.needs_only_zones and binding.request.scope == WHOLE_SCOPE:
                return [zone_totals(prepared.plan.shape, binding)]
            return (yield from prepared.program(binding).run(binding))
        except NoRoomError:
            pass
        except MorePassesError as error:
            binding.n_passes = error.n_passes
            if binding.reservation is not None:
                binding.reservation.release()
        except OutdatedError:
            prepared.programs = []
        except UnsupportedError:
            if binding.members:
                prepared.sharing = None
            else:
                prepared.is_supported = False
            raise
        except ProgramDeclinedError, QueryMemoryError, MemoryError:
            # Kept results must not cause a refusal, so only the failure of a plain scan counts.
            if binding.is_cancelled or not binding.has_kept_results:
                raise
            binding.may_reuse = binding.has_kept_results = False
            if binding.reservation is not None:
                binding.reservation.release()
        finally:
            binding.products, binding.held, binding.n_bytes = {}, [], 0  # The products refer to the binding.
    raise UnsupportedError
