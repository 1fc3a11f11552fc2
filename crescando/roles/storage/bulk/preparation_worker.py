"""The scan thread's side of large writes: estimates them, and advances their branches within the memory."""

from collections.abc import Sequence
from functools import partial

import msgspec

from crescando.compute import guard
from crescando.compute.statement.shape import CopyShape, MergeShape
from crescando.engine import preparing
from crescando.engine.base import Engine
from crescando.engine.memory import Reservation
from crescando.engine.preparing import Branch, PreparingEngine, Statement, can_prepare
from crescando.errors import QueryMemoryError
from crescando.roles.protocol.branches import State
from crescando.roles.storage.bulk.migration_worker import TimeBudget
from crescando.types import ProcessId, Scope

ROOM_SHARE = 0.95
"""A write leaves the rest of the free memory to other clients."""

STEP_S_MAX = 0.05
"""A branch computes fewer rows at a time if they would take longer."""

UNCHECKED_BYTES = 1 << 20
"""Less growth is left to the limit of ordinary writes."""

_KINDS: dict[type, str] = {CopyShape: "column change", MergeShape: "merge"}


class EstimateJob(msgspec.Struct):
    """A client's request for the `n_rows` that a write matches."""

    client: ProcessId
    request: int
    write: Statement
    n_rows: int = 0
    is_large: bool = False

    def run(self, engine: Engine) -> None:
        """Set `n_rows` and `is_large`."""
        if can_prepare(engine):
            self.n_rows = engine.use_branches().estimate(self.write)
            self.is_large = self.n_rows >= preparing.LARGE_ROWS


class _MemoryGuard:
    def __init__(self, reservation: Reservation) -> None:
        self._reservation = reservation

    def check(self) -> None:
        self._reservation.check()

    def claim(self, n_bytes: int) -> None:
        self._reservation.claim(n_bytes, may_wait=False)


