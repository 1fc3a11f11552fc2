"""The history of the source's log, which shows whether a failover has lost commits that the store has."""

from __future__ import annotations

from collections.abc import Sequence

from crescando_postgres.follow.driver import Link
from crescando_postgres.follow.source import position_of

Timeline = tuple[int, int]
"""Its number, and the position at which it begins."""


def read_timelines(link: Link) -> list[Timeline]:
    """Return the source's timeline and its ancestors, oldest first. It needs a replication connection."""
    current = int(link.run("IDENTIFY_SYSTEM")[0][1])
    history = link.run(f"TIMELINE_HISTORY {current}")[0][1] if current > 1 else ""
    ends = [line.split()[:2] for line in history.splitlines() if line.strip()[:1].isdigit()]
    numbers = [*(int(number) for number, _ in ends), current]
    return list(zip(numbers, [0, *(position_of(lsn) for _, lsn in ends)], strict=True))


def has_forked(known: Sequence[Timeline], position: int, now: Sequence[Timeline]) -> bool:
    """Return whether the source lacks some of the `known` log before a position."""
    if not known:  # An earlier release has recorded none.
        return False
    if list(now[: len(known)]) != list(known):
        return True
    return len(now) > len(known) and now[len(known)][1] < position
