"""Make DuckDB claim the bytes of long strings before it copies them.

A vector can refer to one long string 2,048 times at no cost. It takes that much memory only in a
concatenation, as the argument of a callback, or as part of the result. The compiler marks those operands. If
a query can have long strings, each one first passes its lengths to a function that claims their sum.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

from crescando.query.execute.analytic.routines import NAMES as ROUTINES
from crescando.schema import DataType

CLAIM, CLAIM_EACH = NAMES = "claim", "claim each"
"""DuckDB calls the first only once for a constant. The second is volatile, which a group key cannot be."""

_LENGTH_MIN = 4_096
"""Shorter strings need no call."""

_LENGTHS = {"VARCHAR": "strlen", "BLOB": "octet_length"}

_BEGIN, _END = "\x02", "\x03"
_MARKED = re.compile(f"{_BEGIN}(\\w+) (.*?){_END}", re.DOTALL)

_UNREPEATABLE = _BEGIN, "SELECT ", "unnest(", "random(", ROUTINES[True]
"""An operand is evaluated again for its length. One with a mark is a copy, which has been claimed."""


def marked(sql: str, kind: DataType) -> str:
    """Return the SQL of an operand that is copied. It must pass through `plain` or `measured`."""
    length = _LENGTHS.get(kind.descriptor.duckdb)
    if length is None or not kind.is_textual or kind.is_wide_decimal or any(x in sql for x in _UNREPEATABLE):
        return sql
    return f"{_BEGIN}{length} {sql}{_END}"


def plain(sql: str) -> str:
    """Remove the marks."""
    return _MARKED.sub(r"\2", sql) if _BEGIN in sql else sql


def measured(sql: str, outputs: Sequence[DataType]) -> str:
    """Return a query that claims the memory of its marked operands and of its result."""
    sql = _MARKED.sub(lambda found: _claiming(CLAIM, found[1], found[2]), sql)
    lengths = [_LENGTHS.get(each.descriptor.duckdb) for each in outputs]
    if not any(lengths):
        return sql
    items = (f"#{n}" if x is None else _claiming(CLAIM_EACH, x, f"#{n}") for n, x in enumerate(lengths, 1))
    return f"SELECT {', '.join(items)} FROM ({sql})"


def _claiming(function: str, length: str, sql: str) -> str:
    size = f"{length}({sql})"
    has_room = f'CASE WHEN {size} >= {_LENGTH_MIN} THEN "{function}"({size}) ELSE true END'
    return f"(CASE WHEN {has_room} THEN {sql} END)"
