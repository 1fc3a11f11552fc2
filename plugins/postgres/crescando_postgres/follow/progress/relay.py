"""The state of a follower, as the main process of a server passes it to the processes that serve sessions."""

from collections.abc import Callable
from functools import partial
from time import monotonic

import msgspec

from crescando_postgres.follow.progress.tracker import active
from crescando_postgres.follow.status import Status, running, statuses


class FollowerReport(msgspec.Struct, frozen=True):
    """A follower at the time `taken_s`. The other fields are those of its `Tracker`, unless it stands by."""

    status: Status
    taken_s: float
    lag_s: float | None = None
    has_problem: bool = False
    pending: dict[str, str] = {}


received: dict[tuple[int, str], FollowerReport] = {}
"""The latest reports, by the id of the store and the publication."""


def reports(store: object) -> list[FollowerReport]:
    """Return a report of each follower that this process runs on `store`."""
    found = []
    for status in statuses(store):
        if (tracker := active.get((id(store), status.publication))) is None:
            found.append(FollowerReport(status, monotonic()))
        else:
            pending = tracker.pending.copy()
            found.append(FollowerReport(status, monotonic(), tracker.lag_s(), tracker.has_problem, pending))
    return found


def receive(store: object, latest: list[FollowerReport]) -> None:
    """Let the sessions of `store` see the followers of the main process, which never lose a publication."""
    for report in latest:
        key = id(store), report.status.publication
        is_new, received[key] = key not in received, report
        if is_new:
            status: Callable[[], Status] = partial(_status, key)
            running[status] = store


def _status(key: tuple[int, str]) -> Status:
    return received[key].status
