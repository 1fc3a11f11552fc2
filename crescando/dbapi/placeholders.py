"""Makes the driver's parameter style, ``?``, available in PostgreSQL's dialect."""

from __future__ import annotations

from functools import lru_cache

from crescando.errors import PostgresError
from crescando.query.executor import CACHED_LENGTH_MAX
from crescando.sql.dialects import POSTGRES
from crescando.sql.lexer import scan


def numbered(sql: str) -> str:
    """Replace each ``?`` outside strings, names and comments with ``$1``, ``$2`` and so on.

    The dialect has none of PostgreSQL's operators that contain a question mark.
    """
    if "?" not in sql:
        return sql
    return _numbered(sql) if len(sql) <= CACHED_LENGTH_MAX else _numbered.__wrapped__(sql)


@lru_cache(maxsize=256)
def _numbered(sql: str) -> str:
    found = list(scan(sql, POSTGRES))
    # The lexer reads "=?" as one operator.
    marks = [at for x in found if x.kind == "operator" for at in range(x.start, x.end) if sql[at] == "?"]
    if marks and any(each.kind == "parameter" for each in found):
        raise PostgresError("42601", "the statement mixes ? and $1; use one style", position=marks[0] + 1)
    parts, copied = [], 0
    for number, at in enumerate(marks, 1):
        # As in "LIMIT?", a word must not absorb the parameter.
        before, after = (
            " " * (x.isalnum() or x in ("_", "$")) for x in (sql[at - 1 : at], sql[at + 1 : at + 2])
        )
        parts.append(f"{sql[copied:at]}{before}${number}{after}")
        copied = at + 1
    return "".join([*parts, sql[copied:]])