class PreparationJob:
    """Prepares one write, or measures the strings of several. Only the scan thread changes it.

    Only new strings or columns are a reason to refuse a write. If just the branch's arrays do not fit, it
    runs in place without them, so that a full process can still delete rows and update numbers.

    Unused strings cannot be freed while a branch is open. A job that runs out of memory therefore closes its
    branch, has its cycle free them and measure the room, and starts again. Only a second shortage refuses it.
    """

    def __init__(self, writes: Sequence[Statement], check: Statement | None) -> None:
        self.state: State = "unprepared"
        self.reason = ""
        self.spent_s = self.share_done = 0.0
        self.lacks_room = False
        """Whether it has run out of memory in its last `advance`."""
        self._writes, self._check = writes, check
        self._has_restarted = False
        shape = writes[0].shape
        self.kind = _KINDS.get(type(shape), shape.kind.name.lower())
        self._needs_branch = type(shape) in _KINDS
        """Whether the write builds the arrays of its branch at its log position, if it has none."""
        if isinstance(shape, MergeShape) and shape.is_of_load:
            self.kind, self._needs_branch = "load", False
        self._grows_table = self._needs_branch or any(each.shape.computes_strings for each in writes)
        self._branch: Branch | None = None
        self._start()

    def _start(self) -> None:
        self._waiting = list(reversed(self._writes))
        self._keeps_rows = len(self._writes) == 1
        self._earlier_bytes = self._expected_bytes = 0
        self._limit: int | None = None

    def close(self) -> None:
        """Free its branch."""
        if self._branch is not None:
            self._branch.close()
        self._branch, self._waiting = None, []

    def advance(self, engine: Engine, work: PreparationWork, budget: TimeBudget) -> None:
        """Continue while there is time."""
        room, self.lacks_room = work.room, False
        if not can_prepare(engine):
            if budget.allows(is_first=True):
                budget.spend(partial(self._measure, engine, work))
            return
        if room is not None:
            # The first measurement may be outdated, and other writes may have taken room since.
            available = int(ROOM_SHARE * (room + self._expected_bytes))
            self._limit = available if self._limit is None else min(self._limit, available)
        self.state, is_first, reservation = "unprepared", True, engine.reservation()
        limit = 0 if room == 0 else self._limit

        def step() -> None:
            guard.call_with(guard.GUARD, _MemoryGuard(reservation), self._step, engine, limit)

        begin_s = budget.spent_s
        try:
            while self.state == "unprepared" and not self.lacks_room and budget.allows(is_first=is_first):
                before_s = budget.spent_s
                budget.spend(step)
                if self._branch is not None and (took_s := budget.spent_s - before_s):
                    self._branch.pace(STEP_S_MAX / took_s)
                is_first = False
        except (QueryMemoryError, MemoryError) as error:
            if self._grows_table:
                self._run_out("exhausted", str(error))
            else:
                self.close()
                self.state = "ready"
        finally:
            reservation.release()
        self.spent_s += budget.spent_s - begin_s

    def _measure(self, engine: Engine, work: PreparationWork) -> None:
        """Without branches, only find out whether the strings fit."""
        from crescando.engine.string_growth import StringGrowth

        writes, self._waiting, self.state = self._waiting, [], "ready"
        if work.room is None or not work.scope or self._needs_branch:
            return
        growth, limit = StringGrowth(engine, work.scope, work.executed), max(work.room, UNCHECKED_BYTES)
        if growth.n_bytes(writes, is_distinct=False) <= limit:
            return
        if (n_bytes := growth.n_bytes(writes, is_distinct=True)) > limit:
            self._refuse(n_bytes, work.room)

    def _refuse(self, n_bytes: int, room: int) -> None:
        reason = f"would add {n_bytes >> 20:,} MiB to a process that has room for {room >> 20:,} MiB"
        self._run_out("full", reason)

    def _run_out(self, refusal: State, reason: str) -> None:
        """Start again after the cycle has freed memory or, if it has done so already, refuse the write."""
        self.close()
        self.lacks_room = True
        if self._has_restarted:
            self.state, self.reason = refusal, reason
        else:
            self.state, self._has_restarted = "unprepared", True
            self._start()

    def _step(self, engine: PreparingEngine, room: int | None) -> None:
        if (branch := self._branch) is None or not branch.is_open:
            self._open_next(engine)
            return
        is_ready = branch.step()
        n_earlier = len(self._writes) - len(self._waiting) - 1
        self.share_done = (n_earlier + branch.share_done) / len(self._writes)
        string_bytes = self._earlier_bytes + branch.string_bytes
        expected = string_bytes + (0 if is_ready else branch.step_bytes)
        if self._needs_branch:
            expected += branch.n_bytes
        self._expected_bytes = expected if self._needs_branch else expected + branch.n_bytes
        if room is not None and expected > max(room, UNCHECKED_BYTES):
            total = max(expected, int(branch.string_bytes / max(branch.share_done, 1e-9)))
            self._refuse(total, room)
        elif self._keeps_rows and not self._needs_branch and _exceeds(expected + branch.n_bytes, room):
            self._keeps_rows = False
            branch.measure_only()
        elif not self._keeps_rows and (is_ready or not self._grows_table):
            self._earlier_bytes = string_bytes
            branch.close()
        elif is_ready:
            self.state = "ready"

    def _open_next(self, engine: PreparingEngine) -> None:
        if not self._waiting:
            self.state = "ready"
            return
        self._branch = engine.use_branches().open(self._waiting.pop(), self._check)
        if self._branch is not None and not self._keeps_rows:
            self._branch.measure_only()
        elif self._branch is not None and self._branch.copies_columns:
            self._needs_branch = self._grows_table = True


def _exceeds(n_bytes: int, room: int | None) -> bool:
    return room is not None and n_bytes > room


class PreparationWork(msgspec.Struct, frozen=True):
    """The part of a cycle of maintenance that concerns large writes."""

    estimates: Sequence[EstimateJob] = ()
    ended: Sequence[PreparationJob] = ()
    running: Sequence[PreparationJob] = ()
    room: int | None = None
    """That of the process at its last measurement, if it is limited."""
    scope: Scope = ()
    """The key ranges in the engine."""
    executed: int = 0

    @property
    def lacks_room(self) -> bool:
        """Whether the cycle must end by freeing unused memory and measuring the rest."""
        return any(job.lacks_room for job in self.running)

    def run_brief(self, engine: Engine) -> None:
        """Do the work that needs no time budget."""
        for job in self.ended:
            job.close()
        for estimate in self.estimates:
            estimate.run(engine)
