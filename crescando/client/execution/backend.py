"""The interface between the client API and a running cluster; `composition.backend` implements it.

A `Backend` submits data operations itself, and has a part for each other kind of request, as in
``backend.ddl.drop_table(name)``. The marks `changing` and `ordered` on a part's methods are the only source
from which a read-only session and `SessionOrder` learn what they must intercept.
"""

from asyncio import AbstractEventLoop
from collections.abc import Callable, Container, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from crescando.catalog.jobs import JobWrite
from crescando.catalog.names import Namespace
from crescando.client.execution.direct import DirectScan, Reads
from crescando.client.execution.placement_advice import PlacementWatch
from crescando.client.futures.pending import Pending
from crescando.client.futures.promise import Promise
from crescando.client.futures.waiting import Steps
from crescando.client.locks.table import LockTable
from crescando.common.threads import Future
from crescando.compute.statement.shape import Shape
from crescando.roles.protocol.pins import PinCommand, PinReplicas, PinResponse
from crescando.roles.protocol.requests import Explanation, LoadBegin, Request
from crescando.schema import ColumnDef, Fence, TableSchema
from crescando.types import LoadId, ProcessId, Scope

if TYPE_CHECKING:
    from crescando.engine.table_profiles import TableProfile


class OperationFuture(Protocol):
    """What a handle waits for: a submitted operation, or one write of a write batch or transaction."""

    @property
    def number(self) -> int:
        """The sequence number in its session."""

    def peek(self) -> Any:
        """Return the outcome if the first attempt has succeeded, otherwise None."""

    def is_done(self) -> bool:
        """Return whether the outcome is known."""

    def outcome_steps(self) -> Steps[Any]:
        """Wait for the outcome and return it, or raise its error."""

    def stable_steps(self) -> Steps[None]:
        """Wait until every live replica has the operation."""


def reported_number(operation: OperationFuture) -> int:
    """Return the sequence number for a handle, which must not change when a held operation is sent."""
    return getattr(operation, "held_number", 0) or operation.number


class Claim(NamedTuple):
    """A tentative advance of a counter; see `claims`.

    `settle` takes the furthest value that was stored, if any. Its promise completes when the rest has been
    returned, and never fails.
    """

    values: Promise[range]
    settle: Callable[[int | None], Promise[None]]


_CHANGING_METHODS: list[object] = []
_ORDERED_METHODS: list[object] = []


def changing[F](method: F) -> F:
    """Mark a method of a part that changes tables, rows or counters. A read-only session refuses it."""
    _CHANGING_METHODS.append(method)
    return method


def ordered[F](method: F) -> F:
    """Mark a method of a part that must follow the session's earlier writes. It must return a future."""
    _ORDERED_METHODS.append(method)
    return method


class CachedCatalog(Protocol):
    """The part of a `Backend` that caches the catalog."""

    @property
    def tables(self) -> Mapping[str, TableSchema]:
        """The definitions by name. A change replaces the object, so callers can compare identities."""

    @property
    def stored(self) -> Any:
        """The `routing.catalog.Catalog`: unfiltered, with drafts, and at least as new as `tables`."""

    @property
    def pending_changes(self) -> set[Future[Any]]:
        """The requests to create, alter or drop a table that have not completed."""

    def refresh(self) -> Future[Mapping[str, TableSchema]]:
        """Fetch the current catalog from the leader and cache it."""

    def current(self) -> Future[Mapping[str, TableSchema]] | None:
        """Return the cached catalog as a completed future, if the leader is known to have no later one."""

    def note_published(self, tables: Sequence[TableSchema], sender: ProcessId) -> None:
        """Record the definitions of a committed `Drafts.publication`, in case the temporary ones are lost."""

    def forget_lost(self, namespace: Namespace) -> None:
        """Forget the lost temporary objects of a closed session."""


