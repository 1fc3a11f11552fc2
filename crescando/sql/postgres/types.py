"""PostgreSQL's types as the binder tracks them, and how the store represents each."""

from typing import Any, NamedTuple

from crescando.catalog.datatypes import POSTGRES, STORED_AS, TYPES
from crescando.catalog.datatypes.arrays import array_type
from crescando.catalog.datatypes.registry import PRECISION_MAX, PostgresType
from crescando.catalog.user_types import EnumType
from crescando.schema import DIGITS_MAX, ColumnDef, DataType
from crescando.sql.postgres import oids
from crescando.sql.postgres.fields import ResultField
from crescando.sql.postgres.oids import DESCRIBED

_OTHERS = {x.name: x for x in oids.TYPES.values() if x.category and x.name not in POSTGRES}
_OIDS = [name for name, x in _OTHERS.items() if x.category == "number"]
_INTEGERS = frozenset({"int2", "int4", "int8", *_OIDS})

# Within a category, a later type holds the values of an earlier one.
_FACTS = {
    **POSTGRES,
    **_OTHERS,
    "anyenum": PostgresType("anyenum", 3500, 0, 4, "enum", "anyenum"),
    "bit": PostgresType("bit", 1560, 1561, -1, "bit", "bit"),
    "record": PostgresType("record", 2249, 2287, -1, "record", "record"),
    "unknown": PostgresType("unknown", 0, 0, -1, "unknown", "unknown"),
}
RANKS: dict[str, float] = {name: rank for rank, name in enumerate(_FACTS)}
RANKS |= {name: RANKS["int8"] + n / 10 for n, name in enumerate(_OIDS, 1)}


WITH_PRECISION = ("time", "timestamp", "timestamptz", "interval")
"""The types whose `Type.length` is one more than their fractional digits of a second."""


class RowField(NamedTuple):
    """A field of a row, with the `Meaning` of its strings."""

    name: str
    type: Type
    meaning: Any


class Type(NamedTuple):
    """A type. `length` is the maximum length of a string or the precision of a numeric, or else 0.

    A numeric without a precision is stored as a vardecimal if `is_vardecimal`, or else as any exact type.
    """

    name: str
    length: int = 0
    scale: int = 0
    is_vardecimal: bool = False
    is_array: bool = False
    enum: EnumType | None = None
    only_pads: bool = False
    """Whether PostgreSQL drops the length of this char(n), which is kept only to restore the padding."""
    fields: tuple[RowField, ...] | None = None
    """Those of a row that is stored in its text form; see `rows`."""
    domain: str = ""
    """A source's domain over it. This is set only while an overload is being chosen."""

    def __str__(self) -> str:
        return (self.enum.name if self.enum else _FACTS[self.name].title) + "[]" * self.is_array

    @property
    def category(self) -> str:
        """The group of types that compare with each other."""
        return "array" if self.is_array else _FACTS[self.name].category

    @property
    def oid(self) -> int:
        """The type's OID, or 0 if it is unknown."""
        if self.enum:
            return self.enum.oid + self.is_array
        return _FACTS[self.name].array_oid if self.is_array else _FACTS[self.name].oid

    @property
    def base(self) -> Type:
        """The type without its length, precision and scale."""
        return self._replace(length=0, scale=0, only_pads=False) if self.length else self

    @property
    def is_integer(self) -> bool:
        """Whether this is smallint, integer, bigint, oid or an alias of oid."""
        return self.name in _INTEGERS and not self.is_array

    @property
    def is_alias(self) -> bool:
        """Whether its values compare as OIDs and print as names, as those of regclass do."""
        return self.oid in oids.ALIASES

    @property
    def element(self) -> Type:
        """The type of the elements of an array or vector; otherwise this type."""
        name = self.name.removesuffix("vector")
        return self._replace(name=name, is_array=False) if self.is_array or name != self.name else self

    @property
    def array(self) -> Type:
        """The type of an array of these values."""
        return self.base._replace(is_array=True, is_vardecimal=False)

    @property
    def is_float(self) -> bool:
        """Whether this is real or double precision."""
        return self in (FLOAT4, FLOAT8)

    @property
    def has_extremes(self) -> bool:
        """Whether ``min`` and ``max`` apply."""
        return self.category in ("number", "string", "array", "bytea") or self.oid in DESCRIBED

    @property
    def data_type(self) -> DataType:
        """The store's type for these values."""
        if self.is_array:
            return array_type(self.element.data_type)
        if self.is_vardecimal or (self.name == "numeric" and self.length > PRECISION_MAX):
            return STORED_AS["numeric"]
        if self.name == "numeric":
            return DataType.decimal(self.length or DIGITS_MAX, self.scale)
        return DataType.INT64 if self.name in _OIDS else STORED_AS.get(self.name, DataType.STRING)

    @property
    def is_stored_as_string(self) -> bool:
        """Whether the store keeps these values as strings."""
        return self.data_type is DataType.STRING

    def field(self, name: str, origin: tuple[int, int]) -> ResultField:
        """Describe a result column of this type."""
        if self.fields is not None:  # The binary format of a record is not supported.
            return Type("text", is_array=self.is_array).field(name, origin)
        is_numeric = self.name == "numeric"
        modifier = oids.numeric_typmod(self.length, self.scale) if is_numeric else self.length + oids.HEADER
        modifier = self.length - 1 if self.name in WITH_PRECISION else modifier
        size = -1 if self.is_array else _FACTS[self.name].size
        return ResultField(name, self.oid, modifier if self.length else -1, size, origin)


