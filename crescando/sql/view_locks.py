"""Finds the locking clauses in the definitions of views."""

import re
from collections.abc import Mapping, Sequence
from functools import lru_cache

from crescando.schema import TableSchema, sources_of
from crescando.sql.parser import parse
from crescando.sql.tree import Node, RowLock

_KEYWORD = re.compile(r"\bfor\b", re.IGNORECASE)


@lru_cache(maxsize=256)
def locking_queries(definition: str) -> Sequence[Node]:
    """Return the queries of a view's definition that have a locking clause."""
    if not _KEYWORD.search(definition):
        return ()
    return [each for each in parse(definition).tree.walk() if isinstance(each.value, RowLock)]


def has_locking_view(catalog: Mapping[str, TableSchema], views: Sequence[TableSchema]) -> bool:
    """Return whether a query of these views locks rows."""
    reached = [*views, *(catalog[name] for name in sources_of(catalog, views))]
    return any(each.view and locking_queries(each.view) for each in reached)
