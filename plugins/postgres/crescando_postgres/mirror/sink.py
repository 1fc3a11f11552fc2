"""Apply the transactions of a source in batches.

Invariants:

- Readers see nothing of a batch before `Mirror.flush`, and then all of it at one log position.
- Only the mirror changes the rows, so whatever it has read is valid if its stamp is; see `state`.
"""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from functools import partial
from typing import Any, Self

from msgspec.structs import replace

from crescando.catalog.access import OWN, with_acl, with_initial_access
from crescando.catalog.names import (
    COLLATION,
    EXTENDED_KEY,
    FOLLOWED,
    GAP,
    RESTORED,
    ROW_SECURITY,
    SECURED,
    SOURCE_DESCRIPTION,
    SOURCE_VERSION,
    SOURCE_VIEW,
    STALLED,
    SUSPENDED,
)
from crescando.catalog.namespaces import located
from crescando.catalog.sources import gap_of, with_gap
from crescando.catalog.user_types import TYPE_ENTRY, EnumType
from crescando.client.alteration.attempts import SchemaChange
from crescando.client.alteration.copies import rooms
from crescando.client.execution.dispatcher import Catalog
from crescando.client.locks.catalog import table_of
from crescando.client.transactions.atomic.guarded import fork_write
from crescando.client.transactions.commit.certification import STEP_BYTES
from crescando.cluster.session.store import Session
from crescando.errors import ClosedError, Refused, RefusedError, SpecError, UnknownTableError, is_contention
from crescando.expressions.binder.sizes import bytes_of_all
from crescando.roles.protocol.requests import Request
from crescando.schema import ColumnDef, TableSchema
from crescando_postgres.mirror.changes import Changes, DivergedError, RawRow
from crescando_postgres.mirror.copies import HiddenCopy, create_copies, discard_copies
from crescando_postgres.mirror.definitions import broken_views, is_expendable, respelled_views
from crescando_postgres.mirror.entries import Change, Entries
from crescando_postgres.mirror.labels import relabelling
from crescando_postgres.mirror.link import WHAT, Link
from crescando_postgres.mirror.state import State, StateRow
from crescando_postgres.mirror.writes import Convert, Writes, size_of

_KEPT_OPTIONS = COLLATION, EXTENDED_KEY
_LARGE_BYTES = 1 << 20
_FREED = "its rows were freed to make room for a new copy; see the follower's status"


