"""The system functions. DuckDB calls them with their arguments as strings and casts the results."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from functools import partial
from typing import Any, NamedTuple, TypeVar

import crescando
from crescando.sql.postgres import tokens
from crescando_postgres.catalog import builtin
from crescando_postgres.catalog.builtin import NAMESPACES, quote_ident
from crescando_postgres.catalog.context import Context, Scope
from crescando_postgres.catalog.snapshot import Snapshot
from crescando_postgres.errors import PgError

SERIES_MAX = 100_000
"""The maximum number of values of ``generate_series`` outside ``FROM``."""

_MISSING = {
    "regclass": ("42P01", "relation"),
    "regnamespace": ("3F000", "schema"),
    "regproc": ("42883", "function"),
}

_F = TypeVar("_F", bound=Callable[..., Any])


class Function(NamedTuple):
    """A function and the names of its types. The arguments after the first `n_required` are optional."""

    body: Callable[..., Any]
    result: str
    arguments: tuple[str, ...]
    n_required: int
    is_strict: bool
    is_volatile: bool
    reads_schemas: bool


_NO_TABLES = Snapshot({})

FUNCTIONS: dict[str, Function] = {}
"""By name. Names with a space are for the rewriter; a query cannot call them."""


def session_value(context: Context, name: str, arguments: Sequence[Any]) -> Any:
    """Evaluate a function that reads only the session, such as ``current_user``."""
    return FUNCTIONS[name].body(Scope(context, _NO_TABLES), *arguments)


def _function(
    names: str, signature: str, *, strict: bool = True, volatile: bool = False, schemas: bool = False
) -> Callable[[_F], _F]:
    """Register a function under comma-separated names. In the signature, ``?`` marks an optional argument."""

    def register(body: _F) -> _F:
        *arguments, _, result = signature.split()
        kinds = tuple(each.rstrip("?") for each in arguments)
        required = sum(each[-1] != "?" for each in arguments)
        for name in names.split(","):
            FUNCTIONS[name.strip()] = Function(body, result, kinds, required, strict, volatile, schemas)
        return body

    return register


def call(scope: Scope, name: str, arguments: Sequence[str | None]) -> str | None:
    """Evaluate a function. An array is returned as JSON."""
    function = FUNCTIONS[name]
    if function.is_strict and None in arguments:
        return None
    result = function.body(scope, *map(partial(_parsed, scope), function.arguments, arguments))
    return None if result is None else json.dumps(result) if isinstance(result, list) else str(result)


def _parsed(scope: Scope, kind: str, value: str | None) -> Any:
    if value is None or kind == "text":
        return value
    if kind in builtin.OID_ALIASES:
        return oid_of(scope, value, kind)
    if kind == "bool":
        return value.lower() in ("t", "true", "on", "yes", "1")
    try:
        return float(value) if kind == "float8" else int(value)
    except ValueError:
        spelling = builtin.format_type(builtin.TYPES[kind].oid)
        raise PgError("22P02", f'invalid input syntax for type {spelling}: "{value[:100]}"') from None


def find_oid(scope: Scope, name: str, kind: str) -> int | None:
    """Return the OID of the object that a possibly qualified SQL name denotes, or None."""
    if kind == "regtype":
        plain = re.sub(r"\([\d, ]*\)|^pg_catalog\.", "", name.strip().lower())
        found = builtin.type_named(" ".join(plain.split()).replace(" [", "["))
        return found.oid if found else None
    parts = tokens(name)
    is_name = all(x.kind in ("word", "quoted") for x in parts[::2]) and all(
        x.value == "." for x in parts[1::2]
    )
    if not is_name or len(parts) % 2 == 0:
        raise PgError("42602", "invalid name syntax")
    *qualifiers, last = (each.value for each in parts[::2])
    if kind != "regclass":
        return scope.names(kind).get(last)
    keys = ((NAMESPACES.get(each, 0), last) for each in qualifiers[-1:] or ("pg_catalog", "public"))
    return next(filter(None, map(scope.snapshot.oids.get, keys)), None)


def oid_of(scope: Scope, name: str, kind: str) -> int:
    """Convert a name or a number to a value of an OID alias type."""
    if (oid := int(name) if name.isdecimal() else find_oid(scope, name, kind)) is None:
        code, noun = _MISSING.get(kind, ("42704", kind.removeprefix("reg")))
        raise PgError(code, f'{noun} "{name[:200]}" does not exist')
    return oid


def name_of(scope: Scope, oid: int, kind: str) -> str:
    """Return how a value of an OID alias type is printed."""
    if kind == "regtype" and oid in builtin.TYPES_BY_OID:
        return builtin.format_type(oid)
    if kind == "regclass" and (row := scope.snapshot.relations.get(oid)):
        is_hidden: bool = row["relnamespace"] == NAMESPACES["information_schema"]
        return "information_schema." * is_hidden + quote_ident(row["relname"])
    names = {} if kind in ("regclass", "regtype") else scope.names(kind)
    return next((quote_ident(x) for x, y in names.items() if y == oid), str(oid or "-"))


for _kind in builtin.OID_ALIASES:
    _alias = partial(_function, schemas=_kind == "regclass")
    _alias(f"{_kind} in", f"text -> {_kind}")(partial(oid_of, kind=_kind))
    _alias(f"{_kind} out", "oid -> text")(partial(name_of, kind=_kind))
    _alias(f"to_{_kind}", f"text -> {_kind}")(partial(find_oid, kind=_kind))


def _constant(names: str, signature: str, value: object) -> None:
    _function(names, signature)(lambda *_: value)


_constant("current_database, current_catalog", "-> name", builtin.DATABASE)
_constant("current_schema", "-> name", "public")
_constant("pg_client_encoding, getdatabaseencoding", "-> name", "UTF8")
_constant("pg_is_in_recovery", "-> bool", False)
_constant("pg_my_temp_schema", "-> oid", 0)
_constant("pg_is_other_temp_schema, pg_relation_is_publishable", "oid -> bool", False)
_constant("pg_advisory_unlock_all", "-> void", "")  # Pools call it on release; no such lock can be held.
_constant("pg_tablespace_location", "oid -> text", "")
_constant(
    """pg_type_is_visible, pg_function_is_visible, pg_collation_is_visible, pg_opclass_is_visible,
    pg_operator_is_visible, pg_statistics_obj_is_visible""",
    "oid -> bool",
    True,
)
# A store has no comments, functions, triggers, rules or partitioned tables, and no files per relation.
_constant("obj_description, shobj_description, col_description", "oid text? -> text", None)
_constant(
    """pg_get_triggerdef, pg_get_ruledef, pg_get_partkeydef, pg_get_partition_constraintdef,
    pg_get_statisticsobjdef, pg_get_statisticsobjdef_columns, pg_get_functiondef, pg_get_function_result,
    pg_get_function_arguments, pg_get_function_identity_arguments, pg_get_function_sqlbody""",
    "oid bool? -> text",
    None,
)
_constant(
    """pg_table_size, pg_relation_size, pg_total_relation_size, pg_indexes_size, pg_database_size,
    pg_tablespace_size""",
    "text text? -> int8",
    None,
)

_function("current_user, session_user, current_role, user", "-> name")(lambda scope: scope.context.user)
_function("pg_backend_pid", "-> int4")(lambda scope: scope.context.pid)
_function("current_schemas", "bool -> _name")(lambda _, implicit: ["pg_catalog"] * implicit + ["public"])
_function("pg_encoding_to_char", "int4 -> name")(lambda _, code: "UTF8" if code == 6 else "")
_function("pg_char_to_encoding", "text -> int4")(
    lambda _, name: 6 if name.upper() in ("UTF8", "UTF-8") else -1
)
_function("quote_ident", "text -> text")(lambda _, name: quote_ident(name))
_function("now, current_timestamp, statement_timestamp, clock_timestamp", "-> timestamptz")(
    lambda _: datetime.now(UTC).replace(tzinfo=None)
)


@_function("version", "-> text")
def _version(scope: Scope) -> str:
    number = (_current_setting(scope, "server_version") or "").split()[0]
    return f"PostgreSQL {number} (crescando {crescando.__version__})"


@_function("current_setting", "text bool? -> text", volatile=True)
def _current_setting(scope: Scope, name: str, missing_ok: bool = False) -> str | None:
    value = next((y for x, y in reversed(scope.settings.items()) if x.lower() == name.lower()), None)
    if value is None and not missing_ok:
        raise PgError("42704", f'unrecognized configuration parameter "{name[:200]}"')
    return value


@_function("set_config", "text text bool -> text", strict=False, volatile=True)
def _set_config(scope: Scope, name: str | None, value: str | None, is_local: bool | None) -> str:
    if name is None:
        raise PgError("22004", "SET requires parameter name")
    scope.assignments.append((name, value, bool(is_local)))
    if value is not None:
        scope.settings[next((x for x in scope.settings if x.lower() == name.lower()), name)] = value
    return value or ""


@_function("pg_sleep", "float8 -> void", volatile=True)
def _sleep(scope: Scope, seconds: float) -> str:
    scope.sleep_s += max(0.0, seconds)  # The event loop waits, so that no thread is occupied.
    return ""


@_function("format_type", "oid int4 -> text", strict=False)
def _format_type(_: Scope, oid: int | None, modifier: int | None) -> str | None:
    return None if oid is None else builtin.format_type(oid, modifier)


@_function("pg_get_userbyid", "oid -> name")
def _user(scope: Scope, oid: int) -> str:
    return next((x for x, y in scope.roles.items() if y == oid), f"unknown (OID={oid})")


@_function("pg_table_is_visible", "oid -> bool", schemas=True)
def _is_visible(scope: Scope, oid: int) -> bool | None:
    row = scope.snapshot.relations.get(oid)
    return row["relnamespace"] != NAMESPACES["information_schema"] if row else None


@_function("pg_get_expr", "text oid bool? -> text")
def _expression(_: Scope, sql: str, relation: int, is_pretty: bool = False) -> str:
    return sql  # The catalog stores expressions as SQL.


@_function("pg_get_constraintdef", "oid bool? -> text", schemas=True)
@_function("pg_get_viewdef", "regclass bool? -> text", schemas=True)
def _definition(scope: Scope, oid: int, is_pretty: bool = False) -> str | None:
    forms = scope.snapshot.definitions.get(oid)
    return forms[is_pretty] if forms else None


@_function("pg_get_indexdef", "oid int4? bool? -> text", schemas=True)
def _index_definition(scope: Scope, oid: int, position: int = 0, is_pretty: bool = False) -> str | None:
    if (keys := scope.snapshot.index_keys.get(oid)) is None:
        return None
    return "".join(keys[position - 1 : position]) if position else _definition(scope, oid, is_pretty)


@_function("pg_get_serial_sequence", "text text -> text", schemas=True)
def _serial_sequence(scope: Scope, table: str, column: str) -> str | None:
    row = scope.snapshot.sequences.get((oid_of(scope, table, "regclass"), column))
    return f"public.{name_of(scope, row['seqrelid'], 'regclass')}" if row else None


@_function(
    """has_table_privilege, has_column_privilege, has_any_column_privilege, has_schema_privilege,
    has_database_privilege, has_sequence_privilege, has_function_privilege, has_type_privilege,
    has_tablespace_privilege, pg_has_role""",
    "text text text? text? -> bool",
)
def _has_privilege(scope: Scope, *arguments: str) -> bool:
    wanted = {each.strip().lower() for each in arguments[-1].split(",")}
    is_owner = not scope.context.is_read_only or (len(arguments) > 2 and arguments[0] == builtin.OWNER)
    return is_owner or bool(wanted & {"select", "usage", "connect", "execute"})


@_function("pg_size_pretty", "int8 -> text")
def _size(_: Scope, size: int) -> str:
    units = ("bytes", "kB", "MB", "GB", "TB", "PB")
    power = next((n for n in range(5) if abs(size) < 10_240 << 10 * n), 5)
    return f"{(size + (1 << 10 * power) // 2) >> 10 * power} {units[power]}"


@_function("quote_literal", "text -> text")
def _literal(_: Scope, value: str) -> str:
    return "E" * ("\\" in value) + "'" + value.replace("'", "''").replace("\\", "\\\\") + "'"


@_function("format", "text " + "text? " * 16 + "-> text", strict=False)
def _format(scope: Scope, template: str | None, *values: str | None) -> str | None:
    remaining = list(reversed(values))

    def replace(found: re.Match[str]) -> str:
        if found[1] == "%":
            return "%"
        if found[1] not in ("s", "I", "L") or not remaining:
            raise PgError(
                "22023", "format() needs one argument for each %s, %I or %L, and supports no others"
            )
        if (value := remaining.pop()) is None:
            if found[1] == "I":
                raise PgError("22004", "null values cannot be formatted as an SQL identifier")
            return "NULL" if found[1] == "L" else ""
        return value if found[1] == "s" else quote_ident(value) if found[1] == "I" else _literal(scope, value)

    return template and re.sub("(?s)%(.?)", replace, template)


@_function("series values", "int8 int8 int8? -> _int8")
def _series(_: Scope, first: int, last: int, step: int = 1) -> list[int]:
    if not step:
        raise PgError("22023", "step size cannot equal zero")
    if (last - first) // step >= SERIES_MAX:
        raise PgError(
            "54000", f"generate_series can return at most {SERIES_MAX:,} values here; use it in FROM"
        )
    return list(range(first, last + (1 if step > 0 else -1), step))


@_function("array out", "text -> text")
def _array_out(_: Scope, encoded: str) -> str:
    def element(value: object) -> str:
        if value is None or isinstance(value, bool):
            return {None: "NULL", True: "t", False: "f"}[value]
        if re.search(r'(?i)^$|^null$|[\s,{}"\\]', str(value)):
            return '"' + re.sub(r'(["\\])', r"\\\1", str(value)) + '"'
        return str(value)

    return "{" + ",".join(map(element, json.loads(encoded))) + "}"
