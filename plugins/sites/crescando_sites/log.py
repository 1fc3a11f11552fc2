"""A site's copy of the global log: the state machine that its Multi-Paxos group replicates.

A value is committed once every site of a `View` (the active sites) has stored it. Each of them therefore
holds all committed values, and a new primary continues from its own log without asking for the others'.

A site adopts a view only from a primary that is active in its current view. Views that are not forced
contain a majority of the sites, so any two share a site, which refuses a primary that was removed.
"""

from typing import Any

from crescando.consensus import NO_BALLOT
from crescando_sites.messages import Append, Claim, SiteSnapshot, View


class SiteLog:
    """The adopted view and ballot, and the values that this router has not yet output.

    Routers of a site may know different values of `committed`. Whether a record is accepted does not
    depend on it.
    """

    def __init__(self, name: str, view: View | None, committed: int) -> None:
        self.name = name
        self.view = view
        self.ballot = NO_BALLOT
        self.committed = committed
        self.values: list[Any] = []
        self.learned: list[tuple[int, Any]] = []
        self.install: tuple[int, Any] | None = None

    @property
    def end(self) -> int:
        """The last stored instance."""
        return self.committed + len(self.values)

    def claim(self, record: Claim) -> bool:
        """Apply a claim of this site's coordinator; return whether it took effect."""
        if self.view is None or self.view.term != record.parent or record.ballot <= self.ballot:
            return False
        self.view, self.ballot = record.view, record.ballot
        return True

    def append(self, record: Append[Any]) -> bool:
        """Apply a part of the primary's log; return whether this log now matches the primary's."""
        view = self.view
        if view is None or record.ballot < self.ballot or record.first > self.end + 1:
            return False
        if record.ballot > self.ballot:
            # The uncommitted suffix is replaced in one step, so values of two primaries never mix.
            if record.first > record.committed + 1 or not self._may_follow(view, record.view):
                return False
            self.view, self.ballot = record.view, record.ballot
            del self.values[max(0, record.first - 1 - self.committed) :]
        self.values += record.values[self.end + 1 - record.first :]
        self.commit(record.committed)
        return True

    def _may_follow(self, current: View, offered: View) -> bool:
        return offered.sites[0] in current.sites and offered.find(self.name) == current.find(self.name)

    def commit(self, instance: int) -> None:
        """Output the values up to an instance that every site has stored."""
        n = min(instance, self.end) - self.committed
        if n > 0:
            self.learned += enumerate(self.values[:n], self.committed + 1)
            del self.values[:n]
            self.committed += n

    def snapshot(self, state: Any) -> SiteSnapshot[Any, Any]:
        """Return this log with the router's snapshot after `committed`."""
        return SiteSnapshot(self.ballot, self.view, self.committed, state, tuple(self.values))

    def restore(self, snapshot: SiteSnapshot[Any, Any]) -> None:
        """Replace this log with a later one."""
        self.view, self.ballot = snapshot.view, snapshot.ballot
        if snapshot.committed > self.committed:
            self.committed, self.install = snapshot.committed, (snapshot.committed, snapshot.state)
            self.learned.clear()
        self.values = list(snapshot.values[self.committed - snapshot.committed :])
