"""What forks need of their transaction."""

from typing import Protocol

from crescando.client.execution.backend import Backend
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.futures.promise import Waitable
from crescando.client.futures.waiting import Steps
from crescando.client.locks.locker import Locker
from crescando.client.locks.statements.table_locks import TableLocks
from crescando.client.transactions.buffer.enforcement import Enforcement
from crescando.client.transactions.buffer.overlay import Overlay
from crescando.client.transactions.drafts.draft import Draft
from crescando.client.transactions.mode import Mode
from crescando.client.transactions.sender import Sender
from crescando.locking.modes import LockMode
from crescando.schema import TableSchema


class Owner(Protocol):
    """A part of `workspace.Workspace`, which describes the members."""

    home: Dispatcher
    backend: Backend
    sender: Sender
    mode: Mode
    overlays: dict[str, Overlay]
    locker: Locker | None
    draft: Draft | None
    busy: Waitable | None
    fatal: Exception | None
    overdue: Exception | None
    needs_snapshot: bool

    @property
    def table_locks(self) -> TableLocks:
        """Its table locks."""

    @property
    def enforcement(self) -> Enforcement:
        """Its constraints."""

    def overlay_of(self, schema: TableSchema) -> Overlay:
        """Return a table as it sees it."""

    def await_table(self, schema: TableSchema | None, mode: LockMode) -> Steps[None]:
        """Lock a table for a statement."""

    def take_snapshot(self) -> Steps[None]:
        """Take or advance its snapshot."""

    def abort(self, error: Exception) -> None:
        """End it."""
