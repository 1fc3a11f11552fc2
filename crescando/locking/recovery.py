"""Track the clients whose locks the manager does not know.

A new manager grants nothing until it knows the locks of every member. A client whose locks it will never
know, or has ended without an expulsion, is *unseen*. That client can commit a lock that another holds, so the
manager vouches for nothing while it is a member; see `LockReplies`.
"""

from collections.abc import Collection
from math import inf

from crescando.types import NO_POSITION, ProcessId

REJOIN_S = 1.0
"""How long grants wait for further clients after the first has rejoined a cluster that has restarted."""


class Recovery:
    """The knowledge of one manager.

    Attributes
    ----------
    is_active : bool
        Whether some clients may hold locks that they have yet to report.
    doubt : int
        The log position up to which clients may have committed locks that this manager has not seen.
    rejoin_until_s : float
        Until when the clients of an earlier run, which the Config does not list, may report their locks.
    """

    def __init__(self) -> None:
        self.is_active, self.doubt = True, int(NO_POSITION)
        self.rejoin_until_s = -inf
        self._resumed: set[ProcessId] = set()
        self._unseen: set[ProcessId] = set()
        self._rejected: set[ProcessId] = set()

    def on_resume(self, client: ProcessId) -> None:
        """Record that a client has no report to send, unless the manager has asked for another."""
        if self.is_active:
            self._resumed.add(client)

    def on_first_successor(self, now_s: float) -> None:
        """Record that a client has rejoined without the others that it knew, as after a restart."""
        if self.rejoin_until_s == -inf:
            self.rejoin_until_s = now_s + REJOIN_S

    def on_rejected(self, client: ProcessId) -> None:
        """Record that a client must report again."""
        if self.is_active:
            self._rejected.add(client)

    def lose_sight_of(self, client: ProcessId) -> None:
        """Record that a client can have a commit in flight on a lock that the manager has ended."""
        self._unseen.add(client)

    def forget(self, client: ProcessId) -> None:
        """Discard a client that is not a member."""
        for each in (self._resumed, self._unseen, self._rejected):
            each.discard(client)

    def unaccounted(self, members: frozenset[ProcessId], reported: Collection[ProcessId]) -> list[ProcessId]:
        """Return the members for which the first grant waits."""
        if not self.is_active:
            return []
        return sorted(members.difference(self._resumed - self._rejected, reported))

    def finish(self, unaccounted: Collection[ProcessId]) -> None:
        """Begin to grant locks, even if some clients have not reported."""
        self.is_active, self._resumed, self._rejected = False, set(), set()
        self._unseen.update(unaccounted)

    def advance(self, position: int) -> None:
        """Record the log's progress. An earlier leader may have had unseen clients, too."""
        if self.is_active or self._unseen:
            self.doubt = position
