"""PostgreSQL's built-in types and keywords, and how it spells names."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from crescando.engine.functions.formatting import quote_ident
from crescando.sql.dialects import POSTGRES
from crescando.sql.postgres import oids, scope
from crescando.sql.postgres.inputs import VECTORS

DATABASE = OWNER = scope.DATABASE
OWNER_OID, DATABASE_OID = 10, 16383
NAMESPACES = {"pg_catalog": 11, "public": 2200, "information_schema": 13000}
HEAP, BTREE = 2, 403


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
_ARRAYS = tuple(Type(f"_{x.name}", x.array, 0, -1, "A", x.oid) for x in _SCALARS if x.array)
TYPES = {each.name: each for each in (*_SCALARS, *_ARRAYS)}
TYPES_BY_OID = {each.oid: each for each in TYPES.values()}

_UNDERSCORED = re.compile("cidr|date|inet|interval|json|numeric|time|uuid|void")


def io_functions(kind: Type) -> dict[str, str]:
    """Return a type's I/O functions by ``pg_type`` column. Some drivers recognize a type by their names."""
    prefix = "array_" if kind.is_array else kind.name + "_" * bool(_UNDERSCORED.match(kind.name))
    prefix = {"e": "enum_", "d": "domain_"}.get(kind.kind, prefix)
    suffixes = {"typinput": "in", "typoutput": "out", "typreceive": "recv", "typsend": "send"}
    return {column: prefix + suffix for column, suffix in suffixes.items()}


_WITH_FUNCTIONS = (*TYPES.values(), *(TYPES["text"]._replace(kind=each) for each in "ed"))
PROCEDURES = {
    name: oid
    for oid, name in enumerate(sorted({x for y in _WITH_FUNCTIONS for x in io_functions(y).values()}), 7000)
}
"""The OIDs of the functions in ``pg_proc``."""

_SYNONYMS = {each.title: each.name for each in oids.TYPES.values()} | {
    "int": "int4",
    "float": "float8",
    "decimal": "numeric",
    "char": "bpchar",
    "char varying": "varchar",
}

RESERVED = POSTGRES.reserved | {"collation", "current_schema", "freeze", "verbose"}


def type_named(name: str) -> Type | None:
    """Return the type with this SQL name, in lower case and without modifiers, such as ``integer[]``."""
    base = name.removesuffix("[]")
    found = TYPES.get(_SYNONYMS.get(base, base.strip('"')))
    return TYPES_BY_OID.get(found.array) if found and base != name else found


def format_type(oid: int, modifier: int | None = None, types: Mapping[int, Type] = TYPES_BY_OID) -> str:
    """Return the SQL name of a type."""
    if (kind := types.get(oid)) is None:
        return "???" if oid else "-"
    if kind.is_array:
        return format_type(kind.element, modifier, types) + "[]"
    if oid not in TYPES_BY_OID:
        return quote_ident(kind.name)
    if modifier is None or modifier < 0:
        return "bpchar" if kind.name == "bpchar" and modifier else oids.type_name(oid)
    if oid == oids.INTERVAL:
        return f"interval({modifier & 0xFFFF})"
    name = oids.type_name(oid, modifier)
    return name.replace(" ", f"({modifier}) ", 1) if kind.name.startswith("time") else name


def name_list(names: Iterable[str]) -> str:
    """Return names as a parenthesized list."""
    return f"({', '.join(map(quote_ident, names))})"