class Ddl(Protocol):
    """The part of a `Backend` that changes definitions."""

    @changing
    @ordered
    def create_table(self, schema: TableSchema) -> Future[TableSchema]:
        """Create a table; the result is its schema with catalog ids."""

    @changing
    @ordered
    def drop_table(self, name: str) -> Future[None]:
        """Drop a table."""

    @changing
    @ordered
    def add_column(self, table: str, column: ColumnDef) -> Future[None]:
        """Add a column; done when the change is stable and the cached catalog shows it."""

    @changing
    @ordered
    def drop_column(self, table: str, column: str) -> Future[None]:
        """Drop a column; as `add_column`."""

    @changing
    @ordered
    def rename_column(self, table: str, old: str, new: str) -> Future[None]:
        """Rename a column; as `add_column`."""

    @changing
    @ordered
    def redefine(
        self, tables: Sequence[TableSchema], dropped: Sequence[TableSchema] = ()
    ) -> Future[Mapping[str, TableSchema]]:
        """Replace and drop table definitions at once; refused if one is no longer at its `version`."""


class Configuration(Protocol):
    """The part of a `Backend` for the rest of the configuration: placement, feeds and named locks."""

    def holders(self) -> Future[tuple[ProcessId, ...]]:
        """Fetch the list of storage processes from the leader."""

    def ring_members(self, scope: Scope = ...) -> Future[tuple[ProcessId, ...]]:
        """Fetch from the leader the storage processes that own key ranges within a scope, by default all."""

    def borders(self) -> tuple[int, ...]:
        """Return where the ring's key ranges begin, according to the cached configuration, if any."""

    def has_lost_table(self) -> bool:
        """Return whether a table that a routing plug-in has placed has no responding replica."""

    @ordered
    def follow(self, table: int, lease: bytes, lease_s: float, keeps_all: bool) -> Future[None]:
        """Make the storage processes retain a table's changes for a feed; done when that is stable."""

    def set_lock(self, name: bytes, owner: int, is_exclusive: bool | None) -> Future[ProcessId]:
        """Take a named lock or, with None, release it; the result is its holder. A conflict is refused."""


class Partitioners(Protocol):
    """The part of a `Backend` that checks partitioner plug-ins."""

    def check(self, schema: TableSchema, *, is_fresh: bool) -> Future[None]:
        """Compare a table's partitioner plug-in with its rows; the future fails with `PluginError`.

        Unless it `is_fresh`, an earlier success on some rows suffices. Operations are checked in any case.
        """


class Drafts(Protocol):
    """The part of a `Backend` for the DDL of transactions; see `routing.drafts`."""

    def preview(
        self, tables: Sequence[TableSchema], method: str, *arguments: Any
    ) -> tuple[Sequence[TableSchema], dict[int, int]]:
        """Compute what a method of `Ddl` would make of a catalog with these tables, or refuse.

        Return the tables afterwards, and the id of the copy for each table that one replaces.
        """

    @changing
    @ordered
    def stage(
        self,
        owner: int,
        locks: Sequence[tuple[int, int]] = (),
        tables: Sequence[TableSchema] = (),
        released: Sequence[int] = (),
        merged: Sequence[int] = (),
        preempted: Sequence[int] = (),
        *,
        reserves_ids: bool = False,
        deferred: Sequence[TableSchema] = (),
        fences: Sequence[tuple[int, Fence | None]] = (),
        sent: Future[None] | None = None,
    ) -> Future[Any]:
        """Change what a draft holds, without waiting for locks; see `routing.control.Stage`.

        `sent` completes once later requests can only follow it in the log, or it has failed.
        """

    def defer_table(self, owner: int, table: TableSchema) -> None:
        """Create a draft's hidden table, which has a reserved id, just before the first operation on it."""

    def withdraw_tables(self, tables: Sequence[int]) -> None:
        """Undo `defer_table` for those of some tables that no operation has used."""

    @changing
    @ordered
    def publish(
        self,
        owner: int,
        tables: Sequence[TableSchema] = (),
        dropped: Sequence[int] = (),
        *,
        is_mirror: bool = False,
    ) -> Future[Any]:
        """End a draft; see `routing.control.Publish`. A rollback is resent, so no `owner` may be reused."""

    @changing
    def publication(
        self,
        owner: int,
        tables: Sequence[TableSchema],
        dropped: Sequence[int],
        writes: Sequence[Request],
        *,
        is_mirror: bool = False,
    ) -> Request:
        """Return the request for `publish` together with writes to tables that the draft holds."""


