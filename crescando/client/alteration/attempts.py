"""Run a schema change under one deadline, and repeat it when another change or a lock is in its way."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from typing import Any

from msgspec.structs import replace

from crescando.client.bulk.pin import Pinned, pin, read_pinned
from crescando.client.execution.dispatcher import Catalog, Dispatcher
from crescando.client.futures.pending import Pending
from crescando.client.futures.waiting import (
    Deadline,
    Steps,
    checked_timeout,
    completion_steps,
    result_steps,
    timeout_error,
    wait,
    within,
)
from crescando.client.locks.catalog import (
    Locked,
    await_turn,
    await_unlocked,
    await_writers,
    current_waits,
    holding,
    interruptibly,
    locked_table,
    try_lock_steps,
)
from crescando.client.locks.table import LockTable
from crescando.client.locks.turns import Turn
from crescando.common.threads import Future
from crescando.compute.statement.shape import Column, Kind
from crescando.errors import (
    LOCKED,
    OUTDATED,
    ClosedError,
    ConstraintError,
    CrescandoError,
    DeadlineError,
    NoQuorumError,
    RefusedError,
    SnapshotExpiredError,
    is_contention,
)
from crescando.expressions.expression import Expr
from crescando.roles.protocol.requests import Request, SchemaChanged
from crescando.schema import TableSchema


class SchemaChange:
    """One statement of DDL, which `what` names in errors.

    Its requests bypass the session's held writes, which may be waiting for its lock.
    """

    validates_existing_rows = True

    def __init__(self, dispatcher: Dispatcher, timeout_s: float | None, what: str) -> None:
        dispatcher.check_entry()
        self.dispatcher = dispatcher.unordered
        self.backend, self._what = self.dispatcher.backend, what
        self._before_ddl, self._locks = dispatcher.before_ddl, LockTable.of(dispatcher)
        self._timeout_s = checked_timeout(timeout_s, dispatcher.timeout_s)
        self._deadline = Deadline(self._timeout_s)
        self._is_submitted = False
        self._held: Locked = {}
        self.turn = Turn(dispatcher)
        self._announced: dict[str, None] = {}

    @property
    def left_s(self) -> float:
        """The time until the deadline; raises `DeadlineError` if there is none."""
        left_s = self._deadline.left_s()
        if left_s <= 0:
            raise timeout_error(self._what, self._timeout_s)
        return left_s

    @property
    def _admits_writes(self) -> bool:
        return any(each.pending is not None for each in self._held.values())

    def run(self, attempt: Callable[[Catalog], None], fetched: Catalog | None = None) -> None:
        """Call `attempt` with the current catalog until it meets no contention.

        The first attempt uses the one that the caller has just `fetched`, if any.
        """
        obstacle = ""
        try:
            while True:
                try:
                    catalog, fetched = fetched or self.result(self.backend.catalog.refresh()), None
                    return attempt(catalog)
                except ConstraintError as error:
                    error.is_existing = self.validates_existing_rows
                    raise
                except RefusedError as error:
                    if not is_contention(error):
                        raise
                    self._is_submitted, obstacle = (
                        False,
                        f" ({LOCKED if error.reason.startswith(LOCKED) else OUTDATED})",
                    )
                    reason = error.reason
                self._await_lock(reason)
        except (DeadlineError, SnapshotExpiredError) as error:
            # A pin reports a read that runs out of time as a replica that does not respond.
            if isinstance(error, SnapshotExpiredError) and self._deadline.left_s():
                raise
            if self._is_submitted:
                raise timeout_error(self._what, self._timeout_s) from None
            expired = DeadlineError(
                f"{self._what} did not complete {within(self._timeout_s)} and had no effect{obstacle}; "
                "retry with a longer timeout"
            )
            expired.applied = "no"
            raise expired from None
        finally:
            self.turn.finish()

    def _await_lock(self, refusal: str) -> None:
        """Wait as the SQL statement does for the lock, if any, that a refusal names."""
        current_waits().check()
        if (table := locked_table(self.backend.catalog.tables, refusal)) is None:
            return
        if self.dispatcher.draft is None:  # A transaction has its own.
            self.turn.take([table.name])
        if (for_table := current_waits().for_table) is None:
            self._await_turn(table.id, table)
        elif table.blocks_writes:
            await_unlocked(table)
        else:
            with self.beside_writers():
                interruptibly(for_table(table))

    def _await_turn(self, table_id: int, table: TableSchema) -> None:
        check = current_waits().check
        interruptibly(await_turn(self.dispatcher, table, table_id), lambda: check() if self.left_s else None)

    def announce(self, names: Iterable[str]) -> None:
        """Let the session's held writes finish, or its transaction object, before tables get new versions.

        Not to be called under a lock, for which those writes would wait.
        """
        for name in dict.fromkeys(names):
            self._announced[name] = None
            self._before_ddl(name)
            if (table := self.backend.catalog.tables.get(name)) is not None:
                await_writers(table)

    @contextmanager
    def beside_writers(self) -> Iterator[None]:
        """Let the writers of the announced tables proceed during a ``with`` block that needs no lock."""
        current_waits().admit_writers()
        yield
        current_waits().exclude_writers()
        self.announce(self._announced)

    def wait[T](self, steps: Steps[T]) -> T:
        """Return the result of steps, unless the statement has lost its lock."""
        with closing(steps):
            result = wait(steps, self.left_s, what=self._what, flush=self.backend.flush)
        # A copy is looked up by name, so the result could be that of the next holder of the lock.
        catalog = self.backend.catalog.tables
        if not self._is_submitted and any(catalog.get(name) != each for name, each in self._held.items()):
            raise RefusedError(OUTDATED)
        return result

    def result[T](self, future: Future[T]) -> T:
        """Return the result of a request."""
        return self.wait(result_steps(future))

    def send(self, request: Request) -> Any:
        """Return the outcome of a read or write."""
        sent = self._completed(request)
        if isinstance(sent.exception(), SchemaChanged) and request.shape.kind is Kind.READ:
            raise RefusedError(OUTDATED)
        return sent.result()

    def submit(self, request: Request, on_sent: Callable[[], None] | None = None) -> Pending:
        """Send the write with which the change takes effect, call `on_sent`, and wait for the outcome."""
        self._is_submitted = bool(self.left_s)
        return self._completed(request, on_sent)

    def _completed(self, request: Request, on_sent: Callable[[], None] | None = None) -> Pending:
        sent = Pending(sessions=self.dispatcher.sessions)
        self.backend.submit_batch([request], [sent])
        if on_sent is not None:
            on_sent()
        self.wait(completion_steps(sent))
        return sent

    def commit(self, tables: Sequence[TableSchema], dropped: Sequence[TableSchema] = ()) -> Catalog:
        """Submit the `Redefine` with which the change takes effect."""
        self._is_submitted = bool(self.left_s)
        return self.result(self.backend.ddl.redefine(tables, dropped))

    @contextmanager
    def locking(self, schemas: Iterable[TableSchema]) -> Iterator[Locked]:
        """Lock these versions of tables for a ``with`` block. Losing the lock counts as contention."""
        tables = list(schemas)
        if self.dispatcher.draft is None:
            # Successive changes would otherwise starve the writers that wait for them.
            for each in tables:
                if (wanted := self._locks.take_wanted(each)) is not None and not each.locked_by:
                    self._await_turn(wanted, each)
        held = self.wait(try_lock_steps(self.dispatcher, tables, self.turn))
        self.turn.finish()
        try:
            with holding(self.dispatcher, held):
                try:
                    self._held = held
                    if self._admits_writes:
                        current_waits().admit_writers()
                    yield held
                except CrescandoError as error:
                    if self._has_lost(held, error):
                        raise RefusedError(OUTDATED) from None
                    raise
        finally:
            self._held = {}

    def _has_lost(self, held: Locked, error: CrescandoError) -> bool:
        """Return whether an attempt failed without effect after its lock ended, as a pause can cause."""
        if self._is_submitted or isinstance(error, DeadlineError | ClosedError | NoQuorumError):
            return False
        catalog = self.result(self.backend.catalog.refresh())
        return any(catalog.get(name) != each for name, each in held.items())

    def pin(self, names: Iterable[str]) -> Pinned:
        """Pin locked tables, in order to read them in pages."""
        return pin(self.dispatcher, tuple(names), None, self.left_s)

    def pages(
        self,
        pinned: Pinned,
        table: str,
        outputs: Sequence[Expr],
        where: Expr | None = None,
        *,
        in_stored_order: bool = False,
    ) -> Iterator[tuple[Column, ...]]:
        """Yield the values of expressions for the rows of a table, a few megabytes at a time.

        The stored order avoids a cache miss for each value. It differs between replicas, so the failure of
        one can then raise `ReadLostError`.
        """
        if self.dispatcher.draft is not None:
            self.dispatcher.draft.require_stored(table)
        named = [each.alias(f"c{index}") for index, each in enumerate(outputs)]
        # Other changes complete once they have their lock.
        is_cancellable = self.dispatcher.draft is not None or self._admits_writes
        for each in pinned.parts(table):
            part = replace(each, n_strips=1) if in_stored_order else each
            for page in read_pinned(self.dispatcher, pinned.ticket, part, named, where, (), self.left_s):
                if is_cancellable:
                    current_waits().check()
                if self.left_s and len(page):
                    yield page._columns
