"""Pass the changes of followed tables to the store, and compare their definitions with the source's."""

from collections.abc import Callable, Iterable, Mapping, Set
from contextlib import suppress
from functools import partial

from msgspec.structs import replace

from crescando import ColumnDef, TableSchema
from crescando.catalog.names import COLLATION, Namespace
from crescando.errors import RefusedError
from crescando.schema import dependent_views
from crescando_postgres.follow.changes.dropped import logged_numbers
from crescando_postgres.follow.changes.in_place import as_published, redefined, renamed
from crescando_postgres.follow.changes.labels import enums_of, has_reused_name, is_ambiguous, relabeller
from crescando_postgres.follow.changes.partitions import earlier_forms
from crescando_postgres.follow.changes.turns import Turns, has_passed_name, stored_names, with_names
from crescando_postgres.follow.connection import pgoutput
from crescando_postgres.follow.definitions.publication import Enum, Table
from crescando_postgres.follow.progress.memory_claims import DISPLACED
from crescando_postgres.follow.schema.mapping import Mapper
from crescando_postgres.follow.schema.records import Dropped, Note, Record
from crescando_postgres.mirror import UNCHANGED, Mirror

COPY_WAIT_S = 1
"""How long a new copy first waits for a transaction of the source before it is postponed."""


class OutdatedError(Exception):
    """The stream must restart after DDL or a new copy. ``oids`` need one even if their records match.

    The copy may be postponed after ``wait_s``; None means that the stream cannot continue without it.
    """

    def __init__(self, *oids: int, wait_s: int | None = None) -> None:
        super().__init__()
        self.oids, self.wait_s = oids, wait_s


class TableError(Exception):
    """The stream has a change that one table cannot take, and must restart without that table.

    ``wasted_s`` is the duration of its previous copy.
    """

    def __init__(self, oid: int, problem: str, wasted_s: float = 0.0) -> None:
        super().__init__(problem)
        self.oid, self.wasted_s = oid, wasted_s


