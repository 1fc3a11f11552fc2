"""What a follower reports about itself."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Literal

State = Literal["connecting", "copying", "following", "standby", "blocked", "closed"]


@dataclass(frozen=True, slots=True)
class Status:
    """The state of a follower at one moment.

    Attributes
    ----------
    publication : str
        The name of the publication.
    state : str
        ``connecting``, ``copying``, ``following``, ``standby`` while another follower is active,
        ``blocked`` while it retries after a `problem`, or ``closed``.
    lag_s : float or None
        The seconds for which the copy may have been behind the source, or None if that is unknown.
    lag_bytes : int or None
        The distance from `position` to the last known end of the source's log.
    position : int
        The position in the source's log up to which changes are applied.
    problem : str or None
        Why the follower makes no progress, and the fix.
    copied_rows, transactions : int
        The rows that this follower has copied, and the source transactions that it has applied.
    """

    publication: str
    state: State = "connecting"
    lag_s: float | None = None
    lag_bytes: int | None = None
    position: int = 0
    problem: str | None = None
    copied_rows: int = 0
    transactions: int = 0


running: dict[Callable[[], Status], object] = {}
"""The store of each open follower, by the function that returns its status."""


def statuses(store: object) -> list[Status]:
    """Return the status of each follower that this process runs on ``store``."""
    return [status() for status, followed in running.copy().items() if followed is store]