class Mirror:
    """The only writer of some tables. Opening it supersedes all earlier instances of the same name.

    One thread reports the source's changes in order, and calls `flush` between transactions. Rows are
    identified by the primary key, which must be unique after every change, or else by all their values.
    After any error, `close` it, and resume from the `position` of a new instance.

    Parameters
    ----------
    bytes_max : int, optional
        The size of buffered changes above which they move to forks of their tables; half the commit limit.

    Attributes
    ----------
    note : str
        Any string, which the next `flush` stores.
    tables : dict
        The definitions by name, including unflushed changes.
    pending : int
        The number of unflushed changes.
    converting : str
        The table whose values were last converted, to which an error of the conversion belongs.
    entries : Entries
        Its views and recorded keys.
    """

    def __init__(self, store: Session, name: str, convert: Convert, *, bytes_max: int | None = None) -> None:
        if not name:
            raise SpecError("a mirror needs a name")
        self._link = link = Link(store)
        self._name, self._convert, self.converting = name, convert, ""
        self._bytes_max = bytes_max or link.backend.request_bytes_max // 2
        self._row = StateRow(link, name)
        self.entries = Entries(link, self._row, name)
        self.note, self._is_closed = self._row.state.note, False
        self._changes: dict[str, Changes] = {}
        self._copies: dict[str, HiddenCopy] = {}
        self._staged: set[HiddenCopy] = set()
        self._dropped: set[str] = set()
        self._stalling: set[str] = set()
        self._freeing: dict[str, str] = {}
        self._respellings: list[tuple[EnumType, Mapping[str, str]]] = []
        self.pending = self._n_bytes = 0
        self._rewritten_bytes = Counter[str]()
        self.tables = self._own_tables()

    def _own_tables(self) -> dict[str, TableSchema]:
        catalog = self._link.backend.catalog.tables
        return {name: x for name, x in catalog.items() if x.followed == self._name and x.is_listed}

    @property
    def position(self) -> int:
        """The source position of the latest `flush`; 0 before the first copy."""
        return self._row.state.position

    @property
    def settings(self) -> Mapping[str, str]:
        """The source's settings, which the next `flush` records in the catalog; see `catalog.sources`."""
        return self._row.settings

    @settings.setter
    def settings(self, settings: Mapping[str, str]) -> None:
        self._row.settings = dict(settings)

    @property
    def is_partial(self) -> bool:
        """Whether the first copy is incomplete although it has a position. The next `flush` stores it."""
        return self._row.is_partial

    @is_partial.setter
    def is_partial(self, is_partial: bool) -> None:
        self._row.is_partial = is_partial

    @property
    def is_full(self) -> bool:
        """Whether the batch should end with the current transaction."""
        return 8 * self._n_bytes > self._bytes_max

    @property
    def rewritten(self) -> str:
        """The table whose new versions of stored rows make up most of a large batch, or an empty string.

        Until the commit, the store needs memory for both versions.
        """
        table, n_bytes = (self._rewritten_bytes.most_common(1) or [("", 0)])[0]
        return table if n_bytes > max(self._n_bytes // 2, _LARGE_BYTES) else ""

    def room(self) -> int | None:
        """Return the bytes of rows that the fullest storage process can still take; None for any number."""
        change = SchemaChange(self._link.dispatcher, None, WHAT)
        return min(rooms(change).values(), default=None)

    def sizes(self, tables: Collection[str]) -> dict[str, int]:
        """Return the approximate bytes of those of some tables that are stored."""
        catalog = self._link.backend.catalog.tables
        if not (stored := [name for name in tables if name in catalog and not catalog[name].view]):
            return {}
        with SchemaChange(self._link.dispatcher, None, WHAT).pin(stored) as pinned:
            return {name: n_bytes for name, (_, n_bytes) in pinned.sizes().items()}

    def n_processes(self) -> int:
        """Return the number of storage processes that hold rows."""
        return len(self._link.result(self._link.backend.config.ring_members()))

    # Rows.

    def _buffer(self, table: str, n_bytes: int) -> Changes:
        while self._n_bytes > self._bytes_max:
            self._spill(max(self._changes, key=lambda name: self._changes[name].n_bytes))
        if (changes := self._changes.get(table)) is None:
            changes = self._changes[table] = Changes.of(table_of(self.tables, table))
        changes.n_bytes += n_bytes
        self._n_bytes += n_bytes
        self.pending += 1
        return changes

    def insert(self, table: str, row: RawRow) -> None:
        """Add a row."""
        self._buffer(table, size_of(row)).insert(row)

    def update(self, table: str, old: RawRow | None, new: RawRow) -> None:
        """Replace a row. `old` needs only its identifying values, and can be None if a primary key stays."""
        n_bytes = size_of(new) + (size_of(old) if old else 0)
        self._buffer(table, n_bytes).update(old, new)
        self._rewritten_bytes[table] += n_bytes

    def delete(self, table: str, old: RawRow) -> None:
        """Remove a row."""
        self._buffer(table, size_of(old)).delete(old)

    def truncate(self, table: str) -> None:
        """Remove all rows."""
        self._forget_changes(table)
        self._changes[table] = Changes.of(table_of(self.tables, table), is_truncated=True)
        self.pending += 1

    def _forget_changes(self, table: str) -> None:
        if changes := self._changes.pop(table, None):
            self._n_bytes -= changes.n_bytes

    def _spill(self, table: str) -> None:
        """Move the buffered changes of a table to its fork, or to the copy that will replace it."""
        changes = self._changes[table]
        try:
            if (copy := self._copies.get(table)) is None:
                stored = table_of(self._link.backend.catalog.tables, table)
                copy = self._copies[table] = create_copies(self._link, [stored])[0]
                # The table keeps the rows that its fork replaces, which outweigh any buffer.
                self._rewritten_bytes[table] += self._bytes_max
                if not changes.is_truncated:
                    copy.fork_rows()
            self.converting = table
            copy.apply(changes, self._convert)
        except BaseException as error:
            self._fail(error)
            raise
        self._forget_changes(table)

    # Definitions.

    def stage(self, schema: TableSchema) -> HiddenCopy:
        """Create an empty hidden table, which no `flush` publishes before `adopt`."""
        return self.stage_all([schema])[0]

    def stage_all(self, schemas: Sequence[TableSchema]) -> list[HiddenCopy]:
        """Like `stage`, in one change of the catalog. Adopt the tables for one `flush`, or `discard` them."""
        catalog = self._link.backend.catalog.tables
        for schema in schemas:
            schema.validate()
            if replace(schema, global_key=()).with_references(()).has_rules and not schema.view:
                raise SpecError(
                    f"followed table {schema.name!r} cannot have constraints or defaults; omit them"
                )
            self._existing(catalog, schema.name)
        copies = create_copies(self._link, [each.with_ids(0) for each in schemas])
        self._staged.update(copies)
        return copies

    def discard(self, copies: Collection[HiddenCopy]) -> None:
        """Drop staged tables."""
        self._staged.difference_update(copies)
        discard_copies(copies)

    def adopt(self, copy: HiddenCopy) -> None:
        """Follow a staged table. It replaces a followed or restored one of the same name, or an own view."""
        self._forget_table(name := copy.schema.name)
        self._staged.remove(copy)
        self._copies[name], self.tables[name] = copy, copy.schema

    def add_column(self, table: str, column: ColumnDef, value: Any = None) -> None:
        """Append a column, with a raw value for the existing rows."""
        changes = self._buffer(table, 0)
        changes.add_column(replace(column, id=self._next_column_id(changes.schema)), value)
        self.tables[table] = changes.schema

    def _next_column_id(self, table: TableSchema) -> int:
        """The ids of dropped columns are not used again."""
        stored = self._link.backend.catalog.stored
        unused = (
            n for each, n in zip(stored.tables, stored.next_columns, strict=True) if each.id == table.id
        )
        return max(table.columns[-1].id + 1, next(unused, 0))

    def drop(self, table: str) -> None:
        """Drop a table."""
        self._forget_table(table_of(self.tables, table).name)
        del self.tables[table]
        self._dropped.add(table)

    def replace_with_views(self, versions: Mapping[str, str], reason: str) -> None:
        """Replace tables with suspended views of these versions, which keep their grants and readers."""
        catalog, views = self._link.backend.catalog.tables, []
        for table, version in versions.items():
            columns = tuple(replace(each, nullable=True) for each in table_of(catalog, table).columns)
            query = f"SELECT {', '.join(['NULL'] * len(columns))} WHERE false"
            options = (SOURCE_VIEW, self._name), (SOURCE_VERSION, version), (SUSPENDED, reason)
            views.append(TableSchema(table, columns, "", view=query, options=options))
        for copy in self.stage_all(views):
            self.adopt(copy)

    def stall(self, table: str) -> None:
        """Leave a table at the stored `position` until `adopt` or `drop`; it takes no changes meanwhile.

        From the next `flush` on, statements cannot combine it with the tables that have moved on.
        """
        self._forget_table(table)
        self.tables[table] = stored = table_of(self._link.backend.catalog.tables, table)
        if not stored.stalled_at:
            self._stalling.add(table)

    def free(self, table: str, reason: str = _FREED) -> None:
        """Like `stall`, but also remove the rows. Reads of the table are refused until it is replaced."""
        self.stall(table)
        if dict(self.tables[table].options).get(SUSPENDED) != reason:
            self._copies[table] = create_copies(self._link, [self.tables[table]])[0]
            self._freeing[table] = reason

    def reserve(self, schema: TableSchema, reason: str) -> None:
        """Create a table as `free` leaves it, so that its readers get the reason for its absence."""
        copy = self.stage(schema)
        if schema.name in self._dropped:
            copy.predecessor = ""
        self.adopt(copy)
        self._freeing[schema.name] = reason

    def record_time(self, time_s: float) -> None:
        """Store at once the Unix time at which the source had the state of the latest `flush`."""
        self._row.record_time(time_s)

    def views_in_the_way(self, table: str, new: TableSchema | None) -> list[TableSchema]:
        """Return the views that prevent a table from being replaced, or dropped if `new` is None."""
        return [
            x for x in broken_views(self._link.backend.catalog.tables, table, new) if not is_expendable(x)
        ]

    def redefine(
        self, table: str, name: str, columns: Sequence[ColumnDef], collation: str, note: str
    ) -> None:
        """Commit a note, and new names, string lengths and collations for a table. Its views follow.

        The columns whose ids are missing are dropped, with the mirror's own views of them.
        It requires that nothing is `pending`. After a `RefusedError`, the mirror is unchanged and usable.
        """
        assert not self.pending
        self.entries.redefine_table(table, name, columns, {COLLATION: collation}, note)
        self.note, self.tables = note, self._own_tables()

    def rename_label(self, enum: str, label: str, new_label: str, note: str) -> None:
        """Like `redefine`, for a label of the enum with this stored name. Its rows and views follow."""
        assert not self.pending

        def change_of(catalog: Catalog) -> Change:
            old = table_of(catalog, TYPE_ENTRY + enum).columns[0].enum
            assert old is not None
            return relabelling(self._link, catalog, self._name, old, label, new_label)

        self.entries.commit(change_of, note)
        self.note, self.tables = note, self._own_tables()

    def respell(self, enum: EnumType, labels: Mapping[str, str]) -> None:
        """Have the views use new names for some labels, from the flush that adopts their tables' copies."""
        if labels:
            self._respellings.append((enum, labels))

    def _forget_table(self, table: str) -> None:
        self._stalling.discard(table)
        self._freeing.pop(table, None)
        self._forget_changes(table)
        if copy := self._copies.pop(table, None):
            copy.discard()
        self.pending += 1

    def _existing(self, catalog: Catalog, table: str) -> TableSchema | None:
        found = catalog.get(table)
        own_marks = {(kind, self._name) for kind in (FOLLOWED, RESTORED, SOURCE_VIEW)}
        if found and own_marks.isdisjoint(found.options):
            raise RefusedError(f"{Refused.TABLE_EXISTS(table=table)}; drop or rename it")
        return found

    def _final(self, catalog: Catalog, table: str) -> TableSchema:
        """Return the next definition of a table, with its present comments and privileges."""
        new, old = self.tables[table], self._existing(catalog, table)
        options = ((FOLLOWED, self._name), *(each for each in new.options if each[0] in _KEPT_OPTIONS))
        options += tuple(
            each
            for each in (old.options if old else ())
            if each[0] in (SOURCE_DESCRIPTION, GAP, ROW_SECURITY)
        )
        if old and table in self._copies and (gap := gap_of(old)) and gap.since:  # The copy ends that lag.
            options = tuple(each for each in options if each[0] != GAP)
        if table in self._copies and (gap := gap_of(new)) and not gap.since:
            options = with_gap(replace(new, options=options), gap).options
        if table in self._freeing:
            options += (STALLED, str(max(self.position, 1))), (SUSPENDED, self._freeing[table])
        if (copy := self._copies.get(table)) is None:
            assert old is not None
            if table in self._stalling:
                return replace(old, options=(*options, (STALLED, str(self.position))))
            return replace(old, columns=old.columns + new.columns[len(old.columns) :], options=options)
        new = with_initial_access(located(new, catalog), catalog)
        if (ROW_SECURITY, SECURED) in new.options and not copy.is_fork:
            options = tuple({**dict(options), ROW_SECURITY: SECURED}.items())
            new = with_acl(new, OWN, None)  # Default privileges are no grant on this table.
        granted = self._existing(catalog, copy.predecessor) or new
        if old is None or old.view or new.view:
            return replace(
                new,
                id=copy.stored.id,
                first_id=old.stable_id if old else -1,
                options=new.options if new.view else options,
                owner=granted.owner,
                acls=granted.acls,
            )
        old = replace(old, owner=granted.owner, acls=granted.acls)
        for name in set(old.column_names) - set(new.column_names):
            old = old.without_column(name)
        fields = "columns", "primary_key", "global_key", "partition_key", "partition"
        layout = {each: getattr(new, each) for each in fields}
        return replace(old, id=copy.stored.id, first_id=old.stable_id, options=options, **layout)

    # Commits.

    def flush(self, position: int) -> None:
        """Commit all changes, `note` and a source position, as durably as the store commits any write.

        Raises `SupersededError`, `DivergedError`, or an error of the store such as `MemoryFullError`.
        """
        attempt = partial(self._commit, State(position, self.note))
        try:
            try:
                attempt(self._link.backend.catalog.tables)
            except RefusedError as error:
                if not is_contention(error):
                    raise
                self._link.retrying(attempt)
        except BaseException as error:
            self._fail(error)
            raise
        self._changes, self._copies, self._dropped, self._stalling = {}, {}, set(), set()
        self.pending, self._n_bytes, self._respellings, self._freeing = 0, 0, [], {}
        self._rewritten_bytes.clear()

    def _commit(self, state: State, catalog: Catalog) -> None:
        if self._is_closed:
            raise ClosedError("the mirror is closed or has failed; open a new one")
        writes = self._writes(catalog)
        forks = {name: each for name, each in self._copies.items() if each.is_fork}
        is_widened = any(
            len(self.tables[name].columns) != len(catalog[name].columns) for name in (*self._changes, *forks)
        )
        changes_tables = forks != self._copies or self._dropped or self._stalling or is_widened
        if changes_tables or self._row.options(state) != self._row.table(catalog).options:
            self._publish(state, catalog, writes)
        else:
            writes += [fork_write(catalog[name], each.stored.id) for name, each in forks.items()]
            self._row.commit(catalog, state, writes)
            discard_copies(forks.values())

    def _writes(self, catalog: Catalog) -> list[Request]:
        """Return the writes that fit into the commit, and spill the tables of the others."""
        link, room = self._link, 3 * self._bytes_max // 2
        writes: list[Request] = []
        for table, changes in sorted(self._changes.items(), key=lambda item: item[1].n_bytes):
            own, n_bytes, self.converting = [], 0, table
            if table not in self._copies:
                for each in Writes(link, link.sender, self._convert, changes, table_of(catalog, table)):
                    own.append(each)
                    if (n_bytes := n_bytes + STEP_BYTES + bytes_of_all(each.parameters)) > room:
                        break
            if table in self._copies or n_bytes > room:
                self._spill(table)
            else:
                writes += own
                room -= n_bytes
        return writes

    def _publish(self, state: State, catalog: Catalog, writes: Sequence[Request]) -> None:
        own = self._row.table(catalog)
        names = sorted({*self._changes, *self._copies, *self._dropped, *self._stalling})
        old = [found for name in names if (found := self._existing(catalog, name))]
        new = [self._final(catalog, name) for name in names if name in self.tables]
        replaced = {*self._copies, *self._dropped}
        broken = {x.id: x for name in replaced for x in broken_views(catalog, name, self.tables.get(name))}
        old += filter(is_expendable, broken.values())
        for view in respelled_views(catalog, self._respellings):
            if view.id not in broken:
                old.append(catalog[view.name])
                new.append(view)
        dropped = sorted({each.id for each in old} - {each.id for each in new})
        drafts = sorted({each.owner for each in self._copies.values()})
        with self._link.locking([own, *old], drafts) as owner:
            self._row.verify()
            self._row.publish(owner, own, state, new, dropped, writes)
        self.tables = self._own_tables()

    def _fail(self, error: BaseException) -> None:
        self.close()
        if isinstance(error, DivergedError | UnknownTableError):  # A successor may have removed it.
            self._link.retrying(lambda _: self._row.verify())

    def close(self) -> None:
        """Discard what has not been flushed. The tables stay read-only."""
        self._is_closed = True
        discard_copies([*self._copies.values(), *self._staged])
        self._copies, self._staged = {}, set()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
