"""Sort a few rows of physical values in Python, in the order of the engine: NULL first, and NaN last."""

from collections.abc import Callable, Sequence
from functools import lru_cache, partial
from itertools import chain, groupby
from operator import itemgetter
from types import NoneType
from typing import Any

Values = tuple[Any, ...]


def sorted_rows(
    rows: list[Values], keys: Sequence[tuple[int, bool]], limit: int | None, offset: int
) -> list[Values]:
    """Return some of the rows in an order. `keys` are (column index, is_descending) pairs."""
    rows = rows[:]
    if rows[1:]:
        is_ordered = _UNORDERED.isdisjoint(map(type, chain.from_iterable(rows)))
        for indexes, values_of, is_descending in _sort_passes(tuple(keys)):
            if is_ordered:
                rows.sort(key=values_of, reverse=is_descending)
                continue
            for index in reversed(indexes):
                value_of = itemgetter(index)
                is_plain = _UNORDERED.isdisjoint(map(type, map(value_of, rows)))
                rows.sort(key=value_of if is_plain else partial(_rank, index), reverse=is_descending)
    return rows[offset : None if limit is None else offset + limit]


@lru_cache(maxsize=1_024)
def _sort_passes(keys: tuple[tuple[int, bool], ...]) -> list[tuple[list[int], Callable[[Values], Any], bool]]:
    """Divide sort keys into runs of one direction, least significant first. A repeated column is omitted."""
    directions: dict[int, bool] = {}
    for index, is_descending in keys:
        directions.setdefault(index, is_descending)
    runs = [(list(run), is_descending) for is_descending, run in groupby(directions, directions.__getitem__)]
    return [(indexes, itemgetter(*indexes), is_descending) for indexes, is_descending in reversed(runs)]


_UNORDERED = frozenset({NoneType, float})
"""The types with a value that Python cannot order."""


def _rank(index: int, row: Values) -> tuple[int, Any]:
    value = row[index]
    return (0, 0) if value is None else (1, value) if value == value else (2, 0)
