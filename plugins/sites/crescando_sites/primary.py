"""The primary coordinator's replication to the backup sites, for the duration of one ballot."""

import math
from collections import deque
from dataclasses import dataclass
from typing import Any

from crescando.consensus import Ballot
from crescando.types import ProcessId
from crescando_sites.log import SiteLog
from crescando_sites.messages import Append, Stored, View


@dataclass(slots=True)
class Link:
    """One backup site. `target` is its coordinator and that coordinator's attempt."""

    target: tuple[ProcessId, int] | None = None
    sent: int | None = None  # The last instance sent; None on a new link.
    synced_s: float = -math.inf  # When the link was last restarted.
    heard_s: float = -math.inf
    stored: int = -1  # The last instance acknowledged.
    round: int = 0


class Primary:
    """Forwards what the primary site has ordered, and counts acknowledgements.

    Attributes
    ----------
    proposed : deque
        Values that the primary site has not ordered yet.
    round : int
        The last read round that the primary site has ordered.
    """

    def __init__(self, ballot: Ballot, view: View, log: SiteLog) -> None:
        self.ballot, self.view, self._log = ballot, view, log
        self.links = {site: Link() for site in view.sites[1:]}
        self.proposed: deque[Any] = deque()
        self.round = 0
        self.heartbeat_at_s = -math.inf
        self.has_unsent = False

    @property
    def stored(self) -> int:
        """The last instance that every site has stored; negative until all have adopted the ballot."""
        return min([self._log.end, *(link.stored for link in self.links.values())])

    @property
    def answered_round(self) -> int:
        """The last read round that every site has ordered under this ballot."""
        return min([self.round, *(link.round for link in self.links.values())])

    def on_ordered(self, record: Append[Any]) -> None:
        """Record that the primary site has ordered one of this coordinator's records."""
        for _ in record.values:
            self.proposed.popleft()
        self.round, self.has_unsent = record.round, True

    def on_stored(self, peer: ProcessId, message: Stored, now_s: float) -> None:
        """Count an acknowledgement."""
        for link in self.links.values():
            if message.ballot == self.ballot and link.target and link.target[0] == peer:
                link.stored, link.round = max(link.stored, message.end), max(link.round, message.round)
                link.heard_s = now_s

    def on_progress(self, peer: ProcessId, now_s: float) -> None:
        """Keep the link to a coordinator whose acknowledgement is waiting for a transfer."""
        for link in self.links.values():
            if link.target and link.target[0] == peer:
                link.heard_s = now_s

    def next_append(self, link: Link) -> Append[Any]:
        """Return what a backup has not been sent, or the whole uncommitted suffix on a new link."""
        log = self._log
        after = log.committed if link.sent is None else max(link.sent, log.committed)
        link.sent = log.end
        values = tuple(log.values[after - log.committed :])
        return Append(self.ballot, self.view, after + 1, values, log.committed, self.round)
