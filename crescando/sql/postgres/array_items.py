"""The items of an array literal, through which statements with arrays of one length share their plan."""

from collections.abc import Callable
from functools import lru_cache, partial

from crescando.catalog.datatypes.array_literals import split_array
from crescando.sql.postgres.bound_values import LiteralSlot, Render
from crescando.sql.tree import Node

_LIFTED_ITEMS_MAX = 64
"""Longer arrays rarely recur with the same length."""


class _Item(LiteralSlot, frozen=True, eq=False, kw_only=True):
    """An element, whose slots are those of its array."""

    array: LiteralSlot
    index: int

    def slot(self, render: Render) -> Node:
        return self.array.slot(partial(_of_item, self.index, render))

    def inspected[T](self, inspect: Callable[[str], T]) -> T:
        return self.array.inspected(partial(_of_item, self.index, inspect))


def pinned_items(array: LiteralSlot) -> list[LiteralSlot | None]:
    """Return the elements as constants, and make the tree specific to them."""
    return [None if each is None else LiteralSlot(array.inputs, each) for each in split_array(array.pinned())]


def liftable_items(array: LiteralSlot) -> list[LiteralSlot | None]:
    """Like `pinned_items`, but if possible, the tree depends only on which elements are NULL."""
    strings = split_array(array.text)
    if array.inputs.is_stored or len(strings) > _LIFTED_ITEMS_MAX or all(each is None for each in strings):
        return pinned_items(array)
    array.inspected(_nulls)
    return [
        None if each is None else _Item(array.inputs, each, array.start, array=array, index=index)
        for index, each in enumerate(strings)
    ]


_split = lru_cache(maxsize=1)(split_array)
"""Each item of an array reads the same string."""


def _nulls(array: str) -> list[bool]:
    return [each is None for each in _split(array)]


def _of_item[T](index: int, function: Callable[[str], T], array: str) -> T:
    item = _split(array)[index]
    assert item is not None
    return function(item)
