"""The tree of a join, as a `JoinShape` carries it, and which of its tables a storage process must have whole.

A *relation* is a table or a grouped subquery, filtered and then joined to further relations. The terms of a
join name each column by `column_id`, which includes the number of its relation.
"""

from collections.abc import Iterator, Mapping, Sequence
from enum import Enum
from typing import Literal

import msgspec
import numpy as np

from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.statement.partition import carries_positions
from crescando.compute.statement.shape import (
    Aggregate,
    Apply,
    Column,
    ColumnRef,
    Kind,
    Shape,
    Term,
    decode_parameters,
    encode_parameters,
)
from crescando.errors import PluginError
from crescando.schema import ColumnDef, DataType, ReferencePartition, TableSchema

RELATIONS_MAX = 32
"""Tables and subqueries in one join."""

COPY_IDS = 1 << 62
"""The ids of `Copied` tables begin here, above those of the catalog."""

NO_JOINS = "this storage process cannot execute the join"


class Lack(Enum):
    """Why a storage process asks for copies of tables. The name is a `Failed.kind`."""

    NOT_LOCAL = "the join needs rows of other storage processes"
    NOT_SHARED = "the join needs reference tables that this storage process has not received yet"
    NOT_STORED = "the join needs tables of other storage processes"
    COPY_MISSING = "the join needs a copy of a table that this storage process does not have"


class JoinRefusedError(PluginError):
    """A storage process lacks rows that a join needs."""

    def __init__(self, lack: Lack) -> None:
        super().__init__(lack)
        self.lack = lack

    def __str__(self) -> str:
        return str(self.lack.value)


JoinKind = Literal["inner", "left", "semi", "anti", "not in"]

_WITH_COLUMNS = Shape(Kind.INSERT, 0, 0)

_NARROW = DataType.INT8, DataType.INT16, DataType.INT32


class Stored(msgspec.Struct, frozen=True, array_like=True, tag="t"):
    """A table, at exactly this schema version."""

    table: int
    version: int


class Copied(Stored, frozen=True, array_like=True, tag="copy"):
    """Rows that the client supplies, with the id and type of each column; see `JoinShape.copies`."""

    columns: tuple[tuple[int, DataType], ...]

    @property
    def schema(self) -> TableSchema:
        """Its definition. Like a reference table, it is whole on each process."""
        columns = tuple(ColumnDef(str(column), kind, True, column) for column, kind in self.columns)
        return TableSchema(
            "copy", columns, "", partition=ReferencePartition(), id=self.table, version=self.version
        )


class Grouped(msgspec.Struct, frozen=True, array_like=True, tag="g"):
    """The groups of a relation. Its columns are numbered from 0: the keys, then the aggregates."""

    relation: Relation
    keys: tuple[Term, ...]
    aggregates: tuple[Aggregate, ...]


class RelationJoin(msgspec.Struct, frozen=True, array_like=True):
    """A row matches a row of `relation` if its `probes` equal that row's `keys`, and `condition` is true."""

    kind: JoinKind
    relation: Relation
    probes: tuple[Term, ...]
    keys: tuple[Term, ...]
    condition: Term | None

    @property
    def adds_columns(self) -> bool:
        """Whether later terms can use the columns of `relation`."""
        return self.kind in ("inner", "left")

    @property
    def needs_match(self) -> bool:
        """Whether a row without a match is dropped."""
        return self.kind in ("inner", "semi")


class FirstRows(msgspec.Struct, frozen=True, array_like=True):
    """A result needs only the first `count` rows of each partition, with their ties. It may have more."""

    partition: tuple[Term, ...]
    order: Term
    is_descending: bool
    are_nulls_first: bool
    count: Term

    def terms(self) -> list[Term]:
        """Return its expressions."""
        return [*self.partition, self.order, self.count]


class Relation(msgspec.Struct, frozen=True, array_like=True):
    """The rows of `source` that satisfy `where`, after `joins`, that satisfy `conditions`."""

    number: int
    source: Stored | Copied | Grouped
    where: Term | None
    joins: tuple[RelationJoin, ...]
    conditions: tuple[Term, ...]
    first_rows: FirstRows | None = None
    """Only that of the root has an effect, and only without groups."""

    def walk(self) -> Iterator[Relation]:
        """Yield this relation and all below it."""
        yield self
        if isinstance(self.source, Grouped):
            yield from self.source.relation.walk()
        for join in self.joins:
            yield from join.relation.walk()

    @property
    def driving(self) -> Relation:
        """The relation of the table whose scan produces these rows."""
        return self.source.relation.driving if isinstance(self.source, Grouped) else self

    @property
    def table(self) -> int:
        """The id of that table."""
        return self.source.relation.table if isinstance(self.source, Grouped) else self.source.table

    def terms(self) -> list[Term]:
        """Return its own expressions, without those of the relations below it."""
        found = [self.where, *self.conditions]
        if self.first_rows:
            found += self.first_rows.terms()
        if isinstance(self.source, Grouped):
            found += (*self.source.keys, *(each.term for each in self.source.aggregates))
        for join in self.joins:
            found += (*join.probes, *join.keys, join.condition)
        return [each for each in found if each is not None]

    def encode(self) -> bytes:
        """Return the value of `JoinShape.relation`."""
        return msgspec.msgpack.encode(self)


