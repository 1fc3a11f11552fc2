"""A statement that reaches the executor as a tree instead of a string."""

from collections.abc import Callable, Hashable, Sequence
from typing import Any

import msgspec

from crescando.sql.parser import parse
from crescando.sql.tree import Parsed


class Bound(msgspec.Struct, eq=False):
    """A statement whose tree a binder has built.

    Attributes
    ----------
    text : str
        What the user wrote, to which the offsets in the tree refer.
    key : hashable
        Equal for statements that can share a plan.
    build : callable
        Returns the statement with a new tree, which a planner may change.
    lifted : tuple or None
        The statement with parameters in place of some literals, and the values of those.
    planned : object
        Reserved for the executor, which keeps the plan of the latest execution here.
    """

    text: str
    key: Hashable
    build: Callable[[], Parsed]
    lifted: tuple[Bound, tuple[Any, ...]] | None = None
    planned: Any = None

    def __len__(self) -> int:
        return len(self.text)


class RowValues(msgspec.Struct):
    """Follows the parameters of an INSERT, which then has one row like its first for each of these `sets`."""

    sets: Sequence[Any]


Source = str | Bound
"""What an executor runs. A string is a generated query in the store's grammar."""


def parsed_from(source: Source) -> Parsed:
    """Return a statement with a tree of its own."""
    if not isinstance(source, Bound):
        return parse(source)
    parsed = source.build()
    parsed.source = source
    return parsed
