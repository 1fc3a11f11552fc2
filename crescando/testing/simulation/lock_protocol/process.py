"""The threads of a simulated client, and the time that their work takes."""

from collections.abc import Iterable, Iterator
from functools import cache, partial

from crescando.client.futures.promise import Promise
from crescando.client.futures.waiting import Steps
from crescando.locking.messages import (
    Answer,
    Attempt,
    Hold,
    Lock,
    LockReport,
    LockRequests,
    Release,
    Restate,
    Surrender,
    key_of,
)
from crescando.locking.queues import Name
from crescando.testing.simulation.lock_protocol.cluster import Action, LockCluster
from crescando.testing.simulation.lock_protocol.rows import BALLAST, LOCKS_PER_BALLAST, InjectedError

LOCK_S = 6e-6
"""The time for hashing or encoding one lock."""

N_BALLAST = 300
"""Handling so many names in one step takes longer than the manager waits for a reply."""


def ballast(table: int, numbers: Iterable[int]) -> list[Name]:
    """Return some of the `N_BALLAST` names whose handling takes time."""
    return [(table, (0, 1), (BALLAST, each)) for each in numbers]


@cache
def _ballast_keys() -> frozenset[bytes]:
    return frozenset(map(key_of, ballast(0, range(N_BALLAST))))


def cost_s(message: LockReport | LockRequests, *, is_worker: bool) -> float:
    """Return how long building a message has stopped the store's thread.

    Any thread hashes locks under the mutex, which the store's thread needs. A worker's answer costs nothing.
    """
    keys = _ballast_keys()
    n_names = sum(each.key in keys for each in _locks_in(message))
    if isinstance(message, LockRequests) and not is_worker:
        n_names += sum(
            x.body.count(BALLAST.encode()) for x in message.items if isinstance(x, Answer) and x.body
        )
    return n_names * LOCKS_PER_BALLAST * LOCK_S


def holds_in(message: LockReport | LockRequests) -> Iterator[Hold]:
    """Yield the locks that a client reports as granted."""
    for item in (message,) if isinstance(message, LockReport) else message.items:
        if isinstance(item, LockReport | Surrender):
            yield from item.holds
        elif isinstance(item, Restate):
            yield item.hold


def _locks_in(message: LockReport | LockRequests) -> Iterator[Lock]:
    for hold in holds_in(message):
        yield from hold.locks
    for item in () if isinstance(message, LockReport) else message.items:
        if isinstance(item, Attempt):
            yield from item.locks
        elif isinstance(item, Release):
            yield from item.released + item.weakened


class Process:
    """Runs one turn at a time, in the store's thread or in a worker, and none while it is paused or busy."""

    def __init__(self, cluster: LockCluster, end_turn: Action) -> None:
        self._cluster, self._model, self._end_turn = cluster, cluster.model, end_turn
        self.paused_until_s = self.busy_until_s = 0.0
        self.is_crashed = self.is_worker = False
        self._backlog: list[tuple[Action, bool]] = []
        self._programs: dict[Steps[None], None] = {}
        """Kept so that the garbage collector does not choose when those of a crashed process end."""

    def call(self, action: Action, *, is_worker: bool = False) -> None:
        """Run one turn as soon as possible."""
        if self.is_crashed:
            return
        free_s = max(self.paused_until_s, self.busy_until_s)
        if self._backlog or self._model.now_s < free_s:
            if not self._backlog:
                self._cluster.at(free_s, self._continue)
            self._backlog.append((action, is_worker))
            return
        self.is_worker = is_worker
        action()
        self._end_turn()

    def _continue(self) -> None:
        backlog, self._backlog = self._backlog, []
        for action, is_worker in backlog:
            self.call(action, is_worker=is_worker)

    def later(self, seconds: float, action: Action, *, is_worker: bool = False) -> None:
        """Schedule a turn."""
        self._cluster.after(seconds, partial(self.call, action, is_worker=is_worker))

    def work(self, seconds: float) -> None:
        """Stop the process for the time that its turn has taken. Unlike a pause, this is no fault."""
        self.busy_until_s = max(self.busy_until_s, self._model.now_s) + seconds
        self._model.on_busy(self.busy_until_s)

    def timer(self, seconds: float) -> Promise[None]:
        """Return a promise that completes after some virtual time."""
        promise = Promise[None]()
        self._cluster.after(seconds, partial(promise.set_result, None))
        return promise

    def spawn(self, steps: Steps[None]) -> None:
        """Run steps in a worker."""
        self._programs[steps] = None
        self._resume(steps)

    def _resume(self, steps: Steps[None], _done: object = None) -> None:
        self.later(0.0, partial(self._step, steps), is_worker=True)

    def _step(self, steps: Steps[None]) -> None:
        try:
            next(steps).add_done_callback(partial(self._resume, steps))
        except StopIteration, InjectedError:
            del self._programs[steps]

    def close(self) -> None:
        """End the remaining workers after the run."""
        self.is_crashed = True
        for each in list(self._programs):
            each.close()
