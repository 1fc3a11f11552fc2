"""The object identifiers, names and sizes of PostgreSQL's built-in types."""

from __future__ import annotations

from typing import NamedTuple

from crescando.datatypes import POSTGRES

BOOL, BYTEA, CHAR, NAME, INT8, INT2, INT2VECTOR, INT4, REGPROC, TEXT, OID = range(16, 27)
XID, OIDVECTOR, JSON, PG_NODE_TREE = 28, 30, 114, 194
FLOAT4, FLOAT8, UNKNOWN, ACLITEM, BPCHAR, VARCHAR = 700, 701, 705, 1033, 1042, 1043
DATE, TIME, TIMESTAMP, TIMESTAMPTZ, INTERVAL, NUMERIC = 1082, 1083, 1114, 1184, 1186, 1700
REGCLASS, REGTYPE, VOID, UUID, JSONB, REGNAMESPACE, REGROLE = 2205, 2206, 2278, 2950, 3802, 4089, 4096

HEADER = 4
"""What PostgreSQL adds to a length or a precision to make a type modifier."""


class Type(NamedTuple):
    """A type with its name in ``pg_type``, its name in SQL, its size in bytes and its array type."""

    name: str
    sql_name: str
    size: int
    array: int


TYPES = {
    CHAR: Type("char", '"char"', 1, 1002),
    NAME: Type("name", "name", 64, 1003),
    INT2VECTOR: Type("int2vector", "int2vector", -1, 1006),
    REGPROC: Type("regproc", "regproc", 4, 1008),
    OID: Type("oid", "oid", 4, 1028),
    XID: Type("xid", "xid", 4, 1011),
    OIDVECTOR: Type("oidvector", "oidvector", -1, 1013),
    PG_NODE_TREE: Type("pg_node_tree", "pg_node_tree", -1, 0),
    UNKNOWN: Type("unknown", "unknown", -2, 0),
    ACLITEM: Type("aclitem", "aclitem", 12, 1034),
    TIME: Type("time", "time without time zone", 8, 1183),
    INTERVAL: Type("interval", "interval", 16, 1187),
    REGCLASS: Type("regclass", "regclass", 4, 2210),
    REGTYPE: Type("regtype", "regtype", 4, 2211),
    VOID: Type("void", "void", 4, 0),
    REGNAMESPACE: Type("regnamespace", "regnamespace", 4, 4090),
    REGROLE: Type("regrole", "regrole", 4, 4097),
    **{x.oid: Type(x.name, x.title, x.size, x.array_oid) for x in POSTGRES.values()},
}
"""The types that are not arrays."""

ELEMENTS = {kind.array: oid for oid, kind in TYPES.items() if kind.array}
"""The element type of each array type."""

ALIASES = (REGPROC, REGCLASS, REGTYPE, REGNAMESPACE, REGROLE)
"""The types whose binary form is an OID and whose text form is a name."""

INTEGER_RANGES = {
    INT2: (-(1 << 15), (1 << 15) - 1),
    INT4: (-(1 << 31), (1 << 31) - 1),
    INT8: (-(1 << 63), (1 << 63) - 1),
    **dict.fromkeys((OID, XID, *ALIASES), (0, (1 << 32) - 1)),
}

STRUCT_FORMATS = {
    INT2: ">h",
    INT4: ">i",
    INT8: ">q",
    FLOAT4: ">f",
    FLOAT8: ">d",
    **dict.fromkeys((OID, XID, *ALIASES), ">I"),
}
"""The binary form of each number of fixed size, for `struct` and NumPy."""


def numeric_typmod(precision: int, scale: int) -> int:
    """Return the type modifier of ``numeric(precision, scale)``."""
    return (precision << 16 | scale) + HEADER


def numeric_digits(typmod: int) -> tuple[int, int]:
    """Return the precision and the scale in a type modifier of ``numeric``."""
    return divmod(typmod - HEADER, 1 << 16)


def type_name(oid: int, typmod: int = -1) -> str:
    """Return the name of a type in SQL, as ``format_type`` does."""
    if oid in ELEMENTS:
        return type_name(ELEMENTS[oid], typmod) + "[]"
    name = TYPES[oid].sql_name if oid in TYPES else f"with OID {oid}"
    if typmod >= HEADER and oid in (VARCHAR, BPCHAR):
        return f"{name}({typmod - HEADER})"
    if typmod >= HEADER and oid == NUMERIC:
        return "{}({},{})".format(name, *numeric_digits(typmod))
    return name
