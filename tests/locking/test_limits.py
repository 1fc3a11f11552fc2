"""The manager's memory is bounded, and no message of a client stops it."""

from math import inf, nan

import pytest

from crescando.locking import admission, delegation, records
from crescando.locking.delegate import LockDelegate
from crescando.locking.messages import (
    MARKER_KEY,
    Attempt,
    Delegate,
    End,
    Granted,
    Hold,
    Lock,
    LockReplies,
    NamedKey,
    Present,
    Recall,
    Rejected,
    Release,
    Restate,
    Right,
    Space,
    Surrender,
    TableTurn,
    Watch,
    key_of,
    marker_of,
)
from crescando.locking.modes import LockStrength
from crescando.locking.queues import Holder, Party
from tests.locking.bench import A, B, Bench, C, acquire, attempt, owner, report, row

ROWS = Space(1, is_relation=False)
MARKER = Lock(1, MARKER_KEY, LockStrength.KEY_SHARE)


def test_a_marker_stands_for_the_rows_past_a_holders_limit_until_they_are_wanted():
    bench, limit = Bench.central(), records.HOLDER_LOCKS_MAX
    (reply,) = bench.send(A, attempt(1, [row(each) for each in range(limit + 50)]))[A]
    assert len(reply.indexes) == limit + 50
    assert len(bench.manager.sessions[A].holders[1].held) == limit + 1
    (reply,) = bench.send(B, acquire(1, row(limit + 20)))[B]
    assert reply.examiners == (A,)
    bench.send(A, Restate(Hold(owner(1), (row(limit + 10),))))
    assert B not in bench.send(B, acquire(1, row(limit + 10)))
    assert [type(each) for each in bench.send(A, End(1))[B]] == [Granted]


def locking(delegate, keys):
    holder = Holder(Party())
    for each in keys:
        delegate.take(holder, (1, (0,), (each,)), LockStrength.SHARE)
    return holder


@pytest.fixture
def hashed(monkeypatch):
    """The names that a delegate hashes. It lists at most ten rows."""
    names = []
    monkeypatch.setattr("crescando.locking.delegate.LISTED_MAX", 10)
    monkeypatch.setattr("crescando.locking.delegate.key_of", lambda x: names.append(x) or key_of(x))
    return names


@pytest.mark.parametrize("is_recalled", [False, True])
def test_a_client_lists_few_rows_however_many_holders_it_has(hashed, is_recalled):
    delegate = LockDelegate()
    large = locking(delegate, range(1000, 2000))
    delegate.take(large, (1, (), ()), LockStrength.KEY_SHARE)
    for start in range(0, 80, 4):
        locking(delegate, range(start, start + 4))
    if is_recalled:
        delegate.rights[ROWS], delegate.recalled[ROWS] = Right.SOLE, False
        delegate.surrender(ROWS, 0.0)
    holds = (delegate.outbox[-1] if is_recalled else delegate.report(0.0)).holds
    assert len(hashed) == 9
    assert [len(each.locks) for each in holds[:2]] == [4, 4]
    assert [each.locks for each in holds[2:-1]] == [(MARKER,)] * 18
    assert holds[-1].locks == (Lock(1, b"", LockStrength.KEY_SHARE), MARKER)


def test_a_large_release_lists_the_remaining_locks_instead(hashed):
    delegate = LockDelegate()
    holder = locking(delegate, range(1000))
    (before,) = delegate.report(0.0).holds
    delegate.release(holder, released := list(holder.held)[2:])
    delegate.report_release(holder, released)
    restated, ended = delegate.outbox
    assert (hashed, len(restated.hold.locks)) == (list(holder.held), 2)
    assert ended == End(before.owner.holder)
    assert delegate.known == {restated.hold.owner.holder: holder}


def test_a_marker_outlasts_a_large_write_while_it_stands_for_other_rows(hashed):
    delegate = LockDelegate()
    holder = locking(delegate, range(1000))
    delegate.take(holder, marker_of(1), LockStrength.KEY_SHARE)
    delegate.report(0.0)
    delegate.release(holder, [marker_of(1)])
    delegate.report_release(holder, [marker_of(1)])
    assert not delegate.outbox


def test_past_the_total_limit_only_large_holders_have_markers(monkeypatch):
    monkeypatch.setattr(records, "LOCKS_MAX", 100)
    monkeypatch.setattr(records, "SMALL_HOLDER_LOCKS", 10)
    bench = Bench.central()
    bench.send(A, attempt(1, [row(each) for each in range(99)]))
    bench.send(B, attempt(1, [row(each) for each in range(100, 110)]))
    assert (1, MARKER_KEY) not in bench.manager.queues.holders
    bench.send(A, attempt(1, [row(each) for each in range(200, 900)]))
    assert ((1, MARKER_KEY) in bench.manager.queues.holders, len(bench.manager.queues.holders)) == (True, 111)


