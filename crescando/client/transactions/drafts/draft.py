"""The uncommitted DDL and the forks of one transaction. Most methods block; those that end it do not.

Invariants:

- A committed entry is locked before its private definition changes, and its rows change only at the commit.
- The rows of a hidden table do not change while a savepoint refers to it; a copy takes its place.
- A table that has only a fence is locked entirely before its private definition changes.
- The transaction keeps its snapshot until it locks or changes a table that other sessions can write.
"""

from collections.abc import Callable, Collection, Container, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from itertools import count
from typing import Any
from weakref import WeakSet

from msgspec.structs import replace

from crescando.catalog.constraints import ForeignKey
from crescando.client.alteration.attempts import SchemaChange
from crescando.client.alteration.copies import create_copy, fill, on_copy
from crescando.client.alteration.definitions import Alteration
from crescando.client.execution.dispatcher import Catalog
from crescando.client.execution.preparation import can_fork
from crescando.client.futures.pending import Pending
from crescando.client.futures.waiting import TIMEOUT_S_MAX, Steps, completion_steps, result_steps, wait
from crescando.client.locks.catalog import Locked, interruptibly, table_of
from crescando.client.locks.statements.table_locks import LockMode, TableLocks
from crescando.client.transactions.atomic.guarded import fork_write, guarded_write
from crescando.client.transactions.buffer.overlay import Overlay
from crescando.client.transactions.commit.certification import are_temporary, leave_snapshot, position_of
from crescando.client.transactions.commit.ending import Ending
from crescando.client.transactions.commit.publication import publish_steps
from crescando.client.transactions.drafts.backend import DraftBackend, DraftDispatcher
from crescando.client.transactions.drafts.catalog import (
    NEW,
    Definitions,
    PrivateCatalog,
    has_same_key,
    serving_name,
    storage_for,
)
from crescando.client.transactions.drafts.deferred import DeferredTables, can_defer
from crescando.client.transactions.drafts.pipeline import Pipeline
from crescando.client.transactions.drafts.rows import BufferedRows
from crescando.client.transactions.sender import Sender
from crescando.common.threads import Future, Mutex
from crescando.errors import (
    OUTDATED,
    ClosedError,
    ConflictError,
    CrescandoError,
    MemoryFullError,
    ReadCancelledError,
    RefusedError,
    StatementError,
    is_contention,
)
from crescando.roles.protocol.commits import HeldLock, require_writable
from crescando.schema import Fence, TableSchema
from crescando.types import HIDDEN

BeforeChange = Callable[[TableSchema, TableSchema | None], None]


