"""PostgreSQL's built-in types and keywords, and how it spells names."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import NamedTuple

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


_CATEGORIES = {
    oids.BOOL: "B",
    oids.CHAR: "Z",
    oids.INTERVAL: "T",
    oids.UNKNOWN: "X",
    oids.VOID: "P",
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

_UNDERSCORED = re.compile("date|interval|json|numeric|time|uuid|void")


def io_functions(kind: Type) -> dict[str, str]:
    """Return a type's I/O functions by ``pg_type`` column. Some drivers recognize a type by their names."""
    prefix = "array_" if kind.name[0] == "_" else kind.name + "_" * bool(_UNDERSCORED.match(kind.name))
    suffixes = {"typinput": "in", "typoutput": "out", "typreceive": "recv", "typsend": "send"}
    return {column: prefix + suffix for column, suffix in suffixes.items()}


PROCEDURES = {
    name: oid
    for oid, name in enumerate(sorted({x for y in TYPES.values() for x in io_functions(y).values()}), 7000)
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
KEYWORDS = RESERVED | frozenset(
    """between bigint bit boolean char character coalesce dec decimal exists extract float greatest grouping
    inout int integer interval least national nchar none normalize nullif numeric out overlay position
    precision real row setof smallint substring time timestamp treat trim values varchar xmlattributes
    xmlconcat xmlelement xmlexists xmlforest xmlnamespaces xmlparse xmlpi xmlroot xmlserialize
    xmltable""".split()  # noqa: SIM905
)
"""The words that `quote_ident` quotes."""

_PLAIN = re.compile(r"[a-z_][a-z0-9_]*")


def type_named(name: str) -> Type | None:
    """Return the type with this SQL name, in lower case and without modifiers, such as ``integer[]``."""
    base = name.removesuffix("[]")
    found = TYPES.get(_SYNONYMS.get(base, base.strip('"')))
    return TYPES_BY_OID.get(found.array) if found and base != name else found


def format_type(oid: int, modifier: int | None = None) -> str:
    """Return the SQL name of a type."""
    if (kind := TYPES_BY_OID.get(oid)) is None:
        return "???" if oid else "-"
    if kind.name[0] == "_":
        return format_type(kind.element, modifier) + "[]"
    if modifier is None or modifier < 0:
        return "bpchar" if kind.name == "bpchar" and modifier else oids.type_name(oid)
    name = oids.type_name(oid, modifier)
    return name.replace(" ", f"({modifier}) ", 1) if kind.name.startswith("time") else name


def quote_ident(name: str) -> str:
    """Return a name as SQL, quoted only if necessary."""
    return name if _PLAIN.fullmatch(name) and name not in KEYWORDS else '"' + name.replace('"', '""') + '"'


def name_list(names: Iterable[str]) -> str:
    """Return names as a parenthesized list."""
    return f"({', '.join(map(quote_ident, names))})"
