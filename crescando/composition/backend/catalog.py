"""A session's cached catalog, and the DDL that changes it.

A DDL request completes when its message is stable and the cached catalog shows the change, so the session's
next statement binds against the new schema. The leader sends that catalog before it reports the message
stable. Only if the leader changes meanwhile, it is polled afterwards.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from crescando.catalog.differences import changes
from crescando.catalog.hidden import without_hidden_columns
from crescando.catalog.names import Namespace
from crescando.client.execution.dispatcher import Catalog
from crescando.client.futures.promise import fail, resolve
from crescando.common.lazy import lazy_import
from crescando.common.threads import Future
from crescando.composition.backend.config import ConfigRequests, PollCheck
from crescando.composition.backend.driver import ClientDriver
from crescando.composition.backend.lost_objects import LostObjects
from crescando.composition.runtime.loop import LoopThread
from crescando.errors import (
    LOCKED,
    ClosedError,
    NoQuorumError,
    OperationError,
    RefusedError,
    UnknownColumnError,
    UnknownTableError,
)
from crescando.roles.client.tracking.records import Completion
from crescando.routing.catalog import EMPTY_CATALOG
from crescando.routing.control import (
    AddColumn,
    ColumnMessage,
    CreateTable,
    DropColumn,
    DropTable,
    Publish,
    Redefine,
    RenameColumn,
)
from crescando.routing.ecast.messages import ConfigState
from crescando.routing.rubberband.messages import ConfigMessage
from crescando.routing.store import StoreConfig
from crescando.schema import ColumnDef, TableSchema
from crescando.types import ProcessId

if TYPE_CHECKING:
    from crescando.client.locks.catalog import locked_table
else:
    lazy_import(globals(), "crescando.client.locks.catalog", "locked_table")


class CatalogCache:
    """The `CachedCatalog` of one session. Other parts send their changes of the catalog through `change`."""

    def __init__(self, driver: ClientDriver, loop: LoopThread, config: ConfigRequests) -> None:
        self._driver, self._loop, self._config = driver, loop, config
        self.tables: Catalog = {}
        self.stored = EMPTY_CATALOG
        self.pending_changes: set[Future[Any]] = set()
        self.on_replaced: Callable[[Sequence[TableSchema]], None] = lambda _: None
        """Called in the loop's thread with the new definitions, once `tables` has been replaced."""
        self._lost = LostObjects()
        self.sole_config: Callable[[], tuple[int, StoreConfig] | None] = lambda: None
        """Returns the log position and configuration of the only router, if that runs in this process."""
        self._cached_config: StoreConfig | None = None
        """A result of `sole_config` whose catalog is the cached one."""
        self._fetched: Future[Catalog] = Future()
        """Has the cached catalog as its result."""
        self._fetched.set_result(self.tables)

    def refresh(self) -> Future[Catalog]:
        """Fetch the leader's catalog and cache it."""
        # A pending request may change the catalog.
        if self._driver.is_idle and (current := self.current()) is not None:
            return current
        done: Future[Catalog] = Future()

        def accept(catalog: Catalog, *, is_last: bool) -> bool:
            resolve(done, catalog)
            return True

        self._driver.schedule(partial(self.poll, done, accept), done)
        return done

    def note_published(self, tables: Sequence[TableSchema], sender: ProcessId) -> None:
        """See `CachedCatalog.note_published`."""
        self._loop.call_threadsafe(partial(self._lost.expect, tables, sender))

    def forget_lost(self, namespace: Namespace) -> None:
        """Forget the lost temporary objects of a closed session, at the next change of the catalog."""
        self._driver.call_later(0, partial(self._lost.forget, namespace))

    def current(self) -> Future[Catalog] | None:
        """See `CachedCatalog.current`."""
        if self._cached_config is None or self._driver.is_closed:
            return None
        is_current = (sole := self.sole_config()) is not None and sole[1] is self._cached_config
        return self._fetched if is_current else None

    def change(
        self,
        message: ConfigMessage,
        done: Future[Any],
        check: PollCheck[Catalog],
        on_refused: Callable[[RefusedError], None] | None = None,
        *,
        waits: bool = True,
        sent: Future[None] | None = None,
    ) -> None:
        """Log a DDL message, and poll the catalog once it is stable; `check` resolves `done`.

        With `waits`, a message that meets a lock is resent after that has changed, for up to `timeout_s`.
        """
        agenda = self._loop.scheduler
        end_s = agenda.now_s() + self._driver.timeout_s
        senders = [self._driver.core.me]  # A reconnecting session resends the message as another process.

        def start() -> None:
            self._driver.configure(message, on_decided, on_numbered)

        def on_numbered(number: int) -> None:
            senders.append(self._driver.core.me)
            if self.sole_config() is None:
                self._driver.core.request_config_after(number)
            if sent is not None:
                resolve(sent, None)

        def send() -> None:
            try:
                self._driver.schedule(start, done)
            except ClosedError as error:
                fail(done, error)

        def on_decided(completion: Completion) -> None:
            error = completion.error
            is_locked = isinstance(error, RefusedError) and error.reason.startswith(LOCKED)
            if is_locked and waits and (left_s := end_s - agenda.now_s()) > 0:
                self._after_lock(str(error), left_s, send, done)
            elif on_refused is not None and isinstance(completion.error, RefusedError):
                on_refused(completion.error)
            elif completion.error is not None:
                fail(done, completion.error)
            else:
                self._lost.expect(_defined_by(message), senders[-1])
                is_current = self._adopt_sole_config() or self._adopt_reply(completion.outcome)
                if not (is_current and check(self.tables, is_last=False)):
                    self.poll(_lookup_after_change(done), check)

        self._driver.schedule(start, done)
        self.pending_changes.add(done)
        done.add_done_callback(self.pending_changes.discard)

    def _after_lock(
        self, refusal: str, timeout_s: float, resend: Callable[[], None], done: Future[Any]
    ) -> None:
        """Call `resend` once the lock that a refusal names has changed, or after a timeout."""

        def watch(catalog: Catalog, *, is_last: bool) -> bool:
            if (table := locked_table(catalog, refusal)) is None:
                resend()
            else:
                self._driver.locks.watch(table, timeout_s).context.done.add_done_callback(lambda _: resend())
            return True

        self.poll(done, watch)

    def _adopt_sole_config(self) -> bool:
        """Cache the configuration without a request, if the only router runs in this process."""
        if (sole := self.sole_config()) is None:
            return False
        position, config = sole
        self._driver.core.config_cache.adopt(position, config)
        self._config.note_layout(config)
        self.adopt(config)
        self._cached_config = config
        return True

    def _adopt_reply(self, state: ConfigState | None) -> bool:
        """Cache the configuration that has followed a change, unless it is missing or already outdated."""
        if state is None or state.position < self._config.polled_position:
            return False
        self.adopt(self._config.decode(state))
        self._cached_config = None
        return True

    def poll(self, done: Future[Any], check: PollCheck[Catalog]) -> None:
        """Fetch and cache the catalog until `check` accepts it, in the loop's thread."""
        accept = partial(self._check, check)
        if self._driver.is_joining:
            # A new session's first fetch need not wait for its join. The held one reports any failure.
            self._config.fetch(Future(), lambda _, config: accept(config, is_last=False))
        self._config.poll(done, accept)

    def _check(self, check: PollCheck[Catalog], config: StoreConfig, *, is_last: bool) -> bool:
        # A reply may be older than a configuration that has been adopted meanwhile.
        if not self._adopt_sole_config():
            self.adopt(config)
            self._cached_config = None
        return check(self.tables, is_last=is_last)

    def adopt(self, config: StoreConfig) -> None:
        """Cache the catalog of a configuration, in the loop's thread."""
        before, self.stored = self.stored, config.catalog
        removed, added = changes(before.tables, config.tables)
        had_tombstones = bool(self._lost.tombstones) or len(self.tables) != len(before.tables)
        has_lost = self._lost.update(config, self._driver.core.me, added)
        if not (removed or added or has_lost):
            return
        # Tables stay in the order of their ids.
        names = [(each.id, each.name) for each in added if before.tables and each.id <= before.tables[-1].id]
        is_kept = not added or names == [(each.id, each.name) for each in removed]
        keeps_names = is_kept and not (had_tombstones or has_lost)
        tables = [
            without_hidden_columns(x) if x.locked_by else x for x in (added if keeps_names else config.tables)
        ]
        tables += self._lost.tombstones.values()
        # An unchanged schema keeps its identity, by which plans are cached.
        old = self.tables
        current = {new.name: old[new.name] if old.get(new.name) == new else new for new in tables}
        if keeps_names:
            current = {**old, **current}
            for each in () if added else removed:
                del current[each.name]
        self.tables = current
        fetched: Future[Catalog] = Future()
        fetched.set_result(self.tables)
        self._fetched = fetched
        self.on_replaced(added)

    def is_current(self, schema: TableSchema | None) -> bool:
        """Return whether a schema's ids still denote the same table, which may have been altered since."""
        if schema is None or (cached := self.tables.get(schema.name)) is schema or cached == schema:
            return True
        drafts = (each for each in self.stored.drafts if each.process == self._driver.core.me)
        if any(schema.id in each.held or schema.id in each.reserved for each in drafts):
            return True  # Only the transaction knows its name.
        return cached is not None and _is_later_version(schema, cached)

    def schedule_for_table(
        self, schema: TableSchema | None, start: Callable[[], None], done: Future[Any]
    ) -> None:
        """Schedule a request that names a table by id; it fails if the table is replaced while it waits."""
        error = RefusedError("the table was dropped or recreated; retry", sqlstate="40001")
        self._driver.schedule(lambda: start() if self.is_current(schema) else fail(done, error), done)


