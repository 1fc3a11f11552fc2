"""Sort a few rows of physical values in Python, in the order of the engine: NULL first, and NaN last."""

from collections.abc import Sequence
from functools import partial
from operator import itemgetter
from types import NoneType
from typing import Any

Values = tuple[Any, ...]

_UNORDERED = frozenset({NoneType, float})
"""The types with a value that Python cannot order."""


def sorted_rows(
    rows: list[Values], keys: Sequence[tuple[int, bool]], limit: int | None, offset: int
) -> list[Values]:
    """Return some of the rows in an order. `keys` are (column index, is_descending) pairs."""
    rows = rows[:]
    for index, is_descending in reversed(keys):
        value_of = itemgetter(index)
        is_plain = _UNORDERED.isdisjoint(map(type, map(value_of, rows)))
        rows.sort(key=value_of if is_plain else partial(_rank, index), reverse=is_descending)
    return rows[offset : None if limit is None else offset + limit]


def _rank(index: int, row: Values) -> tuple[int, Any]:
    value = row[index]
    return (0, 0) if value is None else (1, value) if value == value else (2, 0)
