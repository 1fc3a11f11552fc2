"""Lets an unquoted name find a table or column that is stored in another case, as data frames name theirs.

A statement is first bound by PostgreSQL's rules. Only if that misses a table or column is it bound again
with `WORDS` set, so a valid statement keeps its meaning. Even then, an exact match in any scope comes first.
The same attempt finds a stored name of over 63 bytes, which PostgreSQL's rules truncate.
"""

from collections.abc import Iterable, Mapping, Set
from contextvars import ContextVar

from crescando.errors import PostgresError
from crescando.sql.tokens import Token

Words = Mapping[str, Set[str]]
"""The spellings of a statement's unquoted or truncated names, by the name that PostgreSQL makes of them."""

WORDS = ContextVar[Words | None]("words", default=None)


def words_of(tokens: Iterable[Token]) -> Words:
    """Return the unquoted words and the truncated names among some tokens."""
    words: dict[str, set[str]] = {}
    for each in tokens:
        if each.kind == "word":
            words.setdefault(each.value, set()).add(each.text)
        elif each.kind == "quoted" and (whole := each.text[1:-1].replace('""', '"')) != each.value:
            words.setdefault(each.value, set()).add(whole)
    return words


def respelled(name: str, stored: Iterable[str], position: int = 0) -> str:
    """Return the one of some stored names that a name without an exact match means, or an empty string."""
    if (words := WORDS.get()) is None or name not in words:
        return ""
    folded = {each.casefold() for each in (name, *words[name])}
    found = {each for each in stored if each != name and each.casefold() in folded}
    found = found & words[name] or found
    if len(found) > 1:
        choices = " or ".join(f'"{each}"' for each in sorted(found))
        message = f"the name {name} is ambiguous, since it can mean {choices}"
        raise PostgresError("42702", message, hint="Put it in double quotes.", position=position)
    return found.pop() if found else ""
