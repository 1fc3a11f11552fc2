"""Lets a statement that waits for rows follow those whose identity a commit changes meanwhile.

A row's identity is its primary key or, without one, all its values. Commits report their moves before they
are sent, and other clients report none, so a move is only a hint: a statement that misses a row where it
expects one searches the table again.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager

from crescando.client.transactions.buffer.layout import Values

Moves = dict[Values, list[Values]]
"""The new identities of the stored rows that a transaction has changed. A deleted row has none."""


class Trail:
    """The moves in one table since a statement began."""

    def __init__(self, table: int) -> None:
        self.table = table
        self.commits: deque[Moves] = deque()

    def follow(self, identities: Iterable[Values]) -> set[Values]:
        """Return where rows should be after the commits that were reported since the previous call."""
        current = set(identities)
        while self.commits:
            moves = self.commits.popleft()
            current = {new for old in current for new in moves.get(old, [old])}
        return current


class Trails:
    """The trails of the running statements of one client. It is thread-safe."""

    def __init__(self) -> None:
        self.active: set[Trail] = set()

    @contextmanager
    def recording(self, table: int) -> Iterator[Trail]:
        """Record the moves in a table during the block."""
        trail = Trail(table)
        self.active.add(trail)
        try:
            yield trail
        finally:
            self.active.discard(trail)

    def report(self, table: int, compute: Callable[[], Moves]) -> None:
        """Pass the moves of a commit to the statements on its table."""
        trails = [each for each in self.active.copy() if each.table == table]
        if trails and (moves := compute()):
            for each in trails:
                each.commits.append(moves)
