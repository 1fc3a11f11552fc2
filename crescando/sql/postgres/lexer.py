"""The lexer and the script splitter with PostgreSQL's rules."""

from __future__ import annotations

from functools import partial

from crescando.sql import lexer
from crescando.sql.dialects import POSTGRES
from crescando.sql.lexicon import NUMERAL, STRING
from crescando.sql.scripts import split_statements
from crescando.sql.tokens import Token

__all__ = ["NUMBER", "STRING", "scan", "split", "tokens"]

NUMBER = NUMERAL
scan = partial(lexer.scan, dialect=POSTGRES)
split = partial(split_statements, dialect=POSTGRES)


def tokens(text: str) -> list[Token]:
    """Return the tokens of `text`, without comments. Raises `PostgresError` if a token is malformed."""
    return list(scan(text))
