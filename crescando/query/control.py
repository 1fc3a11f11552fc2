"""Parses transaction control: BEGIN, COMMIT, ROLLBACK, savepoints and SET TRANSACTION."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Literal

from crescando.errors import NotSupportedError, SqlError
from crescando.sql.lexer import Scanner
from crescando.sql.tokens import Token, unquoted
from crescando.transactions.mode import DEFAULT_MODE, Mode

Verb = Literal["begin", "commit", "rollback", "set transaction", "savepoint", "release", "rollback to"]

_START = re.compile(r"\s*(begin|start|commit|end|rollback|abort|savepoint|release|set|--|/\*)", re.IGNORECASE)
_NOISE = "(?: work| transaction)?"
_HEADS: list[tuple[re.Pattern[str], Verb]] = [
    (re.compile(rf" (?:begin|start){_NOISE}(?!\S)"), "begin"),
    (re.compile(r" set transaction(?!\S)"), "set transaction"),
    (re.compile(r" savepoint(?!\S)"), "savepoint"),
    (re.compile(r" release(?: savepoint(?= ))?(?!\S)"), "release"),
    (re.compile(rf" rollback{_NOISE} to(?: savepoint(?= ))?(?!\S)"), "rollback to"),
    (re.compile(rf" (?:commit|end){_NOISE}(?!\S)"), "commit"),
    (re.compile(rf" (?:rollback|abort){_NOISE}(?!\S)"), "rollback"),
]
# DEFERRABLE asks for a snapshot that cannot conflict, which every read-only transaction has.
_OPTION = re.compile(
    r"(?: isolation level (?P<level>serializable|repeatable read|read (?:un)?committed)"
    r"| read (?P<access>only|write)|(?: not)? deferrable)(?: ,(?= ))?(?!\S)"
)


@dataclass(frozen=True, slots=True)
class Control:
    """A parsed statement. `name` is that of a savepoint; `level` and `is_read_only` are None unless given."""

    verb: Verb
    name: str = ""
    level: str | None = None
    is_read_only: bool | None = None

    def mode(self, default: Mode = DEFAULT_MODE) -> Mode:
        """Return the mode that results from the statement's options."""
        is_read_only = default.is_read_only if self.is_read_only is None else self.is_read_only
        return Mode.of(self.level or default.level, is_read_only)


def parse_control(text: str) -> Control | None:
    """Return the parsed statement, or None if it does not control a transaction."""
    if not (isinstance(text, str) and _START.match(text)):
        return None
    tokens = Scanner(text).tokens[:-1]
    # One item per token, so that the number of spaces in a match is its number of tokens.
    words = "".join(
        f" {each.text.lower() if each.kind == 'word' or each.text == ',' else '?'}" for each in tokens
    )
    found = next(((head, verb) for pattern, verb in _HEADS if (head := pattern.match(words))), None)
    if found is None:
        return None
    head, verb = found
    rest = tokens[head[0].count(" ") :]
    if verb in ("savepoint", "release", "rollback to"):
        return Control(verb, _savepoint_name(verb, rest, text))
    options, at = dict[str, str](), head.end()
    while verb in ("begin", "set transaction") and (option := _OPTION.match(words, at)):
        options |= {key: value for key, value in option.groupdict().items() if value}
        at = option.end()
    if at < len(words) or (verb == "set transaction" and not rest):
        fix = (
            "ISOLATION LEVEL, READ ONLY or READ WRITE" if verb in ("begin", "set transaction") else "it alone"
        )
        position = tokens[words.count(" ", 0, at)].start if at < len(words) else len(text)
        raise NotSupportedError(f"this form of {verb.upper()} is not supported; use {fix}", text, position)
    access = options.get("access")
    return Control(verb, "", options.get("level"), None if access is None else access == "only")


def _savepoint_name(verb: str, tokens: list[Token], text: str) -> str:
    if len(tokens) != 1 or tokens[0].kind not in ("word", "quoted"):
        position = tokens[-1].start if tokens else len(text)
        raise SqlError(f"syntax error: {verb.upper()} takes the name of one savepoint", text, position)
    return tokens[0].text.lower() if tokens[0].kind == "word" else unquoted(tokens[0])
