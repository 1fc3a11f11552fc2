"""Faults to plant in the lock protocol. Each lists the violations that can reveal it."""

from msgspec.structs import replace

from crescando.client.locks import foreign, implicit
from crescando.client.locks.locker import Locker
from crescando.client.locks.questions import Questions, Reply
from crescando.client.locks.statements.implicit import ClaimedLocks
from crescando.client.locks.table import LockTable
from crescando.locking import delegate, lock_manager
from crescando.locking.deadlocks import Deadlocks
from crescando.locking.delegate import LockDelegate
from crescando.locking.delegation import Delegations
from crescando.locking.lock_manager import LockManager
from crescando.locking.messages import End, Release
from crescando.locking.queues import LockQueues
from crescando.locking.recovery import Recovery
from crescando.locking.sessions import Session
from crescando.testing.simulation.lock_protocol import workload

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
    # A request seldom overtakes a withdrawal, so releases wait for the client's next other message.
    monkeypatch.setattr(workload, "_KINDS", ("hub",))
    original = LockTable.take_requests

    def take_requests(self):
        is_withdrawal = all(isinstance(each, Release | End) for each in self.queues.outbox)
        return None if is_withdrawal else original(self)

    monkeypatch.setattr(LockTable, "take_requests", take_requests)


@plant("exclusion")
def commits_in_doubt(monkeypatch):
    follow(monkeypatch, LockDelegate, "on_rejoined", lambda self: setattr(self, "is_in_doubt", False))


@plant("exclusion")
def no_lock_is_lost(monkeypatch):
    monkeypatch.setattr(LockManager, "_has_lost", lambda *_: False)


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


# The work of the store's thread.


@plant("false expulsion")
def all_locks_hashed_in_one_step(monkeypatch):
    monkeypatch.setattr(delegate, "LISTED_MAX", 1 << 40)


@plant("false expulsion")
def all_locks_listed_in_one_answer(monkeypatch):
    monkeypatch.setattr(foreign, "_PART_NAMES", 1 << 40)


# Questions.


@plant("open question")
def no_answer_after_an_error(monkeypatch):
    monkeypatch.setattr(Reply, "fail", lambda *_: None)


@plant("open question")
def question_outlives_its_answerer(monkeypatch):
    monkeypatch.setattr(Questions, "_on_gone", lambda *_: None)


@plant("open question")
def question_ends_with_its_connection(monkeypatch):
    monkeypatch.setattr(Questions, "repeat", lambda _: None)


@plant("exclusion")
def error_counts_as_an_empty_answer(monkeypatch):
    monkeypatch.setattr(Reply, "fail", lambda self, _: self(None))


@plant("failed answer")
def null_arrives_as_a_list(monkeypatch):
    original = foreign._restored_key
    monkeypatch.setattr(foreign, "_restored_key", lambda key: tuple(key) if [] in key else original(key))


@plant("exclusion")
def nan_arrives_as_another(monkeypatch):
    original = foreign._restored_key
    monkeypatch.setattr(foreign, "_restored_key", lambda key: original(key) if [] in key else tuple(key))


# Implicit locks.


@plant("exclusion")
def implicit_holders_are_not_named(monkeypatch):
    original = LockManager._granted
    monkeypatch.setattr(LockManager, "_granted", lambda *x, **y: replace(original(*x, **y), examiners=()))


@plant("exclusion")
def implicit_lock_is_not_restated(monkeypatch):
    monkeypatch.setattr(LockDelegate, "restate", lambda *_: {})


@plant("exclusion")
def implicit_lock_yields_to_requesters(monkeypatch):
    original = Locker.receive
    monkeypatch.setattr(Locker, "receive", lambda *x, is_certain: original(*x, is_certain=False))


@plant("exclusion")
def rollback_releases_implicit_locks(monkeypatch):
    original = Locker.revert

    def revert(self, mark):
        examined = {x: x.examined for own in self.table.implicit.values() for x in own}
        original(self, mark)
        for each, names in examined.items():
            each.examined = names

    monkeypatch.setattr(Locker, "revert", revert)


@plant("overtaking")
def waiter_loses_its_place(monkeypatch):
    now = property(lambda _: implicit.time.monotonic(), lambda *_: None)
    monkeypatch.setattr(implicit.LateExamination, "since_s", now, raising=False)


@plant("overtaking")
def large_write_yields_to_each_waiter(monkeypatch):
    original = ClaimedLocks.examine
    monkeypatch.setattr(ClaimedLocks, "examine", lambda self, who, names, _=0: original(self, who, names, 99))


# Lending.


@plant("exclusion")
def lending_before_the_commit(monkeypatch):
    monkeypatch.setattr(Locker, "_is_lending", True)


@plant("lost update")
def lending_a_row_twice(monkeypatch):
    original = Locker.borrow

    def borrow(self, wait, blockers):
        for each in blockers:
            each._lent = frozenset()
        return original(self, wait, blockers[::-1])

    monkeypatch.setattr(Locker, "borrow", borrow)


@plant("lost update")
def borrower_ignores_a_failed_lender(monkeypatch):
    original = Locker.await_lenders

    def await_lenders(self):
        yield from original(self)
        return True

    monkeypatch.setattr(Locker, "await_lenders", await_lenders)
