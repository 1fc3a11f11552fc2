"""The system functions. Each receives the `Session` before its arguments."""

from __future__ import annotations

from datetime import UTC, datetime
from functools import partial
from itertools import product
from typing import Any

import crescando
from crescando.sql.postgres import oids
from crescando.sql.postgres.system import Functions
from crescando_postgres.advisory import AdvisoryLocks, Request
from crescando_postgres.catalog import builtin
from crescando_postgres.catalog.builtin import NAMESPACES
from crescando_postgres.catalog.hashing import lookup3
from crescando_postgres.catalog.overloads import overload_rows
from crescando_postgres.catalog.session import Session
from crescando_postgres.errors import PgError

FUNCTIONS = Functions(take_session=True)
_function = FUNCTIONS.define

for _kind in (oids.TYPES[each].name for each in oids.ALIASES):
    FUNCTIONS.add(
        f"to_{_kind}", f"text -> {_kind}", partial(Session.find_oid, kind=_kind), reads_schemas=True
    )


def _constant(names: str, signature: str, value: object) -> None:
    FUNCTIONS.add(names, signature, lambda *_: value)


_constant("current_database, current_catalog", "-> name", builtin.DATABASE)
_constant("current_schema", "-> name", "public")
_constant("pg_client_encoding, getdatabaseencoding", "-> name", "UTF8")
_constant("pg_is_in_recovery", "-> bool", False)
_constant("pg_my_temp_schema", "-> oid", 0)
_constant("pg_is_other_temp_schema, pg_relation_is_publishable", "oid -> bool", False)
_constant("pg_tablespace_location", "oid -> text", "")
_constant(
    """pg_type_is_visible, pg_function_is_visible, pg_collation_is_visible, pg_opclass_is_visible,
    pg_operator_is_visible, pg_statistics_obj_is_visible""",
    "oid -> bool",
    True,
)
# A store has no comments, user functions, triggers, rules or partitioned tables, and no files per relation.
_constant("obj_description, shobj_description, col_description", "oid text? -> text", None)
_constant(
    """pg_get_triggerdef, pg_get_ruledef, pg_get_partkeydef, pg_get_partition_constraintdef,
    pg_get_statisticsobjdef, pg_get_statisticsobjdef_columns, pg_get_functiondef, pg_get_function_sqlbody""",
    "oid bool? -> text",
    None,
)
_constant(
    """pg_table_size, pg_relation_size, pg_total_relation_size, pg_indexes_size, pg_database_size,
    pg_tablespace_size""",
    "text text? -> int8",
    None,
)

FUNCTIONS.add("current_user, session_user, current_role, user", "-> name", lambda session: session.user)
FUNCTIONS.add("pg_backend_pid", "-> int4", lambda session: session.pid)
FUNCTIONS.add("current_schemas", "bool -> _name", lambda _, every: ["pg_catalog"] * every + ["public"])
FUNCTIONS.add("pg_encoding_to_char", "int4 -> name", lambda _, code: "UTF8" if code == 6 else "")
FUNCTIONS.add("pg_char_to_encoding", "text -> int4", lambda _, x: 6 if x.upper() in ("UTF8", "UTF-8") else -1)
FUNCTIONS.add("clock_timestamp", "-> timestamptz", lambda _: datetime.now(UTC))
FUNCTIONS.add("pg_partition_ancestors.relid", "regclass -> _regclass", lambda *_: [])


def _option_parts(part: int, _: Session, options: list[str | None]) -> list[str]:
    return [(each or "").partition("=")[part] for each in options]


FUNCTIONS.add("pg_options_to_table.option_name", "_text -> _text", partial(_option_parts, 0))
FUNCTIONS.add("pg_options_to_table.option_value", "_text -> _text", partial(_option_parts, 2))


@_function("version", "-> text")
def _version(session: Session) -> str:
    number = (_current_setting(session, "server_version") or "").split()[0]
    return f"PostgreSQL {number} (crescando {crescando.__version__})"


@_function("current_setting", "text bool? -> text")
def _current_setting(session: Session, name: str, missing_ok: bool = False) -> str | None:
    value = next((y for x, y in reversed(session.settings.items()) if x.lower() == name.lower()), None)
    if value is None and not missing_ok:
        raise PgError("42704", f'unrecognized configuration parameter "{name[:200]}"')
    return value


@_function("set_config", "text text bool -> text", is_strict=False, is_volatile=True)
def _set_config(session: Session, name: str | None, value: str | None, is_local: bool | None) -> str:
    if name is None:
        raise PgError("22004", "SET requires parameter name")
    session.assignments.append((name, value, bool(is_local)))
    if value is not None:
        session.settings[next((x for x in session.settings if x.lower() == name.lower()), name)] = value
    return value or ""


@_function("pg_sleep", "float8 -> text", is_volatile=True)
def _sleep(session: Session, seconds: float) -> str:
    session.sleep_s += max(0.0, seconds)  # The event loop waits, so that no thread is occupied.
    return ""


def _request(keys: tuple[int, ...], is_shared: bool, is_transactional: bool) -> Request:
    if len(keys) > 1 and not all(-(1 << 31) <= each < 1 << 31 for each in keys):
        raise PgError("42883", "an advisory lock has one bigint key or two integer keys")
    return Request(keys, is_shared, is_transactional)


def _lock(is_shared: bool, is_transactional: bool, session: Session, *keys: int) -> str:
    """Wait after the query, so that a waiter occupies no thread."""
    session.waits.append(partial(session.locks.acquire, _request(keys, is_shared, is_transactional)))
    return ""


