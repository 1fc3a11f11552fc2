"""The order of the manager's grants, its deadlocks, and its recovery."""

from dataclasses import replace

from crescando.locking.lock_manager import GIVE_UP_S, OVERDUE_S, TICK_S
from crescando.locking.messages import (
    Accepted,
    Ask,
    Asked,
    Deadlocked,
    End,
    Gone,
    Granted,
    Lock,
    Present,
    Question,
    Rejected,
    Release,
    Right,
    Space,
    Wanted,
)
from crescando.locking.modes import LockStrength
from crescando.locking.queues import Activity
from tests.locking.bench import A, B, Bench, C, acquire, report, row

GATE = Lock(1, b"", LockStrength.UPDATE)


def granted(items):
    return [(client, x.number) for client, own in items.items() for x in own if isinstance(x, Granted)]


def test_the_waiters_of_all_clients_are_served_in_order_of_arrival():
    bench, order = Bench.central(), [(A, 1), (B, 2), (A, 3), (A, 4), (C, 5), (B, 6)]
    for client, holder in order:
        bench.send(client, acquire(holder, row(0), number=holder))
    assert [each for client, holder in order for each in granted(bench.send(client, End(holder)))] == order[
        1:
    ]


def test_a_wait_keeps_its_place_when_its_client_reconnects():
    bench = Bench.central()
    bench.send(A, acquire(1, row("pin")))
    bench.send(B, acquire(1, row("pin")))
    bench.report(A, report(epoch=2))
    bench.send(A, acquire(1, row("pin"), waited_s=0.01))
    assert granted(bench.send(C, End(99))) == [(A, 1)]


def test_the_holder_of_a_gate_passes_the_waiters_that_the_gate_stops():
    bench = Bench.central()
    bench.send(B, acquire(1, row("pin")))
    bench.send(A, acquire(1, GATE), acquire(1, row("pin"), number=2))
    assert granted(bench.send(C, End(99))) == [(A, 2)]


PROBE = Wanted((), (), (2,))


def crossed_waits():
    bench = Bench.central()
    bench.send(A, acquire(1, row(1)))
    bench.send(B, acquire(1, row(2)))
    bench.send(A, acquire(1, row(2), number=2))
    assert bench.send(B, acquire(1, row(1), number=2)) == {A: [PROBE], B: [PROBE]}
    assert bench.send(B, Present((), ((2, Activity("of B")),))) == {}
    return bench


def test_the_latest_wait_of_a_confirmed_cycle_is_its_victim():
    report = Deadlocked(2, is_lasting=False, cycle=(Activity("of B"), Activity("of A")))
    assert crossed_waits().send(A, Present((), ((2, Activity("of A")),))) == {B: [report]}


def test_a_withdrawal_in_flight_causes_no_deadlock():
    assert crossed_waits().send(A, Release(1, (row(2),), (), 2), Present(())) == {}


def test_a_silent_holder_becomes_overdue_and_is_finally_given_up():
    bench = Bench.central()
    bench.send(A, acquire(1, row("pin")))
    bench.flush(TICK_S)
    assert bench.manager.overdue(bench.now_s + OVERDUE_S - 0.01) == []
    assert bench.manager.overdue(bench.now_s + OVERDUE_S) == [C]
    items = bench.flush(GIVE_UP_S)
    assert (granted(items), items[C]) == ([(A, 1)], [Rejected()])
    bench.send(A, acquire(1, row(5)))
    assert bench.replies[A].doubt == bench.replies[A].position, "C can still commit"


def test_a_valid_lock_prevails_over_the_earlier_report_of_an_expelled_client():
    bench = Bench()
    assert bench.report(A, report((1, [row(0)]), epoch=2, is_successor=True)) == {}
    bench.report(B, report((1, [row(0)]), epoch=2))
    items = bench.report(C, report())
    assert (items[A][0].lost, items[B][0].lost) == ((1,), ())


def test_a_new_manager_waits_for_the_second_report_of_a_rejected_client():
    bench, rights = Bench(), [(Space(1, is_relation=False), Right.SOLE)]
    bench.report(A, report(epoch=2, rights=rights))
    assert bench.report(B, report(epoch=2, rights=rights)) == {B: [Rejected()]}
    bench.report(C, report())
    assert bench.manager.is_recovering
    bench.report(B, report(epoch=3, is_successor=True))
    assert not bench.manager.is_recovering


def test_a_client_is_served_once_it_is_a_member_and_delays_no_other():
    bench, newcomer = Bench.central(), A._replace(node="new")
    assert bench.report(newcomer, report()) == {}
    assert bench.send(newcomer, acquire(1, row(1))) == {}
    assert granted(bench.send(B, acquire(1, row(2)))) == [(B, 1)]
    bench.config = replace(bench.config, clients=bench.config.clients | {newcomer})
    assert [type(each) for each in bench.flush()[newcomer]] == [Accepted, Granted]


def test_a_new_manager_passes_on_a_question_once_its_responder_has_reported():
    bench = Bench()
    bench.report(A, report())
    assert bench.send(A, Ask(1, (B,), "topic", b"")) == {}
    bench.report(C, report())
    items = bench.report(B, report())
    assert Asked(1, (B,)) in items[A]
    assert Question(1, A, "topic", b"") in items[B]


def test_a_silent_responder_is_given_up_although_no_lock_is_awaited():
    bench = Bench()
    for each in A, B, C:
        bench.report(each, report())
    bench.send(A, Ask(1, (B,), "topic", b""))
    assert Gone(B) in bench.flush(GIVE_UP_S + 0.01)[A]
