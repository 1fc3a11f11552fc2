"""The state that all locks of one client share, and the types that its parts pass to each other."""

import threading
from collections.abc import Callable, Collection, Container, Hashable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import repeat
from typing import Any, Protocol, cast
from weakref import WeakSet

from msgspec import Struct, field

from crescando.client.futures.promise import Promise
from crescando.client.futures.waiting import Steps
from crescando.common.clock import time
from crescando.common.threads import Future, is_main_thread, new_mutex
from crescando.compute.columns.sort_keys import Mask
from crescando.errors import ConflictError
from crescando.locking.delegate import LockDelegate
from crescando.locking.messages import Granted
from crescando.locking.modes import LockStrength
from crescando.locking.queues import Holder, Name, Party
from crescando.schema import TableSchema
from crescando.types import ProcessId

Values = tuple[Any, ...]

Coverage = dict[Name, tuple[LockStrength, bool]]
"""The strength of the implicit lock on some names, and whether its holder now has that explicitly."""


class _OutOfBandLink(Protocol):
    def ask(self, process: ProcessId, make_message: Callable[[int], Any]) -> Future[Any]: ...


class _CatalogLink(Protocol):
    def refresh(self) -> Future[Mapping[str, TableSchema]]: ...


class LockLink(Protocol):
    """The members of a backend that its locks use. `Backend` documents those that it shares."""

    @property
    def out_of_band(self) -> _OutOfBandLink: ...

    @property
    def catalog(self) -> _CatalogLink: ...

    @property
    def last_number(self) -> int: ...

    @property
    def process(self) -> ProcessId | None: ...

    @property
    def reaches_leader(self) -> bool:
        """Whether a message to the manager can be sent now."""

    def is_in_flight(self, number: int) -> bool: ...

    def after_writes(self, number: int, callback: Callable[[], None]) -> None:
        """Call a function once the writes up to an operation's number have their places in the log."""

    def flush_locks(self) -> None:
        """Have the client core send the outbox, after beginning a session if it has none."""

    def hand_over(self, work: Callable[[], object]) -> None: ...

    def call_later(self, seconds: float, callback: Callable[[], Any]) -> None: ...

    def responding_storages(self) -> list[ProcessId]: ...


class ClientHolder(Holder):
    """A holder in this client. The base class belongs to no transaction, and only waits.

    Attributes
    ----------
    thread : int
        The thread that has created it.
    active_s : float
        When it has last run a statement or ended a wait.
    written : dict
        By table, a live view of the primary keys that its transaction has written.
    """

    def __init__(self, party: Party) -> None:
        super().__init__(party)
        self.thread, self.active_s = threading.get_ident(), time.monotonic()
        self.written: dict[int, Collection[Values]] = {}

    def lose(self, error: ConflictError) -> None:
        """Abort its transaction, because other clients have received some of its locks."""

    def on_session_closed(self, settings: object) -> None:
        """Abort its transaction if that belongs to the session with these `requester.LockSettings`."""


class LockedRow(Struct, frozen=True):
    """What the holder of a lock knows of its row, so that the next holder need not read it."""

    layout: object
    """The `client.transactions.buffer.layout.TableLayout` of the row."""
    found: Values | None
    """The row as the holder found it, or None if it did not exist."""
    written: Mapping[Values, Values | None]
    """A live view of the rows that the holder has written in the table, by key."""
    position: int
    """The position at which `found` was read."""


class Waiter(Struct, eq=False):
    """The `context` of a request.

    Attributes
    ----------
    borrows : bool
        Whether a committing holder may lend it the row.
    row : LockedRow or None
        The row that the previous holder has committed or lent.
    reply : Granted or None
        The manager's, if that has decided the request.
    table : TableSchema or None
        The table whose catalog lock it waits for.
    is_logged : bool
        Whether it has been reported as a long wait.
    """

    done: Promise[None] = field(default_factory=Promise)
    end_s: float | None = None
    borrows: bool = False
    row: LockedRow | None = None
    reply: Granted | None = None
    table: TableSchema | None = None
    is_logged: bool = False


class RowKeys(Struct, frozen=True, array_like=True):
    """Rows that a transaction wants to lock with a `strength`: the parts of their names, by column."""

    table: int
    ids: tuple[int, ...]
    columns: Sequence[Sequence[Any]]
    strength: LockStrength

    def __len__(self) -> int:
        return len(self.columns[0])

    def names(self) -> Iterator[Name]:
        """Yield the names, which are too many to keep."""
        return zip(repeat(self.table), repeat(self.ids), zip(*self.columns, strict=True))