class Tables:
    """Keeps the mirror's note in step with its tables.

    Attributes
    ----------
    published : dict of int to Table
        The source's latest known definitions, which can be ahead of the stream.
    since : dict of int to int
        For each followed table but the stalled ones, the position before which it has the transactions.
    postponed : set of int
        The tables whose new copy is postponed. The stream continues until it has a row of one of them.
    waiting : dict of int to Table
        The definitions of the tables whose renamed or dropped columns wait for the stream; see `turns`.
        Unless a column is dropped, `published` has the stored names meanwhile.
    may_be_outdated : bool
        Whether `refresh` must precede the next flush.
    may_lack_partition : bool
        Whether skipped changes may be those of a partition that was removed before the latest `refresh`.
    has_changed : bool
        Whether definitions or copies wait for a flush.
    """

    def __init__(
        self, mirror: Mirror, mapper: Mapper, describe: Callable[[], dict[int, Table]], turns: Turns
    ) -> None:
        self._mirror, self._mapper, self._describe, self._turns = mirror, mapper, describe, turns
        self.note = Note.decode(mirror.note)
        self.note.joined = {oid: start for oid, start in self.note.joined.items() if start > mirror.position}
        self.waiting: dict[int, Table] = {}
        self._publish(describe())
        self.since = {oid: mirror.position for oid in self.note.tables if oid not in self.note.stalled}
        self.postponed: set[int] = set()
        self.may_be_outdated = self.has_changed = False
        self._relations: dict[int, pgoutput.Relation] = {}
        self._verified: dict[int, str] = {}
        """The stored names of the tables whose columns are those of their latest Relation message."""
        self._adapters: dict[int, list[Callable[[pgoutput.Row], pgoutput.Row]]] = {}
        """What turns their logged rows into those of their present definitions."""
        self._unidentified: set[int] = set()
        """Those among them whose log does not identify the old rows."""
        self._announced: list[int] = []
        """The tables of the Relation messages since the last change."""
        self._written_partitions: dict[int, set[int]] = {}
        self._skipped: set[int] = set()
        """The tables whose changes were skipped since the last `refresh`."""
        self._ever_skipped: set[int] = set()
        self.may_lack_partition = False

    def added(self) -> list[Table]:
        """Return the published tables that are not followed, or are stalled."""
        return [table for oid, table in self.published.items() if oid not in self.since]

    def followed(self) -> list[Table]:
        """Return the other published tables."""
        return [table for oid, table in self.published.items() if oid in self.since]

    def refreshed(self) -> list[Table]:
        """Return the followed materialized views that may have other contents on the source."""
        return [
            self.published[oid]
            for oid, refresh in self.note.refreshes.items()
            if oid in self.since and oid in self.published and self.published[oid].refresh != refresh
        ]

    def outdated(self) -> set[int]:
        """Return the followed tables that must be copied again or dropped."""
        return {
            oid
            for oid in self.since
            if oid not in self.published
            or not self.note.tables[oid].leads_to(self.published[oid], self._mapper)
            or not self._mapper.advice.is_met(
                self._mirror.tables[self.note.tables[oid].name], self.published[oid]
            )
            or any(
                has_reused_name(x, self.note) for x in enums_of(self.published[oid], self._mapper).values()
            )
        }

    def _reinterpreted(self) -> set[int]:
        """Return the followed tables whose strings compare otherwise than the store has recorded."""
        found = set()
        for table in self.followed():
            stored = self._mirror.tables[self.note.tables[table.oid].name]
            pairs = zip(stored.columns, table.columns, strict=False)
            has_other_default = dict(stored.options).get(COLLATION) != self._mapper.collations.name(
                table.collation
            )
            if has_other_default or any(self._mapper.with_meaning(x, table, y) != x for x, y in pairs):
                found.add(table.oid)
        return found

    def kept_columns(self, table: Table) -> set[str]:
        """Return the columns of a followed table whose names and types a new copy would keep."""
        stored = self._mirror.tables[self.note.tables[table.oid].name]
        new = (self._mapper.column(table, each) for each in table.columns)
        return {
            name for name, _ in {(x.name, x.type) for x in new} & {(x.name, x.type) for x in stored.columns}
        }

    def names(self, oids: Iterable[int]) -> dict[int, str]:
        """Return the names in the store of some followed or published tables."""
        return {
            x: self.note.tables[x].name if x in self.note.tables else self.published[x].stored_name
            for x in oids
        }

    def rename_enums(self) -> None:
        """Apply the new names of enums, so that local views of their columns survive the new copies."""
        in_use = {enum for table in self.followed() for enum in enums_of(table, self._mapper).values()}
        for table in self.followed():
            record = self.note.tables[table.oid]
            stored = dict(zip(record.numbers, self._mirror.tables[record.name].columns, strict=False))
            for at, enum in enums_of(table, self._mapper).items():
                old = stored.get(table.columns[at].number)
                # Labels keep their OIDs, so a type without a known one has replaced the old type.
                known = {self.note.labels[oid] for oid, _ in enum.labels if oid in self.note.labels}
                if old and old.enum and known and known <= set(old.enum.labels):
                    self._mapper.rename_enum(old.enum.oid, enum, in_use, self._mirror)

    def rename_labels(self) -> None:
        """Rename enum labels in place. It must precede all changes of the mirror, and of its types."""
        users: dict[Enum, set[int]] = {}
        for table in self.followed():
            for enum in enums_of(table, self._mapper).values():
                users.setdefault(enum, set()).add(table.oid)
        for enum, tables in users.items():
            if not is_ambiguous(enum, self.note):
                with suppress(RefusedError):  # The tables are then copied again.
                    for oid, name in enum.labels:
                        self._rename_label(enum, oid, name, tables)

    def _rename_label(self, enum: Enum, oid: int, name: str, tables: Set[int]) -> None:
        note = self.note
        if (old := note.labels.get(oid, name)) == name:
            return
        note = replace(
            note,
            tables=note.tables | {x: note.tables[x].with_label(oid, old, name) for x in tables},
            labels=note.labels | {oid: name},
            former_labels=note.former_labels | {oid: sorted({old, *note.former_labels.get(oid, ())})},
        )
        self._mirror.rename_label(Namespace(schema=enum.schema).prefix + enum.name, old, name, note.encode())
        self.note = note

    def await_turns(self, suspects: Set[int], began_empty: Callable[[Table, Set[int]], bool]) -> set[int]:
        """Find the `waiting` tables; return the suspects, and the tables that cannot wait and need a copy."""
        copied = set(suspects)
        for table in self.followed():
            record, names = self.note.tables[table.oid], self._stored_names(table)
            if names.items() <= {(each.number, each.name) for each in table.columns}:
                continue
            stored = self._mirror.tables[record.name]
            is_reused = any(x.number not in names and x.name in names.values() for x in table.columns)
            is_possible = record.kept_in(table, self._mapper) or self._in_place(table, stored, began_empty)
            if is_reused or not is_possible or table.oid in suspects:
                copied.add(table.oid)
            elif self._turns.due.get(table.oid) != table.columns:
                self.waiting[table.oid] = table
        # The partitions of a table share a view, which needs the same columns in all of them.
        roots = {self.published[oid].root for oid in copied & self.published.keys()}
        copied |= {oid for oid, table in self.waiting.items() if table.root in roots}
        self.waiting = {oid: table for oid, table in self.waiting.items() if oid not in copied}
        self._publish(self._described)
        return copied

    def dropping(self) -> set[int]:
        """Return the `waiting` tables that lose a column."""
        return {
            oid
            for oid, table in self.waiting.items()
            if not {each.number for each in table.columns}.issuperset(self.note.tables[oid].numbers)
        }

    def migrating(self) -> set[int]:
        """Return the followed tables whose added, renamed or dropped columns wait for the stream."""
        widened = {x.oid for x in self.followed() if len(x.columns) > self.note.tables[x.oid].n_columns}
        return widened | self.waiting.keys()

    def _stored_names(self, table: Table) -> dict[int, str]:
        record = self.note.tables[table.oid]
        return stored_names(record, self._mirror.tables[record.name], table)

    def _publish(self, described: dict[int, Table]) -> None:
        renaming = (self.waiting[oid] for oid in self.waiting.keys() - self.dropping())
        self._described = described
        self.published: dict[int, Table] = described | {
            each.oid: with_names(each, self._stored_names(each)) for each in renaming
        }
        self._owners = {each.oid: table.oid for table in described.values() for each in table.partitions}
        """By the OID of a partition, the merged table that takes its changes."""

    def omit(self, oids: Set[int]) -> None:
        """Remove materialized views from `published` before the next `refresh` does."""
        self._publish({oid: table for oid, table in self._described.items() if oid not in oids})

    def becoming_views(self) -> dict[int, int]:
        """Return the stored tables that have become partitions or parents of published ones, with those."""
        relatives = {
            oid: table.oid
            for table in self.published.values()
            for oid in (table.root, *dict(table.links), *dict(table.files))
        }
        unpublished = self.note.tables.keys() - self.published.keys()
        return {} if self.note.is_foreign else {oid: relatives[oid] for oid in unpublished & relatives.keys()}

    def redefine(self, copied: Set[int], began_empty: Callable[[Table, Set[int]], bool]) -> None:
        """Apply new names, lengths, collations and partitions. It must precede all changes of the mirror.

        A table that needs a new copy still gets its new names now, so that its views follow.
        """
        published_names = {each.stored_name for each in self.published.values()}
        changed = self.outdated() | self._reinterpreted() | self.note.stalled.keys()
        for oid in sorted((changed & self.published.keys()) - self.dropping()):
            record, table = self.note.tables[oid], self.published[oid]
            stored = self._mirror.tables[record.name]
            # A table that takes over the name also takes over the views, which needs one commit for both.
            is_succeeded = record.name != table.stored_name and record.name in published_names
            if is_succeeded or stored.namespace.schema != table.schema:
                continue
            # Until its new copy arrives, such a name would have the values of another column, or be missing.
            is_misleading = oid in copied and has_passed_name(self._stored_names(table), table)
            if is_misleading and not dependent_views(self._mapper.session.schemas().values(), record.name):
                continue
            if oid in self.since and (columns := self._in_place(table, stored, began_empty)):
                new = record.succeeded(table, self._mapper, record.n_columns)
                self._redefine(table, columns, self._mapper.collations.name(table.collation), new)
            elif columns := renamed(record, stored, table):
                new = replace(record, name=table.stored_name, definition="")
                self._redefine(table, columns, stored.collation, new)

    def drop_columns(self, oids: Set[int]) -> None:
        """Drop columns in place, after `redefine`. The views of the source must have let go of them."""
        for oid in sorted(oids & self.published.keys()):
            record, table = self.note.tables[oid], self.published[oid]
            stored, kept = self._mirror.tables[record.name], record.kept_in(table, self._mapper)
            if kept is None or record.name != table.stored_name:
                continue
            facts = enumerate(zip(record.numbers, stored.column_names, record.layouts, strict=True))
            dropped = [
                Dropped(number, name, x.oid, x.modifier) for at, (number, name, x) in facts if at not in kept
            ]
            if any(each.name in (*stored.key_columns, *stored.global_key) for each in dropped):
                continue
            pairs = zip(kept, table.columns, strict=False)
            columns = [as_published(stored.columns[at], table, each, self._mapper) for at, each in pairs]
            new = replace(
                record.succeeded(table, self._mapper, len(kept)), dropped=(*record.dropped, *dropped)
            )
            self._redefine(table, columns, self._mapper.collations.name(table.collation), new)

    def _in_place(
        self, table: Table, stored: TableSchema, began_empty: Callable[[Table, Set[int]], bool]
    ) -> list[ColumnDef] | None:
        for partitions, before in earlier_forms(table):
            if columns := redefined(self.note.tables[table.oid], stored, before, self._mapper):
                if not partitions:
                    return columns
                # A new partition can have another value for the older rows of an added column.
                has_same_columns = len(columns) == len(table.columns)
                return columns if has_same_columns and began_empty(table, partitions) else None
        return None

    def _redefine(self, table: Table, columns: list[ColumnDef], collation: str, record: Record) -> None:
        note = replace(self.note, tables=self.note.tables | {table.oid: record})
        with suppress(RefusedError):  # The attempt at a new copy reports the obstacle.
            old_name = self.note.tables[table.oid].name
            self._mirror.redefine(old_name, record.name, columns, collation, note.encode())
            self.note = note

    def stall(self, oid: int, problem: str) -> None:
        """Skip the changes of a followed table, until it is replaced."""
        if self.since.pop(oid, None) is not None:
            self._mirror.stall(self.note.tables[oid].name)
            self.note.stalled[oid] = problem
            self._mirror.note, self.has_changed = self.note.encode(), True

    def free(self, oid: int, problem: str) -> None:
        """Stall a followed table, and remove its rows."""
        self.stall(oid, problem)
        self._mirror.free(self.note.tables[oid].name)
        self.has_changed = True

    def withhold(self, oid: int, problem: str) -> None:
        """Stall a materialized view, and remove its rows, which could reveal what is no longer published."""
        self.stall(oid, problem)
        self._mirror.free(self.note.tables[oid].name, problem)
        self.has_changed = True

    def displace(self, oid: int) -> None:
        """Leave a materialized view without rows, also a new one, so that its readers get the cause."""
        if oid in self.note.tables:
            self._mirror.free(self.note.tables[oid].name, DISPLACED)
        elif (view := self.published[oid]).stored_name in self._mirror.tables:
            return  # Its predecessor keeps the name, and is reported as behind.
        else:
            self._mirror.reserve(self._mapper.table(view), DISPLACED)
            self.replace((), [view], self._mirror.position)
        self.since.pop(oid, None)
        self.note.stalled[oid] = DISPLACED
        self._mirror.note, self.has_changed = self.note.encode(), True

    def can_continue(self, copied: Table) -> bool:
        """Return whether the log suffices to update a copy that was made with this definition."""
        now = self.published.get(copied.oid)
        if now is None or self._mapper.prerequisites([now]):
            return False
        return Record.of(copied, self._mapper).leads_to(now, self._mapper)

    def named(self, name: str) -> list[int]:
        """Return the followed table with this name in the store, if there is one."""
        return [oid for oid, record in self.note.tables.items() if record.name == name]

    def refresh(self) -> None:
        """Read the source's catalog, and raise `OutdatedError` unless the stream can continue."""
        if (described := self._describe()) != self._described:
            if any(described.get(oid) != table for oid, table in self.waiting.items()):
                raise OutdatedError(wait_s=COPY_WAIT_S)
            self._publish(described)
            changed = (self.outdated() | self._reinterpreted()) - self.postponed - self.dropping()
            if changed or self._mapper.prerequisites(self.followed()):
                raise OutdatedError(wait_s=COPY_WAIT_S)
        unseen = self._skipped - self.published.keys() - self._owners.keys()
        if max(unseen, default=0) > self.note.last_unseen:
            self.note.last_unseen = max(unseen)
            self._mirror.note = self.note.encode()
        if self._skipped - self._ever_skipped - self.note.tables.keys() - self._owners.keys():
            self.may_lack_partition = any(each.is_merged for each in self.published.values())
        self._ever_skipped |= self._skipped
        self.may_be_outdated, self._skipped = False, set()

    def replace(self, old: Iterable[int], copied: Iterable[Table], position: int) -> None:
        """Forget tables, and record those that were copied at a position."""
        for oid in old:
            del self.note.tables[oid]
            self.since.pop(oid, None)
            self.note.stalled.pop(oid, None)
            self.note.refreshes.pop(oid, None)
        for table in copied:
            self.note.tables[table.oid], self.since[table.oid] = Record.of(table, self._mapper), position
            if table.is_materialized:
                self.note.refreshes[table.oid] = table.refresh
            for enum in enums_of(table, self._mapper).values():
                for oid, _ in enum.labels if is_ambiguous(enum, self.note) else ():
                    self.note.former_labels.pop(oid, None)
            self._record_labels(table)
        self._mirror.note, self.has_changed = self.note.encode(), True

    def resume(self, oid: int, copied: Iterable[int]) -> None:
        """After `replace`, record that only some partitions were copied, and the others kept their rows."""
        self.note.joined |= dict.fromkeys(copied, self.since[oid])
        self.since[oid], self._mirror.note = self._mirror.position, self.note.encode()

    def settle(self, table: Table) -> None:
        """Adopt a definition, once all rows have arrived that were written under earlier ones."""
        self._extend(table, len(table.columns), is_settled=True)

    def _extend(self, table: Table, n_columns: int, *, is_settled: bool) -> None:
        """Add the columns that a table lacks among its first ones, and update its record."""
        old = self.note.tables[table.oid] if table.oid in self.since else None
        if old is None or n_columns < old.n_columns or not old.leads_to(table, self._mapper):
            return
        for column in table.columns[old.n_columns : n_columns]:
            value = None if column.missing is None else column.missing.encode()
            self._mirror.add_column(old.name, self._mapper.column(table, column), value)
            for oid in (table.oid, *(each.oid for each in table.partitions)):
                self._verified.pop(oid, None)
        has_new_labels = self._record_labels(table)
        new = Record.of(table, self._mapper) if is_settled else old.succeeded(table, self._mapper, n_columns)
        if new != old or has_new_labels:
            self.note.tables[table.oid] = new
            self._mirror.note, self.has_changed = self.note.encode(), True

    def _record_labels(self, table: Table) -> bool:
        """Have the views follow the labels that a table's enums have now; return whether any is new."""
        has_changed = False
        for column in table.columns:
            labels = column.base.enum.labels if column.base.enum else ()
            changed = {oid: label for oid, label in labels if self.note.labels.get(oid) != label}
            if changed and (enum := self._mapper.column(table, column).enum):
                known = changed.keys() & self.note.labels.keys()
                self._mirror.respell(enum, {self.note.labels[oid]: changed[oid] for oid in known})
                self.note.labels |= changed
                has_changed = True
        return has_changed

    def rewind(self, relations: Mapping[int, bytes]) -> None:
        """Prepare for the messages from another position on, which follow these Relation messages."""
        self._relations = {oid: pgoutput.relation(message) for oid, message in relations.items()}
        self._verified, self._announced, self.may_be_outdated = {}, [], True

    def apply(self, kind: int, message: bytes, position: int) -> None:
        """Handle a message of the transaction that commits at a position."""
        announced = self._announced
        if announced and kind not in (pgoutput.RELATION, pgoutput.TYPE):
            self._announced = []
        if kind in (pgoutput.UPDATE, pgoutput.INSERT, pgoutput.DELETE):
            (logged,) = pgoutput.table_oid(message)
            if (oid := self._target(logged, position)) is None:
                return
            # Before the first row of a partition, its own message follows that of its root.
            if announced and announced[-2:-1] == [oid]:
                self._written_partitions.setdefault(oid, set()).add(announced[-1])
            name = self._verified.get(logged) or self._verify(logged, oid, position)
            if kind != pgoutput.INSERT and logged in self._unidentified:
                raise TableError(
                    oid,
                    self.published[oid].nullable_identity
                    or f"the source does not send the generated key of table {self.published[oid]}, so its "
                    "updates and deletes need a new copy; run ALTER TABLE ... REPLICA IDENTITY FULL there",
                )
            old, row = (
                pgoutput.update(message) if kind == pgoutput.UPDATE else (None, pgoutput.row(message)[0])
            )
            for adapted in self._adapters[logged]:
                old, row = old and adapted(old), adapted(row)
            if kind == pgoutput.UPDATE:
                self._mirror.update(name, old, row)
            elif kind == pgoutput.DELETE:
                self._mirror.delete(name, row)
            elif UNCHANGED in row:
                # An update has moved the row into a filter, without its TOAST value.
                raise OutdatedError(oid)
            else:
                self._mirror.insert(name, row)
        elif kind == pgoutput.RELATION:
            # One follows all DDL, including that which leaves the message unchanged.
            (oid,) = pgoutput.table_oid(message)
            self._relations[oid], self.may_be_outdated = pgoutput.relation(message), True
            self._verified.pop(oid, None)
            announced.append(oid)
        elif kind == pgoutput.TRUNCATE:
            for logged in pgoutput.truncated(message):
                self._truncate(logged, position)

    def _target(self, logged: int, position: int) -> int | None:
        """Return the table that takes a change which the log has under an OID, or None to skip it."""
        oid = self._owners.get(logged, logged)
        if self.postponed and (oid in self.postponed or self._was_postponed_partition(logged)):
            raise OutdatedError(oid)  # Skipping the change would publish a part of its transaction.
        if oid not in self.since:
            self._skipped.add(logged)
            return None
        if position < self.since[oid] or (logged != oid and position < self.note.joined.get(logged, 0)):
            return None
        return oid

    def _was_postponed_partition(self, logged: int) -> bool:
        trees = (self.note.tables[oid].tree for oid in self.postponed & self.note.tables.keys())
        return any(logged in dict(tree.files) for tree in trees if tree)

    def _truncate(self, logged: int, position: int) -> None:
        if (oid := self._target(logged, position)) == logged:
            self._mirror.truncate(self.note.tables[logged].name)
        elif oid is not None:
            self.refresh()  # If the catalog shows the partition's new file, only that is copied again.
            raise OutdatedError(oid)

    def _verify(self, logged: int, oid: int, position: int) -> str:
        (columns, key, is_full), record = self._relations[logged], self.note.tables[oid]
        partition = next((each for each in self.published[oid].partitions if each.oid == logged), None)
        order = list(partition.order) if partition else []
        if order:
            if len(order) != len(columns):
                raise OutdatedError(oid)
            columns = [columns[at] for at in order]
        written, is_dropping = self._written_partitions.pop(oid, set()), oid in self.dropping()
        # A column that was added since the last reading could be taken for a dropped one.
        is_doubtful = is_dropping or record.dropped or self._lacks_partition(oid, written)
        if is_doubtful or logged_numbers(columns, self.published[oid], record) is None:
            self.refresh()
        if self._lacks_partition(oid, written):
            raise OutdatedError(oid)  # It has come and gone, and the log omits the removal of its rows.
        table = self.published[oid]
        if (numbers := logged_numbers(columns, table, record)) is None:
            raise OutdatedError(oid)
        if is_dropping:
            self._require_stored_columns(table, numbers, position)
        dropped = {each.number for each in record.dropped}
        kept = [at for at, number in enumerate(numbers) if number not in dropped]
        indexed = {each.number for each in table.columns if each.name in table.index}
        own_key = {name for (name, _, _), number in zip(columns, numbers, strict=True) if number in indexed}
        # Without its index, the identity may have had duplicates.
        if (key and key != own_key) or ((partition or table).has_identity_index and table.key and not key):
            raise OutdatedError(oid)
        self._extend(table, len(kept), is_settled=False)
        adapters = self._adapters[logged] = []
        if order:
            adapters.append(partial(_projected, order))
        if len(kept) < len(columns):
            adapters.append(partial(_projected, kept))
        if relabelled := relabeller(table, self._mapper, self.note):
            adapters.append(relabelled)
        if table.index and not table.key and not is_full:
            self._unidentified.add(logged)
        else:
            self._unidentified.discard(logged)
        self._verified[logged] = record.name
        return record.name

    def _require_stored_columns(self, table: Table, numbers: list[int], position: int) -> None:
        """Raise unless a table that waits to lose columns can take a row as it is."""
        names = self._stored_names(table)
        if numbers == list(names) and not relabeller(table, self._mapper, self.note):
            return
        # The row proves that the columns are dropped by now, but not that anything else has happened yet.
        is_plain = all(names.get(each.number) == each.name for each in table.columns)
        if not is_plain or len(numbers) != len(table.columns):
            raise OutdatedError(table.oid)
        self._turns.stop = position
        self._turns.stopping = [each for each in self.waiting.values() if each.root == table.root]
        raise OutdatedError(wait_s=COPY_WAIT_S)

    def _lacks_partition(self, oid: int, written: Set[int]) -> bool:
        table = self.published[oid]
        return table.is_logged_as_root and not written <= {own for own, _ in table.files}


def _projected(positions: list[int], row: pgoutput.Row) -> pgoutput.Row:
    return tuple([row[at] for at in positions])