class DdlRequests:
    """The `Ddl` of one session."""

    def __init__(self, catalog: CatalogCache) -> None:
        self._catalog = catalog

    def create_table(self, schema: TableSchema) -> Future[TableSchema]:
        """Create a table; the result is its schema with catalog ids."""
        done: Future[TableSchema] = Future()

        def is_created(catalog: Catalog, *, is_last: bool) -> bool:
            if schema.name in catalog:
                resolve(done, catalog[schema.name])
            elif is_last:
                fail(done, UnknownTableError(schema.name, tuple(catalog)))
            return done.done()

        self._catalog.change(CreateTable(schema), done, is_created)
        return done

    def drop_table(self, name: str) -> Future[None]:
        done: Future[None] = Future()

        def is_dropped(catalog: Catalog, *, is_last: bool) -> bool:
            # A table that is still there at the last attempt has been created again.
            if name not in catalog or is_last:
                resolve(done, None)
            return done.done()

        self._catalog.change(DropTable(name), done, is_dropped)
        return done

    def add_column(self, table: str, column: ColumnDef) -> Future[None]:
        return self._alter(AddColumn(table, column))

    def drop_column(self, table: str, column: str) -> Future[None]:
        return self._alter(DropColumn(table, column))

    def rename_column(self, table: str, old: str, new: str) -> Future[None]:
        return self._alter(RenameColumn(table, old, new))

    def redefine(self, tables: Sequence[TableSchema], dropped: Sequence[TableSchema] = ()) -> Future[Catalog]:
        """Replace and drop table definitions at once; the result is the catalog afterwards."""
        done: Future[Catalog] = Future()
        replaced = {(each.id, each.version): each for each in tables}
        message = Redefine(tuple(tables), tuple((each.id, each.version) for each in dropped))

        def is_redefined(catalog: Catalog, *, is_last: bool) -> bool:
            ids = {key[0] for key in (*replaced, *message.dropped)}
            versions = {(each.id, each.version): each for each in catalog.values() if each.id in ids}
            is_outdated = any(replaced.get(key, each) != each for key, each in versions.items())
            if is_last or not (is_outdated or versions.keys() & message.dropped):
                resolve(done, catalog)
            return done.done()

        # The sender of a redefinition may hold a lock, and would deadlock by waiting for another.
        self._catalog.change(message, done, is_redefined, waits=all(x.view for x in (*tables, *dropped)))
        return done

    def _alter(self, message: ColumnMessage) -> Future[None]:
        done: Future[None] = Future()
        before = self._catalog.tables.get(message.table)

        def is_altered(catalog: Catalog, *, is_last: bool) -> bool:
            if catalog.get(message.table) is not before or is_last:
                resolve(done, None)
            return done.done()

        def on_refused(error: RefusedError) -> None:
            def explain(lookup: Future[Catalog]) -> None:
                fail(done, error if lookup.exception() else _name_error(message, lookup.result()) or error)

            try:
                self._catalog.refresh().add_done_callback(explain)
            except ClosedError:
                fail(done, error)

        self._catalog.change(message, done, is_altered, on_refused)
        return done