class ImplicitLocks(Protocol):
    """The implicit locks of a `holder` in one table; see `client.locks.statements.implicit`.

    While its client grants the table's locks, another transaction can lock only the `examined` names.
    """

    examined: set[Name]

    @property
    def holder(self) -> ClientHolder: ...

    def examine(self, requester: Hashable, names: Sequence[Name], waited_s: float = 0.0) -> Steps[Coverage]:
        """Grant the holder those of some locks that are its own. `foreign.Locks` describes a `requester`.

        While the holder's statement waits for others, it lets the requests pass that began before it.
        """

    def holds(self, requester: Hashable, rows: RowKeys) -> Steps[Mask]:
        """Return for each row whether it is known to have a conflicting lock, which stays implicit."""

    def on_locked(self, name: Name) -> None:
        """Record that a transaction has taken a lock. The caller holds the mutex."""

    def spawn(self, steps: Steps[None]) -> None:
        """Run steps outside the store's thread."""


class FenceHolder(Protocol):
    """A transaction that fences tables for its large writes; see `fence_holders`."""

    def has_fenced(self, table: int) -> bool:
        """Return whether it holds a table."""

    def has_written(self, table: int, names: Sequence[Name]) -> Steps[bool]:
        """Return whether a completed statement may have written one of some rows without changing it."""

    def await_statement(self) -> Steps[bool]:
        """Wait for its running large statement, and return whether there was one."""

    def spawn(self, steps: Steps[None]) -> None:
        """Run steps outside the store's thread."""


class LockState:
    """The `queues` of one client, and the `mutex` that guards them.

    Attributes
    ----------
    implicit : dict
        By table, the implicit locks of its transactions and statements.
    fence_holders : set
        Its transactions that have large writes.
    logging : dict
        The holders that can have catalog locks, each with a live view of those tables' ids.
    """

    def __init__(self, backend: LockLink) -> None:
        self.backend, self.mutex, self.queues = backend, new_mutex(), LockDelegate()
        self.implicit: dict[int, tuple[ImplicitLocks, ...]] = {}
        self.fence_holders = WeakSet[FenceHolder]()
        self.logging: dict[Holder, Container[int]] = {}
        self.queues.owner_of = self.owner_of

    def implicit_besides(self, holder: object, table: int) -> list[ImplicitLocks]:
        """Return the implicit locks of all other holders in a table."""
        return [each for each in self.implicit.get(table, ()) if each.holder is not holder]

    def drop_implicit(self, holder: object, tables: Iterable[int]) -> None:
        """Remove a holder's implicit locks. The caller holds the mutex."""
        for table in list(tables):
            others = self.implicit_besides(holder, table)
            if not others:
                self.implicit.pop(table, None)
            elif len(others) < len(self.implicit[table]):
                self.implicit[table] = tuple(others)
                for each in others:  # They may now receive a lock that the holder had.
                    each.examined = set()

    def owner_of(self, table: int) -> Holder | None:
        """Return the holder whose transaction has the catalog lock of a table."""
        return next((holder for holder, tables in self.logging.items() if table in tables), None)

    def wake(self) -> None:
        """Send the outbox, and resume the waiters that have their locks."""
        if self.queues.outbox:
            self.backend.flush_locks()
        if self.queues.granted:
            self.uninterrupted(self._wake)

    def pause(self) -> Promise[None]:
        """Return a promise for the next turn of the store's thread, which long work must not keep."""
        resumed = Promise[None]()
        self.backend.call_later(0.0, lambda: resumed.set_result(None))
        return resumed

    def run_in_turns(self, steps: Steps[None], _: object = None) -> None:
        """Run steps whose promises the store's thread completes, such as those of `pause`."""
        if (awaited := next(steps, None)) is not None:
            awaited.add_done_callback(partial(self.run_in_turns, steps))

    def uninterrupted(self, work: Callable[[], None]) -> None:
        """Call `work` where no signal handler runs. Calling it twice must be harmless."""
        if is_main_thread():
            self.backend.hand_over(work)
        else:
            work()

    def _wake(self) -> None:
        now_s = time.monotonic()
        with self.mutex:
            granted, self.queues.granted = self.queues.granted, {}
            for each in granted:
                cast("ClientHolder", each.holder).active_s = now_s
                if each.holder.wait is each:  # The grant was interrupted.
                    self.queues.dequeue(each)
        for each in granted:
            if not each.context.done.done():
                each.context.done.set_result(None)