BOOL, INT2, INT4, INT8 = Type("bool"), Type("int2"), Type("int4"), Type("int8")
NUMERIC, VARDECIMAL = Type("numeric"), Type("numeric", is_vardecimal=True)
FLOAT4, FLOAT8, TEXT, BYTEA = Type("float4"), Type("float8"), Type("text"), Type("bytea")
DATE, TIMESTAMP, TIMESTAMPTZ = Type("date"), Type("timestamp"), Type("timestamptz")
BPCHAR = Type("bpchar")
INTERVAL, RECORD, UNKNOWN = Type("interval"), Type("record"), Type("unknown")

BY_OID = {
    **{facts.array_oid: Type(name, is_array=True) for name, facts in _FACTS.items() if name != "bit"},
    **{facts.oid: Type(name) for name, facts in _FACTS.items() if name not in ("anyenum", "bit")},
    705: UNKNOWN,
    19: TEXT,
}
SPELLINGS = {
    **{name: name for name in _FACTS if name not in ("anyenum", "bit", "record", "unknown")},
    **dict.fromkeys(("sql_identifier", "character_data", "yes_or_no"), "text"),
    "cardinal_number": "int4",
    "xid": "oid",
    **{alias: name for name, each in POSTGRES.items() for alias in each.aliases.split()},
}
OF_STORED = {kind: Type(each.postgres[0].name) for kind, each in TYPES.items()}
OF_STORED |= {kind: OF_STORED[each.element].array for kind, each in TYPES.items() if each.element}


def type_of(column: ColumnDef) -> Type:
    """Return the PostgreSQL type of a stored column."""
    if column.enum:
        return Type("anyenum", is_array=column.type is not DataType.STRING, enum=column.enum)
    if element := column.type.descriptor.element:
        declared = column.declared.removesuffix("[]")
        if declared.startswith("numeric("):
            element = DataType(declared.replace("numeric", "decimal"))
        return type_of(ColumnDef("", element, declared=declared))._replace(is_array=True, is_vardecimal=False)
    if column.declared == "numeric":  # A view's column that has no precision.
        return NUMERIC
    if column.type is VARDECIMAL.data_type:
        return VARDECIMAL
    if column.type.precision:
        return Type("numeric", column.type.precision, column.type.scale)
    if column.declared[:-3] in WITH_PRECISION and column.declared[-2].isdigit():
        return OF_STORED[column.type]._replace(length=int(column.declared[-2]) + 1)
    if column.declared.startswith("bpchar(") and not column.max_length:
        return Type(*column.string_type, only_pads=True)
    return Type(*column.string_type) if column.type is DataType.STRING else OF_STORED[column.type]


def field_of(column: ColumnDef) -> ResultField:
    """Return the field for a stored column."""
    return type_of(column).field(column.name, (0, 0))


def data_type_of(oid: int) -> DataType | None:
    """Return the store's type for the values of a parameter. A numeric can have any scale."""
    kind = BY_OID.get(oids.built_in(oid))
    return kind and (VARDECIMAL if kind == NUMERIC else kind).data_type