def _defined_by(message: ConfigMessage) -> Sequence[TableSchema]:
    if isinstance(message, CreateTable):
        return (message.schema,)
    return message.tables if isinstance(message, Redefine | Publish) else ()


def _name_error(message: ColumnMessage, catalog: Catalog) -> Exception | None:
    """Return the error for a change whose table or column does not exist."""
    if message.table not in catalog:
        return UnknownTableError(message.table, tuple(catalog))
    names = catalog[message.table].column_names
    if isinstance(message, AddColumn) or message.column in names:
        return None
    return UnknownColumnError(message.column, message.table, names)


def _is_later_version(old: TableSchema, new: TableSchema) -> bool:
    """Return whether `new` can be an altered `old`; a cluster that restarts empty reuses table ids."""

    def layout(schema: TableSchema) -> object:
        keys = [schema.column(name) for name in (schema.partition_key, *schema.primary_key) if name]
        return schema.id, schema.partition, [key.id for key in keys]

    types = {column.id: column.type for column in old.columns}
    is_retyped = any(types.get(column.id, column.type) is not column.type for column in new.columns)
    return old.version < new.version and layout(old) == layout(new) and not is_retyped


def _lookup_after_change(done: Future[Any]) -> Future[Any]:
    """Return a future for the catalog lookup after a stable change; its failure does not undo the change."""

    def on_failed(lookup: Future[Any]) -> None:
        cause = lookup.exception()
        error = (
            NoQuorumError(cause.reason) if isinstance(cause, NoQuorumError) else OperationError(str(cause))
        )
        error.applied = "yes"
        fail(done, error)

    lookup: Future[Any] = Future()
    lookup.add_done_callback(on_failed)
    return lookup
