"""The interface between the client API and a running cluster."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future
from typing import Any, Protocol

from crescando.client.futures.pending import Pending
from crescando.client.futures.waiting import Steps
from crescando.protocol.pins import PinAnswer, PinId, PinQuestion
from crescando.protocol.requests import Explanation, LoadBegin, Request
from crescando.schema import ColumnDef, TableSchema
from crescando.types import LoadId, ProcessId


class Flight(Protocol):
    """A submitted operation, or one write of a transaction."""

    @property
    def number(self) -> int:
        """The sequence number in its session."""

    def taken(self) -> Any:
        """Return the outcome if the first attempt has succeeded, otherwise None."""

    def is_done(self) -> bool:
        """Return whether the outcome is known."""

    def outcome_steps(self) -> Steps[Any]:
        """Wait for the outcome and return it, or raise its error."""

    def stable_steps(self) -> Steps[None]:
        """Wait until every live replica has the operation."""


class Backend(Protocol):
    """One client process of a cluster: an ordered stream of operations (a session).

    Every method is thread-safe and none blocks; waiting is the caller's.
    """

    timeout_s: float
    """How long unsent work waits for a lost connection."""

    catalog_changes: set[Future[Any]]
    """The requests to create, alter or drop a table that have not completed."""

    on_change: dict[int, Callable[[], None]]
    """By table id, what to call in the store's thread when a storage process signals changes."""

    @property
    def in_flight(self) -> int:
        """How many data operations are submitted and have no outcome."""
        ...

    @property
    def request_bytes_max(self) -> int:
        """How long a request may be: longer ones must not be submitted."""
        ...

    def submit_batch(
        self, requests: Sequence[Request], pendings: Sequence[Pending], *, may_defer: bool = False
    ) -> None:
        """Submit one or more data operations in order. Each `Pending` receives its number now, and its result
        later.

        With `may_defer`, the operations may wait for others to share a message: until the end of the caller's
        event loop iteration, or while the calling thread keeps submitting. `hurry` ends that wait.

        Raises
        ------
        ClosedError
            If the session or store is closed.
        """
        ...

    def make_room(self) -> None:
        """Let a thread wait that is far ahead of the store's loop: to be called between two of many batches.

        In an event loop, which must not wait, it does nothing.
        """
        ...

    def call_later(self, seconds: float, callback: Callable[[], None]) -> None:
        """Run a callback after a delay; safe to call from a finalizer."""
        ...

    def hurry(self, number: int = 0) -> None:
        """Send queued operations now, unless operation `number`, which the caller awaits, has been sent."""
        ...

    def explain(self, request: Request) -> Future[tuple[Explanation, ...]]:
        """Ask every storage process that can be reached what it would do, outside the order."""
        ...

    def cancel(self, pendings: tuple[Pending, ...]) -> None:
        """Call off reads: those without an outcome fail with `ReadCancelledError`, and are not executed
        where they have not been. Writes are left alone.
        """
        ...

    def create_table(self, schema: TableSchema) -> Future[TableSchema]:
        """Order a table's creation; gives the schema with catalog ids, once executed everywhere."""
        ...

    def drop_table(self, name: str) -> Future[None]:
        """Order a table's removal."""
        ...

    def add_column(self, table: str, column: ColumnDef) -> Future[None]:
        """Add a column; done when the change is stable and `catalog` is refreshed."""
        ...

    def drop_column(self, table: str, column: str) -> Future[None]:
        """Drop a column; as `add_column`."""
        ...

    def rename_column(self, table: str, old: str, new: str) -> Future[None]:
        """Rename a column; as `add_column`."""
        ...

    def catalog(self) -> Mapping[str, TableSchema]:
        """Give the newest catalog this client has heard of; another object when it is another one."""
        ...

    def refresh_catalog(self) -> Future[Mapping[str, TableSchema]]:
        """Ask the routers for the present catalog."""
        ...

    def begin_load(self, begin: LoadBegin) -> Future[tuple[LoadId, bool]]:
        """Order the beginning of an atomic load.

        Gives its id, and whether there is nothing to load since its job has committed the epoch.
        """
        ...

    def renew_load(self, load: LoadId) -> Future[None]:
        """Order that the lease of a load begins anew."""
        ...

    def close_load(self, load: LoadId) -> Future[None]:
        """Order that nothing more is staged for a load, whose end is to be ordered next."""
        ...

    def abort_load(self, load: LoadId) -> Future[None]:
        """Order the end of a load, of which nothing is ever shown."""
        ...

    def borders(self) -> tuple[int, ...]:
        """Give where the ring's arcs begin, as far as this client has heard; perhaps nothing."""
        ...

    def follow(self, table: int, lease: bytes, lease_s: float, keeps_all: bool) -> Future[None]:
        """Order that a table's changes are kept for a while; done when it is stable."""
        ...

    def pin(self, tables: tuple[int, ...], lease_s: float) -> Future[PinId]:
        """Order a pin of tables, by catalog ids, behind what was submitted; done when it is stable."""
        ...

    def holders(self) -> Future[tuple[ProcessId, ...]]:
        """Ask the routers for the storage processes there are."""
        ...

    def ask_pinned(self, process: ProcessId, question: PinQuestion) -> Future[PinAnswer]:
        """Ask a storage process about a pinned snapshot, outside the order; fails if it cannot be reached."""
        ...

    def close(self, timeout_s: float) -> None:
        """Refuse new work, wait for the rest until the time is over, leave the cluster."""
        ...
