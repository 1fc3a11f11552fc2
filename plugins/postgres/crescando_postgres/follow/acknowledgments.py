"""Acknowledge the source's log without becoming one of its synchronous standbys.

PostgreSQL lets any replication connection match ``*`` in ``synchronous_standby_names``, but considers only
those with a valid flush position. A follower therefore withdraws that position together with sending it,
which still advances the slot. It also sends no position for which a commit could be waiting, since that would
release the commit before a real standby has it.
"""

from __future__ import annotations

import re
from typing import Literal

from crescando_postgres.follow.driver import Link
from crescando_postgres.follow.source import writers

Role = Literal["named", "matched", "unrelated"]
"""Whether the setting lists the follower's ``application_name``, or else ``*``, or neither."""


def standby_role(link: Link) -> Role:
    """Return how the source's ``synchronous_standby_names`` concerns this follower."""
    [[setting, own]] = link.run(
        "SELECT current_setting('synchronous_standby_names'), current_setting('application_name')"
    )
    listed = re.sub(r"(?is)^\s*(?:first|any)?\s*\d+\s*\((.*)\)\s*$", r"\1", setting)
    found = re.findall(r'"((?:[^"]|"")*)"|([^\s,]+)', listed)
    names = {(plain or quoted.replace('""', '"')).lower() for quoted, plain in found}
    return "named" if own.lower() in names else "matched" if "*" in names else "unrelated"


def lacks_standby(link: Link) -> str | None:
    """Return a problem if the source's commits wait, and only this follower could release them."""
    others = "SELECT FROM pg_stat_replication WHERE application_name <> current_setting('application_name')"
    if standby_role(link) != "matched" or link.run(others):
        return None
    [[own]] = link.run("SHOW application_name")
    return (
        "the source has * in synchronous_standby_names and no standby, so its commits wait; "
        f'start a standby, clear the setting, or list "{own}" in it to make this follower a synchronous one'
    )


class Acknowledgments:
    """The positions to report. One thread updates them, and another calls `current`."""

    def __init__(self, link: Link, stored: int) -> None:
        self._link, self.stored = link, stored
        self._role, self._released = standby_role(link), 0
        self._candidate: tuple[int, set[int]] | None = None
        """A stored position, and the transactions that were open or waiting after it."""

    def refresh(self) -> None:
        """Read the source's setting, and find the position up to which no commit is waiting."""
        self._role = standby_role(self._link)
        if self._role == "matched":
            stored, open_now = self.stored, writers(self._link)
            if self._candidate is not None and open_now.isdisjoint(self._candidate[1]):
                self._released, self._candidate = self._candidate[0], None
            self._candidate = self._candidate or (stored, open_now)

    def current(self) -> tuple[int, int, bool]:
        """Return the stored position, that up to which the slot may advance, and whether commits await it."""
        stored, role = self.stored, self._role
        return stored, self._released if role == "matched" else stored, role == "named"
