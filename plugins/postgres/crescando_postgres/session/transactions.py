"""PostgreSQL's transaction states on top of the store's transactions.

The store's transaction is opened only when a statement needs it. Until its first write, a READ COMMITTED
transaction therefore runs ordinary queries, which is faster and has the same meaning.
"""

from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import NamedTuple

import crescando
from crescando.errors import CrescandoError, OperationError
from crescando.sql.parser.control import LEVELS, Control, Verb
from crescando_postgres.activity.tracking import Activity
from crescando_postgres.advisory import AdvisoryLocks
from crescando_postgres.errors import PgError
from crescando_postgres.session.interrupts import Interrupts
from crescando_postgres.session.settings import Settings, State, boolean, invalid_value

SAVEPOINTS_MAX = 10_000

_SNAPSHOT_LEVELS = ("serializable", "repeatable read")

_COPY_REMAINS = "a COPY that was too large for a transaction took effect at once and was not rolled back"


class _Savepoint(NamedTuple):
    name: str
    number: int
    """The value of `Transaction.n_savepoints` once this savepoint was established."""
    settings: State
    is_read_only: bool
    n_irreversible: int
    n_locks: int


class Transaction:
    """The current transaction of a session: a block after BEGIN, or else an implicit one.

    Attributes
    ----------
    is_explicit : bool
        Whether BEGIN has started a block.
    is_pipelined : bool
        Whether a statement of the extended protocol has run, which makes an implicit transaction a block.
    is_failed : bool
        Whether an error has aborted the block.
    is_open : bool
        Whether the store's transaction has begun.
    has_queried : bool
        Whether a statement has read or written, which fixes the isolation level.
    n_savepoints : int
        How many savepoints the session has ever established. A portal records it, since a depth would not
        distinguish a released savepoint from its successor.
    """

    def __init__(
        self,
        store: crescando.Session,
        settings: Settings,
        is_read_only: bool,
        warn: Callable[[PgError], None],
        interrupts: Interrupts,
        locks: AdvisoryLocks,
    ) -> None:
        self._locks, self._runner = locks, store.sql_runner()
        self._settings, self._warn, self._interrupts = settings, warn, interrupts
        self._is_read_only_login = is_read_only
        self._savepoints: list[_Savepoint] = []
        self.n_savepoints = 0
        self._irreversible: list[str] = []
        """The warning for each change that no rollback undoes."""
        self.is_open, self.activity = False, Activity()
        self.reset()

    def reset(self, is_commit: bool = True) -> None:
        """Start the next implicit transaction. The store's transaction must have ended."""
        settings, activity = self._settings, self.activity
        if activity.transaction_s:
            activity.transaction_s = 0.0
            if is_commit:
                activity.n_commits += 1
            else:
                activity.counts["rollback"] += 1
        if settings.state is not settings.committed:
            settings.end_transaction(is_commit)
        if settings.clock.start_s:
            settings.fix_time(0.0)
        self.is_explicit = self.is_pipelined = self.is_failed = self.has_queried = False
        del self._irreversible[:]
        self.isolation, self._deferrable = settings.default_isolation, settings.default_deferrable
        self.is_read_only = settings.default_read_only or self._is_read_only_login

    @property
    def reads_snapshot(self) -> bool:
        """Whether even queries need the store's transaction."""
        return self.isolation in _SNAPSHOT_LEVELS

    @property
    def has_savepoints(self) -> bool:
        """Whether a subtransaction is open."""
        return bool(self._savepoints)

    def is_in_subtransaction(self, n_savepoints: int) -> bool:
        """Return whether the moment at which `n_savepoints` had a value follows the innermost savepoint."""
        return bool(self._savepoints) and n_savepoints >= self._savepoints[-1].number

    def modes(self) -> dict[str, str]:
        """Return the settings that describe the transaction."""
        return {
            "transaction_isolation": self.isolation,
            "transaction_read_only": "on" if self.is_read_only else "off",
            "transaction_deferrable": self._deferrable,
        }

    def set_modes(self, modes: Iterable[tuple[str, str | None]]) -> None:
        """Change some of `modes`; None selects the session's default."""
        for name, value in modes:
            self._set_mode(name, self._settings.get(f"default_{name}") if value is None else value.lower())

    def _set_mode(self, name: str, value: str) -> None:
        if name == "transaction_isolation":
            if value not in LEVELS:
                raise invalid_value(name, value)
            if value != self.isolation and (self.has_queried or self._savepoints):
                raise PgError("25001", "SET TRANSACTION ISOLATION LEVEL must be called before any query")
            self.isolation = value
        elif (state := boolean(value)) is None:
            raise invalid_value(name, value)
        elif name == "transaction_deferrable":  # It has no effect: a read-only snapshot never conflicts.
            if self._savepoints:
                message = "SET TRANSACTION [NOT] DEFERRABLE cannot be called within a subtransaction"
                raise PgError("25001", message)
            if self.has_queried:
                raise PgError("25001", "SET TRANSACTION [NOT] DEFERRABLE must be called before any query")
            self._deferrable = state
        elif state == "on":
            self.is_read_only = True
        elif self.is_read_only and not self._is_read_only_login:
            if self.has_queried or self._savepoints:
                raise PgError("25001", "transaction read-write mode must be set before any query")
            self.is_read_only = False

    def check_writable(self, tag: str) -> None:
        """Refuse a statement that changes something if the transaction is read-only."""
        if self.is_read_only:
            hint = "This login is read-only." if self._is_read_only_login else ""
            raise PgError("25006", f"cannot execute {tag} in a read-only transaction", hint=hint)

    def open(self) -> None:
        """Begin the store's transaction."""
        self._runner.begin(self.isolation)
        self.is_open = True
        # Nothing has been written, so the savepoints so far all mark the beginning, and cannot fail.
        for depth, _ in enumerate(self._savepoints):
            self._runner.submit_control(Control("savepoint", f"s{depth}"), ())

    async def commit(self) -> None:
        """Commit, or roll back if that fails."""
        if self.is_open:
            try:
                await self._commit_store()
            except Exception:
                await self.rollback()
                raise
        del self._savepoints[:]
        self.reset()
        if self._locks.transactional:
            await self._locks.end_transaction()

    async def fail(self) -> None:
        """Abort the block after an error. As in PostgreSQL, its locks and settings since a savepoint end."""
        self.is_failed = True
        self._settings.restore(
            self._savepoints[-1].settings if self._savepoints else self._settings.committed
        )
        with suppress(CrescandoError):  # After a conflict, the store's transaction has no locks left.
            await (
                self._if_open("rollback to", len(self._savepoints) - 1)
                if self._savepoints
                else self._roll_back_store()
            )
        await self._locks.end_transaction(self._savepoints[-1].n_locks if self._savepoints else 0)

    def record_large_copy(self) -> None:
        """Make a rollback warn that a COPY remains."""
        self._irreversible.append(_COPY_REMAINS)

    async def rollback(self) -> None:
        """Roll back."""
        self._warn_of_irreversible(0)
        self._savepoints.clear()
        self.reset(is_commit=False)
        await self._roll_back_store()
        await self._locks.end_transaction()

    async def _commit_store(self) -> None:
        self.is_open = False
        try:
            committing = self._runner.commit()
            self._interrupts.is_changing = True
            await self._interrupts.wait(committing)
        except OperationError as error:
            if error.applied != "unknown":
                raise
            detail = "The transaction may or may not have committed."
            raise PgError("08007", str(error), detail=detail) from None

    async def _roll_back_store(self) -> None:
        if self.is_open:
            self.is_open = False
            await self._runner.submit_control(Control("rollback"), ())

    async def set_constraints(self, command: Control) -> None:
        """Execute SET CONSTRAINTS."""
        if not self.is_open:
            self.open()
        self.has_queried = True
        await self._settings.clock.run(self._runner.submit_control, command, ())

    async def savepoint(self, verb: str, name: str) -> None:
        """Execute SAVEPOINT, RELEASE or ROLLBACK TO. The store knows savepoints by their depth."""
        stack = self._savepoints
        if not self.is_explicit:
            what = {"RELEASE": "RELEASE SAVEPOINT", "ROLLBACK": "ROLLBACK TO SAVEPOINT"}.get(verb, verb)
            raise PgError("25P01", f"{what} can only be used in transaction blocks")
        if verb == "SAVEPOINT":
            if len(stack) >= SAVEPOINTS_MAX:
                raise PgError("54000", f"a transaction can have at most {SAVEPOINTS_MAX:,} savepoints")
            await self._if_open("savepoint", len(stack))
            counts = len(self._irreversible), len(self._locks.transactional)
            self.n_savepoints += 1
            stack.append(
                _Savepoint(name, self.n_savepoints, self._settings.state, self.is_read_only, *counts)
            )
            return
        depth = next((at for at in reversed(range(len(stack))) if stack[at].name == name), None)
        if depth is None:
            raise PgError("3B001", f'savepoint "{name}" does not exist')
        self.is_read_only = stack[depth].is_read_only
        if verb == "RELEASE":
            await self._if_open("release", depth)
            del stack[depth:]
            return
        await self._if_open("rollback to", depth)
        await self._locks.end_transaction(stack[depth].n_locks)
        del stack[depth + 1 :]
        self._warn_of_irreversible(stack[depth].n_irreversible)
        self._settings.restore(stack[depth].settings)
        self.is_failed = False

    async def _if_open(self, verb: Verb, depth: int) -> None:
        if self.is_open:
            await self._runner.submit_control(Control(verb, f"s{depth}"), ())

    def _warn_of_irreversible(self, n_before: int) -> None:
        for message in dict.fromkeys(self._irreversible[n_before:]):
            self._warn(PgError("01000", message, severity="WARNING"))
