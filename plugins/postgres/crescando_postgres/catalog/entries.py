"""An entry of the store's catalog with the OIDs of its parts, and the rows that depend on nothing else."""

from collections.abc import Container, Iterator
from typing import Any, Literal, NamedTuple
from zlib import crc32

from crescando.catalog.constraints import Index, Unique, expressions_of, with_columns_renamed
from crescando.catalog.sequences import sequences_of
from crescando.schema import TableSchema
from crescando_postgres.catalog.relations import Relation, Row
from crescando_postgres.types import table_oid

PartKind = Literal["index", "constraint", "default", "rule", "label", "sequence"]

_HASHED_OIDS = 1 << 30
"""Parts have no id in the store, and get a hash in the range from this to twice this."""


class Part(NamedTuple):
    """An object within an entry. `value` is a constraint, index, sequence, label or column with a default."""

    table: TableSchema
    kind: PartKind
    value: Any


class Entry:
    """A table, view, sequence or type. Snapshots share it for as long as its definition is unchanged.

    Attributes
    ----------
    stored, table : TableSchema
        The definition with and without the rules that it has from domains.
    catalog : str
        The system relation that lists it.
    numbers : dict
        The ``attnum`` of each column by name.
    parts : dict
        By OID. None of these is among `taken`.
    """

    def __init__(self, stored: TableSchema, namespace_oid: int, taken: Container[int]) -> None:
        self.stored, self.namespace_oid, self.kind = stored, namespace_oid, stored.kind
        self.table = table = stored if stored.view else stored.without_domain_rules()
        self.name, self.schema = table.local_name, table.namespace.schema
        self.oid = table.defined_type.oid if table.defined_type else table_oid(table)
        self.catalog = "pg_type" if self.kind == "type" else "pg_class"
        self.numbers = {name: n for n, name in enumerate(table.column_names, 1)}
        self.parts: dict[int, Part] = {}
        self._rows: dict[str, list[Row]] = {}
        for kind, identity, value in _parts(table):
            oid = _HASHED_OIDS | crc32(f"{self.oid} {kind} {identity!a}".encode()) % _HASHED_OIDS
            while oid in taken or oid in self.parts:
                oid = _HASHED_OIDS | (oid + 1) % _HASHED_OIDS
            self.parts[self.oid if self.kind == "sequence" else oid] = Part(table, kind, value)

    def each(self, kind: PartKind) -> list[tuple[int, Any]]:
        """Return the OIDs and values of the parts of one kind."""
        return [(oid, part.value) for oid, part in self.parts.items() if part.kind == kind]

    def oid_of(self, kind: PartKind, name: str) -> int:
        """Return the OID of an index or a constraint, or of a column's default; 0 if there is none."""
        return next((oid for oid, value in self.each(kind) if value.name == name), 0)

    def rows(self, relation: Relation, snapshot: object) -> list[Row]:
        """Return its rows of a relation. A race only builds them twice."""
        if (rows := self._rows.get(relation.name)) is None:
            rows = self._rows[relation.name] = relation.rows("entry", self) + relation.rows(
                "typed entry", self, snapshot
            )
        return rows


def index_of(part: Unique | Index) -> Index:
    """Return the keys and options of an index part."""
    return part.index if isinstance(part, Unique) else part


def _parts(table: TableSchema) -> Iterator[tuple[PartKind, object, Any]]:
    """Yield each part with what identifies it. That contains no name, so its OID survives renames."""
    first, declared = table.columns[0], [*table.constraints, *table.indexes]
    if table.kind == "view":
        yield "rule", "", None
    elif table.kind == "type" and first.domain:
        declared = [*first.domain.checks]
        if first.domain.default:
            yield "default", "", first
    elif table.kind == "type" and first.enum:
        yield from (("label", each, each) for each in first.enum.labels)
    elif table.kind == "table":
        declared[:0] = [Unique(table.unique_key, table.key_name)] if table.unique_key else []
        yield from (("default", x.id, x) for x in table.columns if x.default or x.generated or x.is_serial)
    yield from (("sequence", each.column.id, each) for each in sequences_of([table]))
    ids = {each.name: str(each.id) for each in table.columns}
    for each in declared:
        by_ids = with_columns_renamed(each, ids)
        identity = type(each).__name__, by_ids.columns, expressions_of(by_ids)
        if isinstance(each, Unique | Index):
            yield "index", identity, each
        if not (isinstance(each, Index) or (isinstance(each, Unique) and each.is_index)):
            yield "constraint", identity, each
