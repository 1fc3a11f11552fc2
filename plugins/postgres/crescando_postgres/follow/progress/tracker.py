"""The progress of a follower, which its threads write and any thread reads."""

import threading
from math import inf
from time import monotonic, time

from crescando.common.logs import get_logger
from crescando.errors import CrescandoError, MemoryFullError
from crescando_postgres.follow.problems import FollowError, is_transient
from crescando_postgres.follow.progress.memory_claims import MemoryClaims
from crescando_postgres.follow.status import Omission, State, Status

_log = get_logger(__name__)

_SILENCE_S = 2.0
"""After this long without news of the source, the copy no longer counts as current."""


FULL = "the store's memory is full; give it more, or publish fewer tables, columns or rows"

REWRITTEN = "a large change needs more memory than is free, so the table is copied again"

_WAITS = "waits for open transactions on the source; see pg_locks there"
COPY_WAITS = f"its copy {_WAITS}"

active: dict[tuple[int, str], Tracker] = {}
"""The followers of this process that are not standing by, by the id of the store and the publication."""


class Tracker:
    """Times are those of `time.monotonic`."""

    def __init__(self, publication: str, store: object = None) -> None:
        self._publication, self._key = publication, (id(store), publication)
        self.state: State = "connecting"
        self.position = self.end = self.copied_rows = self.transactions = 0
        self.current_s = -inf
        """The latest time at which the source is known to have had the state of the copy."""
        self.verified_s, self.verified_end = -inf, 0
        """When the source's catalog last showed no change that needs a new copy, and `end` at that time."""
        self.progressed_s = -inf
        """When the follower last had no unfinished work."""
        self.wanted_s = -inf
        """When `wait` was last called."""
        self.wake = threading.Event()
        """Ends the pause before a retry."""
        self.omissions: tuple[Omission, ...] = ()
        self.partitions: dict[str, str] = {}
        """By the name of each partition that is a view, that of the table with its rows."""
        self.pending: dict[str, str] = {}
        """By the qualified name of each published table or partition that has no copy, its table's name."""
        self.parent_problems: dict[str, str] = {}
        """See `suspended_parents`. All published tables are current nevertheless."""
        self.slot_problem: str | None = None
        """Why the source cannot free its log. The tables are current nevertheless."""
        self.incomplete_since = inf
        """The Unix time since which some view has lacked rows of the source."""
        self.claims = MemoryClaims()
        self._problem: str | None = None
        self._table_problems: dict[str, str] = {}
        self._settled_s = self._failed_s = -inf
        self._changed = threading.Condition()

    def activate(self, time_s: float | None) -> None:
        """Take over from the follower that has last stored a Unix time."""
        if time_s is not None:
            self.current_s = max(self.current_s, monotonic() - max(0.0, time() - time_s))
        active[self._key] = self

    def _deactivate(self) -> None:
        if active.get(self._key) is self:
            del active[self._key]

    @property
    def has_problem(self) -> bool:
        """Whether all tables are held back."""
        return self._problem is not None

    @property
    def known_s(self) -> float:
        """`current_s`, as far as the source's catalog confirms it."""
        # The stream omits DDL and truncated partitions, so it cannot prove alone that the copy is current.
        is_verified = self.verified_s == -inf or monotonic() - self.verified_s < _SILENCE_S
        return self.current_s if is_verified else min(self.current_s, self.verified_s)

    def lag_s(self) -> float:
        """Return the seconds for which the copy may have been behind, or infinity."""
        age_s = monotonic() - self.known_s
        is_complete = self.end <= self.position and self.verified_end == self.end
        return (
            0.0 if age_s < 0 or (self.state == "following" and is_complete and age_s < _SILENCE_S) else age_s
        )

    def status(self) -> Status:
        """Return the present state."""
        lag_s, n_bytes = max(self.lag_s(), time() - self.incomplete_since), max(0, self.end - self.position)
        return Status(
            self._publication,
            self.state,
            None if lag_s == inf else lag_s,
            n_bytes if self.end and self.position else None,
            self.position,
            self._any_problem(),
            self.copied_rows,
            self.transactions,
            self._table_problems,
            self.omissions,
        )

    def _any_problem(self) -> str | None:
        tables = self._table_problems
        problems = [each for each in tables.values() if each != COPY_WAITS]
        if waiting := sorted(name for name, each in tables.items() if each == COPY_WAITS):
            problems.append(f"the copy of {', '.join(waiting)} {_WAITS}")
        problems += (f"table {name} is behind its source: {x}" for name, x in self.parent_problems.items())
        others = dict.fromkeys([*problems, self.slot_problem])
        return self._problem or "; ".join(filter(None, others)) or None

    def report_tables(self, problems: dict[str, str], started_s: float = -inf) -> None:
        """Report all tables that are left out. The waits that precede ``started_s`` fail if there are any."""
        with self._changed:
            for table, problem in problems.items():
                if problem != self._table_problems.get(table):
                    _log.error("table %s is behind its source: %s", table, problem)
            for table in self._table_problems.keys() - problems.keys():
                _log.warning("table %s no longer has a problem", table)
            self._table_problems = problems
            if problems:
                self._failed_s = max(self._failed_s, started_s)
            self._changed.notify_all()

    def fail(self, error: Exception, started_s: float) -> None:
        """Report the failure of an attempt. A problem is logged once, however often it recurs."""
        with self._changed:
            if (problem := explained(error)) != self._problem:
                trace = None if isinstance(error, CrescandoError | MemoryError) else error
                _log.error(
                    'the copy of publication "%s" is behind: %s', self._publication, problem, exc_info=trace
                )
            self._problem = problem
            if not is_transient(error):
                self._failed_s = started_s
            self._changed.notify_all()

    def recover(self) -> None:
        """Forget the problem of the whole follower."""
        with self._changed:
            if self._problem is not None:
                _log.warning('publication "%s" is being followed again', self._publication)
            self._problem = None
            if not self._table_problems:
                self._failed_s = -inf

    def stand_by(self) -> None:
        """Record that another follower is active, which alone knows the lag."""
        self.state, self.end, self.current_s, self.progressed_s = "standby", 0, -inf, monotonic()
        self._table_problems, self.omissions = {}, ()
        self.pending, self.parent_problems = {}, {}
        self.slot_problem, self.incomplete_since = None, inf
        self._deactivate()
        self.recover()

    def settle(self, time_s: float) -> None:
        """Record that the store has all rows and definitions that the source had at a time."""
        with self._changed:
            self._settled_s = time_s
            self._changed.notify_all()

    def close(self) -> None:
        """End all waits."""
        with self._changed:
            self.state = "closed"
            self._deactivate()
            self._changed.notify_all()

    def wait(self, timeout_s: float | None) -> None:
        """See `Follower.wait`."""
        with self._changed:
            self.wanted_s = now_s = monotonic()
            self.wake.set()
            if not self._changed.wait_for(
                lambda: max(self._settled_s, self._failed_s) >= now_s or self.state == "closed", timeout_s
            ):
                raise TimeoutError(f"the follower has not caught up: {self._any_problem() or self.state}")
            if self._settled_s < now_s:
                raise FollowError("the follower is closed" if self.state == "closed" else self._any_problem())


def explained(error: Exception) -> str:
    """Return the cause of a failure, and its fix."""
    if isinstance(error, FollowError):
        return str(error)
    if isinstance(error, MemoryFullError | MemoryError):
        return FULL
    if isinstance(error, CrescandoError):
        return f"the store reports: {error}"
    return f"internal error: {type(error).__name__}; see the log"
