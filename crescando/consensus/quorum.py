"""Router memberships and majority quorums."""

from collections.abc import Collection
from dataclasses import dataclass

from crescando.types import ProcessId


@dataclass(frozen=True, slots=True)
class Membership:
    """A numbered set of routers that decides consensus instances.

    Attributes
    ----------
    number : int
        Incremented by each change.
    members : tuple of ProcessId
        The routers, in the order in which they joined.
    start : int
        The first instance that this membership decides.
    """

    number: int
    members: tuple[ProcessId, ...]
    start: int = 1

    @property
    def majority(self) -> int:
        """The smallest quorum size at which any two quorums intersect."""
        return len(self.members) // 2 + 1

    def is_quorum(self, processes: Collection[ProcessId]) -> bool:
        """Return whether `processes` include a majority of the members."""
        majority = len(self.members) // 2 + 1
        if len(processes) < majority:
            return False
        n = 0
        for member in self.members:
            n += member in processes
        return n >= majority
