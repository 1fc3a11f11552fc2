"""What the store records about the source, to decide whether the log suffices to update a table.

The log has no DDL. A table whose definition no longer matches its record is therefore copied again.
"""

import hashlib
from collections.abc import Iterable, Sequence

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from crescando.sql.postgres import oids
from crescando_postgres.follow.definitions.publication import Column, Table
from crescando_postgres.follow.schema.bounds import exact_partitions
from crescando_postgres.follow.schema.mapping import Mapper

STRINGS = oids.VARCHAR, oids.TEXT


def layout_of(oid: int, modifier: int) -> tuple[int, int]:
    """Return what a column's type keeps under the migrations that apply in place."""
    return (oids.TEXT, -1) if oid in STRINGS else (oid, modifier)


class Layout(Struct, frozen=True, array_like=True):
    """The `layout_of` a column, and a digest of what else gives its values their meaning."""

    oid: int
    modifier: int
    digest: str


class Dropped(Struct, frozen=True, array_like=True):
    """A column that the store has dropped."""

    number: int
    name: str
    oid: int
    modifier: int


class Tree(Struct, frozen=True, array_like=True):
    """The `links` and `files` of a merged table, and the OIDs of its partitions that are `is_default`.

    `exact` has its `exact_partitions`; older records lack it.
    """

    links: tuple[tuple[int, int], ...]
    files: tuple[tuple[int, int], ...]
    defaults: tuple[int, ...]
    exact: tuple[int, ...] = ()


class Record(Struct, frozen=True, array_like=True):
    """Digests of a table's definition. They cover its first columns, so that further ones can be added.

    `n_attributes` is the highest column number that is accounted for; the log can have any higher one.
    `numbers` identify the columns on the source; the records of release 0.3.0 lack them.
    `renamed` has each enum label that was renamed in place: its name in the digest, and in the rows.
    `parts` covers the types inside composite and range types; the records of release 0.4.0 lack it.
    `layouts` and `frame` cover each column and the rest of the table without any names, so that columns can
    be dropped; older records lack them. `dropped` has such columns while the log can have their values.
    `tree` is set for a merged table, so that a new copy can be limited to the partitions that have changed.
    """

    name: str
    n_columns: int
    n_attributes: int
    last_label: int
    definition: str
    files: str
    versions: str
    numbers: tuple[int, ...] = ()
    renamed: dict[int, tuple[str, str]] = {}
    parts: str = ""
    layouts: tuple[Layout, ...] = ()
    frame: str = ""
    dropped: tuple[Dropped, ...] = ()
    tree: Tree | None = None

    @staticmethod
    def of(
        table: Table, mapper: Mapper, n_columns: int | None = None, earlier: Record | None = None
    ) -> Record:
        """Return the record of a table. Its enum labels are those of an ``earlier`` record, if given."""
        columns = table.columns[:n_columns]
        enums = [each.base.enum for each in columns if each.base.enum]
        labels = [label for each in enums for label in each.labels]
        last = max(labels, default=(0, ""))[0]
        if earlier is not None:
            labels, last = [(oid, earlier._digested(oid, name)) for oid, name in labels], earlier.last_label
        links, files = _array(xmin for _, xmin in table.links), _array(sorted(x for _, x in table.files))
        # The log has no column numbers, so a partition's own order is known only while no column changes.
        orders = sorted({each.order for each in table.partitions if each.order})
        definition = digest(
            [(x.number, x.name, x.oid, x.modifier, mapper.is_text(table, x)) for x in columns],
            [(each.schema, each.name) for each in enums],
            [each for each in labels if each[0] <= last],
            (table.stored_name, table.key, table.membership + links, sorted(table.leaf_keys)),
            # The source does not publish the truncation of one partition.
            table.is_partitioned and files,
            *(each.base.fields for each in columns if each.base.fields),
            *orders,
            *table.own_generations,
        )
        n_attributes = (
            table.n_attributes if columns == table.columns else table.columns[len(columns)].number - 1
        )
        versions = digest([each.version for each in columns])
        known = {oid: name for oid, name in labels if oid <= last}
        keys = [_numbers(table, each) for each in (table.key, *table.leaf_keys)]
        defaults = tuple(each.oid for each in table.partitions if each.is_default)
        return Record(
            table.stored_name,
            len(columns),
            n_attributes,
            last,
            definition,
            digest(files),
            versions,
            tuple(each.number for each in columns),
            parts=digest([each.base.parts for each in columns]),
            layouts=tuple(_layout(each, mapper.is_text(table, each), known) for each in columns),
            frame=digest(table.schema, keys[0], sorted(keys[1:]), table.membership + links, files, *orders),
            tree=Tree(table.links, table.files, defaults, exact_partitions(table, mapper))
            if table.is_merged
            else None,
        )

    def numbers_in(self, table: Table) -> tuple[int, ...]:
        """Return the `numbers`. A record without them can only continue as a table's first columns."""
        return self.numbers or tuple(each.number for each in table.columns[: self.n_columns])

    def succeeded(self, table: Table, mapper: Mapper, n_columns: int) -> Record:
        """Return the next record, while the log can still have columns that the table no longer has."""
        new = Record.of(table, mapper, n_columns)
        return replace(new, n_attributes=max(self.n_attributes, *new.numbers), dropped=self.dropped)

    def _digested(self, oid: int, name: str) -> str:
        in_digest, in_rows = self.renamed.get(oid, (name, name))
        return in_digest if name == in_rows else ""

    def with_label(self, oid: int, old: str, new: str) -> Record:
        """Return the record after a label has been renamed in the table's rows."""
        return replace(self, renamed=self.renamed | {oid: (self._digested(oid, old), new)})

    def leads_to(self, table: Table, mapper: Mapper) -> bool:
        """Return whether logged changes, and added columns and labels, explain the table's present state."""
        now = Record.of(table, mapper, self.n_columns, self)
        added = table.columns[self.n_columns :]
        if now.definition != self.definition or self.parts not in ("", now.parts):
            return False
        if now.files != self.files:
            if table.root != table.oid:  # A separately stored partition may have been unlogged meanwhile.
                return False
            # A rewrite can compute new values without logging them, and erases the columns' missing values.
            return not added and now.versions == self.versions
        return not added or (added[0].number > self.n_attributes and not table.is_logged_as_root)

    def kept_in(self, table: Table, mapper: Mapper) -> list[int] | None:
        """Return the positions of the columns that remain, if dropping the others suffices for the log."""
        present = {each.number for each in table.columns}
        kept = [at for at, number in enumerate(self.numbers) if number in present]
        if not (self.frame and 0 < len(kept) < self.n_columns):
            return None
        now, added = Record.of(table, mapper, len(kept), self), table.columns[len(kept) :]
        if now.numbers != tuple(self.numbers[at] for at in kept) or now.frame != self.frame:
            return None
        if added and (added[0].number <= self.n_attributes or table.is_logged_as_root):
            return None
        return kept if now.layouts == tuple(self.layouts[at] for at in kept) else None


