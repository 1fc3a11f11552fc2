"""Parses the statements that the server executes itself, such as BEGIN, SET, DECLARE and PREPARE."""

from collections.abc import Callable
from dataclasses import dataclass

from crescando.sql.dialects import POSTGRES
from crescando.sql.parser.control import Control, read_control, read_modes
from crescando.sql.parser.copy import Copy, read_copy
from crescando.sql.parser.cursor import Cursor
from crescando.sql.search_path import setting_of
from crescando.sql.tree import WRITES
from crescando_postgres.access.edits import AccessCommand
from crescando_postgres.access.grants import read_default_privileges, read_grant
from crescando_postgres.access.owners import read_owned
from crescando_postgres.access.role_commands import read_role_command
from crescando_postgres.errors import PgError
from crescando_postgres.session.database_commands import Assignments, DatabaseCommand, read_database_command
from crescando_postgres.session.guarded import Guarded, read_guarded

ALL = 1 << 62
"""The count of FETCH ALL."""


@dataclass(frozen=True, slots=True)
class Set:
    """Assigns settings, where None is the default. `is_local` means SET LOCAL."""

    tag: str
    assignments: tuple[tuple[str, str | None], ...]
    is_local: bool = False


@dataclass(frozen=True, slots=True)
class SetSnapshot:
    """SET TRANSACTION SNAPSHOT."""

    identifier: str


@dataclass(frozen=True, slots=True)
class Show:
    """`name` is None for ALL."""

    name: str | None


@dataclass(frozen=True, slots=True)
class Reset:
    """RESET ALL, DISCARD or UNLISTEN, which `tag` distinguishes."""

    tag: str


@dataclass(frozen=True, slots=True)
class Prepare:
    name: str
    types: tuple[str, ...]
    text: str


@dataclass(frozen=True, slots=True)
class Execute:
    name: str
    arguments: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Deallocate:
    name: str | None


@dataclass(frozen=True, slots=True)
class Declare:
    """`can_scroll` means that NO SCROLL is absent, and `must_scroll` that SCROLL is present."""

    name: str
    text: str
    is_binary: bool
    is_holdable: bool
    can_scroll: bool
    must_scroll: bool


@dataclass(frozen=True, slots=True)
class Fetch:
    """`direction` is "forward", "absolute" or "relative"; a negative `count` goes backward."""

    name: str
    direction: str
    count: int
    is_move: bool


@dataclass(frozen=True, slots=True)
class Close:
    name: str | None


Command = (
    DatabaseCommand
    | AccessCommand
    | Control
    | Set
    | SetSnapshot
    | Show
    | Reset
    | Prepare
    | Execute
    | Deallocate
    | Declare
    | Fetch
    | Close
    | Guarded
    | Copy
)


def parse_command(text: str) -> Command:
    """Parse a statement of the kind "other". Raises `PgError` if it is malformed or not supported."""
    cursor = Cursor.of(text, POSTGRES)
    if cursor.key() == "copy":
        return read_copy(cursor)
    if refused := cursor.accept(*_NOT_SUPPORTED):
        raise PgError("0A000", f"{refused.upper()} is not supported", hint=_NOT_SUPPORTED[refused])
    is_import = cursor.keys[:3] == ["set", "transaction", "snapshot"]
    if not is_import and (control := read_control(cursor)):
        return control
    verb = cursor.expect(*_PARSERS)
    command = _PARSERS[verb](cursor, verb)
    cursor.finish()
    return command


def _items(cursor: Cursor) -> tuple[str, ...]:
    """Return the source of each item of a list in parentheses, if one follows."""
    return (
        tuple(cursor.enclosed(lambda: cursor.listed(lambda: cursor.source(","))))
        if cursor.key() == "("
        else ()
    )


def _statement(cursor: Cursor) -> str:
    """Return the rest of the command, which must be a query or a write."""
    if cursor.key() not in ("select", "with", "values", "table", "(", "replace", *WRITES):
        raise cursor.error()
    start, cursor.at = cursor.peek().start, len(cursor.tokens) - 1
    return cursor.text[start:]


_SPELLED_OUT = {
    "time zone": "timezone",
    "session authorization": "session_authorization",
    "transaction isolation level": "transaction_isolation",
}


def _setting_name(cursor: Cursor) -> str:
    if phrase := cursor.accept(*_SPELLED_OUT):
        return _SPELLED_OUT[phrase]
    parts = [cursor.label()]
    while cursor.accept("."):
        parts.append(cursor.label())
    return ".".join(parts).lower()


def _set(cursor: Cursor, verb: str) -> Command:
    if cursor.accept("session characteristics as transaction"):
        return Set("SET", tuple((f"default_{name}", value) for name, value in read_modes(cursor)))
    has_scope = cursor.key(1) not in ("authorization", ".")
    local = has_scope and cursor.accept("local", "session") == "local"
    if cursor.accept("transaction snapshot"):
        return SetSnapshot(cursor.value_of("string"))
    if cursor.accept("transaction"):
        return Control("set transaction", modes=read_modes(cursor, is_required=True))
    name = _setting_name(cursor)
    is_phrase = name in ("timezone", "session_authorization", "role", "names", "schema")
    if not cursor.accept("to", "=") and not is_phrase:
        raise cursor.error()
    name = {"names": "client_encoding", "schema": "search_path"}.get(name, name)
    if cursor.accept("default") or (name == "timezone" and cursor.accept("local")):
        return Set("SET", ((name, None),), local)
    is_interval = name == "timezone" and cursor.accept("interval")
    values = [_value(cursor)]
    while cursor.accept(","):
        values.append(_value(cursor))
    if is_interval:
        values[0] = f"interval '{values[0]}' {cursor.accept('hour to minute', 'hour')}"
    return Set("SET", ((name, setting_of(values) if name == "search_path" else ", ".join(values)),), local)


