"""Translates PostgreSQL's SQL into crescando's, keeping its meaning or refusing it."""

from crescando_postgres.dialect.lexer import Token, split, tokens
from crescando_postgres.dialect.translator import Translated, Translator

__all__ = ["Token", "Translated", "Translator", "split", "tokens"]
