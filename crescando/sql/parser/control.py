"""Parses transaction control: BEGIN, COMMIT, ROLLBACK, savepoints, SET TRANSACTION and SET CONSTRAINTS."""

from functools import lru_cache
from typing import Literal

from msgspec import Struct

from crescando.errors import NotSupportedError, PostgresError
from crescando.sql.dialects import POSTGRES
from crescando.sql.parser.cursor import Cursor

Verb = Literal[
    "begin", "commit", "rollback", "set transaction", "set constraints", "savepoint", "release", "rollback to"
]
Modes = tuple[tuple[str, str], ...]
"""The options of a transaction, as the names and values of PostgreSQL's settings."""

LEVELS = ("serializable", "repeatable read", "read committed", "read uncommitted")

_VERBS: dict[str, Verb] = {
    "begin": "begin",
    "start": "begin",
    "commit": "commit",
    "end": "commit",
    "rollback": "rollback",
    "abort": "rollback",
    "set transaction": "set transaction",
    "set constraints": "set constraints",
    "savepoint": "savepoint",
    "release": "release",
}
_MODES = {
    "read only": ("transaction_read_only", "on"),
    "read write": ("transaction_read_only", "off"),
    "deferrable": ("transaction_deferrable", "on"),
    "not deferrable": ("transaction_deferrable", "off"),
}
_CACHED_LENGTH_MAX = 100


class ConstraintRef(Struct, frozen=True):
    """A name in SET CONSTRAINTS."""

    schema: str
    name: str


class Control(Struct, frozen=True):
    """A parsed statement. `name` is that of a savepoint, and `chains` stands for AND CHAIN."""

    verb: Verb
    name: str = ""
    modes: Modes = ()
    chains: bool = False
    constraints: tuple[ConstraintRef, ...] = ()
    """Those that SET CONSTRAINTS names; empty for ALL."""
    defers: bool | None = False
    """None verifies the pending values, and changes no mode."""

    @property
    def level(self) -> str | None:
        """The isolation level, if the statement gives one."""
        return dict(self.modes).get("transaction_isolation")

    @property
    def is_read_only(self) -> bool | None:
        """The access mode, if the statement gives one."""
        state = dict(self.modes).get("transaction_read_only")
        return None if state is None else state == "on"


def parse_control(text: str) -> Control | None:
    """Parse a statement for a session of the store; return None if it does not control a transaction."""
    return _cached(text) if len(text) <= _CACHED_LENGTH_MAX else _parsed(text)


@lru_cache(maxsize=256)
def _cached(text: str) -> Control | None:
    return _parsed(text)


def _parsed(text: str) -> Control | None:
    cursor = Cursor.of(text, POSTGRES)
    verb = _VERBS.get(cursor.key(), "set transaction")
    try:
        control = read_control(cursor)
    except PostgresError as error:
        error.hint = error.hint or _usage(verb, cursor)
        raise
    if control is not None and control.chains:
        position = cursor.tokens[cursor.keys.index("and")].start
        raise NotSupportedError(f"this form of {verb.upper()} is not supported; use it alone", text, position)
    return control


def _usage(verb: Verb, cursor: Cursor) -> str:
    """Return the hint for a malformed statement."""
    if cursor.keys[:2] == ["set", "constraints"]:
        return ""
    if verb in ("savepoint", "release") or "to" in cursor.keys[: cursor.at]:
        return f"{'ROLLBACK TO' if verb == 'rollback' else verb.upper()} takes the name of one savepoint."
    if verb in ("commit", "rollback"):
        return f"Use {verb.upper()} alone."
    return f"{verb.upper()} takes ISOLATION LEVEL, READ ONLY or READ WRITE."


def read_control(cursor: Cursor) -> Control | None:
    """Read a whole statement if it controls a transaction."""
    if not (word := cursor.accept(*_VERBS)):
        return None
    verb = _VERBS[word]
    if word == "start":
        cursor.expect("transaction")
    elif verb in ("begin", "commit", "rollback"):
        cursor.accept("work", "transaction")
    if word == "rollback" and cursor.accept("to"):
        verb = "rollback to"
    if verb in ("begin", "set transaction"):
        control = Control(verb, modes=read_modes(cursor, is_required=verb != "begin"))
    elif verb == "set constraints":
        names = () if cursor.accept("all") else tuple(cursor.listed(lambda: _constraint(cursor)))
        control = Control(
            verb, constraints=names, defers=cursor.expect("deferred", "immediate") == "deferred"
        )
    elif verb in ("commit", "rollback"):
        control = Control(verb, chains=cursor.accept("and chain", "and no chain") == "and chain")
    else:
        if verb != "savepoint" and cursor.key(1) not in ("", ";"):
            cursor.accept("savepoint")
        control = Control(verb, cursor.label())
    cursor.finish()
    return control


def _constraint(cursor: Cursor) -> ConstraintRef:
    schema = ""
    if cursor.key(1) == ".":
        schema = cursor.label()
        cursor.expect(".")
    return ConstraintRef(schema, cursor.label())


def read_modes(cursor: Cursor, *, is_required: bool = False) -> Modes:
    """Read the options of a transaction."""
    modes: list[tuple[str, str]] = []
    while cursor.peek().kind == "word" or (cursor.accept(",") if modes else is_required):
        if cursor.accept("isolation level"):
            modes.append(("transaction_isolation", cursor.expect(*LEVELS)))
        else:
            modes.append(_MODES[cursor.expect(*_MODES)])
    return tuple(modes)
