"""Release the source's log without becoming one of its synchronous standbys.

Any replication connection matches ``*`` in ``synchronous_standby_names``, but PostgreSQL considers only those
that have reported a flush position. The setting can change at any time, so a follower reports none unless the
setting lists its name. It calls ``pg_replication_slot_advance`` instead, which needs an idle slot and
therefore interrupts the stream.
"""

import re
from math import inf
from time import monotonic
from typing import Literal

from crescando_postgres.follow.connection.driver import Link
from crescando_postgres.follow.connection.source import Slot, writers
from crescando_postgres.follow.problems import SourceError

Role = Literal["named", "matched", "unrelated"]
"""Whether the setting lists the follower's ``application_name``, or else ``*``, or neither."""

ADVANCE_S, ADVANCE_BYTES = 30.0, 256 << 20
"""The slot is advanced after this time, or this much log."""

INTERRUPTED_SHARE, SPACING_S_MAX = 0.05, 600.0
"""Advances are spaced so that they interrupt the stream for at most this share of the time, up to a limit."""

IDLE_S, IDLE_BURST = 1.0, 10
"""The slot is also advanced once the log has been idle for this long and no transaction is open, since
pg_upgrade refuses one that has pending changes. Beyond a burst of this many, such advances
are `ADVANCE_S` apart.
"""

NAMES = "current_setting('synchronous_standby_names'), current_setting('application_name')"
"""The arguments of `role_of`, as a select list."""


def role_of(setting: str, own: str) -> Role:
    """Return how a value of ``synchronous_standby_names`` concerns the standby named ``own``."""
    listed = re.sub(r"(?is)^\s*(?:first|any)?\s*\d+\s*\((.*)\)\s*$", r"\1", setting)
    found = re.findall(r'"((?:[^"]|"")*)"|([^\s,]+)', listed)
    names = {(plain or quoted.replace('""', '"')).lower() for quoted, plain in found}
    return "named" if own.lower() in names else "matched" if "*" in names else "unrelated"


def lacks_standby(link: Link) -> str | None:
    """Return a problem if the source's commits wait, and only this follower could release them."""
    others = "SELECT FROM pg_stat_replication WHERE application_name <> current_setting('application_name')"
    [[setting, own]] = link.run(f"SELECT {NAMES}")
    if role_of(setting, own) != "matched" or link.run(others):
        return None
    return (
        "the source has * in synchronous_standby_names and no standby, so its commits wait; "
        f'start a standby, clear the setting, or list "{own}" in it to make this follower a synchronous one'
    )


class Acknowledgments:
    """Advances the slot, and decides when the stream is interrupted for that.

    Attributes
    ----------
    stored : int
        The position up to which the source may free its log.
    problem : str or None
        Why the latest advance has failed.
    """

    def __init__(self, link: Link, slot: Slot) -> None:
        self._link, self._slot, self.stored = link, slot, 0
        self.problem: str | None = None
        self._confirmed = self._retained = self._reached = 0
        self._advanced_s = self._moved_s = monotonic()
        self._resumed_s = self._burst_end_s = self._next_check_s = -inf
        self._pinning: set[int] = set()
        """The open transactions, if the latest advance has freed nothing."""

    def advance(self) -> None:
        """Advance the idle slot to `stored`."""
        now_s = self._advanced_s = monotonic()
        self._burst_end_s = min(max(self._burst_end_s, now_s), now_s + IDLE_BURST * ADVANCE_S) + ADVANCE_S
        self._confirmed, self._resumed_s = self.stored, inf
        try:
            retained = self._slot.advance(self.stored)
        except SourceError as error:
            self.problem = (
                f'the replication slot "{self._slot.name}" retains the log, because {error}; '
                "GRANT the source's user EXECUTE on pg_replication_slot_advance"
            )
            return
        self._pinning = writers(self._link) if retained == self._retained else set()
        self._retained, self.problem = retained, None

    def record_progress(self) -> None:
        """Record that the stream delivers again."""
        self._resumed_s = min(self._resumed_s, monotonic())

    def is_due(self, reached: int) -> bool:
        """Return whether the stream, which has reached a position, should end for an `advance`."""
        now_s = monotonic()
        if reached != self._reached:
            self._reached, self._moved_s = reached, now_s
        if now_s < self._next_check_s or (reached <= self._confirmed and self.problem is None):
            return False
        age_s = now_s - self._advanced_s
        spacing_s = min((self._resumed_s - self._advanced_s) / INTERRUPTED_SHARE, SPACING_S_MAX)
        is_behind = age_s > ADVANCE_S or reached - self._confirmed > ADVANCE_BYTES
        is_idle = now_s - self._moved_s > IDLE_S and self._burst_end_s < now_s + IDLE_BURST * ADVANCE_S
        is_overdue = is_behind and age_s > spacing_s
        if not (is_idle or is_overdue):
            return False
        # An open transaction retains the log anyway, and each new stream would decode all of that again.
        unfinished = writers(self._link)
        if unfinished & self._pinning or (unfinished and not is_overdue):
            self._next_check_s = now_s + IDLE_S
            return False
        return True
