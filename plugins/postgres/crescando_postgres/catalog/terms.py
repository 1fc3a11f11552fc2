"""Builds DuckDB expressions for PostgreSQL's literals, casts and function calls."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime

from crescando_postgres.catalog.builtin import OID_ALIASES, TYPES, TYPES_BY_OID, parse_array
from crescando_postgres.catalog.functions import FUNCTIONS
from crescando_postgres.errors import PgError

SQL_MAX = 1_000_000
"""The maximum number of characters of a catalog query, before and after rewriting."""

CALL, CALL_VOLATILE = "system_function", "volatile_system_function"

NATIVE = frozenset(
    """abs array_agg array_append array_prepend ascii avg bit_and bit_or bool_and bool_or ceil chr coalesce
    concat concat_ws count dense_rank extract first_value floor greatest lag last_value lead least left lower
    ltrim max md5 min mod nullif position rank regexp_replace replace right round row row_number rtrim
    split_part starts_with string_agg string_to_array strpos substr substring sum to_json translate trim
    upper""".split()  # noqa: SIM905
)
"""DuckDB's functions that a query may call. None of them reaches its state."""

RENAMED = {
    "json_build_object": "json_object",
    "jsonb_build_object": "json_object",
    "json_build_array": "json_array",
    "array_cat": "list_concat",
    "btrim": "trim",
    "every": "bool_and",
}

# The subscripts of int2vector and oidvector start at 0.
_LOWER = "(CASE WHEN typeof({0}) IN ('USMALLINT[]', 'UBIGINT[]') THEN 0 ELSE 1 END)"
_IF_ANY = "CAST(CASE WHEN len({0}) > 0 AND {1} = 1 THEN %s END AS INTEGER)"
SUBSCRIPT = f"list_extract({{0}}, greatest({{1}} + 1 - {_LOWER}, 0))"
TEMPLATES = {
    ("array_length", 2): _IF_ANY % "len({0})",
    ("array_lower", 2): _IF_ANY % _LOWER,
    ("array_upper", 2): _IF_ANY % f"len({{0}}) - 1 + {_LOWER}",
    ("array_position", 2): f"(list_position({{0}}, {{1}}) - 1 + {_LOWER})",
    ("array_remove", 2): "list_filter({0}, lambda _x: _x IS DISTINCT FROM {1})",
    ("array_to_string", 2): "array_to_string(CAST({0} AS VARCHAR[]), {1})",
    ("cardinality", 1): "CAST(len({0}) AS INTEGER)",
    ("char_length", 1): "CAST(length({0}) AS INTEGER)",
    ("length", 1): "CAST(length({0}) AS INTEGER)",
    ("json_agg", 1): "to_json(array_agg({0}))",
}
SETS = {
    ("unnest", 1): "{0}",
    ("generate_subscripts", 2): f"CAST(range({_LOWER}, len({{0}}) + {_LOWER}) AS INTEGER[])",
    ("_pg_expandarray", 1): "list_transform({0}, lambda _x, _n: struct_pack(x := _x, n := _n::INTEGER))",
    ("pg_partition_ancestors", 1): f"CAST([] AS {TYPES['regclass'].engine}[])",
    ("pg_options_to_table", 1): "list_transform({0}, lambda _x: struct_pack(option_name := "
    "split_part(_x, '=', 1), option_value := substr(_x, strpos(_x, '=') + 1)))",
}
"""The set-returning functions, as lists."""


@dataclass(slots=True)
class Term:
    """An operand, keyword or operator.

    Attributes
    ----------
    sql : str
    role : str
        "syntax" for a keyword or operator, "name" for an unqualified name, "column" for a qualified one or
        a star, and otherwise "value".
    name : str
        The name that PostgreSQL gives it as an output column.
    type : str
        The name of its type, where that is evident.
    string : str or None
        The content of a string literal.
    parameter : int
        The number of a parameter.
    items : sequence of Term
        The elements of ``ARRAY[...]`` or of a parenthesized list.
    """

    sql: str
    role: str = "value"
    name: str = "?column?"
    type: str = ""
    string: str | None = None
    parameter: int = 0
    items: Sequence[Term] = ()

    def __post_init__(self) -> None:
        check_length(self.sql)


def check_length(sql: str) -> None:
    """Refuse a query that is too long."""
    if len(sql) > SQL_MAX:
        raise PgError("54000", f"a catalog query can have at most {SQL_MAX:,} characters; simplify it")


def literal(value: object) -> str:
    """Return a Python value as a literal. A string stays untyped, so that its context determines its type."""
    if value is None:
        return "NULL"
    if isinstance(value, (list, tuple)):
        return f"[{', '.join(map(literal, value))}]"
    if isinstance(value, bytes):
        return f"unhex('{value.hex()}')"
    if isinstance(value, datetime) and value.tzinfo:
        value = value.astimezone(UTC).replace(tzinfo=None)
    if "\0" in (string := str(value)):
        raise PgError("22021", 'invalid byte sequence for encoding "UTF8": 0x00')
    return "'" + string.replace("'", "''") + "'"


def system_call(name: str, arguments: Sequence[Term]) -> Term:
    """Return a call of one of `FUNCTIONS`."""
    function = FUNCTIONS[name]
    strings = (
        f"CAST({(printable(each) if kind == 'text' else each).sql} AS VARCHAR)"
        for each, kind in zip(arguments, function.arguments, strict=False)
    )
    sql = f"{CALL_VOLATILE if function.is_volatile else CALL}('{name}', [{', '.join(strings)}])"
    sql = f"CAST({sql} AS JSON)" if function.result[0] == "_" else sql
    return Term(f"CAST({sql} AS {TYPES[function.result].engine})", name=name, type=function.result)


def printable(term: Term) -> Term:
    """Return an OID alias as its name, and any other term unchanged."""
    return system_call(f"{term.type} out", [term]) if term.type in OID_ALIASES else term


def cast(term: Term, target: str, modifiers: str = "") -> Term:
    """Return a cast to the type named `target`. `modifiers` is empty or such as ``(9,2)``."""
    kind, sql = TYPES[target], term.sql
    if not kind.engine:
        raise PgError("0A000", f"type {target} is not supported in catalog queries")
    if target in OID_ALIASES and term.type not in ("oid", *OID_ALIASES):
        sql = system_call(f"{target} in", [term]).sql
    elif target == "char":
        sql = f"left(CAST({sql} AS VARCHAR), 1)"
    elif target[0] == "_" and term.string is not None:
        elements = (Term(literal(each)) for each in parse_array(term.string))
        sql = f"[{', '.join(cast(each, TYPES_BY_OID[kind.element].name).sql for each in elements)}]"
    elif kind.category == "S":
        sql = printable(term).sql
        if term.type.endswith("vector"):
            sql = f"array_to_string({sql}, ' ')"
        elif term.type.startswith("_"):
            sql = system_call("array out", [Term(f"to_json({sql})")]).sql
        if modifiers:
            sql = f"left(CAST({sql} AS VARCHAR), {modifiers})"
    engine = kind.engine
    if target == "numeric" and (modifiers or term.type in ("int2", "int4", "int8", "oid")):
        engine = f"DECIMAL{modifiers or '(20,0)'}"
    return Term(
        f"CAST({sql} AS {engine})", name=target if term.name == "?column?" else term.name, type=target
    )
