"""The settings of dumps that cannot change a result here, and are accepted without effect."""

from crescando.sql.tree import Parsed

_ON = ("on", "true", "yes", "1")
_UTF8 = ("utf8", "utf-8", "utf8mb4", "unicode")
_UTC = ("utc", "etc/utc", "gmt", "+00:00", "0")
_TIMEOUTS = ("idle_in_transaction_session_timeout", "transaction_timeout")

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
    "standard_conforming_strings": _ON, "foreign_key_checks": _ON, "time_zone": _UTC,
}
_PRAGMAS: dict[str, tuple[str, ...]] = {
    **dict.fromkeys((
        "auto_vacuum", "busy_timeout", "cache_size", "journal_mode", "locking_mode", "mmap_size", "page_size",
        "synchronous", "temp_store", "writable_schema",
    ), ()),
    "encoding": _UTF8, "foreign_keys": _ON,
}
# fmt: on


def require_harmless(parsed: Parsed) -> None:
    """Refuse a SET or PRAGMA that would change the meaning of later statements."""
    node = parsed.tree
    name, values, known = node.name, node.value, _SETTINGS if node.key == "set" else _PRAGMAS
    subject = f"{node.key.upper()} {name:.80}".rstrip()
    if name not in known or not values:
        raise parsed.unsupported(node, f"{subject} is not supported")
    if not known[name] or set(values) <= {*known[name], "default"}:
        return
    hint = f"the value is always {known[name][0]}"
    if name in _TIMEOUTS:
        hint = "pass timeout_s"
    elif name.startswith("foreign_key"):
        hint = "run the script with crescando sql, or declare the foreign keys NOT ENFORCED"
    raise parsed.unsupported(node, f"{subject} = {', '.join(values):.80} is not supported; {hint}")
