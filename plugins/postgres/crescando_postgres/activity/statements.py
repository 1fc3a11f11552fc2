"""The statistics behind ``pg_stat_statements``: one entry for each login, database and shape.

A shape is a statement without its constants and comments.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from hashlib import blake2b
from itertools import count
from math import inf
from time import perf_counter, time
from typing import TYPE_CHECKING, NamedTuple

from crescando.errors import PostgresError
from crescando.sql.bound import Bound
from crescando.sql.dialects import POSTGRES
from crescando.sql.lexer import scan
from crescando.sql.tokens import Token
from crescando_postgres.auth import without_password

if TYPE_CHECKING:
    from crescando_postgres.session.statements import Plan, Result

ENTRIES_MAX = 1_000
"""When so many entries exist, the tenth with the least total time is discarded."""

LENGTH_MAX, INSERT_LENGTH_MAX = 8_192, 1_024
"""The characters that determine a shape. The rest of an INSERT is usually bulk data."""

_RECENT_MAX = 8_192

_MARK = "\0"  # No statement contains it.
_CONSTANTS = ("string", "number", "parameter")
# fmt: off
_AFTER_POSITION = frozenset({
    ",", ")", ";", "asc", "desc", "nulls", "having", "window", "order", "limit", "offset", "fetch", "for",
    "union", "intersect", "except", "on", "returning", "with",
})
# fmt: on
_LISTS = re.compile(r"(\bin ?\(|\barray ?\[) ?-?\0(?: ?, ?-?\0)* ?(?=[])])", re.IGNORECASE)
_ROWS = re.compile(r"(\bvalues ?\([^()]*\))(?: ?, ?(?:\([^()]*(?:\)|\Z)|\Z))+", re.IGNORECASE)


def shape_of(statement: str) -> str:
    """Replace constants and parameters with ``$1``, ``$2`` and so on, and lists with their first item."""
    marked = _marked(_tokens(without_password(statement)))
    marked = _LISTS.sub(rf"\1{_MARK} /*, ... */", marked)
    marked = _ROWS.sub(r"\1 /*, ... */", marked)
    numbers = count(1)
    return re.sub(_MARK, lambda _: f"${next(numbers)}", marked.strip())


def _tokens(statement: str) -> list[Token]:
    """Tokenize a statement that may be truncated. An incomplete token and all after it count as a string."""
    tokens: list[Token] = []
    try:
        for token in scan(statement, POSTGRES):
            # The lexer reads an incomplete E'...' as a word, and would then end the string at \'.
            if token.text in ("e", "E") and statement.startswith("'", token.end):
                return [*tokens, Token("string", "", token.start)]
            tokens.append(token)
    except PostgresError:
        tokens.append(Token("string", "", len(statement)))
    return tokens


def _marked(tokens: list[Token]) -> str:
    """Join tokens, with `_MARK` for each constant and one space for any spaces and comments."""
    parts, end, positions = [], 0, set[int]()
    for n, token in enumerate(tokens):
        if token.value == "by" and tokens[n - 1].is_word("group", "order"):
            positions.update(_positions(tokens, n + 1))
        if token.start > end:
            parts.append(" ")
        parts.append(_MARK if token.kind in _CONSTANTS and n not in positions else token.text)
        end = token.end
    return "".join(parts)


def _positions(tokens: list[Token], first: int) -> Iterator[int]:
    """Yield the indexes of the column numbers with which a GROUP BY or ORDER BY list begins."""
    for n in range(first, len(tokens)):
        token = tokens[n]
        following = tokens[n + 1].text.lower() if n + 1 < len(tokens) else ";"
        if token.text.isdecimal() and following in _AFTER_POSITION:
            yield n
        elif token.text != "," and not token.is_word("asc", "desc", "nulls", "first", "last"):
            return


class Login(NamedTuple):
    """The OID of a role, and a database as in `SearchPath`. Neither matches a later object of its name."""

    role: int
    database: str
    database_id: int


@dataclass(slots=True)
class Entry:
    """The successful executions of one shape. `squares` is the sum of their squared durations."""

    login: Login
    query: str
    since_s: float
    n_calls: int = 0
    n_rows: int = 0
    total_s: float = 0.0
    squares: float = 0.0
    min_s: float = inf
    max_s: float = 0.0

    @property
    def query_id(self) -> int:
        """A hash of the shape that is the same on every server."""
        return int.from_bytes(blake2b(self.query.encode(), digest_size=8).digest(), "big", signed=True)


class StatementStatistics:
    """The entries of one server. Any thread may call `entries`; the other methods belong to its loop."""

    def __init__(self) -> None:
        self._entries: dict[tuple[Login, str], Entry] = {}
        self._recent: dict[tuple[Login, int], Entry] = {}
        """By login and hash of a query string, which is then normalized only once."""

    def record(self, login: Login, plan: Plan, result: Result, began_s: float) -> None:
        """Count an execution by a user in a database. `began_s` is a value of `perf_counter`.

        A result with pages is not complete yet, and only notes its time.
        """
        elapsed_s, kind, source = perf_counter() - began_s, plan.translated.kind, plan.translated.source
        if result.pages is not None:
            result.spent_s += elapsed_s
            return
        # Statements that differ only in their literals, or in the length of a bulk update, share a string.
        text = plan.text
        if type(source) is Bound:
            text = source.lifted[0].text if source.lifted else source.text
        text = text[: INSERT_LENGTH_MAX if kind == "insert" else LENGTH_MAX]
        key = login, hash(text)
        try:
            entry = self._recent[key]
        except KeyError:
            entry = self._recent[key] = self._entry(login, shape_of(text))
        entry.n_rows += result.n_affected or len(result.indexes)
        entry.total_s += elapsed_s
        entry.squares += elapsed_s * elapsed_s
        entry.min_s = elapsed_s if elapsed_s < entry.min_s else entry.min_s
        entry.max_s = elapsed_s if elapsed_s > entry.max_s else entry.max_s
        entry.n_calls += 1

    def entries(self) -> list[Entry]:
        """Return the entries, starting with the greatest total time."""
        complete = [each for each in self._entries.copy().values() if each.n_calls]
        return sorted(complete, key=lambda each: -each.total_s)

    def discard(self, entries: list[Entry]) -> None:
        """Remove some entries."""
        self._recent.clear()
        for each in entries:
            self._entries.pop((each.login, each.query), None)

    def _entry(self, login: Login, shape: str) -> Entry:
        if len(self._recent) >= _RECENT_MAX:
            self._recent.clear()
        if (key := (login, shape)) not in self._entries:
            if len(self._entries) >= ENTRIES_MAX:
                self.discard(self.entries()[ENTRIES_MAX * 9 // 10 :])
            self._entries[key] = Entry(login, shape, time())
        return self._entries[key]
