"""A manager whose clients are scripted by a test."""

from itertools import count

from crescando.locking.lock_manager import LockManager
from crescando.locking.messages import Acquire, Attempt, Hold, Lock, LockReport, LockRequests, Owner
from crescando.locking.modes import LockStrength
from crescando.testing.simulation.lock_protocol.cluster import ModelConfig
from crescando.types import ProcessId

A, B, C = (ProcessId("client", each) for each in "abc")


def row(number, strength=LockStrength.UPDATE, table=1):
    return Lock(table, str(number).encode(), strength)


def owner(holder):
    return Owner(holder, holder, is_lasting=False, is_weak=False)


def acquire(holder, lock, *, number=1, waited_s=0.0):
    return Acquire(number, owner(holder), lock, waited_s)


def attempt(holder, locks):
    return Attempt(1, owner(holder), locks[0].space, tuple(locks), len(locks), skips=True)


def report(*holds, epoch=1, is_successor=False, rights=()):
    held = tuple(Hold(owner(holder), tuple(locks)) for holder, locks in holds)
    return LockReport(epoch, is_successor, False, tuple(rights), held)


class Bench:
    """A new manager of the members A, B and C."""

    def __init__(self):
        self.manager, self.now_s = LockManager(0.0), 0.0
        self.config = ModelConfig({}, frozenset((A, B, C)))
        self.replies = {}
        self._positions = count(1)

    @staticmethod
    def central():
        """Return one that delegates nothing in table 1, because C has a row there."""
        bench = Bench()
        bench.report(A, report())
        bench.report(B, report())
        bench.report(C, report((99, [row("pin")])))
        return bench

    def report(self, client, message):
        self.manager.on_report(client, message, self.now_s)
        self.manager.on_resume(client)
        return self.flush()

    def send(self, client, *items):
        self.manager.on_requests(client, LockRequests(items), self.now_s)
        return self.flush()

    def flush(self, seconds=0.001):
        """End a turn, and return the items of each client that has any."""
        self.now_s += seconds
        self.replies = dict(
            self.manager.flush(self.config, next(self._positions), self.now_s, is_current=True)
        )
        return {client: list(each.items) for client, each in self.replies.items() if each.items}