class OutOfBand(Protocol):
    """The part of a `Backend` that addresses individual processes, bypassing the log."""

    def ask(self, process: ProcessId, make_message: Callable[[int], Any]) -> Future[Any]:
        """Send ``make_message(request_number)`` to a process; the result is its reply."""

    def ask_room(self, process: ProcessId) -> Future[int | None]:
        """Ask a storage process how many more bytes of rows it can hold; None stands for any number."""

    def explain(self, request: Request) -> Future[tuple[Explanation, ...]]:
        """Collect each reachable storage process's plan for a request."""


class Loads(Protocol):
    """The part of a `Backend` that controls atomic loads. Their rows and commits are data operations."""

    @changing
    @ordered
    def begin(self, begin: LoadBegin) -> Future[tuple[LoadId, bool]]:
        """Begin an atomic load; the result is its id, and whether its job has already committed the epoch."""

    @changing
    def renew(self, load: LoadId) -> Future[None]:
        """Renew a load's lease."""

    @changing
    def close(self, load: LoadId, attempts: tuple[tuple[int, int], ...]) -> Future[None]:
        """End the staging of a load, in preparation for its commit."""

    @changing
    def abort(self, load: LoadId) -> Future[None]:
        """Abort a load, discarding its staged rows."""

    def job_writes(self, table: int, job: str, epoch: int) -> Future[tuple[JobWrite, ...]]:
        """Fetch the records of a job that is known to have committed this epoch or a later one."""


class Snapshots(Protocol):
    """The part of a `Backend` that takes, keeps and releases pins."""

    @ordered
    def take(self, lease_s: float, tables: tuple[int, ...] = ()) -> Promise[PinReplicas | None]:
        """Pin all tables for a transaction, or some `tables` for one statement that is read in pages.

        The result is None if the store cannot serve reads of pins.
        """

    @ordered
    def pin(self, tables: tuple[int, ...], lease_s: float, salt: bytes = b"") -> Future[PinReplicas]:
        """Pin the tables with these catalog ids for any session; done when the pin is stable."""

    def confirm(self, pin: PinReplicas) -> Future[Any]:
        """Add the holders to such a pin; done when every range has one, unless it is released before."""

    def pin_for_pages(self, table: int, load: LoadId | None, lease_s: float) -> Future[PinReplicas | None]:
        """Pin a table, or the rows that a load has staged for it; the result is None without pins."""

    def ask(self, process: ProcessId, request: PinCommand) -> Future[PinResponse]:
        """Send a storage process an out-of-band request about a pin; fails if it is unreachable."""

    def keep(self, pin: PinReplicas) -> None:
        """Keep a pin that another client has taken, until it is released here."""

    def restrict(self, pin: PinReplicas, shape: bytes) -> None:
        """Add a reference to a pin, for the pages of one read. Once only such remain, storage narrows it."""

    def release(self, pin: PinReplicas, shape: bytes = b"") -> None:
        """Release a pin, or its reference for a `shape`; safe to call from a finalizer."""

    def before_handover(self, method: Callable[[], bool]) -> None:
        """Call a bound method, for as long as its object exists, before a shared directory's holder exits.

        The call is in the loop's thread, and returns whether it has begun to read a snapshot.
        """