class Draft:
    """Changes the private `catalog`, and has the store hold what that needs.

    `before_change` receives each definition and its successor, and may refuse.

    Attributes
    ----------
    is_used : bool
        Whether the store has been asked to hold anything.
    empty_tables : set of int
        The tables that the transaction has created, and of which the store has no rows yet.
    unfenced : dict
        By id, the definitions that tables had when it fenced them.
    error : CrescandoError or None
        Why the transaction cannot continue.
    """

    def __init__(
        self, sender: Sender, overlays: dict[str, Overlay], locks: TableLocks, before_change: BeforeChange
    ) -> None:
        self._sender, self._home, self._backend = sender, sender.home, sender.home.unordered.backend
        self._locks, self._before_change = locks, before_change
        self._owner = next(self._home.root.shared.setdefault(Draft, count()))
        self.catalog = PrivateCatalog(self._backend)
        locks.own_logged(self.catalog.stored)
        self.rows = BufferedRows(sender, overlays, self.catalog)
        self.dispatcher = DraftDispatcher(
            self._home, self, DraftBackend(self._backend, self, self.catalog.current)
        )
        self._saved = WeakSet[Definitions]()
        self.empty_tables: set[int] = set()
        self.unfenced: dict[int, TableSchema] = {}
        self._deferred = DeferredTables(self._backend, self._owner)
        self._fork_storage: dict[int, int] = {}
        """By table, the hidden table that `share` has created for its next fork."""
        self.pipeline = Pipeline(self._await_sent)
        self._was_deferrable = False
        """Whether `can_defer` held for the latest new entry. A single table needs no reserved ids."""
        self._process = self._backend.process
        self._mutex = Mutex()
        self.is_used = self.is_closed = self._is_copying = self._needs_release = False
        self.error: CrescandoError | None = None

    # Definitions.

    def create_copy(self, copy: TableSchema) -> None:
        """Create the hidden table with which a statement rewrites a locked one."""
        copy, original = self.catalog.numbered(copy)
        require_writable(original)
        abandoned = {x.id: None for x in self.catalog.current().values() if x.name == copy.name}
        self._update(Definitions({**abandoned, self._create_like(copy, original): copy}))

    def redefine_copies(self, copies: Sequence[TableSchema]) -> None:
        """Change such tables, which stay hidden."""
        self._update(Definitions({each.id: each for each in copies}))

    def apply(self, method: str, *arguments: object) -> None:
        """Apply a DDL method of the backend to the private catalog, or raise what the store would."""
        before, changes = self.catalog.effect(method, *arguments)
        while not self._prepare(before, changes):
            before, changes = self.catalog.effect(method, *arguments)
        tables = {
            key if new is None or key in before else self._add(new): new and replace(new, origin=-1)
            for key, new in changes.tables.items()
        }
        self.empty_tables |= tables.keys() - before.keys()
        self._update(Definitions(tables, changes.originals))

    def record_index(self, table: TableSchema) -> None:
        """Add an index to a table that the transaction has created, without blocking."""
        self._before_change(self.catalog.current()[table.name], table)
        self.catalog.annotate(table)
        self.rows.rebind(table)

    def _prepare(self, before: dict[int, TableSchema], changes: Definitions) -> bool:
        """Lock the entries that change; return False if the change must be computed again."""
        successors = {old: new for new, old in changes.originals.items()}
        has_waited, old_names = False, {each.name for each in before.values()}
        for key, old in sorted(before.items()):
            self._before_change(old, new := changes.tables[successors.get(key, key)])
            if not self.catalog.is_new(key):
                has_waited |= interruptibly(self._locks.acquire(old, _mode(old, new)))
        for name in sorted({each.name for each in changes.tables.values() if each} - old_names):
            has_waited |= interruptibly(self._locks.reserve(name))
        if has_waited or not self._hold(before.values()):
            return False
        for key, old in before.items():
            if (new := changes.tables[key]) is None or old.view:
                continue
            is_reshaped = [x.id for x in old.columns] != [x.id for x in new.columns]
            if (is_reshaped and self.rows.is_written(old.name)) or self._loses_counter(old, new):
                self.settle(old.name)
                return False
        return True

    def _loses_counter(self, old: TableSchema, new: TableSchema) -> bool:
        """Return whether a change would remove an identity counter that a savepoint needs."""
        if not self.catalog.is_new(old.id) or self._is_private(old.id):
            return False
        required = {each.id for each in new.columns if not each.nullable}
        return any(x.identity and x.id not in required for x in self.catalog.stored[old.id].columns)

    def _add(self, table: TableSchema) -> int:
        """Create or defer the storage of a new entry, and return its id."""
        was_deferrable, self._was_deferrable = self._was_deferrable, can_defer(table)
        is_in_series = was_deferrable and self._was_deferrable
        if not (is_in_series and self._deferred.unused_ids and self.catalog.stored):
            return self._create(self._storage_for(table), reserves_ids=is_in_series)
        with self._mutex:
            self.check_open()
            hidden = self._deferred.add(self._storage_for(table))
        self.catalog.stored[hidden.id] = hidden
        return hidden.id

    def _storage_for(self, table: TableSchema) -> TableSchema:
        return storage_for(table, f"{HIDDEN}{self._home.nonce().hex()}${table.name}")

    def _create_like(self, copy: TableSchema, original: TableSchema) -> int:
        """Create the storage of a copy or a fork on the nodes of its original, and return its id."""
        return self._create(self._storage_like(copy, original))

    def _storage_like(self, copy: TableSchema, original: TableSchema) -> TableSchema:
        return storage_for(copy, serving_name(self._home.nonce().hex(), original))

    def _create(self, hidden: TableSchema, *, reserves_ids: bool = False) -> int:
        self._stage(tables=[hidden], reserves_ids=reserves_ids)
        return self._id_of(hidden)

    def _id_of(self, hidden: TableSchema) -> int:
        return next(key for key, each in reversed(self.catalog.stored.items()) if each.name == hidden.name)

    def _update(self, changes: Definitions) -> None:
        self._bypass_snapshot(changes.tables, {each.name for each in changes.tables.values() if each})
        tables = [replace(each, id=key) for key, each in changes.tables.items() if each]
        if outgrown := self.catalog.outgrown(tables):
            self.require_created(outgrown)
            self._stage(tables=outgrown)
        with self._uninterrupted():
            if any(column.identity for x in tables if x.id in changes.originals for column in x.columns):
                self._inherit_counters(changes)
            self.catalog.update(changes)
            self.rows.follow()

    def _inherit_counters(self, changes: Definitions) -> None:
        """Let each copy continue the identity columns that it has not restarted."""
        last = self._wait(result_steps(self._backend.sequences.counter_states()))
        for new, old in changes.originals.items():
            for column in (each.id for each in self.catalog.stored[new].columns if each.identity):
                if (old, column) in last and (new, column) not in last:
                    self._wait(
                        result_steps(self._backend.sequences.set_last_value(new, column, *last[old, column]))
                    )

    def end_statement(self) -> None:
        """Drop the hidden tables to which no definition refers any longer."""
        if self.error is None and not self.is_closed:
            tables = self.catalog.definitions.tables
            if abandoned := {key: None for key, each in tables.items() if each and each.is_hidden}:
                self.catalog.update(Definitions(abandoned))
            self._release(is_hidden=True)

    # Locks.

    def lock(self, tables: Iterable[TableSchema]) -> Locked:
        """See `PrivateTables.lock`."""
        tables = sorted(tables, key=lambda each: each.id)
        for each in tables:
            if not self.catalog.is_new(each.id):
                interruptibly(self._locks.acquire(each, LockMode.SHARE_ROW_EXCLUSIVE))
        if not self._hold(tables):
            raise RefusedError(OUTDATED)
        self.require_created(tables)
        return {each.name: self.catalog.current()[each.name] for each in tables}

    def _hold(self, tables: Iterable[TableSchema]) -> bool:
        """Lock these versions of entries in the store; return False, after any wait, if one is outdated."""
        tables = list(tables)
        if shared := [x for x in tables if x.origin >= 0 or x.id in self.fenced_ids()]:
            self._take_over(shared)
            return False
        wanted = [each for each in tables if each.id not in self.catalog.stored]
        for each in wanted:
            if each.locked_by:
                self._sender.turn.take([each.name])
                interruptibly(self._locks.await_writable(each))
                return False
        if wanted:
            try:
                self._stage(locks=wanted)
            except RefusedError as error:
                if not is_contention(error):
                    raise
                interruptibly(result_steps(self._backend.catalog.refresh()))
                return False
            self._update(Definitions({each.id: each for each in wanted}))
        return True

    # Fences.

    def fenced_ids(self) -> tuple[int, ...]:
        """Return the tables that it has locked, but that other sessions can still write."""
        return tuple(key for key, each in self.catalog.stored.copy().items() if each.fence is not None)

    @property
    def has_only_forks(self) -> bool:
        """Whether it changes no definition, and has forks or else writes to tables that others can use."""
        fenced, tables = self.fenced_ids(), self.catalog.definitions.tables
        if others := [each for key, each in tables.items() if key not in fenced]:
            return all(each is not None and each.origin in fenced for each in others)
        return not are_temporary(each.layout.schema for each in self.rows.overlays.values() if each.log)

    def share(self, table: TableSchema, fence: Fence, *, with_fork: bool) -> None:
        """Lock a table with a fence. The storage for a fork is dropped unless the statement uses it."""
        hidden = [self._storage_like(table, table)] if with_fork else []
        self._stage(locks=[table], tables=hidden, fences={table.id: fence})
        self._fork_storage.update((table.id, self._id_of(each)) for each in hidden)
        self.unfenced[table.id] = table
        self._update(Definitions({table.id: table}))

    def set_fences(self, fences: Mapping[int, Fence]) -> None:
        """Change the fences of held tables, but not their forks."""
        changed = {}
        for key, fence in fences.items():
            old = self.catalog.stored[key].fence
            if (new := replace(fence, forks=old.forks if old else ())) != old:
                changed[key] = new
        if changed:
            self._send_fences(changed)

    def _send_fences(self, fences: Mapping[int, Fence]) -> None:
        """Replace fences in the `pipeline`. Only the draft changes these tables, so it knows the result."""
        stored, sent = self.catalog.stored, Future[None]()
        with self._mutex:
            self.check_open()
            staged = self._backend.drafts.stage(self._owner, fences=tuple(fences.items()), sent=sent)
        with self._uninterrupted():
            for key, fence in fences.items():
                old = stored[key]
                stored[key] = replace(old, fence=fence, pending=(), version=old.version + 1)
                self.rows.record_version(old, stored[key])
            self._wait(completion_steps(sent))  # An operation could otherwise overtake it.
        self.pipeline.add(staged)
        self._update(Definitions())

    def _await_sent(self, requests: Sequence[Future[Any] | Pending]) -> None:
        """Wait for the requests of the `pipeline`. Later ones rely on them, so a failure is fatal."""
        with self._uninterrupted():
            for each in requests:
                self._wait(completion_steps(each))
                if is_contention(each.exception()):
                    raise _lost()
                if isinstance(each, Pending):
                    position_of(each)
                else:
                    each.result()
        self.check()

    def release_unused(self, needed: Container[int]) -> None:
        """Drop the unused forks, and unlock the fenced tables that have none and are not `needed`."""
        self.end_statement()
        tables = self.catalog.definitions.tables
        unused = [x for x in self.fenced_ids() if tables.get(x) is not None and x not in needed]
        if unused := [key for key in unused if not any(key in each.tables for each in self._saved)]:
            with self._uninterrupted():
                self.catalog.definitions = Definitions({x: y for x, y in tables.items() if x not in unused})
                self._release(is_hidden=False)
                self.rows.follow()

    def exclude_writers(self, keys: Collection[int]) -> None:
        """Replace the fences of some tables by locks, and then validate the reads of their forks."""
        self._bypass_snapshot(keys)
        if fenced := [key for key in self.fenced_ids() if key in keys]:
            self._stage(fences=dict.fromkeys(fenced))
        self._wait(
            self.rows.validate([x for x in self.rows.overlays.values() if x.layout.schema.origin in keys])
        )

    def _take_over(self, tables: Sequence[TableSchema]) -> None:
        """Prepare DDL on fenced tables. Their forks become copies, which replace them in the catalog."""
        for each in tables:
            interruptibly(self._locks.acquire(each, LockMode.SHARE_ROW_EXCLUSIVE))
        self.exclude_writers([each.shared_id for each in tables])
        forks = [
            each for each in self.catalog.current().values() if each.origin in {x.shared_id for x in tables}
        ]
        self._update(
            Definitions({x.id: replace(x, origin=-1) for x in forks}, {x.id: x.origin for x in forks})
        )

    # Rows.

    def require_stored(self, name: str) -> None:
        """See `PrivateTables.require_stored`."""
        if self.rows.is_written(name) and not self._is_copying:
            self.settle(name)
            raise RefusedError(OUTDATED)

    def is_empty(self, table: TableSchema) -> bool:
        """See `PrivateTables.is_empty`."""
        return table.id in self.empty_tables and not self.rows.is_written(table.name)

    def loads_in_place(self, table: TableSchema) -> bool:
        """Return whether `before_load` would copy no table."""
        parents = (each.table for each in table.enforced if isinstance(each, ForeignKey))
        written = [self.catalog.current()[name] for name in parents if self.rows.is_written(name)]
        return all(each.origin < 0 and self._can_load_into(each) for each in (table, *written))

    def before_load(self, name: str) -> None:
        """Prepare a load through `dispatcher`, which validates against stored rows. The id may change."""

        def attempt(catalog: Catalog) -> None:
            keys = [each for each in table_of(catalog, name).enforced if isinstance(each, ForeignKey)]
            for each in self.lock(catalog[x] for x in {name, *(key.table for key in keys)} if x in catalog):
                self.require_stored(each)

        self._schema_change(name).run(attempt)
        self.settle(name)

    def _is_private(self, table: int) -> bool:
        return self.catalog.is_new(table) and not any(table in each.tables for each in self._saved)

    def _can_load_into(self, table: TableSchema) -> bool:
        return self._is_private(table.id) and has_same_key(self.catalog.stored[table.id], table)

    def settle(self, name: str) -> None:
        """Give a held table stored rows that include its buffered writes, and that nobody else needs."""
        table, overlays = self.catalog.current()[name], self.rows.overlays
        self.require_created([table])
        self.empty_tables.discard(table.id)
        self._bypass_snapshot([table.id])
        if self._can_load_into(table) and self.rows.fits_one_commit(name):
            if name in overlays:
                with self._uninterrupted(unless=MemoryFullError):
                    self._wait(self.rows.flush(name, table))
                    del overlays[name]
            return
        self._is_copying = True
        try:
            copy = self._forked(table) or self._copied(table)
            if self.rows.is_written(name):
                self.pipeline.drain()
            if name in overlays:
                self._wait(self.rows.flush(name, copy))
        finally:
            self._is_copying = False
        originals = {copy.id: table.id} if copy.origin < 0 else {}
        self._update(Definitions({table.id: None, copy.id: copy}, originals))

    def _forked(self, table: TableSchema) -> TableSchema | None:
        """Return a copy that shares the arrays of a table, or None if storage cannot make one."""
        is_shared = table.shared_id in self.fenced_ids()
        if not (is_shared or self._wait(can_fork(self._backend, [table.id]))):
            return None
        stored = self.catalog.stored.get(self._fork_storage.pop(table.id, NEW))
        if stored is None:
            stored = self.catalog.stored[self._create_like(table, table)]
        self._bypass_snapshot([stored.id])
        filling = guarded_write((), [fork_write(stored, table.id)])
        if is_shared:  # Other sessions must write it too from the position at which it is filled.
            fence = self.catalog.stored[table.shared_id].fence
            assert fence is not None
            with self.pipeline.running():
                self._send_fences({table.shared_id: replace(fence, forks=(*fence.forks, stored.id))})
                self.pipeline.add(*self._sender.send([filling]))
            return replace(on_copy(table, stored), origin=table.shared_id)
        (sent,) = self._sender.send([filling])
        self._wait(completion_steps(sent))
        if isinstance(sent.exception(), StatementError):
            return None  # The table has another layout in storage than in the private catalog.
        position_of(sent)
        return replace(on_copy(table, stored), origin=table.origin)

    def _copied(self, table: TableSchema) -> TableSchema:
        change = self._schema_change(table.name)
        copy = create_copy(change, table, table)
        with change.pin([table.name]) as pinned:
            fill(change, pinned, table, Alteration(table), copy)
        return on_copy(table, copy)

    def _schema_change(self, name: str) -> SchemaChange:
        return SchemaChange(self.dispatcher, TIMEOUT_S_MAX - 1, f"the change of table {name!r}")

    def _bypass_snapshot(self, keys: Iterable[int], names: Container[str] = ()) -> None:
        """Stop reading some entries from the snapshot, before they change or take these names."""
        sender, keys = self._sender, set(keys)
        if (snapshot := sender.snapshot) is None:
            return
        for each in self.rows.overlays.values():
            self._wait(each.reads.compute_digests())
        committed = [x for x in self._backend.catalog.tables.values() if x.id in keys and not x.is_hidden]
        if not are_temporary(each for each in committed if not each.view):
            sender.release_snapshot()
            return
        sender.private = keys.union(sender.private)
        snapshot.schemas = {
            name: each for name, each in snapshot.schemas.items() if each.id not in keys and name not in names
        }

    # Savepoints.

    def mark(self) -> Definitions:
        """Return the current state, which stays restorable for as long as the caller keeps it."""
        self._saved.add(saved := Definitions(self.catalog.definitions.tables))
        return saved

    def revert(
        self, saved: Definitions | None, overlays: Iterable[Overlay], retained: Mapping[int, TableSchema]
    ) -> None:
        """Return to a `mark`, or to the beginning, with the overlays of that time. `retained` stay locked."""
        saved = Definitions({**retained, **(saved or Definitions()).tables})
        if saved.tables == self.catalog.definitions.tables:
            return
        with self._uninterrupted():
            current = self.catalog.definitions.tables
            changed = {key for key, each in current.items() if (key, each) not in saved.tables.items()}
            self._bypass_snapshot(changed | (saved.tables.keys() - current.keys()))
            self.catalog.definitions = saved
            self.catalog.update(Definitions())
            self._release(is_hidden=False)
            self.rows.follow(overlays)
            self._release(is_hidden=True)

    def _release(self, *, is_hidden: bool) -> None:
        """Drop the hidden tables, or unlock the entries, that are no longer needed."""
        needed = set(self.catalog.definitions.tables).union(*(x.tables for x in self._saved if is_hidden))
        stored = self.catalog.stored
        released = [key for key in stored.keys() - needed if stored[key].is_hidden == is_hidden]
        # If an operation has created a deferred table, that is empty and ends with the draft.
        are_deferred = all(key in self._deferred.tables for key in released)
        self._deferred.remove(released)
        if are_deferred:
            for key in released:
                del stored[key]
        else:
            self._stage(released=released)

    # The store.

    @property
    def deferred_ids(self) -> set[int]:
        """The tables that the store may still lack."""
        return set(self._deferred.tables)

    def create_deferred(self, needed: Iterable[TableSchema]) -> Steps[None]:
        """Create all deferred tables if one is `needed` for more than an operation in the log."""
        if not any(each.id in self._deferred.tables for each in needed):
            return
        tables = list(self._deferred.tables.values())
        with self._mutex:
            self.check_open()
            staged = self._backend.drafts.stage(self._owner, deferred=tables)
        yield staged
        after = staged.result()
        self._deferred.remove(each.id for each in tables)
        if not all(after.by_id(each.id) for each in tables):
            self.error = _lost()
        self.check()

    def require_created(self, needed: Iterable[TableSchema]) -> None:
        """Like `create_deferred`, but block."""
        self._wait(self.create_deferred(needed))

    def check_open(self) -> None:
        """Raise after `close`, whose request no other may follow. The caller holds the mutex."""
        if self.is_closed:
            raise ReadCancelledError("the transaction was rolled back")
        self.check()

    def _stage(
        self,
        locks: Sequence[TableSchema] = (),
        tables: Sequence[TableSchema] = (),
        released: Sequence[int] = (),
        *,
        reserves_ids: bool = False,
        fences: Mapping[int, Fence | None] | None = None,
    ) -> None:
        self.pipeline.drain()
        if locks:
            interruptibly(self._sender.turn.await_others(locks), flush=self._backend.flush)
        fenced = [self.catalog.stored[key] for key in self.fenced_ids() if key not in released]
        self._bypass_snapshot(each.id for each in locks)
        with self._mutex:
            self.check_open()
            self.is_used = True
            staged = self._backend.drafts.stage(
                self._owner,
                [(x.id, x.version) for x in locks],
                tables,
                released,
                reserves_ids=reserves_ids,
                fences=tuple((fences or {}).items()),
            )
        with self._uninterrupted():
            self._wait(completion_steps(staged))
            if not isinstance(staged.exception(), RefusedError):
                staged.result()
        after, stored = staged.result(), self.catalog.stored
        if locks:
            self._sender.turn.finish()
        if not stored:
            self._process = self._backend.process
        for old in (*locks, *fenced, *(x for x in tables if x.id != NEW), *map(stored.pop, released)):
            if (new := after.by_id(old.id)) is not None:
                self.rows.record_version(old, new)
                if old.id not in released:
                    stored[old.id] = new
        created = {each.name for each in tables if each.id == NEW}
        stored.update((each.id, each) for each in after.tables if each.name in created)
        if created:  # The ids of a transaction's tables ascend.
            reserved, newest = after.draft(self._process, self._owner).reserved, max(stored, default=NEW)
            self._deferred.unused_ids = [key for key in reserved if key > newest]
        held = stored.keys() - self._deferred.tables.keys()
        if not all(map(after.by_id, held)) or not created <= {each.name for each in stored.values()}:
            self.error = _lost()
        self.check()
        tables_now = self.catalog.definitions.tables
        if any(tables_now.get(each.id) and stored[each.id].version != each.version for each in fenced):
            self._update(Definitions())

    def check(self) -> None:
        """Raise the `error`, which includes that the store has ended the draft."""
        if self.catalog.stored and self._backend.process not in (None, self._process):
            self.error = self.error or _lost()
        if self.error is not None:
            raise self.error

    @contextmanager
    def _uninterrupted(self, unless: type[Exception] | tuple[()] = ()) -> Iterator[None]:
        """Abort the transaction if a block fails, since the draft may then disagree with the store."""
        try:
            yield
        except unless:
            raise
        except BaseException as error:
            self.error = self.error or ConflictError(
                str(error)
                if isinstance(error, ConflictError)
                else f"a schema change was interrupted ({error}); run the transaction again"
            )
            raise

    def _wait[T](self, steps: Steps[T]) -> T:
        return wait(steps, self._home.timeout_s, what="the schema change", flush=self._backend.flush)

    def commit_steps(self, ending: Ending, locks: Sequence[HeldLock]) -> Steps[int | None]:
        """Publish the definitions together with the transaction's writes."""
        has_snapshot = self._sender.snapshot is not None
        yield from leave_snapshot(self._sender, list(self.rows.overlays.values()))
        yield from self.create_deferred(self.catalog.stored.values())
        reads, writes = yield from self.rows.for_commit()
        definitions = self.catalog.definitions
        forks = {each.origin: each.id for each in definitions.tables.values() if each and each.origin >= 0}
        tables = [
            each for each in definitions.tables.values() if each and not each.is_hidden and each.origin < 0
        ]
        dropped = [key for key, each in definitions.tables.items() if each is None and key not in forks]
        writes += [fork_write(self.catalog.stored[key], fork) for key, fork in forks.items()]
        changed = [*tables, *map(self.catalog.stored.get, dropped), *(each.schema for each in writes)]
        if has_snapshot and are_temporary(changed):
            reads = []  # For other sessions the transaction is read-only, so it holds as of its snapshot.
        steps = publish_steps(
            self._sender, self._owner, self._locks, tables, dropped, reads, writes, locks, ending.mark_sent
        )
        position = yield from ending.claiming(steps)
        self.is_closed = not forks  # `close` drops those.
        return position

    def close(self) -> Future[object] | None:
        """Discard the draft unless it has been published; return the request for that, if one is needed."""
        with self._mutex, suppress(ClosedError):
            self._needs_release |= self.is_used and not self.is_closed
            self.is_closed = True
            self._deferred.remove(self._deferred.tables)
            request = self._backend.drafts.publish(self._owner) if self._needs_release else None
            self._needs_release = False  # Only now, since an interrupted call is repeated.
            return request
        return None


def _lost() -> ConflictError:
    return ConflictError(
        "the store has undone the transaction's schema changes and large writes, because it lost the "
        "connection; run the transaction again"
    )


def _mode(old: TableSchema, new: TableSchema | None) -> LockMode:
    """Return the lock for a change. One that keeps the names and the rows admits the weakest locks."""
    is_kept = new is not None and (new.id, new.name, new.columns) == (old.id, old.name, old.columns)
    return LockMode.SHARE_ROW_EXCLUSIVE if is_kept else LockMode.ACCESS_EXCLUSIVE
