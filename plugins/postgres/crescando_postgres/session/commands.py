"""Parses the statements that the server executes itself, such as BEGIN, SET, DECLARE and PREPARE."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from crescando.sql.postgres import Token, tokens
from crescando_postgres.copy import Copy, parse_copy
from crescando_postgres.errors import PgError
from crescando_postgres.session.settings import LEVELS

ALL = 1 << 62
"""The count of FETCH ALL."""

Assignments = tuple[tuple[str, str | None], ...]
"""Names of settings and their values; None is the default."""


@dataclass(frozen=True, slots=True)
class Begin:
    tag: str
    modes: Assignments


@dataclass(frozen=True, slots=True)
class End:
    is_commit: bool
    chains: bool


@dataclass(frozen=True, slots=True)
class Savepoint:
    """`verb` is "SAVEPOINT", "RELEASE" or "ROLLBACK"."""

    verb: str
    name: str


@dataclass(frozen=True, slots=True)
class Set:
    """`local` names the statement if it affects only the current transaction."""

    tag: str
    assignments: Assignments
    local: str = ""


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
    name: str
    text: str
    is_binary: bool
    is_holdable: bool
    can_scroll: bool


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
    Begin
    | End
    | Savepoint
    | Set
    | Show
    | Reset
    | Prepare
    | Execute
    | Deallocate
    | Declare
    | Fetch
    | Close
    | Copy
)


class _Reader:
    def __init__(self, text: str) -> None:
        self.text, self._at = text, 0
        self._tokens = [*tokens(text), Token("end", "", len(text))]

    def peek(self, ahead: int = 0) -> Token:
        return self._tokens[min(self._at + ahead, len(self._tokens) - 1)]

    def accept(self, *phrases: str) -> str:
        """Consume and return the first of the phrases that follows, or return ""."""
        for phrase in phrases:
            words = phrase.split()
            if all(
                (token := self.peek(i)).value == word and token.kind in ("word", "operator")
                for i, word in enumerate(words)
            ):
                self._at += len(words)
                return phrase
        return ""

    def expect(self, *phrases: str) -> str:
        if phrase := self.accept(*phrases):
            return phrase
        raise self.error()

    def take(self, *kinds: str) -> str:
        if (token := self.peek()).kind not in kinds:
            raise self.error()
        self._at += 1
        return token.value

    def name(self) -> str:
        return self.take("word", "quoted")

    def rest(self) -> str:
        if (token := self.peek()).kind == "end":
            raise self.error()
        self._at = len(self._tokens) - 1
        return self.text[token.start :]

    def items(self) -> tuple[str, ...]:
        """Return the source of each item of a list in parentheses, if one follows."""
        items, depth = [], 0
        separator = self.accept("(")
        while separator in ("(", ","):
            first = self._at
            while depth or not (separator := self.accept(",", ")")):
                if (token := self.peek()).kind == "end":
                    raise self.error()
                if token.kind == "operator":
                    depth += (token.value in ("(", "[")) - (token.value in (")", "]"))
                self._at += 1
            if self._at == first + 1:
                self._at = first
                raise self.error()
            items.append(self.text[self._tokens[first].start : self._tokens[self._at - 2].end])
        return tuple(items)

    def error(self) -> PgError:
        token = self.peek()
        where = "end of input" if token.kind == "end" else f'or near "{token.text:.100}"'
        return PgError("42601", f"syntax error at {where}", position=token.start + 1)


def parse_command(text: str) -> Command:
    """Parse a statement of the kind "other". Raises `PgError` if it is malformed or not supported."""
    reader = _Reader(text)
    if reader.accept("copy"):
        return parse_copy(text)
    if refused := reader.accept(*_NOT_SUPPORTED):
        raise PgError("0A000", f"{refused.upper()} is not supported", hint=_NOT_SUPPORTED[refused])
    verb = reader.expect(*_PARSERS)
    command = _PARSERS[verb](reader, verb)
    reader.accept(";")
    reader.take("end")
    return command


def _modes(reader: _Reader, prefix: str = "") -> Assignments:
    modes: list[tuple[str, str]] = []
    while reader.peek().kind == "word" or (modes and reader.accept(",")):
        if reader.accept("isolation level"):
            modes.append(("isolation", reader.expect(*LEVELS)))
        else:
            modes.append(_MODES[reader.expect(*_MODES)])
    return tuple((f"{prefix}transaction_{name}", value) for name, value in modes)


_MODES = {
    "read only": ("read_only", "on"),
    "read write": ("read_only", "off"),
    "deferrable": ("deferrable", "on"),
    "not deferrable": ("deferrable", "off"),
}


def _begin(reader: _Reader, verb: str) -> Command:
    if verb == "begin":
        reader.accept("work", "transaction")
    return Begin(verb.upper(), _modes(reader))


def _end(reader: _Reader, verb: str) -> Command:
    reader.accept("work", "transaction")
    if verb == "rollback" and reader.accept("to"):
        return _savepoint(reader, verb)
    return End(verb in ("commit", "end"), reader.accept("and chain", "and no chain") == "and chain")


def _savepoint(reader: _Reader, verb: str) -> Command:
    if verb != "savepoint" and reader.peek(1).kind != "end":
        reader.accept("savepoint")
    return Savepoint(verb.upper(), reader.name())


_SPELLED_OUT = {
    "time zone": "timezone",
    "session authorization": "session_authorization",
    "transaction isolation level": "transaction_isolation",
}


def _setting_name(reader: _Reader) -> str:
    if phrase := reader.accept(*_SPELLED_OUT):
        return _SPELLED_OUT[phrase]
    parts = [reader.name()]
    while reader.accept("."):
        parts.append(reader.name())
    return ".".join(parts).lower()


def _set(reader: _Reader, verb: str) -> Command:
    if reader.accept("session characteristics as transaction"):
        return Set("SET", _modes(reader, "default_"))
    has_scope = reader.peek(1).value not in ("authorization", ".")
    local = "SET LOCAL" if has_scope and reader.accept("local", "session") == "local" else ""
    if reader.accept("transaction"):
        if not (modes := _modes(reader)):
            raise reader.error()
        return Set("SET", modes, "SET TRANSACTION")
    name = _setting_name(reader)
    is_phrase = name in ("timezone", "session_authorization", "role", "names", "schema")
    if not reader.accept("to", "=") and not is_phrase:
        raise reader.error()
    name = {"names": "client_encoding", "schema": "search_path"}.get(name, name)
    if reader.accept("default") or (name == "timezone" and reader.accept("local")):
        return Set("SET", ((name, None),), local)
    is_interval = name == "timezone" and reader.accept("interval")
    values = [_value(reader)]
    while reader.accept(","):
        values.append(_value(reader))
    if is_interval:
        reader.accept("hour to minute", "hour")
    return Set("SET", ((name, ", ".join(values)),), local)


def _value(reader: _Reader) -> str:
    if sign := reader.accept("-", "+"):
        return sign.strip("+") + reader.take("number")
    return reader.take("word", "quoted", "string", "number")


def _reset(reader: _Reader, verb: str) -> Command:
    return Reset("RESET") if reader.accept("all") else Set("RESET", ((_setting_name(reader), None),))


def _show(reader: _Reader, verb: str) -> Command:
    return Show(None if reader.accept("all") else _setting_name(reader))


def _discard(reader: _Reader, verb: str) -> Command:
    what = reader.expect("all", "plans", "sequences", "temp", "temporary")
    return Reset("DISCARD " + what.upper().removesuffix("ORARY"))


def _unlisten(reader: _Reader, verb: str) -> Command:
    if not reader.accept("*"):
        reader.name()
    return Reset("UNLISTEN")


def _prepare(reader: _Reader, verb: str) -> Command:
    name, types = reader.name(), reader.items()
    reader.expect("as")
    return Prepare(name, types, reader.rest())


def _deallocate(reader: _Reader, verb: str) -> Command:
    if reader.peek(1).kind != "end":
        reader.accept("prepare")
    return Deallocate(None if reader.accept("all") else reader.name())


def _declare(reader: _Reader, verb: str) -> Command:
    name, options = reader.name(), set()
    while option := reader.accept("binary", "asensitive", "insensitive", "scroll", "no scroll"):
        options.add(option)
    reader.expect("cursor")
    is_holdable = reader.accept("with hold", "without hold") == "with hold"
    reader.expect("for")
    return Declare(name, reader.rest(), "binary" in options, is_holdable, "no scroll" not in options)


_STEPS = {
    "next": ("forward", 1),
    "prior": ("forward", -1),
    "first": ("absolute", 1),
    "last": ("absolute", -1),
}


def _fetch(reader: _Reader, verb: str) -> Command:
    is_name = reader.peek(1).kind == "end"
    word = "" if is_name else reader.accept(*_STEPS, "forward", "backward", "absolute", "relative")
    if word in _STEPS:
        direction, count = _STEPS[word]
    elif word in ("absolute", "relative"):
        direction, count = word, _count(reader)
    else:
        has_count = reader.peek().kind in ("number", "operator")
        direction, count = "forward", ALL if reader.accept("all") else _count(reader) if has_count else 1
        count = -count if word == "backward" else count
    reader.accept("from", "in")
    return Fetch(reader.name(), direction, count, verb == "move")


def _count(reader: _Reader) -> int:
    sign = reader.accept("-", "+")
    if not (reader.peek().value.isdigit() and len(reader.peek().value) < 19):
        raise reader.error()
    return int(sign + reader.take("number"))


_PARSERS: dict[str, Callable[[_Reader, str], Command]] = {
    **dict.fromkeys(("begin", "start transaction"), _begin),
    **dict.fromkeys(("commit", "end", "rollback", "abort"), _end),
    **dict.fromkeys(("savepoint", "release"), _savepoint),
    **dict.fromkeys(("fetch", "move"), _fetch),
    "set": _set,
    "reset": _reset,
    "show": _show,
    "discard": _discard,
    "unlisten": _unlisten,
    "prepare": _prepare,
    "execute": lambda reader, _: Execute(reader.name(), reader.items()),
    "deallocate": _deallocate,
    "declare": _declare,
    "close": lambda reader, _: Close(None if reader.accept("all") else reader.name()),
}

_NOT_SUPPORTED = {
    **dict.fromkeys(("prepare transaction", "commit prepared", "rollback prepared"), ""),
    **dict.fromkeys(("set transaction snapshot", "call", "checkpoint", "cluster", "do", "grant"), ""),
    **dict.fromkeys(("import", "load", "reassign", "refresh", "revoke", "security label"), ""),
    **dict.fromkeys(("listen", "notify"), "Use a change feed of the Python API."),
    "lock": "Transactions take no locks; use ISOLATION LEVEL SERIALIZABLE and retry after SQLSTATE 40001.",
    "merge": "Use INSERT ... ON CONFLICT.",
    "set constraints": "Declare the constraint DEFERRABLE INITIALLY DEFERRED, or not deferrable.",
}
