"""The locks of a transaction on more rows than it can list, and how other transactions observe them.

Where a client grants the locks itself, a requester first has the holder examine its names. The holder takes
those that it covers as ordinary locks, so that waits, deadlocks and NOWAIT work as for any row.

Where the manager grants them, the requester locks first and has the names examined afterwards, while the
holder announces a statement first and lists the locks of others afterwards. So at least one sees the other.
"""

from __future__ import annotations

from collections.abc import Hashable, Sequence
from typing import TYPE_CHECKING, Protocol

from crescando.client.futures.waiting import Steps
from crescando.client.locks.foreign import Coverage, examine_everywhere
from crescando.locking.messages import Granted
from crescando.locking.modes import LockStrength
from crescando.locking.queues import Name

if TYPE_CHECKING:
    from crescando.client.locks.locker import Locker
    from crescando.client.locks.requester import Requester


class ImplicitLocks(Protocol):
    """The implicit locks of a `holder` in one table; see `transactions.forks.row_locks`.

    While its client grants the table's locks, another transaction can lock only the `examined` names.
    """

    holder: Locker
    examined: set[Name]

    def examine(self, requester: Hashable, names: Sequence[Name]) -> Steps[Coverage]:
        """Grant the holder those of some locks that are its own. `foreign.Locks` describes a `requester`."""

    def spawn(self, steps: Steps[None]) -> None:
        """Run steps outside the store's thread."""


class LateExamination:
    """The examination of names that a transaction requests from the manager."""

    def __init__(self, locker: Requester, names: Sequence[Name], strength: LockStrength) -> None:
        self._locker, self._names, self._strength = locker, names, strength
        self._before = {name: locker.held.get(name) for name in names}
        self._passed: set[Name] = set()
        """Those that the implicit holder cannot take, because it waits for a further holder."""

    def admits(self, taken: Sequence[Name], reply: Granted | None) -> Steps[bool]:
        """Return whether some granted locks stand. Otherwise release them, for another request."""
        locker, examiners = self._locker, () if reply is None else reply.examiners
        implicit = locker.table.implicit.get(self._names[0][0])
        if not (examiners or (implicit is not None and implicit.holder is not locker)):
            return True
        passed = () if reply is not None and reply.has_waited else self._passed
        if not (doubtful := [name for name in taken if name[1] and name not in passed]):
            return True
        coverage = yield from examine_everywhere(locker, self._names, examiners)
        busy = [
            x for x in doubtful if x in coverage and coverage[x][0] + self._strength >= LockStrength.UPDATE
        ]
        if not busy:
            return True
        self.release(taken)
        coverage = yield from examine_everywhere(locker, busy, examiners)
        self._passed.update(name for name, (_, is_explicit) in coverage.items() if not is_explicit)
        return False

    def release(self, names: Sequence[Name]) -> None:
        """Return some of the locks to their strengths before the request."""
        self._locker.weaken({name: self._before[name] for name in names})
