"""Translates PostgreSQL's SQL into the store's, keeping its meaning or refusing it.

A recursive-descent parser gives every expression its PostgreSQL type and writes the store's SQL as it goes;
what it does not know is never passed on. Read `lexer`, `types`, `literals`, `values`, `operators` and
`functions`, then the layers of the parser: `cursor`, `expressions`, `queries`, `writes`, `ddl` and
`statements`. `translator` caches the results, and `syntax` checks a statement without its tables.
"""

from crescando.sql.postgres.lexer import Token, split, tokens
from crescando.sql.postgres.statements import Translated
from crescando.sql.postgres.syntax import check_syntax
from crescando.sql.postgres.translator import Translator

__all__ = ["Token", "Translated", "Translator", "check_syntax", "split", "tokens"]
