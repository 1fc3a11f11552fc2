"""The system functions that concern the session and the server."""

from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial
from itertools import product
from typing import Any

from crescando.catalog.names import DATABASE
from crescando.catalog.source_refusals import require_unset
from crescando.compute.functions.hashes import lookup3
from crescando.sql.postgres.settings import version_string
from crescando.sql.reader_values import current_schemas
from crescando_postgres.advisory import AdvisoryLocks, Request
from crescando_postgres.catalog import builtin
from crescando_postgres.catalog.overloads import FUNCTIONS
from crescando_postgres.catalog.session import Session
from crescando_postgres.errors import PgError

_function = FUNCTIONS.define


def _constant(names: str, signature: str, value: object) -> None:
    FUNCTIONS.add(names, signature, lambda *_: value)


_constant("pg_client_encoding, getdatabaseencoding", "-> name", "UTF8")
_constant("pg_is_in_recovery", "-> bool", False)
_constant("pg_tablespace_size", "text -> int8", None)
_constant("pg_relation_is_publishable", "oid -> bool", False)
_constant("pg_tablespace_location", "oid -> text", "")
_constant(
    """pg_function_is_visible, pg_collation_is_visible, pg_opclass_is_visible, pg_opfamily_is_visible,
    pg_operator_is_visible, pg_statistics_obj_is_visible, pg_conversion_is_visible,
    pg_ts_config_is_visible, pg_ts_dict_is_visible, pg_ts_parser_is_visible, pg_ts_template_is_visible""",
    "oid -> bool",
    True,
)
# A store has no user functions, triggers or partitioned tables, and does not count accesses.
_constant(
    """pg_get_triggerdef, pg_get_partkeydef, pg_get_partition_constraintdef,
    pg_get_statisticsobjdef, pg_get_statisticsobjdef_columns, pg_get_functiondef, pg_get_function_sqlbody""",
    "oid bool? -> text",
    None,
)
_constant(
    """pg_stat_get_numscans, pg_stat_get_tuples_returned, pg_stat_get_tuples_fetched, pg_stat_get_dead_tuples,
    pg_stat_get_tuples_inserted, pg_stat_get_tuples_updated, pg_stat_get_tuples_deleted,
    pg_stat_get_blocks_fetched, pg_stat_get_blocks_hit""",
    "oid -> int8",
    None,
)

FUNCTIONS.add("current_user, current_role, user", "-> name", lambda session: session.path.user)
FUNCTIONS.add("session_user", "-> name", lambda session: session.user)
FUNCTIONS.add("pg_backend_pid", "-> int4", lambda session: session.pid)
FUNCTIONS.add(
    "current_database, current_catalog",
    "-> name",
    lambda session: session.path.alias or session.path.database,
)
FUNCTIONS.add("pg_encoding_to_char", "int4 -> name", lambda _, code: "UTF8" if code == builtin.UTF8 else "")
FUNCTIONS.add(
    "pg_char_to_encoding", "text -> int4", lambda _, x: builtin.UTF8 if x.upper() in ("UTF8", "UTF-8") else -1
)
FUNCTIONS.add("clock_timestamp", "-> timestamptz", lambda _: datetime.now(UTC))
FUNCTIONS.add("pg_partition_ancestors.relid", "regclass -> _regclass", lambda *_: [])


def _option_parts(part: int, _: Session, options: list[str | None]) -> list[str]:
    return [(each or "").partition("=")[part] for each in options]


FUNCTIONS.add("pg_options_to_table.option_name", "_text -> _text", partial(_option_parts, 0))
FUNCTIONS.add("pg_options_to_table.option_value", "_text -> _text", partial(_option_parts, 2))


@_function("current_schemas", "bool -> _name")
def _current_schemas(session: Session, implicit: bool) -> list[str]:
    return current_schemas(session.path, session.store.schemas(), implicit=implicit)


@_function("current_schema", "-> name")
def _current_schema(session: Session) -> str | None:
    return next(iter(_current_schemas(session, False)), None)


@_function("version", "-> text")
def _version(session: Session) -> str:
    return version_string((_current_setting(session, "server_version") or "").split()[0])


@_function("current_setting", "text bool? -> text")
def _current_setting(session: Session, name: str, missing_ok: bool = False) -> str | None:
    value = next((y for x, y in reversed(session.settings.items()) if x.lower() == name.lower()), None)
    if value is None and not missing_ok:
        raise PgError("42704", f'unrecognized configuration parameter "{name[:200]}"')
    if value is None and session.path.database == DATABASE:
        require_unset(session.store.schemas(), session.path.alias, name.lower())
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


@dataclass(frozen=True)
class _Acquisition:
    """A wait for an advisory lock, which has not begun."""

    locks: AdvisoryLocks
    request: Request

    async def __call__(self) -> None:
        await self.locks.acquire(self.request)


def _lock(is_shared: bool, is_transactional: bool, session: Session, *keys: int) -> str:
    """Wait after the query, so that a waiter occupies no thread."""
    session.waits.append(_Acquisition(session.locks, _request(keys, is_shared, is_transactional)))
    return ""


def _lock_now(method: Any, is_shared: bool, is_transactional: bool, session: Session, *keys: int) -> Any:
    """Take the locks of earlier calls first if they are free. Busy ones are awaited after the query."""
    for wait in list(session.waits):
        if isinstance(wait, _Acquisition) and wait.locks.call(wait.locks.try_acquire(wait.request)):
            session.waits.remove(wait)
        elif not isinstance(wait, _Acquisition) or wait.request.key == keys:
            message = "a statement cannot try or release an advisory lock while it has to wait for it"
            raise PgError("0A000", message, hint="Use separate statements.")
    return session.locks.call(method(session.locks, _request(keys, is_shared, is_transactional)))


@_function("pg_export_snapshot", "-> text", is_volatile=True)
def _export_snapshot(session: Session) -> str:
    return session.export_snapshot()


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
    hashed = lookup3(value.encode()) & 0xFFFFFFFF
    return hashed - (hashed >> 31 << 32)


@_function("pg_size_pretty", "int8 -> text")
def _size(_: Session, size: int) -> str:
    units = ("bytes", "kB", "MB", "GB", "TB", "PB")
    power = next((n for n in range(5) if abs(size) < 10_240 << 10 * n), 5)
    return f"{(size + (1 << 10 * power) // 2) >> 10 * power} {units[power]}"
