"""Recognizes equal expressions, so that they are evaluated once.

Each occurrence of a constant is a parameter of its own, so equal expressions are not equal terms. They have
the same `skeleton`, and the same values in its parameters.
"""

from collections.abc import Hashable, Sequence
from functools import lru_cache
from typing import Any, NamedTuple

from crescando.compute.expressions.values import Value
from crescando.compute.statement.shape import Apply, Parameter, Term

ROWS_MIN = 128
"""On fewer rows, a function costs about as much as looking for its earlier result."""

_RESULTS_MAX, _STRING_BYTES_MAX = 8, 1 << 20


class Skeleton(NamedTuple):
    """A term whose parameters all have the index 0, and their actual indexes from left to right."""

    term: Term
    indexes: tuple[int, ...]

    def key(self, parameters: Sequence[Any]) -> Hashable:
        """Return what equal expressions share. It distinguishes the two zeros of a float."""
        values = (parameters[each] for each in self.indexes)
        return self.term, tuple([x.hex() if type(x) is float else x for x in values])


@lru_cache(maxsize=1_024)
def skeleton(term: Term) -> Skeleton:
    """Separate a term from the indexes of its parameters."""
    indexes: list[int] = []

    def without_indexes(node: Term) -> Term:
        if isinstance(node, Apply):
            return Apply(node.op, tuple(map(without_indexes, node.args)), node.type)
        if isinstance(node, Parameter):
            indexes.append(node.index)
            return Parameter(0, node.type, node.many)
        return node

    return Skeleton(without_indexes(term), tuple(indexes))


def keep_result(results: dict[Hashable, Value], key: Hashable, value: Value) -> None:
    """Add a result to the latest ones of a frame, unless it has long strings."""
    dictionary = value.dictionary if type(value) is Value else None  # The other classes would build one.
    if dictionary is None or dictionary.string_bytes <= _STRING_BYTES_MAX:
        results[key] = value
    if len(results) > _RESULTS_MAX:
        del results[next(iter(results))]
