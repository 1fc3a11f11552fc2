"""PostgreSQL's built-in types and keywords, and how it spells names and arrays."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import NamedTuple

from crescando.sql.postgres import scope
from crescando_postgres.errors import PgError

DATABASE = OWNER = scope.DATABASE
OWNER_OID, DATABASE_OID = 10, 16383
NAMESPACES = {"pg_catalog": 11, "public": 2200, "information_schema": 13000}
HEAP, BTREE = 2, 403


class Type(NamedTuple):
    """A row of ``pg_type``. `engine` is the DuckDB type of its values, or empty if queries cannot use it."""

    name: str
    oid: int
    array: int
    size: int
    category: str
    engine: str
    spelling: str = ""
    element: int = 0


# A type that DuckDB lacks borrows an otherwise unused one, so that it propagates through any query.
_SCALARS = (
    Type("bool", 16, 1000, 1, "B", "BOOLEAN", "boolean"),
    Type("bytea", 17, 1001, -1, "U", "BLOB"),
    Type("char", 18, 1002, 1, "Z", "one_byte", '"char"'),
    Type("text", 25, 1009, -1, "S", "VARCHAR"),
    Type("name", 19, 1003, 64, "S", "VARCHAR"),
    Type("int8", 20, 1016, 8, "N", "BIGINT", "bigint"),
    Type("int2", 21, 1005, 2, "N", "SMALLINT", "smallint"),
    Type("int2vector", 22, 1006, -1, "A", "USMALLINT[]", element=21),
    Type("int4", 23, 1007, 4, "N", "INTEGER", "integer"),
    Type("regproc", 24, 1008, 4, "N", "DECIMAL(35,0)"),
    Type("oid", 26, 1028, 4, "N", "UINTEGER"),
    Type("xid", 28, 1011, 4, "U", "UINTEGER"),
    Type("oidvector", 30, 1013, -1, "A", "UBIGINT[]", element=26),
    Type("json", 114, 199, -1, "U", "JSON"),
    Type("float4", 700, 1021, 4, "N", "FLOAT", "real"),
    Type("float8", 701, 1022, 8, "N", "DOUBLE", "double precision"),
    Type("unknown", 705, 0, -2, "X", "VARCHAR"),
    Type("bpchar", 1042, 1014, -1, "S", "VARCHAR", "character"),
    Type("varchar", 1043, 1015, -1, "S", "VARCHAR", "character varying"),
    Type("date", 1082, 1182, 4, "D", "DATE"),
    Type("time", 1083, 1183, 8, "D", "", "time without time zone"),
    Type("timestamp", 1114, 1115, 8, "D", "TIMESTAMP", "timestamp without time zone"),
    Type("timestamptz", 1184, 1185, 8, "D", "TIMESTAMP_NS", "timestamp with time zone"),
    Type("interval", 1186, 1187, 16, "T", "INTERVAL"),
    Type("numeric", 1700, 1231, -1, "N", "DECIMAL(38,6)"),
    Type("regclass", 2205, 2210, 4, "N", "DECIMAL(31,0)"),
    Type("regtype", 2206, 2211, 4, "N", "DECIMAL(32,0)"),
    Type("void", 2278, 0, 4, "P", "VARCHAR"),
    Type("uuid", 2950, 2951, 16, "U", "UUID"),
    Type("jsonb", 3802, 3807, -1, "U", "JSON"),
    Type("regnamespace", 4089, 4090, 4, "N", "DECIMAL(33,0)"),
    Type("regrole", 4096, 4097, 4, "N", "DECIMAL(34,0)"),
)
_ARRAYS = tuple(
    Type(f"_{x.name}", x.array, 0, -1, "A", x.engine and f"{x.engine}[]", element=x.oid)
    for x in _SCALARS
    if x.array
)
TYPES = {each.name: each for each in (*_SCALARS, *_ARRAYS)}
TYPES_BY_OID = {each.oid: each for each in TYPES.values()}
OID_ALIASES = ("regclass", "regtype", "regnamespace", "regrole", "regproc")
"""The types whose values compare as OIDs and print as names."""

_UNDERSCORED = {
    "date",
    "interval",
    "json",
    "jsonb",
    "numeric",
    "time",
    "timestamp",
    "timestamptz",
    "uuid",
    "void",
}


def io_functions(kind: Type) -> dict[str, str]:
    """Return a type's I/O functions by ``pg_type`` column. Some drivers recognize a type by their names."""
    prefix = "array_" if kind.name[0] == "_" else kind.name + "_" * (kind.name in _UNDERSCORED)
    suffixes = {"typinput": "in", "typoutput": "out", "typreceive": "recv", "typsend": "send"}
    return {column: prefix + suffix for column, suffix in suffixes.items()}


