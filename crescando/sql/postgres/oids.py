"""The object identifiers, names and sizes of PostgreSQL's built-in types."""

from crescando.catalog import datatypes, user_types
from crescando.catalog.datatypes import POSTGRES
from crescando.catalog.datatypes.registry import PostgresType

BOOL, BYTEA, CHAR, NAME, INT8, INT2, INT2VECTOR, INT4, REGPROC, TEXT, OID = range(16, 27)
XID, OIDVECTOR, JSON, PG_NODE_TREE = 28, 30, 114, 194
FLOAT4, FLOAT8, UNKNOWN, ACLITEM, BPCHAR, VARCHAR = 700, 701, 705, 1033, 1042, 1043
DATE, TIME, TIMESTAMP, TIMESTAMPTZ, INTERVAL, NUMERIC = 1082, 1083, 1114, 1184, 1186, 1700
REGCLASS, REGTYPE, VOID, UUID, JSONB, REGNAMESPACE, REGROLE = 2205, 2206, 2278, 2950, 3802, 4089, 4096
REGPROCEDURE = 2202

HEADER = 4
"""What PostgreSQL adds to a length or a precision to make a type modifier."""

DESCRIBED = {
    each.postgres[0].oid: kind for kind, each in datatypes.TYPES.items() if each.parse and not each.element
}
"""The types whose descriptor supplies their input and output, unless PostgreSQL has functions of its own."""

_WITHOUT_COLUMNS = (
    PostgresType("oid", OID, 1028, 4, "number", "oid"),
    PostgresType("regproc", REGPROC, 1008, 4, "number", "regproc"),
    PostgresType("regprocedure", REGPROCEDURE, 2207, 4, "number", "regprocedure"),
    PostgresType("regclass", REGCLASS, 2210, 4, "number", "regclass"),
    PostgresType("regtype", REGTYPE, 2211, 4, "number", "regtype"),
    PostgresType("regnamespace", REGNAMESPACE, 4090, 4, "number", "regnamespace"),
    PostgresType("regrole", REGROLE, 4097, 4, "number", "regrole"),
    PostgresType("char", CHAR, 1002, 1, "string", '"char"'),
    PostgresType("name", NAME, 1003, 64, "string", "name"),
    PostgresType("int2vector", INT2VECTOR, 1006, -1, "array", "int2vector"),
    PostgresType("oidvector", OIDVECTOR, 1013, -1, "array", "oidvector"),
    PostgresType("xid", XID, 1011, 4, "", "xid"),
    PostgresType("pg_node_tree", PG_NODE_TREE, 0, -1, "", "pg_node_tree"),
    PostgresType("unknown", UNKNOWN, 0, -2, "", "unknown"),
    PostgresType("aclitem", ACLITEM, 1034, 12, "", "aclitem"),
    PostgresType("void", VOID, 0, 4, "", "void"),
)
"""The types that no column can have. Those without a category are only listed in the catalog."""

TYPES = {each.oid: each for each in (*_WITHOUT_COLUMNS, *POSTGRES.values())}
"""The types that are not arrays."""

ELEMENTS = {kind.array_oid: oid for oid, kind in TYPES.items() if kind.array_oid}
"""The element type of each array type."""

ALIASES = (REGPROC, REGPROCEDURE, REGCLASS, REGTYPE, REGNAMESPACE, REGROLE)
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


def built_in(oid: int) -> int:
    """Return the built-in type with the same input and output: a string, or an array of them, for an enum."""
    return oid if oid not in user_types.OIDS else TYPES[TEXT].array_oid if oid & 1 else TEXT


def numeric_typmod(precision: int, scale: int) -> int:
    """Return the type modifier of ``numeric(precision, scale)``."""
    return (precision << 16 | scale) + HEADER


def numeric_digits(typmod: int) -> tuple[int, int]:
    """Return the precision and the scale in a type modifier of ``numeric``."""
    return divmod(typmod - HEADER, 1 << 16)


def type_name(oid: int, typmod: int = -1) -> str:
    """Return the name of a type in SQL, as ``format_type`` does."""
    if (oid := built_in(oid)) in ELEMENTS:
        return type_name(ELEMENTS[oid], typmod) + "[]"
    name = TYPES[oid].title if oid in TYPES else f"with OID {oid}"
    if typmod >= HEADER and oid in (VARCHAR, BPCHAR):
        return f"{name}({typmod - HEADER})"
    if typmod >= HEADER and oid == NUMERIC:
        return "{}({},{})".format(name, *numeric_digits(typmod))
    return name
