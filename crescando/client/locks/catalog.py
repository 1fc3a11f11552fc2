"""Catalog locks, which stop the writes and the DDL of all sessions while rows are validated or copied.

A catalog lock is a table's field `locked_by`. A locked table keeps its version, so that version identifies
one acquisition: whatever its holder submits for that version is refused once the lock is lost.

Its waiters are in the lock manager, which watches the catalog.

A lock with `pending` constraints stops only DDL, loads and the writes that violate them.

The holder must use `Dispatcher.unordered`, as this module does, since the session's other calls may be held
behind a write that waits for the lock.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from contextvars import ContextVar
from typing import NamedTuple

from msgspec.structs import replace

from crescando.client.execution.dispatcher import Catalog, Dispatcher
from crescando.client.futures.promise import Promise, Waitable
from crescando.client.futures.waiting import Steps, block, result_steps, wait
from crescando.client.locks.locker import Locker
from crescando.client.locks.requester import LockSettings
from crescando.client.locks.table import LockTable
from crescando.client.locks.turns import Turn
from crescando.common.threads import Future
from crescando.errors import (
    LOCKED,
    OUTDATED,
    ClosedError,
    CrescandoError,
    RefusedError,
    UnknownTableError,
    is_contention,
)
from crescando.locking.messages import LoggedLock, TableState, TableTurn
from crescando.schema import Fence, TableSchema
from crescando.types import ProcessId

RESEND_S = 0.25
"""The pause before a release is repeated whose outcome is unknown."""

UNLOCK_TIMEOUT_S = 5.0
"""How long the end of a ``with`` block waits for the release, which proceeds regardless."""

_SENDER = ProcessId("", "")
"""The catalog substitutes the process that sent the request."""

CHECK_S = 0.05
"""How often a wait for a lock checks whether its statement was cancelled."""


Locked = dict[str, TableSchema]


class DdlWaits(NamedTuple):
    """How a SQL statement waits: `check` raises if it is cancelled, and `for_table` awaits a lock's end.

    `before_change` waits for the transactions that a new definition of a table would abort, and keeps
    later ones waiting. `admit_writers` lets those proceed, until `exclude_writers`.
    """

    check: Callable[[], None] = lambda: None
    for_table: Callable[[TableSchema], Steps[None]] | None = None
    before_change: Callable[[TableSchema], Steps[object]] | None = None
    admit_writers: Callable[[], None] = lambda: None
    exclude_writers: Callable[[], None] = lambda: None


_DDL_WAITS = ContextVar[list[DdlWaits]]("ddl_waits")
"""Emptied at the end of a statement, so that a timer's copy of the context keeps no transaction alive."""


def current_waits() -> DdlWaits:
    """Return how the current SQL statement waits."""
    held = _DDL_WAITS.get(None)
    return held[0] if held else DdlWaits()


@contextmanager
def ddl_waits(waits: DdlWaits) -> Iterator[None]:
    """Set the `DdlWaits` of a ``with`` block."""
    held = [waits]
    token = _DDL_WAITS.set(held)
    try:
        yield
    finally:
        _DDL_WAITS.reset(token)
        held.clear()


def await_writers(table: TableSchema) -> None:
    """Block until the current SQL statement can change a table without aborting its client's writers."""
    if (before_change := current_waits().before_change) is not None:
        interruptibly(before_change(table))


def await_unlocked(table: TableSchema) -> None:
    """Block while a table is locked, if the current SQL statement has its own way to wait."""
    await_writers(table)
    if table.locked_by and (for_table := current_waits().for_table) is not None:
        interruptibly(for_table(table))


def interruptibly[T](
    steps: Steps[T], check: Callable[[], None] | None = None, flush: Callable[[], None] | None = None
) -> T:
    """Block until steps are done or `check` raises; by default, that of the current SQL statement.

    `flush` is called before each wait, as in `wait`.
    """
    check = check or current_waits().check
    with closing(steps):
        while True:
            check()
            try:
                awaited = next(steps)
            except StopIteration as stop:
                result: T = stop.value
                return result
            if awaited.done():
                continue
            if flush is not None:
                flush()
            _block_checking(awaited, check)


def _block_checking(awaited: Waitable, check: Callable[[], None]) -> None:
    # Each interval has a promise of its own, so that a long wait accumulates no callbacks.
    woken = Promise[None]()
    awaited.add_done_callback(lambda _: woken.set_result(None))
    while not (awaited.done() or block(woken, CHECK_S)):
        check()
        woken = Promise()


def table_of(catalog: Catalog, name: str) -> TableSchema:
    """Return a table by name, or raise `UnknownTableError`."""
    if name not in catalog:
        raise UnknownTableError(name, tuple(catalog))
    return catalog[name]


def require_unlocked(schemas: Iterable[TableSchema]) -> None:
    """Raise the refusal for a lock, even one of this session, which may belong to another thread."""
    for each in schemas:
        if each.locked_by:
            raise RefusedError(f"{LOCKED}: {each.name!r}, by {each.locked_by}")