def _lock_now(method: Any, is_shared: bool, is_transactional: bool, session: Session, *keys: int) -> Any:
    if session.waits:
        message = "a statement cannot try or release an advisory lock after it has asked to wait for one"
        raise PgError("0A000", message, hint="Use separate statements.")
    return session.locks.call(method(session.locks, _request(keys, is_shared, is_transactional)))


for _mode, _scope in product(("", "_shared"), ("", "_xact")):
    _flags = bool(_mode), bool(_scope)
    _bodies = {
        f"pg_advisory{_scope}_lock": ("text", partial(_lock, *_flags)),
        f"pg_try_advisory{_scope}_lock": ("bool", partial(_lock_now, AdvisoryLocks.try_acquire, *_flags)),
        "pg_advisory_unlock": ("bool", partial(_lock_now, AdvisoryLocks.release, bool(_mode), False)),
    }
    for _name, (_result, _body) in _bodies.items():
        FUNCTIONS.add(_name + _mode, f"int8 int4? -> {_result}", _body, is_volatile=True)


@_function("pg_advisory_unlock_all", "-> text")  # Not volatile, which is faster; pools call it all the time.
def _unlock_all(session: Session) -> str:
    session.waits.append(session.locks.release_all)
    return ""


@_function("hashtext", "text -> int4")
def _hash_text(_: Session, value: str) -> int:
    return lookup3(value.encode())


@_function("format_type", "oid int4 -> text", is_strict=False, reads_schemas=True)
def _format_type(session: Session, oid: int | None, modifier: int | None) -> str | None:
    return None if oid is None else builtin.format_type(oid, modifier, session.snapshot.types)


@_function("pg_get_function_result", "oid -> text")
def _result_type(_: Session, oid: int) -> str | None:
    rows = (each for each in overload_rows()["pg_proc"] if each["oid"] == oid)
    return next((builtin.format_type(each["prorettype"]) for each in rows), None)


@_function("pg_get_function_arguments, pg_get_function_identity_arguments", "oid -> text")
def _argument_types(_: Session, oid: int) -> str | None:
    rows = (each for each in overload_rows()["pg_proc"] if each["oid"] == oid)
    return next((", ".join(map(builtin.format_type, each["proargtypes"])) for each in rows), None)


@_function("pg_get_userbyid", "oid -> name")
def _user(session: Session, oid: int) -> str:
    return next((x for x, y in session.roles.items() if y == oid), f"unknown (OID={oid})")


@_function("pg_table_is_visible", "oid -> bool", reads_schemas=True)
def _is_visible(session: Session, oid: int) -> bool | None:
    row = session.snapshot.relations.get(oid)
    return row["relnamespace"] != NAMESPACES["information_schema"] if row else None


@_function("pg_get_expr", "text oid bool? -> text")
def _expression(_: Session, sql: str, relation: int, is_pretty: bool = False) -> str:
    return sql  # The catalog stores expressions as SQL.


@_function("pg_get_constraintdef", "oid bool? -> text", reads_schemas=True)
@_function("pg_get_viewdef", "regclass bool? -> text", reads_schemas=True)
def _definition(session: Session, oid: int, is_pretty: bool = False) -> str | None:
    forms = session.snapshot.definitions.get(oid)
    return forms[is_pretty] if forms else None


@_function("pg_get_indexdef", "oid int4? bool? -> text", reads_schemas=True)
def _index_definition(session: Session, oid: int, position: int = 0, is_pretty: bool = False) -> str | None:
    if (keys := session.snapshot.index_keys.get(oid)) is None:
        return None
    return "".join(keys[position - 1 : position]) if position else _definition(session, oid, is_pretty)


@_function("pg_get_serial_sequence", "text text -> text", reads_schemas=True)
def _serial_sequence(session: Session, table: str, column: str) -> str | None:
    row = session.snapshot.sequences.get((session.oid_of(table, "regclass"), column))
    return f"public.{session.name_of(row['seqrelid'], 'regclass')}" if row else None


@_function(
    """has_table_privilege, has_column_privilege, has_any_column_privilege, has_schema_privilege,
    has_database_privilege, has_sequence_privilege, has_function_privilege, has_type_privilege,
    has_tablespace_privilege, pg_has_role""",
    "text text text? text? -> bool",
)
def _has_privilege(session: Session, *arguments: str) -> bool:
    wanted = {each.strip().lower() for each in arguments[-1].split(",")}
    is_owner = not session.is_read_only or (len(arguments) > 2 and arguments[0] == builtin.OWNER)
    return is_owner or bool(wanted & {"select", "usage", "connect", "execute"})


@_function("pg_size_pretty", "int8 -> text")
def _size(_: Session, size: int) -> str:
    units = ("bytes", "kB", "MB", "GB", "TB", "PB")
    power = next((n for n in range(5) if abs(size) < 10_240 << 10 * n), 5)
    return f"{(size + (1 << 10 * power) // 2) >> 10 * power} {units[power]}"


_PRIVILEGES = {
    **dict.fromkeys("FS", ("", "U")),
    **dict.fromkeys("lT", ("U", "U")),
    "c": ("", ""),
    "d": ("Tc", "CTc"),
    "f": ("X", "X"),
    "L": ("", "rw"),
    "n": ("", "UC"),
    "p": ("", "sA"),
    "r": ("", "arwdDxt"),
    "s": ("", "rwU"),
    "t": ("", "C"),
}
"""The default privileges of PUBLIC and of the owner, by kind of object."""


@_function("acldefault", "char oid -> _text")
def _default_privileges(session: Session, kind: str, owner: int) -> list[str]:
    if kind not in _PRIVILEGES:
        raise PgError("22023", f"unrecognized object type abbreviation: {kind}")
    name = session.name_of(owner, "regrole")
    return [f"{x}={y}/{name}" for x, y in zip(("", name), _PRIVILEGES[kind], strict=True) if y]