class Sequences(Protocol):
    """The part of a `Backend` that issues the values of sequences and identity columns."""

    @changing
    def take_values(
        self, schema: TableSchema, column: ColumnDef, n: int, beyond: int | None, *, is_exact: bool
    ) -> Promise[range]:
        """Move an identity column's counter past the supplied value `beyond`, and reserve `n` values.

        The promise is already done if the store's reserve suffices. It fails with `SchemaChanged` if the
        column is gone or, with `is_exact`, if the table is found to have a newer version.
        """

    @changing
    def claim_values(
        self,
        schema: TableSchema,
        column: ColumnDef,
        n: int,
        beyond: int | None,
        *,
        is_tentative: bool = False,
    ) -> Claim:
        """Like `take_values`, but tentative on request, or if `beyond` is ahead of the counter."""

    def expected_values(
        self, schema: TableSchema, column: ColumnDef, n: int, beyond: int | None
    ) -> range | None:
        """Return what the next request will receive, unless another store has advanced the counter.

        Return None if that is unknown.
        """

    def reserved(self, schema: TableSchema, column: ColumnDef) -> tuple[int, int] | None:
        """Return the last value that the store has issued and the last that it has reserved, if known."""

    def counter_states(self) -> Future[dict[tuple[int, int], tuple[int, bool]]]:
        """Fetch `last` and `is_called` of each counter by its ids, less this store's spare values."""

    @changing
    def set_last_value(
        self, table: int, column: int, last: int, is_called: bool = True, version: int = 0
    ) -> Future[None]:
        """Set a counter as `SetCounter` describes, and then `expire_reserves`."""

    @changing
    def expire_reserves(self, table: int, column: int) -> Future[None]:
        """Wait until no store issues values that it has reserved before this call."""

    @changing
    def fix_start(self, table: int, column: int, start: int) -> Future[None]:
        """Create the counter of an unused sequence; refused if there is one."""