def locked_table(catalog: Catalog, refusal: str) -> TableSchema | None:
    """Return the table whose lock a refusal names, if it still has one."""
    locked = (each for each in catalog.values() if each.locked_by)
    return next((each for each in locked if f"{LOCKED}: {each.name!r}" in refusal), None)


def await_change(dispatcher: Dispatcher, table: TableSchema) -> Steps[None]:
    """Wait until the lock on this version of a table has ended or changed."""
    return _await_logged(dispatcher, TableState.of(table), table)


def await_turn(dispatcher: Dispatcher, table: TableSchema, table_id: int) -> Steps[None]:
    """Wait until a table has no lock, and its earlier waiters have had their turns.

    `table_id` is the id under which those have known the table, which a rewrite changes.
    """
    return _await_logged(dispatcher, TableTurn(table_id), table)


def _await_logged(dispatcher: Dispatcher, lock: LoggedLock, table: TableSchema) -> Steps[None]:
    party = dispatcher.home.party
    is_free = party is not None and party.wait is None
    with closing(Locker(LockTable.of(dispatcher), LockSettings(), party if is_free else None)) as locker:
        yield from locker.await_logged(lock, table)


def try_lock_steps(dispatcher: Dispatcher, schemas: Iterable[TableSchema], turn: Turn) -> Steps[Locked]:
    """Lock exactly these versions of tables, or raise a refusal for which `is_contention` is true."""
    if dispatcher.draft is not None:
        return dispatcher.draft.lock(schemas)
    wanted = {each.name: each for each in schemas}
    require_unlocked(wanted.values())
    yield from turn.await_others(wanted.values())
    expected = {name: replace(each, version=each.version + 1) for name, each in wanted.items()}
    request = dispatcher.unordered.backend.ddl.redefine(
        [replace(each, locked_by=_SENDER) for each in wanted.values()]
    )

    def abandon(request: Future[Catalog]) -> None:
        if not isinstance(request.exception(), RefusedError):
            release(dispatcher, expected)

    try:
        yield request
        catalog = request.result()
    except BaseException:
        request.add_done_callback(abandon)
        raise
    held = {name: catalog[name] for name in wanted if name in catalog and catalog[name].locked_by}
    if {name: each.version for name, each in held.items()} != {x.name: x.version for x in expected.values()}:
        abandon(request)
        raise RefusedError(OUTDATED)
    return held


def lock_steps(
    dispatcher: Dispatcher,
    fences: Callable[[Catalog], Mapping[str, Fence | None]],
) -> Steps[Locked]:
    """Lock all tables at once, waiting while any is locked, and return their schemas as locked.

    `fences` names the tables, each with a fence or with None for the whole table. Closing the generator
    releases a lock that is granted later.
    """
    with Turn(dispatcher) as turn:
        while True:
            catalog = yield from result_steps(dispatcher.unordered.backend.catalog.refresh())
            schemas = [
                table_of(catalog, name) if fence is None else replace(catalog[name], pending=(), fence=fence)
                for name, fence in fences(catalog).items()
            ]
            try:
                return (yield from try_lock_steps(dispatcher, schemas, turn))
            except RefusedError as error:
                if not is_contention(error):
                    raise
                obstacle = locked_table(catalog, error.reason)
            turn.take(each.name for each in schemas)
            if obstacle is not None:
                yield from await_turn(dispatcher, obstacle, obstacle.id)


def release(dispatcher: Dispatcher, schemas: Mapping[str, TableSchema]) -> Future[Catalog] | None:
    """Begin to release a lock; return None if the session is closed, which releases it too."""

    def repeat_if_lost(request: Future[Catalog]) -> None:
        # The session may outlast an outage, and its lock with it.
        if request.exception() is not None and not isinstance(
            request.exception(), RefusedError | ClosedError
        ):
            with suppress(ClosedError):
                dispatcher.unordered.backend.call_later(RESEND_S, again)

    def again() -> None:
        release(dispatcher, schemas)

    try:
        request = dispatcher.unordered.backend.ddl.redefine([each.unlocked() for each in schemas.values()])
    except ClosedError:
        return None
    request.add_done_callback(repeat_if_lost)
    return request


def unlock_steps(dispatcher: Dispatcher, schemas: Mapping[str, TableSchema]) -> Steps[None]:
    """Release a lock, unless it has ended already or belongs to a transaction. This raises no error."""
    if dispatcher.draft is not None:
        return
    versions = {each.id: each.version for each in dispatcher.unordered.backend.catalog.tables.values()}
    is_held = any(x.id in versions and versions[x.id] <= x.version for x in schemas.values())
    if is_held and (request := release(dispatcher, schemas)) is not None:
        yield request


@contextmanager
def holding(dispatcher: Dispatcher, schemas: Locked) -> Iterator[Locked]:
    """Release a lock at the end of a ``with`` block, unless a redefinition in the block has."""
    try:
        yield schemas
    finally:
        with suppress(CrescandoError):
            wait(unlock_steps(dispatcher, schemas), UNLOCK_TIMEOUT_S, what="the release of a lock")
