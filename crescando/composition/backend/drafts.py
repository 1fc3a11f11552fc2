"""Send the messages of a transaction's draft; see `routing.drafts`."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Any

from crescando.client.futures.promise import fail, resolve
from crescando.common.lazy import lazy_import
from crescando.common.threads import Future
from crescando.composition.backend.catalog import CatalogCache
from crescando.composition.backend.driver import ClientDriver, resolving
from crescando.compute.statement.shape import JoinShape, is_fork
from crescando.errors import OUTDATED, ClosedError, RefusedError
from crescando.roles.client.tracking.records import TokenBatch
from crescando.roles.protocol.commits import encode_writes
from crescando.roles.protocol.requests import Request, RequestBatch
from crescando.routing.base import Refusal
from crescando.routing.catalog import Catalog
from crescando.routing.control import (
    AddColumn,
    CatalogMessage,
    CreateTable,
    DropColumn,
    DropTable,
    Publish,
    Redefine,
    RenameColumn,
    Stage,
    encode_message,
)
from crescando.routing.drafts import RESERVED_MAX
from crescando.schema import Fence, TableSchema
from crescando.types import FULL_RING

if TYPE_CHECKING:
    from crescando.client.locks import catalog
else:
    lazy_import(globals(), "crescando.client.locks", "catalog")

_MESSAGES: dict[str, Callable[..., CatalogMessage]] = {
    "add_column": AddColumn,
    "create_table": CreateTable,
    "drop_column": DropColumn,
    "drop_table": DropTable,
    "redefine": lambda tables, dropped: Redefine(tuple(tables), tuple((x.id, x.version) for x in dropped)),
    "rename_column": RenameColumn,
}


class DraftRequests:
    """The `Drafts` of one session. Its requests complete when the cached catalog shows the effect."""

    def __init__(self, driver: ClientDriver, catalog: CatalogCache) -> None:
        self._driver, self._catalog = driver, catalog
        self._stamps = count(1)
        self.deferred: dict[int, tuple[int, TableSchema]] = {}
        """The arguments of `defer_table`, by table id."""

    def preview(
        self, tables: Sequence[TableSchema], method: str, *arguments: Any
    ) -> tuple[Sequence[TableSchema], dict[int, int]]:
        """See `Drafts.preview`."""
        stored = self._catalog.stored
        unused = dict(zip([each.id for each in stored.tables], stored.next_columns, strict=True))
        # The store may not have a deferred table yet.
        next_columns = [unused.get(each.id, each.columns[-1].id + 1) for each in tables]
        before = Catalog(tuple(tables), tuple(next_columns), stored.next_table)
        try:
            after = before.after(_MESSAGES[method](*arguments), self._driver.core.me).tables
        except Refusal as refusal:
            raise RefusedError(refusal.reason) from None
        return after, before.successors(after)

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
    ) -> Future[Catalog]:
        """See `Drafts.stage`."""
        done: Future[Catalog] = Future()
        message = Stage(
            owner,
            next(self._stamps),
            tuple(locks),
            tuple(tables),
            tuple(released),
            tuple(merged),
            tuple(preempted),
            RESERVED_MAX if reserves_ids else 0,
            tuple(deferred),
            tuple(fences),
        )

        def is_staged(_: object, *, is_last: bool) -> bool:
            if self._catalog.stored.draft(self._driver.core.me, owner).stamp >= message.stamp:
                resolve(done, self._catalog.stored)
            elif is_last:
                fail(done, RefusedError(OUTDATED))
            return done.done()

        if sent is not None:
            done.add_done_callback(lambda _: resolve(sent, None))
        self._catalog.change(message, done, is_staged, waits=False, sent=sent)
        return done

    def defer_table(self, owner: int, table: TableSchema) -> None:
        """See `Drafts.defer_table`."""
        self.deferred[table.id] = owner, table

    def withdraw_tables(self, tables: Sequence[int]) -> None:
        """See `Drafts.withdraw_tables`."""
        for each in tables:
            self.deferred.pop(each, None)

    def create_deferred(self, batch: TokenBatch) -> None:
        """Create the deferred tables of each draft that some operations use. If that fails, so do they."""
        requests, used = batch.requests, set[int]()
        for shape in [requests.shape] if isinstance(requests, RequestBatch) else [x.shape for x in requests]:
            used.add(shape.table)
            if isinstance(shape, JoinShape):
                used.update(shape.checked_tables)
        deferred = self.deferred.copy()
        for owner in {deferred[each][0] for each in used & deferred.keys()}:
            tables = tuple(table for key, table in deferred.values() if key == owner)
            self.withdraw_tables([each.id for each in tables])
            message, done = Stage(owner, stamp=0, deferred=tables), Future[None]()
            self._driver.when_connected(partial(self._driver.configure, message, resolving(done)), done)

    def publish(
        self,
        owner: int,
        tables: Sequence[TableSchema] = (),
        dropped: Sequence[int] = (),
        *,
        is_mirror: bool = False,
    ) -> Future[Catalog]:
        """See `Drafts.publish`."""
        done: Future[Catalog] = Future()

        def is_ended(_: object, *, is_last: bool) -> bool:
            if is_last or not self._catalog.stored.draft(self._driver.core.me, owner).stamp:
                resolve(done, self._catalog.stored)
            return done.done()

        def roll_back() -> None:
            with suppress(ClosedError):
                self.publish(owner)

        def repeat_if_lost(_: object) -> None:
            # The session may outlast an outage, and its draft with it.
            if done.exception() is not None and not isinstance(done.exception(), RefusedError | ClosedError):
                with suppress(ClosedError):
                    self._driver.call_later(catalog.RESEND_S, roll_back)

        message = Publish(owner, tuple(tables), tuple(dropped), is_mirror=is_mirror)
        self._catalog.change(message, done, is_ended, waits=False)
        if not (tables or dropped):
            done.add_done_callback(repeat_if_lost)
        return done

    def publication(
        self,
        owner: int,
        tables: Sequence[TableSchema],
        dropped: Sequence[int],
        writes: Sequence[Request],
        *,
        is_mirror: bool = False,
    ) -> Request:
        """See `Drafts.publication`. A mirror's first write is its state, which needs no free memory."""
        message = Publish(
            owner,
            tuple(tables),
            tuple(dropped),
            tuple(sorted({each.shape.table for each in writes})),
            encode_writes((each.shape, each.parameters) for each in writes),
            any(each.shape.may_grow for each in (writes[1:] if is_mirror else writes)),
            is_mirror,
            tuple(each.shape.source for each in writes if is_fork(each.shape)),
        )
        return Request(writes[0].shape, (), (FULL_RING,), entry=encode_message(message), is_config=True)
