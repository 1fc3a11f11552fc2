"""Puts the names that are written in backticks or square brackets into double quotes."""

import re
from functools import lru_cache
from typing import TYPE_CHECKING

from crescando.common.lazy import lazy_import
from crescando.errors import PostgresError
from crescando.query.runner.plan_cache import CACHED_LENGTH_MAX
from crescando.sql.dialects import CRESCANDO
from crescando.sql.lexer import scan
from crescando.sql.lexicon import BRACKETED
from crescando.sql.postgres.statements import check_syntax

if TYPE_CHECKING:
    from crescando.query.postgres.markers import numbered
else:
    lazy_import(globals(), "crescando.query.postgres.markers", "numbered")


def requoted(text: str) -> str:
    """Return a statement with standard quotes. In one that is valid as it is, brackets are subscripts."""
    if "`" not in text and "[" not in text:
        return text
    return _requoted(text) if len(text) <= CACHED_LENGTH_MAX else _requoted.__wrapped__(text)


@lru_cache(maxsize=1_024)
def _requoted(text: str) -> str:
    if "`" not in text and not re.search(BRACKETED, text):
        return text
    names = [each for each in scan(text, CRESCANDO) if each.kind == "quoted" and each.text[0] != '"']
    if not names or _has_valid_syntax(text):
        return text
    parts, copied = list[str](), 0
    for name in names:
        parts += text[copied : name.start], '"', name.value.replace('"', '""'), '"'
        copied = name.end
    return "".join([*parts, text[copied:]])


def _has_valid_syntax(text: str) -> bool:
    """Return whether a statement can be parsed, with its question marks as operators or as parameters."""
    for reading in (str, lambda each: numbered(each).text):
        try:
            check_syntax(reading(text))
        except PostgresError as error:
            if error.sqlstate == "42601":
                continue
        return True
    return False