PROCEDURES = {
    name: oid
    for oid, name in enumerate(sorted({x for y in TYPES.values() for x in io_functions(y).values()}), 7000)
}
"""The OIDs of the functions in ``pg_proc``."""

_SYNONYMS = {each.spelling: each.name for each in _SCALARS if each.spelling} | {
    "int": "int4",
    "float": "float8",
    "decimal": "numeric",
    "char": "bpchar",
    "char varying": "varchar",
}

RESERVED = frozenset(
    """all analyse analyze and any array as asc asymmetric authorization binary both case cast check collate
    collation column concurrently constraint create cross current_catalog current_date current_role
    current_schema current_time current_timestamp current_user default deferrable desc distinct do else end
    except false fetch for foreign freeze from full grant group having ilike in initially inner intersect into
    is isnull join lateral leading left like limit localtime localtimestamp natural not notnull null offset on
    only or order outer overlaps placing primary references returning right select session_user similar some
    symmetric table tablesample then to trailing true union unique user using variadic verbose when where
    window with""".split()  # noqa: SIM905
)
KEYWORDS = RESERVED | frozenset(
    """between bigint bit boolean char character coalesce dec decimal exists extract float greatest grouping
    inout int integer interval least national nchar none normalize nullif numeric out overlay position
    precision real row setof smallint substring time timestamp treat trim values varchar xmlattributes
    xmlconcat xmlelement xmlexists xmlforest xmlnamespaces xmlparse xmlpi xmlroot xmlserialize
    xmltable""".split()  # noqa: SIM905
)
"""The words that `quote_ident` quotes."""

_PLAIN = re.compile(r"[a-z_][a-z0-9_]*")
_ELEMENT = re.compile(r'\s*(?:"((?:[^"\\]|\\.)*+)"\s*|((?:[^,"{}\\]|\\.)++))(?:,(?!\Z)|\Z)', re.DOTALL)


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
    name = kind.spelling or kind.name
    if modifier is None or modifier < 0:
        return "bpchar" if kind.name == "bpchar" and modifier else name
    if kind.name == "numeric":
        return f"numeric({(modifier - 4) >> 16},{(modifier - 4) & 0xFFFF})"
    if kind.name in ("varchar", "bpchar"):
        return f"{name}({modifier - 4})"
    return name.replace(" ", f"({modifier}) ", 1) if kind.name.startswith("time") else name


def quote_ident(name: str) -> str:
    """Return a name as SQL, quoted only if necessary."""
    return name if _PLAIN.fullmatch(name) and name not in KEYWORDS else '"' + name.replace('"', '""') + '"'


def name_list(names: Iterable[str]) -> str:
    """Return names as a parenthesized list."""
    return f"({', '.join(map(quote_ident, names))})"


def parse_array(literal: str) -> list[str | None]:
    """Return the elements of a one-dimensional array literal."""
    stripped = literal.strip()
    body, at = stripped[1:-1].strip(), 0
    elements: list[str | None] = []
    while at < len(body) and (found := _ELEMENT.match(body, at)):
        value = found[2].strip() if found[1] is None else found[1]
        is_null = found[1] is None and value.lower() == "null"
        elements.append(None if is_null else re.sub(r"(?s)\\(.)", r"\1", value))
        at = found.end()
    if at < len(body) or stripped[:1] + stripped[-1:] != "{}":
        raise PgError("22P02", f'malformed array literal: "{literal[:100]}"')
    return elements
