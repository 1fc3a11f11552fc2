"""Faults to plant in the lock protocol. Each lists the violations that can reveal it."""

from crescando.locking import lock_manager
from crescando.locking.deadlocks import Deadlocks
from crescando.locking.delegate import LockDelegate
from crescando.locking.delegation import Delegations
from crescando.locking.lock_manager import LockManager
from crescando.locking.queues import LockQueues
from crescando.locking.recovery import Recovery
from crescando.locking.sessions import Session

PLANTS = {}


def plant(*violations):
    def register(function):
        PLANTS[function.__name__] = function, violations
        return function

    return register


def follow(monkeypatch, kind, name, action):
    """Call `action` with the instance after each call of a method."""
    original = getattr(kind, name)

    def method(self, *args):
        original(self, *args)
        action(self)

    monkeypatch.setattr(kind, name, method)


@plant("exclusion", "unlocked write")
def no_wait_for_reports(monkeypatch):
    monkeypatch.setattr(Recovery, "unaccounted", lambda *_: [])


@plant("exclusion", "unlocked write")
def grant_during_a_recall(monkeypatch):
    original = Delegations.clear_the_way
    monkeypatch.setattr(Delegations, "clear_the_way", lambda self, x: original(self, x) or self.sole is None)


@plant("missed deadlock")
def no_surrender_when_wanted(monkeypatch):
    original = LockDelegate._give_up

    def give_up(self, space, events, *, is_voluntary):
        if not is_voluntary:
            original(self, space, events, is_voluntary=False)

    monkeypatch.setattr(LockDelegate, "_give_up", give_up)


@plant("missed deadlock")
def no_owners_of_logged_locks(monkeypatch):
    original = LockDelegate._presence
    monkeypatch.setattr(LockDelegate, "_presence", lambda self, _, numbers: original(self, {}, numbers))


@plant("false deadlock")
def unconfirmed_deadlocks(monkeypatch):
    def trust(deadlocks):
        for suspicion in deadlocks._by_victim.values():
            suspicion.probes.clear()

    follow(monkeypatch, Deadlocks, "examine", trust)


@plant("exclusion")
def commits_in_doubt(monkeypatch):
    follow(monkeypatch, LockDelegate, "on_rejoined", lambda self: setattr(self, "is_in_doubt", False))


@plant("exclusion")
def no_lock_is_lost(monkeypatch):
    monkeypatch.setattr(LockManager, "_has_lost", lambda *_: False)


@plant("hidden commit")
def vouching_for_unseen_clients(monkeypatch):
    monkeypatch.setattr(Recovery, "advance", lambda *_: None)


@plant("hidden commit")
def vouching_across_an_expulsion(monkeypatch):
    accepted = lock_manager.Accepted
    monkeypatch.setattr(lock_manager, "Accepted", lambda lost, _: accepted(lost, -1))


@plant("starvation")
def no_client_is_overdue(monkeypatch):
    monkeypatch.setattr(LockManager, "overdue", lambda *_: [])


@plant("false expulsion")
def no_probe_is_sent(monkeypatch):
    monkeypatch.setattr(Session, "probe", lambda *_: None)


@plant("overtaking")
def no_queue_for_tables(monkeypatch):
    monkeypatch.setattr(LockQueues, "_ahead_of", lambda *_: [])


@plant("overtaking")
def last_waiter_first(monkeypatch):
    original = LockQueues._grant_row

    def grant_row(self, name):
        self.name_waits[name].sort(key=lambda wait: -wait.since_s)
        original(self, name)

    monkeypatch.setattr(LockQueues, "_grant_row", grant_row)


@plant("leak")
def holders_without_locks_remain(monkeypatch):
    monkeypatch.setattr(Session, "remove", lambda *_: None)
