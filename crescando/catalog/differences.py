"""Compare successive versions of a catalog's lists, which share most of their objects."""

from collections.abc import Sequence
from itertools import compress, count
from operator import is_not
from typing import Protocol

BLOCK_ITEMS = 64
"""Tuples of this many shared objects are compared faster than the interpreter visits a few."""


class _Identified(Protocol):
    @property
    def id(self) -> int: ...


def differing(items: Sequence[object], others: Sequence[object]) -> list[int]:
    """Return the indexes at which `items` may differ from `others`, including those beyond its end."""
    if items is others:
        return []
    items, others, found = tuple(items), tuple(others), list[int]()
    n_common = min(len(items), len(others))
    for start in range(0, n_common, BLOCK_ITEMS) if items[:n_common] != others[:n_common] else ():
        block, other = items[start : start + BLOCK_ITEMS], others[start : start + BLOCK_ITEMS]
        if block != other:
            found += compress(count(start), map(is_not, block, other))
    return [*found, *range(n_common, len(items))]


def difference[T: _Identified](tables: Sequence[T], others: Sequence[T]) -> list[T]:
    """Return the tables that have no equal among `others`."""
    return changes(others, tables)[1]


def changes[T: _Identified](before: Sequence[T], after: Sequence[T]) -> tuple[list[T], list[T]]:
    """Return the definitions that only `before` has, and those that only `after` has."""
    indexes = [*differing(after, before), *range(len(after), len(before))]
    old, new = ({x[at].id: x[at] for at in indexes if at < len(x)} for x in (before, after))
    return (
        [each for key, each in old.items() if new.get(key) != each],
        [each for key, each in new.items() if old.get(key) != each],
    )
