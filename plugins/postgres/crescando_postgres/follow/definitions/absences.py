"""Unlogged and foreign tables, whose rows are not in the log. A parent arrives without such partitions."""

from collections.abc import Sequence

from msgspec import Struct

IS_ABSENT = "(relkind = 'f' OR relkind = 'r' AND relpersistence = 'u')"
"""Whether a row of ``pg_class`` is such a table."""


class Absence(Struct, frozen=True, array_like=True):
    """An unlogged or foreign table, with its qualified name."""

    name: str
    is_foreign: bool

    @property
    def reason(self) -> str:
        """The cause and the fix."""
        if self.is_foreign:
            return "PostgreSQL does not publish a foreign table; move its rows to an ordinary one"
        return "PostgreSQL does not publish an unlogged table; run ALTER TABLE ... SET LOGGED on the source"


def lacking(partitions: Sequence[Absence]) -> str:
    """Return the reason of a parent's `Gap`, or an empty string if it lacks no partition."""
    if not partitions:
        return ""
    first, *others = partitions
    more = f" (and {len(others)} more)" if others else ""
    return f"lacks the rows of partition {first.name}{more}, because {first.reason}"
