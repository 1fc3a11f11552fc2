"""PostgreSQL's built-in types and keywords, and how it spells names."""

import re
from typing import NamedTuple

from crescando.compute.functions.formatting import quote_ident
from crescando.sql.dialects import POSTGRES
from crescando.sql.postgres import oids
from crescando.sql.postgres.inputs import VECTORS

OWNER_OID = 10
SYSTEM_OID, PUBLIC_OID = 11, 2200
NAMESPACES = {"pg_catalog": SYSTEM_OID, "information_schema": 13000}
METHODS = {"heap": 2, "btree": 403, "hash": 405, "gist": 783, "gin": 2742, "brin": 3580, "spgist": 4000}
DEFAULT_COLLATION, UTF8 = 100, 6


class Type(NamedTuple):
    """A row of ``pg_type``."""

    name: str
    oid: int
    array: int
    size: int
    category: str
    element: int = 0
    kind: str = "b"
    """``typtype``: "e" for an enum, and "d" for a domain."""

    @property
    def is_array(self) -> bool:
        """Whether it is an array, and not a vector."""
        return bool(self.element) and self.oid not in VECTORS

    @property
    def alignment(self) -> str:
        """``typalign``."""
        if self.is_array:
            return "d" if TYPES_BY_OID.get(self.element, TYPES["int4"]).alignment == "d" else "i"
        return "d" if self.oid == oids.INTERVAL else _ALIGNMENTS.get(self.size, "i")

    @property
    def storage(self) -> str:
        """``typstorage``."""
        return "p" if self.size != -1 or self.oid in VECTORS else "m" if self.category in "NI" else "x"

    @property
    def collation(self) -> int:
        """``typcollation``."""
        return DEFAULT_COLLATION if TYPES_BY_OID.get(self.element, self).category == "S" else 0


_ALIGNMENTS = {-2: "c", 1: "c", 2: "s", 8: "d", 16: "c", 64: "c"}
_CATEGORIES = {
    oids.BOOL: "B",
    oids.CHAR: "Z",
    oids.INTERVAL: "T",
    oids.UNKNOWN: "X",
    oids.VOID: "P",
    **{x.oid: "I" for x in oids.TYPES.values() if x.name in ("inet", "cidr")},
    **dict.fromkeys(VECTORS, "A"),
    **dict.fromkeys((oids.TEXT, oids.NAME, oids.BPCHAR, oids.VARCHAR), "S"),
    **dict.fromkeys((oids.DATE, oids.TIME, oids.TIMESTAMP, oids.TIMESTAMPTZ), "D"),
    **dict.fromkeys({oids.NUMERIC, *oids.STRUCT_FORMATS} - {oids.XID}, "N"),
}
_SCALARS = tuple(
    Type(x.name, oid, x.array_oid, x.size, _CATEGORIES.get(oid, "U"), VECTORS.get(oid, 0))
    for oid, x in oids.TYPES.items()
)
_SCALARS += (
    Type("record", 2249, 2287, -1, "P"),
    Type("cstring", 2275, 1263, -2, "P"),
    Type("any", 2276, 0, 4, "P"),
    Type("anyarray", 2277, 0, -1, "P"),
    Type("trigger", 2279, 0, 4, "P"),
    Type("internal", 2281, 0, 8, "P"),
    Type("anyelement", 2283, 0, 4, "P"),
    Type("anynonarray", 2776, 0, 4, "P"),
    Type("anyenum", 3500, 0, 4, "P"),
    Type("event_trigger", 3838, 0, 4, "P"),
    Type("anycompatible", 5077, 0, 4, "P"),
    Type("anycompatiblearray", 5078, 0, -1, "P"),
)
_ARRAYS = tuple(Type(f"_{x.name}", x.array, 0, -1, "A", x.oid) for x in _SCALARS if x.array)
TYPES = {each.name: each for each in (*_SCALARS, *_ARRAYS)}
TYPES_BY_OID = {each.oid: each for each in TYPES.values()}

_UNDERSCORED = re.compile("cidr|date|inet|interval|json|numeric|time|uuid|pg_")


def io_functions(kind: Type) -> dict[str, str]:
    """Return a type's I/O functions by ``pg_type`` column. Some drivers recognize a type by their names."""
    prefix = (
        "array_"
        if kind.is_array
        else kind.name + "_" * bool(kind.category == "P" or _UNDERSCORED.match(kind.name))
    )
    prefix = {"e": "enum_", "d": "domain_"}.get(kind.kind, prefix)
    suffixes = {"typinput": "in", "typoutput": "out", "typreceive": "recv", "typsend": "send"}
    return {column: prefix + suffix for column, suffix in suffixes.items()}


SYNONYMS = {each.title: each.name for each in oids.TYPES.values()} | {
    "int": "int4",
    "float": "float8",
    "decimal": "numeric",
    "dec": "numeric",
    "char": "bpchar",
    "char varying": "varchar",
}

RESERVED = POSTGRES.reserved | {"collation", "current_schema", "freeze", "verbose"}


def format_type(oid: int, modifier: int | None = None) -> str:
    """Return the SQL name of a built-in type."""
    if (kind := TYPES_BY_OID.get(oid)) is None:
        return "???" if oid else "-"
    if kind.is_array:
        return format_type(kind.element, modifier) + "[]"
    if oid not in oids.TYPES:
        return quote_ident(kind.name)
    if modifier is None or modifier < 0:
        return "bpchar" if kind.name == "bpchar" and modifier else oids.type_name(oid)
    if oid == oids.INTERVAL:
        return f"interval({modifier & 0xFFFF})"
    name = oids.type_name(oid, modifier)
    return name.replace(" ", f"({modifier}) ", 1) if kind.name.startswith("time") else name
