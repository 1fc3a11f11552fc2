"""A mirror's blocking requests to the store."""

import time
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from itertools import count
from typing import Any

from crescando.client.alteration.attempts import SchemaChange
from crescando.client.execution.dispatcher import Catalog
from crescando.client.execution.local_rows import physical_rows
from crescando.client.futures.pending import Pending
from crescando.client.futures.waiting import Steps, block, result_steps, wait
from crescando.client.transactions.buffer.layout import Values
from crescando.client.transactions.commit.certification import position_of
from crescando.client.transactions.drafts.catalog import NEW
from crescando.client.transactions.drafts.draft import Draft
from crescando.client.transactions.sender import Sender
from crescando.cluster.session.store import Session
from crescando.common.threads import Future
from crescando.errors import LOCKED, OUTDATED, ClosedError, ConflictError, RefusedError
from crescando.roles.protocol.requests import Request, SchemaChanged
from crescando.schema import TableSchema
from crescando.types import HIDDEN

WHAT = "the update of the followed tables"

LOCK_WAIT_S = 3.0
"""How long a mirror waits for a transaction's uncommitted DDL, before that transaction loses its locks."""


class Link:
    """Sends each request once, past the client's enforcement of read-only tables."""

    def __init__(self, store: Session) -> None:
        store._dispatcher.check_entry()
        self.dispatcher = store._dispatcher.unordered
        self.backend = self.dispatcher.backend
        self.sender = Sender(self.dispatcher)

    def wait[T](self, steps: Steps[T]) -> T:
        """Return the result of steps."""
        with closing(steps):
            return wait(steps, self.dispatcher.timeout_s, what=WHAT, flush=self.backend.flush)

    def result[T](self, future: Future[T]) -> T:
        """Return the result of a request for the catalog."""
        return self.wait(result_steps(future))

    def _completed(self, request: Request, sender: Sender) -> Pending:
        (pending,) = sent = sender.send([request])
        self.wait(each for each in sent)
        error = pending.exception()
        if isinstance(error, SchemaChanged):
            raise RefusedError(OUTDATED)
        if isinstance(error, ConflictError) and LOCKED in str(error):
            raise RefusedError(LOCKED)
        return pending

    def read(self, request: Request, sender: Sender | None = None) -> list[Values]:
        """Return the rows of a read."""
        return physical_rows(self._completed(request, sender or self.sender).result())

    def write(self, request: Request, sender: Sender | None = None) -> None:
        """Execute a write or a commit."""
        position_of(self._completed(request, sender or self.sender))

    def retrying(self, attempt: Callable[[Catalog], Any]) -> None:
        """Call `attempt` with the current catalog until no lock or other DDL is in its way."""
        SchemaChange(self.dispatcher, None, WHAT).run(attempt)

    def storage_for(self, entry: TableSchema) -> TableSchema:
        """Return a new hidden entry, which a commit can turn into this one."""
        name = f"{HIDDEN}{self.dispatcher.nonce().hex()}${entry.name}"
        keys = entry.partition_key, entry.primary_key, entry.partition
        return TableSchema(name, entry.columns, *keys, NEW, view=entry.view)

    def new_draft(self) -> int:
        """Return the `owner` of a new draft."""
        owners: Iterator[int] = self.dispatcher.root.shared.setdefault(Draft, count())
        return next(owners)

    def discard(self, owner: int) -> None:
        """Begin to roll a draft back."""
        with suppress(ClosedError):
            self.backend.drafts.publish(owner)

    def await_unlocked(self, ids: Container[int]) -> None:
        """Wait until no draft holds these entries. After `LOCK_WAIT_S`, such drafts cannot commit any more.

        All tables advance together, so one forgotten transaction would otherwise stop them all.
        """
        end_s = time.monotonic() + LOCK_WAIT_S
        while locked := [x for x in self.backend.catalog.tables.values() if x.locked_by and x.id in ids]:
            if (left_s := end_s - time.monotonic()) <= 0:
                owner = self.new_draft()
                try:
                    self.result(self.backend.drafts.stage(owner, preempted=[each.id for each in locked]))
                finally:
                    self.discard(owner)
                return
            block(self.backend.locks.watch(locked[0], left_s).context.done, left_s)
            self.result(self.backend.catalog.refresh())

    @contextmanager
    def locking(
        self, tables: Iterable[TableSchema], merged: Sequence[int] = (), hidden: Sequence[TableSchema] = ()
    ) -> Iterator[int]:
        """Yield a draft, which the block must publish, with these versions, drafts and new entries."""
        versions = {each.id: each.version for each in tables}
        self.await_unlocked(versions)
        owner = self.new_draft()
        try:
            self.result(self.backend.drafts.stage(owner, list(versions.items()), hidden, merged=merged))
            yield owner
        except BaseException:
            self.discard(owner)
            raise

    def publish(
        self, owner: int, tables: Sequence[TableSchema], dropped: Sequence[int], writes: Sequence[Request]
    ) -> None:
        """Commit a draft together with writes."""
        if writes:
            self.write(self.backend.drafts.publication(owner, tables, dropped, writes, is_mirror=True))
            self.result(self.backend.catalog.refresh())
        else:
            self.result(self.backend.drafts.publish(owner, tables, dropped, is_mirror=True))
