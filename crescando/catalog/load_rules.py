"""The constraints that a bulk load can violate. The client validates them, under locks that routers check."""

from collections.abc import Collection
from dataclasses import dataclass

from crescando.catalog.constraints import Constraint, ForeignKey, Reference
from crescando.schema import TableSchema

LOAD_LOCKED = "the commit does not hold the lock"
"""Refusal of a commit that needs a table lock, or must wait for one. Clients match it."""

LOAD_OUTDATED = "has changed since the load was prepared; begin it again"
"""The end of the refusal to begin a load for an older version of a table. Clients match it."""


@dataclass(frozen=True, slots=True)
class LoadRules:
    """What a load must observe. It is true if the commit needs locks.

    Attributes
    ----------
    constraints : tuple of Constraint
        The table's constraints that the written values can violate.
    references : tuple of Reference
        The foreign keys whose referenced values the load can remove or change.
    global_key : tuple of int
        The column ids of the table's, by which the client must match the rows.
    replaces : bool
        Whether the load replaces the rows that match a predicate, which must not change during its commit.
    """

    constraints: tuple[Constraint, ...]
    references: tuple[Reference, ...]
    global_key: tuple[int, ...] = ()
    replaces: bool = False

    def __bool__(self) -> bool:
        return bool(self.constraints or self.references or self.global_key or self.replaces)

    @property
    def has_constraints(self) -> bool:
        """Whether there is more than the primary key to observe."""
        return bool(self.constraints or self.references)

    @property
    def related(self) -> set[str]:
        """The tables at the other end of those foreign keys, which must not change during validation."""
        parents = {each.table for each in self.constraints if isinstance(each, ForeignKey)}
        return parents | {each.table for each in self.references}


def load_rules(
    table: TableSchema, write: str, rule: str, columns: Collection[str], *, replaces: bool = False
) -> LoadRules:
    """Return the rules of a load that stages these columns; see also `LoadRules.replaces`."""
    key = tuple(table.column(name).id for name in table.global_key) if table.enforces_global_key else ()
    if write == "overwrite" or replaces:
        return LoadRules(table.established, table.referenced_by, key, replaces)
    if write == "delete":
        return LoadRules((), table.referenced_by, key)
    # The columns that can change in an existing row.
    changed = set(columns if write != "insert" else table.column_names if rule == "replace" else ())
    changed -= set(table.declared_key)
    return LoadRules(
        tuple(each for each in table.established if write != "update" or changed.intersection(each.columns)),
        tuple(each for each in table.referenced_by if changed.intersection(each.key.references)),
        key,
    )
