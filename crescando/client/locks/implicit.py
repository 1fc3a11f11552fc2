"""Implicit locks: those on more rows than a holder can list, and how other transactions observe them.

Where a client grants the locks itself, a requester first has the holder examine its names. The holder takes
those that it covers as explicit locks, so that waits, deadlocks and NOWAIT work as for any row.

Where the manager grants them, the requester locks first and has the names examined afterwards, while the
holder announces a statement first and lists the locks of others afterwards. So at least one sees the other.
The row locks that exceed the manager's limits are examined in the same way.

A holder that has finished waiting takes a covered name although the requester has it, and the requester then
releases it and waits. Before that, the name may be another transaction's. The requester therefore releases it
first, and has it examined again so that the holder can take it. If that keeps failing, the requester keeps
the name, and the holder lists the locks once more.
"""

from collections import Counter
from collections.abc import Sequence
from typing import cast

from crescando.client.futures.waiting import Steps
from crescando.client.locks.foreign import Asker, examine_everywhere
from crescando.common.clock import time
from crescando.locking.messages import Granted
from crescando.locking.modes import LockStrength
from crescando.locking.queues import Holder, Name

YIELDS_MAX = 3
"""How often a request yields to a large write that still waits. Two of those could yield to each other."""


class LateExamination:
    """The examination of names that a transaction requests from the manager."""

    def __init__(self, locker: Asker, names: Sequence[Name], strength: LockStrength) -> None:
        self._locker, self._names, self._strength = locker, names, strength
        self._before = {name: locker.held.get(name) for name in names}
        self._n_failures = Counter[Name]()
        """How often a large write could not take each, because it had a further holder."""
        self._n_yields = 0
        self.since_s = time.monotonic()
        """When the first request began, which gives the later ones their place in the queue."""

    def admits(self, taken: Sequence[Name], reply: Granted | None) -> Steps[bool]:
        """Return whether some granted locks stand. Otherwise release them, for another request."""
        locker, examiners = self._locker, () if reply is None else reply.examiners
        if not (examiners or self._has_local_cause(taken)):
            return True
        if not (rows := [name for name in taken if name[1]]):
            return True
        coverage = yield from examine_everywhere(locker, self._names, examiners, self._waited_s())
        busy = [x for x in rows if x in coverage and coverage[x][0] + self._strength >= LockStrength.UPDATE]
        claimed = [name for name in busy if not coverage[name][1]]
        # A wait has ended a further holder, but two requesters must not exchange a name forever.
        n_failures_max = 2 if reply is not None and reply.has_waited else 1
        has_failed = all(self._n_failures[name] >= n_failures_max for name in claimed)
        if claimed == busy and (has_failed or self._n_yields >= YIELDS_MAX):
            return True
        self.release(taken)
        if claimed:
            self._n_yields += 1
            coverage = yield from examine_everywhere(locker, claimed, examiners, self._waited_s())
            self._n_failures.update(name for name, (_, is_explicit) in coverage.items() if not is_explicit)
        return False

    def _waited_s(self) -> float:
        return time.monotonic() - self.since_s

    def _has_local_cause(self, taken: Sequence[Name]) -> bool:
        """Return whether a transaction of this client may have a lock that the manager does not know."""
        state, locker = self._locker.questions.state, cast("Holder", self._locker)
        if state.implicit_besides(locker, self._names[0][0]):
            return True
        with state.mutex:
            return any(state.queues.blockers(locker, name, self._strength) for name in taken)

    def release(self, names: Sequence[Name]) -> None:
        """Return some of the locks to their strengths before the request."""
        self._locker.weaken({name: self._before[name] for name in names})