def _value(cursor: Cursor) -> str:
    if sign := cursor.accept("-", "+"):
        return sign.strip("+") + cursor.value_of("number")
    return cursor.value_of("word", "quoted", "string", "number")


def _reset(cursor: Cursor, verb: str) -> Command:
    return Reset("RESET") if cursor.accept("all") else Set("RESET", ((_setting_name(cursor), None),))


def _definition(cursor: Cursor, verb: str) -> Command:
    def read_set() -> Assignments:
        command = _PARSERS[cursor.expect("set", "reset")](cursor, "")
        if not isinstance(command, Set):
            raise cursor.error()
        return command.assignments

    match verb, cursor.key():
        case _, "role" | "user" | "group":
            return read_role_command(cursor, verb, read_set)
        case "alter", "default":
            return read_default_privileges(cursor)
        case "drop", "owned":
            return read_owned(cursor, verb)
    cursor.refuse("default conversion")
    return read_database_command(cursor, verb, read_set)


def _show(cursor: Cursor, verb: str) -> Command:
    return Show(None if cursor.accept("all") else _setting_name(cursor))


def _discard(cursor: Cursor, verb: str) -> Command:
    what = cursor.expect("all", "plans", "sequences", "temp", "temporary")
    return Reset("DISCARD " + what.upper().removesuffix("ORARY"))


def _unlisten(cursor: Cursor, verb: str) -> Command:
    if not cursor.accept("*"):
        cursor.label()
    return Reset("UNLISTEN")


def _prepare(cursor: Cursor, verb: str) -> Command:
    name, types = cursor.label(), _items(cursor)
    cursor.expect("as")
    return Prepare(name, types, _statement(cursor))


def _deallocate(cursor: Cursor, verb: str) -> Command:
    if cursor.peek(1).kind != "end":
        cursor.accept("prepare")
    return Deallocate(None if cursor.accept("all") else cursor.label())


def _declare(cursor: Cursor, verb: str) -> Command:
    name, options = cursor.label(), set()
    while option := cursor.accept("binary", "asensitive", "insensitive", "scroll", "no scroll"):
        options.add(option)
    cursor.expect("cursor")
    is_holdable = cursor.accept("with hold", "without hold") == "with hold"
    cursor.expect("for")
    can_scroll, must_scroll = "no scroll" not in options, "scroll" in options
    return Declare(name, _statement(cursor), "binary" in options, is_holdable, can_scroll, must_scroll)


_STEPS = {
    "next": ("forward", 1),
    "prior": ("forward", -1),
    "first": ("absolute", 1),
    "last": ("absolute", -1),
}


def _fetch(cursor: Cursor, verb: str) -> Command:
    is_name = cursor.peek(1).kind == "end"
    word = "" if is_name else cursor.accept(*_STEPS, "forward", "backward", "absolute", "relative")
    if word in _STEPS:
        direction, count = _STEPS[word]
    elif word in ("absolute", "relative"):
        direction, count = word, _count(cursor)
    else:
        has_count = cursor.peek().kind in ("number", "operator")
        direction, count = "forward", ALL if cursor.accept("all") else _count(cursor) if has_count else 1
        count = -count if word == "backward" else count
    cursor.accept("from", "in")
    return Fetch(cursor.label(), direction, count, verb == "move")


def _count(cursor: Cursor) -> int:
    sign = cursor.accept("-", "+")
    if not (cursor.peek().value.isdigit() and len(cursor.peek().value) < 19):
        raise cursor.error()
    return int(sign + cursor.value_of("number"))


_PARSERS: dict[str, Callable[[Cursor, str], Command]] = {
    **dict.fromkeys(("fetch", "move"), _fetch),
    **dict.fromkeys(("create", "alter", "drop"), _definition),
    **dict.fromkeys(("grant", "revoke"), read_grant),
    "reassign": read_owned,
    "set": _set,
    "reset": _reset,
    "show": _show,
    "discard": _discard,
    "unlisten": _unlisten,
    "prepare": _prepare,
    "execute": lambda cursor, _: Execute(cursor.label(), _items(cursor)),
    "deallocate": _deallocate,
    "declare": _declare,
    "do": read_guarded,
    "close": lambda cursor, _: Close(None if cursor.accept("all") else cursor.label()),
}

_NOT_SUPPORTED = {
    **dict.fromkeys(("prepare transaction", "commit prepared", "rollback prepared"), ""),
    **dict.fromkeys(("call", "checkpoint", "cluster"), ""),
    **dict.fromkeys(("import", "load", "refresh", "security label"), ""),
    **dict.fromkeys(("listen", "notify"), "Use a change feed of the Python API."),
}