class Backend(Protocol):
    """One session's connection to a cluster: an ordered stream of operations.

    All methods are thread-safe, and only `throttle` and `close` block. Requests that change the configuration
    are logged after the operations submitted before them.
    """

    timeout_s: float
    """How long unsent work waits for a lost connection."""

    is_partitioned: bool
    """Whether a read of a whole table recently needed several storage processes. It only guides plans."""

    can_speculate: bool
    """Whether the cluster's engine is a `SpeculatingEngine`."""

    placements: PlacementWatch

    locks: LockTable

    on_change: dict[int, Callable[[], None]]
    """By table id, what to call in the store's thread when a storage process signals changes."""

    @property
    def in_flight(self) -> int:
        """The number of submitted data operations without an outcome."""

    @property
    def stop_reason(self) -> str:
        """Why no operation can succeed any more; empty while one can."""

    @property
    def request_bytes_max(self) -> int:
        """The size limit of one request, which the caller must enforce."""

    @property
    def returned_bytes_max(self) -> int | None:
        """The size of returned rows that storage can safely send at once; None if there is no limit."""

    def submit_batch(
        self, requests: Sequence[Request], pendings: Sequence[Pending], *, may_defer: bool = False
    ) -> None:
        """Submit data operations in order. Each `Pending` receives its number now, and its result later.

        With `may_defer`, the operations may wait for others to share a message: until the end of the caller's
        event loop iteration, or while the calling thread keeps submitting. `flush` ends that wait.

        Raises `ClosedError` if the session or store is closed.
        """

    @property
    def event_loop(self) -> AbstractEventLoop:
        """The store's event loop, in which nothing may block."""

    @property
    def n_writes(self) -> int:
        """A count that grows whenever a write is submitted."""

    @property
    def last_number(self) -> int:
        """The number of the latest operation."""

    def is_in_flight(self, number: int) -> bool:
        """Return whether an operation has been submitted and has no outcome."""

    def take_number(self) -> int:
        """Return the number of an operation that is not submitted."""

    def read_now(
        self, shape: Shape, parameters: tuple[Any, ...], after: int | None = None
    ) -> tuple[int, list[tuple[Any, ...]]] | None:
        """Read by key in this thread; return the last position reflected, and the rows as physical values.

        Return None if the read needs the log, or if a request that it must follow is in flight: any one, or
        an operation up to the number `after`.
        """

    def scan_now(self, reads: Reads, is_ordered: bool) -> DirectScan | None:
        """Start sequential reads of one state in this process; they may run in this thread for a millisecond.

        Return None if they need the log, or if they must follow (`is_ordered`) a request that is in flight.
        Their aggregates are final, and cannot be merged with others.
        """

    def watch(self, tables: Sequence[int]) -> Callable[[], bool] | None:
        """Return a test of whether all reads that start from now on have found some tables unchanged.

        Return None unless this process has the only replica.
        """

    def approximate_rows(self, table: int) -> int | None:
        """Return a table's row count for planning, or None unless this process has its only replica."""

    def throttle(self) -> None:
        """Apply backpressure between batches: block a thread that is far ahead of the store's loop.

        In an event loop, which must not block, it does nothing.
        """

    def hand_over(self, work: Callable[[], object]) -> None:
        """Run work on shared state in the store's thread, where no interrupt can stop it half way.

        Calling `work` twice must be harmless.
        """

    def call_later(self, seconds: float, callback: Callable[[], Any]) -> None:
        """Run a callback after a delay; safe to call from a finalizer."""

    def flush(self, number: int = 0) -> None:
        """Send queued operations now, unless operation `number`, which the caller awaits, has been sent."""

    def cancel(self, pendings: tuple[Pending, ...]) -> None:
        """Fail unfinished reads and unsent writes with `ReadCancelledError`; a sent write proceeds."""

    @property
    def catalog(self) -> CachedCatalog:
        """The cached catalog."""

    @property
    def ddl(self) -> Ddl:
        """The changes of definitions."""

    @property
    def config(self) -> Configuration:
        """The rest of the cluster's configuration."""

    @property
    def partitioners(self) -> Partitioners:
        """The checks of partitioner plug-ins."""

    @property
    def drafts(self) -> Drafts:
        """The DDL of transactions."""

    @property
    def out_of_band(self) -> OutOfBand:
        """The requests to individual processes."""

    @property
    def loads(self) -> Loads:
        """The control of atomic loads."""

    @property
    def snapshots(self) -> Snapshots:
        """The pins of transactions, statements and tickets."""

    @property
    def sequences(self) -> Sequences:
        """The counters of sequences and identity columns."""

    @property
    def process(self) -> ProcessId | None:
        """The session's identity in the cluster. Its named locks have ended if this has changed."""

    @property
    def is_remote(self) -> bool:
        """Whether it has connected to a cluster or a served store, whose processes may end at any time."""

    def is_guest(self) -> bool:
        """Return whether another process holds its shared directory, and so may end without warning."""

    def session_timeout(self, timeout_s: float) -> float:
        """Return a timeout, or a `DefaultTimeout` that watches this cluster in place of another."""

    def is_silent(self, process: ProcessId) -> bool:
        """Return whether a storage process has not responded for so long that another should be asked."""

    def outage(self) -> Exception | None:
        """Return the error to report if the cluster is known to be unavailable."""

    @property
    def long_tables(self) -> Mapping[int, TableProfile]:
        """What the storage processes have reported of their long tables, by id."""

    def responding_storages(self) -> list[ProcessId]:
        """Return the storage processes that are connected and not silent."""

    def close(self, timeout_s: float) -> None:
        """Refuse new work, wait up to `timeout_s` for the rest, and leave the cluster."""


PARTS: dict[str, type] = {
    "catalog": CachedCatalog,
    "config": Configuration,
    "ddl": Ddl,
    "drafts": Drafts,
    "loads": Loads,
    "out_of_band": OutOfBand,
    "partitioners": Partitioners,
    "sequences": Sequences,
    "snapshots": Snapshots,
}


def _names_by_part(methods: list[object]) -> dict[str, set[str]]:
    names = {part: {name for name, x in vars(kind).items() if x in methods} for part, kind in PARTS.items()}
    return {part: each for part, each in names.items() if each}


CHANGING, ORDERED = _names_by_part(_CHANGING_METHODS), _names_by_part(_ORDERED_METHODS)
"""The names of the marked methods, for each part that has any."""


class Intercepted:
    """Stands in for a part. A call of one of the named methods becomes ``stand_in(method, *arguments)``."""

    def __init__(self, part: object, names: Container[str], stand_in: Callable[..., Any]) -> None:
        self._part, self._names, self._stand_in = part, names, stand_in

    def __getattr__(self, name: str) -> Any:
        member = getattr(self._part, name)
        return partial(self._stand_in, member) if name in self._names else member
