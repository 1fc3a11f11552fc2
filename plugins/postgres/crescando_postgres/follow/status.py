"""What a follower reports about itself."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Literal, NamedTuple

State = Literal["connecting", "copying", "following", "standby", "blocked", "stopped", "closed"]


class Omission(NamedTuple):
    """Something of the source that the store lacks: its kind, its qualified name, and the reason."""

    kind: str
    name: str
    reason: str


@dataclass(frozen=True, slots=True)
class Status:
    """The state of a follower at one moment.

    Attributes
    ----------
    publication : str
        The name of the publication.
    state : str
        ``connecting``, ``copying``, ``following``, ``standby`` while another follower is active,
        ``blocked`` while it retries after a `problem`, or ``closed``. A server reports ``stopped`` for a
        publication that no follower keeps current.
    lag_s : float or None
        The seconds for which the copy may have been behind the source, or None if that is unknown.
    lag_bytes : int or None
        The distance from `position` to the last known end of the source's log.
    position : int
        The position in the source's log up to which changes are applied.
    problem : str or None
        Why the follower or some of its tables make no progress, and the fix.
    copied_rows, transactions : int
        The rows that this follower has copied, and the source transactions that it has applied.
    table_problems : mapping of str to str
        The cause and the fix for each table that is left out while the others stay current, by its name in
        the store. The lag and the position do not cover these tables.
    omissions : tuple of Omission
        The other objects of the source that do not arrive, or arrive in part.
    placements : mapping of str to str
        For each followed table, ``reference`` or how it is partitioned.
    identity_problems : mapping of str to str
        The cause and the fix for each published table on which the source refuses UPDATE and DELETE, by its
        qualified name there. Its copy is current nevertheless.
    """

    publication: str
    state: State = "connecting"
    lag_s: float | None = None
    lag_bytes: int | None = None
    position: int = 0
    problem: str | None = None
    copied_rows: int = 0
    transactions: int = 0
    table_problems: Mapping[str, str] = field(default_factory=dict, hash=False)
    omissions: tuple[Omission, ...] = ()
    placements: Mapping[str, str] = field(default_factory=dict, hash=False)
    identity_problems: Mapping[str, str] = field(default_factory=dict, hash=False)


running: dict[Callable[[], Status], object] = {}
"""The store of each open follower, by the function that returns its status."""


def statuses(store: object) -> list[Status]:
    """Return the status of each follower that this process runs on ``store``."""
    return [status() for status, followed in running.copy().items() if followed is store]
