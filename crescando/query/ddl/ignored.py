"""The statements of dumps that cannot change a result here, and are accepted without effect."""

from __future__ import annotations

from crescando.client.binder.template import Params
from crescando.query.ddl.cursor import DdlCursor
from crescando.query.plans import PlanContext, SqlPlan
from crescando.query.running import StatementRun
from crescando.sql.parser import SCHEMAS
from crescando.sql.tokens import unquoted

_ON = ("on", "true", "yes", "1")
_UTF8 = ("utf8", "utf-8", "utf8mb4", "unicode")
_UTC = ("utc", "etc/utc", "gmt", "+00:00", "0")
_TIMEOUTS = (
    "statement_timeout",
    "lock_timeout",
    "idle_in_transaction_session_timeout",
    "transaction_timeout",
)

# The values at which a setting is harmless; an empty tuple allows all.
# fmt: off
_SETTINGS: dict[str, tuple[str, ...]] = {
    **dict.fromkeys((
        "application_name", "check_function_bodies", "client_min_messages", "default_table_access_method",
        "default_tablespace", "default_with_oids", "escape_string_warning", "maintenance_work_mem",
        "row_security", "synchronous_commit", "work_mem", "xmloption",
    ), ()),
    **dict.fromkeys(_TIMEOUTS, ("0",)),
    "client_encoding": (*_UTF8, "sql_ascii"), "names": _UTF8,
    "search_path": (*SCHEMAS, "pg_catalog", "$user"),
    "standard_conforming_strings": _ON, "foreign_key_checks": _ON, "timezone": _UTC, "time_zone": _UTC,
}
_PRAGMAS: dict[str, tuple[str, ...]] = {
    **dict.fromkeys((
        "auto_vacuum", "busy_timeout", "cache_size", "journal_mode", "locking_mode", "mmap_size", "page_size",
        "synchronous", "temp_store", "writable_schema",
    ), ()),
    "encoding": _UTF8, "foreign_keys": _ON,
}
# fmt: on


class Ignored(SqlPlan):
    """A statement without effect. It consumes the remaining tokens."""

    def __init__(self, context: PlanContext, cursor: DdlCursor) -> None:
        super().__init__(context)
        while cursor.peek().kind != "end" and cursor.peek().text != ";":
            cursor.take()

    def run(self, run: StatementRun, params: Params) -> None:
        self.values(params)


def plan_maintenance(context: PlanContext, cursor: DdlCursor) -> SqlPlan:
    """Plan ANALYZE, VACUUM or REINDEX; the store maintains itself."""
    if any(each.is_word("into") for each in cursor.tokens):
        raise cursor.unsupported("VACUUM INTO", "use crescando backup")
    return Ignored(context, cursor)


def plan_setting(context: PlanContext, cursor: DdlCursor) -> SqlPlan:
    """Plan SET or PRAGMA, or refuse one that would change the meaning of later statements."""
    verb = cursor.tokens[0].text.upper()
    known = _SETTINGS if verb == "SET" else _PRAGMAS
    cursor.accept("session", "local", "main .")
    at = cursor.at
    name = "timezone" if cursor.accept("time zone") else unquoted(cursor.take()).lower()
    cursor.accept("=", "to")
    values = [unquoted(x).lower() for x in cursor.tokens[cursor.at : -1] if x.kind != "operator"]
    if name in known and values and (not known[name] or set(values) <= {*known[name], "default"}):
        return Ignored(context, cursor)
    cursor.at = at
    if name not in known or not values:
        raise cursor.unsupported(f"{verb} {name:.80}".rstrip())
    hint = f"the value is always {known[name][0]}"
    if name in _TIMEOUTS:
        hint = "pass timeout_s"
    elif name.startswith("foreign_key"):
        hint = "run the script with crescando sql, or declare the foreign keys NOT ENFORCED"
    raise cursor.unsupported(f"{verb} {name} = {', '.join(values):.80}", hint)
