"""The history of the source's log, which shows whether a failover has lost commits that the store has."""

from collections.abc import Sequence

from crescando_postgres.follow.connection.driver import Link
from crescando_postgres.follow.connection.source import position_of
from crescando_postgres.follow.problems import FollowError

Timeline = tuple[int, int]
"""Its number, and the position at which it begins."""

UNKNOWN = -1
"""The beginning of a timeline whose history the source does not send, as some managed services do not."""


def read_timelines(link: Link) -> list[Timeline]:
    """Return the source's timeline and its known ancestors, oldest first, from a replication connection."""
    current = int(link.run("IDENTIFY_SYSTEM")[0][1])
    try:
        history = link.run(f"TIMELINE_HISTORY {current}")[0][1] if current > 1 else ""
    except FollowError:
        link.run("IDENTIFY_SYSTEM")  # It raises if that was an outage, and not a refusal.
        return [(current, UNKNOWN)]
    ends = [line.split()[:2] for line in history.splitlines() if line.strip()[:1].isdigit()]
    numbers = [*(int(number) for number, _ in ends), current]
    return list(zip(numbers, [0, *(position_of(lsn) for _, lsn in ends)], strict=True))


def has_forked(known: Sequence[Timeline], position: int, now: Sequence[Timeline]) -> bool:
    """Return whether the source may lack some of the `known` log before a position."""
    if not known:  # An earlier release has recorded none.
        return False
    number, start = known[-1]
    starts = dict(now)
    if number not in starts:
        return True
    if UNKNOWN not in (start, starts[number]) and list(now[: len(known)]) != list(known):
        return True
    return any(later > number and begins < position for later, begins in now)