def column_id(number: int, column: int) -> int:
    """Return the id, within a join, of a column of relation `number`."""
    return number + 1 << 32 | column


def split_id(column: int) -> tuple[int, int]:
    """Return the arguments of `column_id`."""
    return (column >> 32) - 1, column & 0xFFFF_FFFF


def on_table(term: Term) -> Term:
    """Return an expression on one table in that table's own column ids."""
    if isinstance(term, ColumnRef):
        return ColumnRef(split_id(term.column)[1], term.type)
    return Apply(term.op, tuple(map(on_table, term.args)), term.type) if isinstance(term, Apply) else term


def can_be_keys(probe: DataType, key: DataType) -> bool:
    """Return whether an equality between two types can be a lookup."""
    if probe.is_exact or probe.is_timestamp:
        return key.is_exact if probe.is_exact else key.is_timestamp
    return probe is key and not probe.is_float


class Placement:
    """Where the rows of a join are, if each storage process has a part of every table.

    Attributes
    ----------
    is_divisible : bool
        Whether each part of the driving table yields its own part of the result.
    aligned : set of int
        The columns that equal the partition key of the driving table.
    remote : set of int
        The tables that a process needs whole.
    references : set of int
        The reference tables among them, which need no copies.
    in_place : set of int
        The other stored relations, which are partitioned by their join keys. The driving table is one.
    """

    def __init__(self, relation: Relation, schemas: Mapping[int, TableSchema]) -> None:
        self._schemas = schemas
        self.remote: set[int] = set()
        self.in_place: set[int] = set()
        self.aligned = self.aligned_columns(relation)
        self.is_divisible = type(relation.source) is Stored or bool(self.aligned)
        self._visit(relation, self.is_divisible)
        self.references = {table for table in self.remote if schemas[table].is_reference}

    def aligned_columns(self, relation: Relation) -> set[int]:
        """Return the columns that equal the partition key of the driving table."""
        source = relation.source
        if isinstance(source, Stored):
            schema = self._schemas[source.table]
            is_by_key = not (carries_positions(schema) or schema.is_reference)
            keys = [schema.column(schema.partition_key).id] if is_by_key else []
        else:
            inner = self.aligned_columns(source.relation)
            keys = [n for n, key in enumerate(source.keys) if type(key) is ColumnRef and key.column in inner]
        found = {column_id(relation.number, each) for each in keys}
        for join in relation.joins:
            if join.kind == "inner" and self.is_in_place(relation, found, join):
                found |= self.aligned_columns(join.relation)
        return found

    def is_in_place(self, relation: Relation, aligned: set[int], join: RelationJoin) -> bool:
        """Return whether the partners of a relation's rows are on the same process as those rows."""
        ours, theirs = (self._schemas[each.table].partition for each in (relation, join.relation))
        if join.kind == "not in" or ours != theirs:
            return False
        return any(
            type(probe) is ColumnRef
            and type(key) is ColumnRef
            and probe.column in aligned
            and (probe.type is key.type or (probe.type.is_integer and key.type.is_integer))
            and key.column in self.aligned_columns(join.relation)
            for probe, key in zip(join.probes, join.keys, strict=True)
        )

    def _visit(self, relation: Relation, is_local: bool) -> None:
        if isinstance(relation.source, Grouped):
            self._visit(relation.source.relation, is_local)
        elif is_local:
            self.in_place.add(relation.number)
        else:
            self.remote.add(relation.source.table)
        aligned = self.aligned_columns(relation) if is_local else set()
        for join in relation.joins:
            self._visit(join.relation, self.is_in_place(relation, aligned, join))


def encode_copy(column_ids: Sequence[int], columns: Sequence[Column]) -> bytes:
    """Encode the columns of a copy."""
    ids = Column(DataType.INT64, np.array(column_ids, np.int64))
    return encode_parameters(_WITH_COLUMNS, (ids, *columns))


def is_narrowed(sent: DataType, kind: DataType) -> bool:
    """Return whether `narrowed` can send a column of one type as another."""
    is_integral = not kind.is_textual and PHYSICAL[kind].kind == "i"
    return is_integral and sent in _NARROW and PHYSICAL[sent].itemsize < PHYSICAL[kind].itemsize


def narrowed(column: Column) -> Column:
    """Return a column of a join's copy in the narrowest type that holds its stored integers."""
    if len(column) and (kinds := [each for each in _NARROW if is_narrowed(each, column.type)]):
        low, high = column.values.min(), column.values.max()
        for kind in kinds:
            if np.iinfo(PHYSICAL[kind]).min <= low and high <= np.iinfo(PHYSICAL[kind]).max:
                return Column(kind, column.values.astype(PHYSICAL[kind]), column.valid)
    return column


def decode_copy(data: bytes) -> dict[int, Column]:
    """Decode the output of `encode_copy`, without validating the columns."""
    ids, *columns = decode_parameters(_WITH_COLUMNS, data)
    return dict(zip(ids.values.tolist(), columns, strict=True))
