"""Numbers the parameters ``?`` and ``:name`` as PostgreSQL does.

They are parameters only in a statement that is given values and has no ``$1``. PostgreSQL rejects every such
statement, so its operators with a question mark and its slices keep their meaning.
"""

from bisect import bisect_right
from collections.abc import Iterator, Mapping, Sequence
from functools import lru_cache
from itertools import pairwise
from typing import Any, NamedTuple

from crescando.errors import PostgresError
from crescando.query.runner.plan_cache import CACHED_LENGTH_MAX
from crescando.sql.dialects import POSTGRES
from crescando.sql.lexer import scan
from crescando.sql.tokens import Token


class _Marker(NamedTuple):
    """A parameter as it was written. `name` is empty for a question mark."""

    start: int
    end: int
    name: str


class Numbered(NamedTuple):
    """A statement with numbered parameters.

    Attributes
    ----------
    names : tuple of str
        The name of each parameter, if they had names.
    shifts : tuple
        For the end of each parameter in `text`, how much longer than the original the text is up to there.
    """

    text: str
    names: tuple[str, ...] = ()
    shifts: tuple[tuple[int, int], ...] = ()

    def values_of(self, given: Mapping[str, Any]) -> list[Any]:
        """Return the values of named parameters in the order of their numbers."""
        if not self.names:
            message = "the statement has no parameter such as :name; pass a sequence for ? or $1"
            raise PostgresError("42P02", message)
        for name in self.names:
            if name not in given:
                raise PostgresError(
                    "42P02", f"there is no value for parameter :{name}; add it to the mapping"
                )
        if len(given) > len(self.names):
            surplus = next(each for each in given if each not in self.names)
            raise PostgresError("42P02", f"the statement has no parameter :{surplus}; remove its value")
        return [given[name] for name in self.names]

    def check_values(self, n_values: int, *, are_named: bool) -> None:
        """Raise if there are more values than parameters, or positions for names."""
        if self.names and not are_named:
            raise PostgresError("42P02", f"the parameter :{self.names[0]} has a name; pass a mapping")
        if f"${n_values}" not in self.text:
            raise PostgresError(
                "42P02", f"the statement has no parameter ${n_values}; pass one value for each"
            )

    def locate(self, error: PostgresError) -> None:
        """Make the position of an error refer to the statement as it was written."""
        if at := bisect_right(self.shifts, error.position - 1, key=lambda each: each[0]):
            error.position -= self.shifts[at - 1][1]


def numbered(text: str) -> Numbered:
    """Return a statement that is given values, with ``$1``, ``$2`` and so on for its parameters."""
    if "?" not in text and ":" not in text:
        return Numbered(text)
    return _numbered(text) if len(text) <= CACHED_LENGTH_MAX else _numbered.__wrapped__(text)


@lru_cache(maxsize=1_024)
def _numbered(text: str) -> Numbered:
    tokens = list(scan(text, POSTGRES))
    if any(each.kind == "parameter" for each in tokens):
        return Numbered(text)
    markers = list(_named(tokens)) or list(_positional(tokens))
    names = {name: n for n, name in enumerate(dict.fromkeys(x.name for x in markers if x.name), 1)}
    parts: list[str] = []
    shifts: list[tuple[int, int]] = []
    copied = shift = 0
    for count, (start, end, name) in enumerate(markers, 1):
        # As in "LIMIT?", a word must not absorb the parameter.
        before, after = (" " * _is_in_word(x) for x in (text[start - 1 : start], text[end : end + 1]))
        parameter = f"{before}${names.get(name, count)}{after}"
        parts += text[copied:start], parameter
        copied, shift = end, shift + len(parameter) - (end - start)
        shifts.append((end + shift, shift))
    return Numbered("".join([*parts, text[copied:]]), tuple(names), tuple(shifts))


def _is_in_word(character: str) -> bool:
    return character.isalnum() or character in ("_", "$")


def _positional(tokens: Sequence[Token]) -> Iterator[_Marker]:
    for token in tokens:
        if token.kind == "operator":  # The lexer reads "=?" as one operator.
            yield from (_Marker(at, at + 1, "") for at, x in enumerate(token.text, token.start) if x == "?")


def _named(tokens: Sequence[Token]) -> Iterator[_Marker]:
    """Yield each ``:name`` that is neither a bound of a slice nor a value in ``json_object``."""
    in_subscript = [False]
    for at, (previous, token) in enumerate(pairwise(tokens), 1):
        if token.text in ("(", "["):
            in_subscript.append(token.text == "[" and not previous.is_word("array"))
        elif token.text in (")", "]") and in_subscript[1:]:
            in_subscript.pop()
        elif token.text == ":" and at + 1 < len(tokens):
            name = tokens[at + 1]
            has_name = name.kind == "word" and name.start == token.end
            if has_name and not _separates(previous, token, in_subscript=in_subscript[-1]):
                yield _Marker(token.start, name.end, name.text)


def _separates(previous: Token, colon: Token, *, in_subscript: bool) -> bool:
    """Return whether a colon stands between two operands, or for the omitted start of a slice."""
    if previous.kind == "word":
        return previous.value not in POSTGRES.reserved and (in_subscript or previous.end == colon.start)
    return (
        previous.kind != "operator" or previous.text in (")", "]") or (in_subscript and previous.text == "[")
    )
