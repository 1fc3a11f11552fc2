"""The backend and the dispatcher through which DDL and bulk loads reach a draft instead of the catalog."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Protocol, cast

from msgspec.structs import replace

from crescando.client.execution.backend import Backend, CachedCatalog, Intercepted
from crescando.client.execution.dispatcher import Catalog, Dispatcher, PrivateTables
from crescando.client.futures.pending import Pending
from crescando.client.futures.promise import then
from crescando.client.transactions.drafts.catalog import PrivateCatalog
from crescando.common.threads import Future
from crescando.errors import CrescandoError
from crescando.roles.protocol.requests import LoadEnd, Request
from crescando.schema import TableSchema


class _Draft(PrivateTables, Protocol):
    """The part of `Draft` that executes DDL."""

    catalog: PrivateCatalog

    def apply(self, method: str, *arguments: object) -> None: ...

    def create_copy(self, copy: TableSchema) -> None: ...

    def redefine_copies(self, copies: Sequence[TableSchema]) -> None: ...

    def require_created(self, needed: Sequence[TableSchema]) -> None: ...


class DraftDispatcher(Dispatcher):
    """Sends operations on a draft's tables directly to the store, past the transaction's buffers."""

    def __init__(self, session: Dispatcher, draft: PrivateTables, backend: PrivateBackend) -> None:
        super().__init__(cast("Backend", backend), session.timeout_s)
        self._session, self.draft = session, draft
        self.order, self.locking, self.unread = session.order, session.locking, session.unread
        self.current_values, self.reuse = session.current_values, session.reuse

    @property
    def root(self) -> Dispatcher:
        """See `Dispatcher.root`."""
        return self._session.root

    @property
    def unordered(self) -> Dispatcher:
        """See `Dispatcher.unordered`."""
        return self

    def check_usable(self) -> None:
        """See `Dispatcher.check_usable`."""
        self._session.check_usable()

    def before_ddl(self, table: str | None) -> None:
        """Do nothing: the transaction has prepared for it."""


class _PrivateCache:
    """A `CachedCatalog` whose `tables` are those that a transaction sees."""

    def __init__(self, cache: CachedCatalog, tables: Callable[[], Catalog]) -> None:
        self._cache, self._tables = cache, tables

    def __getattr__(self, name: str) -> Any:
        return getattr(self._cache, name)

    @property
    def tables(self) -> Catalog:
        return self._tables()

    def refresh(self) -> Future[Catalog]:
        return then(self._cache.refresh(), lambda _: self._tables())


class PrivateBackend:
    """A `Backend` with a private `catalog`."""

    def __init__(self, backend: Backend, draft: _Draft, catalog: Callable[[], Catalog]) -> None:
        self._backend, self._draft = backend, draft
        self.catalog = _PrivateCache(backend.catalog, catalog)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._backend, name)

    def submit_batch(
        self, requests: Sequence[Request], pendings: Sequence[Pending], *, may_defer: bool = False
    ) -> None:
        if isinstance(end := requests[0].load, LoadEnd):
            stored = self._draft.catalog.stored.get(end.table)
            if stored is not None and end.lock == stored.version:  # A hidden table needs no lock.
                requests = [replace(requests[0], load=replace(end, lock=0)), *requests[1:]]
        self._backend.submit_batch(requests, pendings, may_defer=may_defer)

    @property
    def out_of_band(self) -> Intercepted:
        return Intercepted(self._backend.out_of_band, {"explain"}, self._explain)

    def _explain(self, explain: Callable[[Request], Future[Any]], request: Request) -> Future[Any]:
        if request.schema is not None:
            self._draft.require_created([request.schema])
        return explain(request)


class DraftBackend(PrivateBackend):
    """Also keeps DDL in the draft."""

    @property
    def ddl(self) -> _DraftDdl:
        return _DraftDdl(self._draft, self.catalog)


class _DraftDdl:
    """A `Ddl` that changes a draft. Its methods block, and return completed futures."""

    def __init__(self, draft: _Draft, catalog: _PrivateCache) -> None:
        self._draft, self._catalog = draft, catalog

    def __getattr__(self, name: str) -> Any:
        return partial(_completed, self._draft.apply, name)

    def create_table(self, schema: TableSchema) -> Future[TableSchema]:
        create = self._draft.create_copy if schema.is_hidden else partial(self._draft.apply, "create_table")
        return then(_completed(create, schema), lambda _: self._catalog.tables[schema.name])

    def redefine(self, tables: Sequence[TableSchema], dropped: Sequence[TableSchema] = ()) -> Future[Catalog]:
        if any(each.is_hidden for each in tables):
            done = _completed(self._draft.redefine_copies, tables)
        else:
            done = _completed(self._draft.apply, "redefine", tables, dropped)
        return then(done, lambda _: self._catalog.tables)


def _completed(action: Callable[..., None], *arguments: object) -> Future[None]:
    done = Future[None]()
    try:
        action(*arguments)
    except CrescandoError as error:
        done.set_exception(error)
    else:
        done.set_result(None)
    return done
