"""The result of a comparison of replicas (`routing.comparison`), as an administrator sees it."""

from collections.abc import Collection
from dataclasses import dataclass

from crescando.routing.comparison import Difference
from crescando.routing.store import StoreConfig


@dataclass(frozen=True, slots=True)
class TableDifference:
    """A table whose replicas differ, or that stores a primary key more than once.

    Attributes
    ----------
    table : str
    nodes : tuple of str
        The nodes that a majority contradicts or, without a majority, all that hold the rows.
    is_decided : bool
        Whether those nodes were expelled. They are repaired when they return.
    duplicate_keys : int
        The number of keys that are stored more than once. If there are any, `nodes` is empty.
    example : str
        One of those keys.
    during_upgrade : bool
        Whether an upgrade was pending, so that the difference was only reported.
    """

    table: str
    nodes: tuple[str, ...]
    is_decided: bool
    duplicate_keys: int = 0
    example: str = ""
    during_upgrade: bool = False

    def __str__(self) -> str:
        if self.duplicate_keys:
            return (
                f"table {self.table!r} stores {self.duplicate_keys:,} of its keys twice or more, such as "
                f"{self.example}, because its partitioner has changed; copy the right rows to a new table"
            )
        nodes = ", ".join(self.nodes)
        if self.during_upgrade:
            return (
                f"table {self.table!r} differs on {nodes}; no replica is expelled while an upgrade is pending"
            )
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
        The rows that had only one replica, or that the engine cannot compare.
    differences : tuple of TableDifference
        Empty if all replicas were equal, and no key was stored twice.
    omissions : tuple of str
        What could not be checked, other than single replicas, and why.
    """

    rows: int
    unchecked_rows: int
    differences: tuple[TableDifference, ...]
    omissions: tuple[str, ...] = ()

    def __str__(self) -> str:
        if any(each.nodes for each in self.differences):
            outcome = "the replicas differ"
        elif self.differences:
            outcome = "there are duplicate keys"
        else:
            outcome = "the check is incomplete" if self.omissions else "no difference"
        lines = [f"compared {self.rows:,} rows: {outcome}"]
        if self.unchecked_rows:
            reason = "" if self.omissions else "have only one replica, and "
            lines.append(f"{self.unchecked_rows:,} rows {reason}could not be compared")
        return "\n  ".join((*lines, *map(str, self.differences), *self.omissions))


def verification_of(config: StoreConfig, withheld: Collection[Difference] = ()) -> Verification:
    """Return the latest result, for the tables that still exist.

    `withheld` are the differences that storage processes have kept out of it; see `digests.Rehearsal`.
    """
    verdict = config.membership.comparison.verdict
    in_verdict = [each for each in verdict.differences if all(x.table != each.table for x in withheld)]
    differences = tuple(
        TableDifference(
            schema.name,
            tuple(process.node for process in each.processes),
            is_decided=each.is_decided and each not in withheld,
            during_upgrade=each in withheld,
        )
        for each in sorted((*in_verdict, *withheld))
        if (schema := config.catalog.by_id(each.table)) is not None
    )
    return Verification(verdict.n_compared, verdict.n_single, differences)
