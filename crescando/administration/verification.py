"""The result of a comparison of replicas (`routing.comparison`), as an administrator sees it."""

from __future__ import annotations

from dataclasses import dataclass

from crescando.routing.store import StoreConfig


@dataclass(frozen=True, slots=True)
class TableDifference:
    """A table whose replicas differ.

    Attributes
    ----------
    table : str
    nodes : tuple of str
        The nodes that a majority contradicts or, without a majority, all that hold the rows.
    is_decided : bool
        Whether those nodes were expelled. They are repaired when they return.
    """

    table: str
    nodes: tuple[str, ...]
    is_decided: bool

    def __str__(self) -> str:
        nodes = ", ".join(self.nodes)
        if self.is_decided:
            return f"table {self.table!r} was wrong on {nodes}, which no longer serves until it is repaired"
        return f"table {self.table!r} differs on {nodes}, and no majority of sound replicas decides"


@dataclass(frozen=True, slots=True)
class Verification:
    """The result of comparing all replicas at one log position.

    Attributes
    ----------
    rows : int
        The rows that were compared, each counted once.
    unchecked_rows : int
        The rows that had only one replica.
    differences : tuple of TableDifference
        Empty if all replicas were equal.
    """

    rows: int
    unchecked_rows: int
    differences: tuple[TableDifference, ...]

    def __str__(self) -> str:
        lines = [
            f"compared {self.rows:,} rows: {'the replicas differ' if self.differences else 'no difference'}"
        ]
        if self.unchecked_rows:
            lines.append(f"{self.unchecked_rows:,} rows have only one replica, and could not be compared")
        return "\n  ".join((*lines, *map(str, self.differences)))


def verification_of(config: StoreConfig) -> Verification:
    """Return the latest result, for the tables that still exist."""
    verdict = config.membership.comparison.verdict
    differences = tuple(
        TableDifference(schema.name, tuple(process.node for process in each.processes), each.is_decided)
        for each in verdict.differences
        if (schema := config.catalog.by_id(each.table)) is not None
    )
    return Verification(verdict.n_compared, verdict.n_single, differences)
