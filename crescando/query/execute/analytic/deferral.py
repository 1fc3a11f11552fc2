"""Leaves out the uncorrelated subqueries of conditional expressions until a row needs them.

A guard cannot prevent an error deep inside such a subquery, as in a WITH query that it reads. The subquery is
therefore replaced with an error that names it. If a row raises that, the statement runs again with it.
"""

from crescando.errors import ReadFailedError
from crescando.query.logical import plan, walk


class Deferral:
    """The deferred subqueries of one execution."""

    def __init__(self) -> None:
        self._messages: dict[plan.Query, str] = {}
        self._needed: set[plan.Query] = set()

    def replacement(self, subquery: plan.Subquery) -> str | None:
        """Return the SQL that stands for a subquery, or None if it must be compiled."""
        query = subquery.query
        if query in self._needed or query.outer or not all(map(walk.is_scalar, subquery.tested)):
            return None
        message = self._messages.setdefault(query, f"subquery {len(self._messages)} is needed")
        # Unlike error(), a failing cast is not volatile, so it is allowed in the key of a window.
        return f"CAST(CAST(concat('{message}') AS INTEGER) AS VARCHAR)"

    def restore(self, error: ReadFailedError) -> bool:
        """Stop deferring the subquery that an error names, and return whether there is one."""
        for query, message in self._messages.items():
            if message in str(error) and query not in self._needed:
                self._needed.add(query)
                return True
        return False