def test_the_oldest_right_is_recalled_past_the_limit():
    bench, n_tables = Bench.central(), delegation.RIGHTS_MAX + 2
    items = bench.send(A, *(acquire(1, row(0, table=2 + each)) for each in range(n_tables)))[A]
    assert sum(isinstance(each, Delegate) for each in items) == n_tables
    assert [each.space.table for each in items if isinstance(each, Recall)] == [2, 3]


FLOODS = {
    "holders": lambda n: acquire(n, row(n)),
    "waiters": lambda n: acquire(n, row("pin")),
    "waits of one holder": lambda n: acquire(1, row("pin"), number=n),
    "rights": lambda n: acquire(1, row(0, table=2 + n)),
    "tables": lambda n: Surrender(Space(n, True), (Hold(owner(1), (Lock(n, None, 1),)),), (), False),
    "watches": lambda n: Watch(n, owner(n), NamedKey(b"", 0, is_exclusive=True), 0.0),
    "owners": lambda n: Present(((TableTurn(1), owner(n)),)),
}


@pytest.mark.parametrize("is_recovering", [False, True])
@pytest.mark.parametrize("flood", FLOODS)
def test_a_client_that_floods_the_manager_loses_its_session(flood, is_recovering, monkeypatch):
    monkeypatch.setattr(admission, "SESSION_RECORDS_MAX", 200)
    bench = Bench() if is_recovering else Bench.central()
    bench.report(A, report())
    assert bench.send(A, *map(FLOODS[flood], range(1, 252)))[A] == [Rejected(aborts=True)]
    bench.flush(delegation.QUIET_S + 1)
    assert_only_the_pin_remains(bench)


def test_a_client_can_take_any_number_of_locks_in_succession(monkeypatch):
    monkeypatch.setattr(admission, "SESSION_RECORDS_MAX", 200)
    items = [item for each in range(1, 1001) for item in (acquire(each, row(each)), End(each))]
    assert [type(each) for each in Bench.central().send(A, *items)[A]] == [Granted] * 1000


def test_a_report_that_is_too_large_aborts_the_clients_holders(monkeypatch):
    monkeypatch.setattr(admission, "SESSION_RECORDS_MAX", 200)
    bench, delegate, holders = Bench.central(), LockDelegate(), [Holder(Party()) for _ in range(100)]
    for index, each in enumerate(holders):
        delegate.take(each, (1, (0,), (index,)), LockStrength.UPDATE)
    items = bench.report(A, delegate.report(0.0))[A]
    assert delegate.on_replies(LockReplies(1, 0, 0, tuple(items))).lost == holders
    assert delegate.needs_report
    assert_only_the_pin_remains(bench)


INVALID = {
    "strength": acquire(1, row(1, 4)),
    "negative strength": acquire(1, row(1, -1)),
    "mode": acquire(1, Lock(1, None, 8)),
    "long key": acquire(1, Lock(1, b"k" * 1000, 0)),
    "nan": acquire(1, row(1), waited_s=nan),
    "infinity": Watch(1, owner(1), TableTurn(1), inf),
    "attempt": attempt(1, [row(1), row(2, 9)]),
    "other space": Attempt(1, owner(1), ROWS, (row(1, table=2),), 1, skips=False),
    "release": Release(1, (Lock(1, None, 99),), ()),
    "weakened": Release(1, (), (row(0, -5),)),
    "weakened table": Release(1, (), (Lock(1, None, 7),)),
    "surrendered lock": Surrender(ROWS, (Hold(owner(1), (row(1, 7),)),), (), is_voluntary=False),
    "surrendered wait": Surrender(ROWS, (), (acquire(1, row(1, table=2)),), is_voluntary=False),
}


@pytest.mark.parametrize("case", INVALID)
def test_an_invalid_item_ends_only_its_clients_session(case):
    bench = Bench.central()
    bench.send(A, acquire(1, row(0)))
    assert bench.send(A, INVALID[case], acquire(2, row(2)))[A] == [Rejected(aborts=True)]
    assert_only_the_pin_remains(bench)
    assert [type(each) for each in bench.send(B, acquire(1, row(0)))[B]] == [Granted]


def test_an_invalid_report_is_rejected():
    bench = Bench.central()
    invalid = report((1, [row(1), row(2, 4)]), rights=[(Space(5, False), Right.SOLE)])
    assert bench.report(A, invalid)[A] == [Rejected(aborts=True)]
    assert_only_the_pin_remains(bench)


def assert_only_the_pin_remains(bench):
    manager = bench.manager
    assert A not in manager.sessions
    assert all(x.session.client == C for each in manager.queues.holders.values() for x in each)
    assert (manager.queues.table_holders, manager.queues.all_waits()) == ({}, [])
    assert not any(each.rights or each.deferred for each in manager.delegations.spaces.values())
    assert len(manager.delegations.spaces) <= 1