def _layout(column: Column, is_text: bool, labels: dict[int, str]) -> Layout:
    base, enum = column.base, column.base.enum
    own = enum and (enum.schema, enum.name, [(oid, labels[oid]) for oid, _ in enum.labels if oid in labels])
    return Layout(*layout_of(column.oid, column.modifier), digest(is_text, own, base.fields, base.parts))


def _numbers(table: Table, names: Sequence[str]) -> list[int]:
    return [each.number for name in names for each in table.columns if each.name == name]


class Note(Struct, array_like=True):
    """The follower's state, which the store keeps together with the position.

    `stalled` has the problem of each of the `tables` that the stream skips until it has a new copy.
    If it `is_foreign`, all tables are still those of an earlier source, whose OIDs mean nothing in this one.
    `labels` has the enum labels of the tables by OID, which reveals a renamed one.
    `former_labels` has the names of a label before it was renamed in place, which the log can still have.
    `timelines` is the history of the log to which the position refers.
    `joined` has the position from which the log applies to a partition, if that is later than for its table.
    `last_unseen` is the highest OID of a table whose changes were skipped before the catalog showed it.
    `refreshes` has the `Table.refresh` of each materialized view before its copy.
    """

    source: str
    slot: str
    tables: dict[int, Record] = {}
    stalled: dict[int, str] = {}
    is_foreign: bool = False
    labels: dict[int, str] = {}
    former_labels: dict[int, list[str]] = {}
    timelines: list[tuple[int, int]] = []
    joined: dict[int, int] = {}
    last_unseen: int = 0
    refreshes: dict[int, str] = {}

    @staticmethod
    def decode(note: str) -> Note:
        """Invert `encode`."""
        return msgspec.json.decode(note, type=Note)

    def encode(self) -> str:
        """Return the note as JSON."""
        return msgspec.json.encode(self).decode()


def _array(numbers: Iterable[int]) -> str:
    """Return numbers as PostgreSQL prints an array. Stored digests cover this form."""
    return "{" + ",".join(map(str, numbers)) + "}"


def digest(*facts: object) -> str:
    """Return a short hash of values that JSON can hold."""
    return hashlib.blake2b(msgspec.json.encode(facts), digest_size=8).hexdigest()
