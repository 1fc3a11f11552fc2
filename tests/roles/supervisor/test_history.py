"""What a super remembers, and how it answers those who ask."""

from crescando.roles.protocol.messages import Watch, WatchReply
from crescando.roles.supervisor.history import EVENTS_MAX, REPLY_EVENTS_MAX, WATCHERS_MAX, EventHistory
from crescando.routing.events import Event, Failed, Joined
from crescando.types import ProcessId
from tests.routing.worlds import storage

ALICE, BOB = ProcessId("client", "alice", 1), ProcessId("client", "bob", 1)
JOINED = Joined(storage(7))


def full(n: int) -> EventHistory:
    """Give a history with an event at each of the positions 10, 20, … 10 n."""
    history = EventHistory()
    for number in range(1, n + 1):
        history.add(10 * number, [JOINED])
    return history


def test_events_behind_a_position_are_told_at_once() -> None:
    history = full(3)

    history.watch(ALICE, Watch(5, 10))

    assert list(history.replies()) == [(ALICE, WatchReply(5, -1, 30, (Event(20, JOINED), Event(30, JOINED))))]
    assert list(history.replies()) == []


def test_a_question_waits_for_the_next_event_and_is_answered_once() -> None:
    history = full(2)
    history.watch(ALICE, Watch(1, 20))
    assert list(history.replies()) == []

    history.add(30, [])
    assert list(history.replies()) == []
    history.add(40, [JOINED, Failed(storage(7))])

    events = (Event(40, JOINED), Event(40, Failed(storage(7))))
    assert list(history.replies()) == [(ALICE, WatchReply(1, -1, 40, events))]
    history.add(50, [JOINED])
    assert list(history.replies()) == []


def test_a_new_question_takes_the_place_of_an_older_one() -> None:
    history = full(1)
    history.watch(ALICE, Watch(1, 10))
    history.watch(ALICE, Watch(2, 0))

    ((_, told),) = history.replies()

    assert told.request == 2


def test_a_disconnected_reader_receives_no_events() -> None:
    history = full(1)
    history.watch(ALICE, Watch(1, 0))
    history.watch(BOB, Watch(2, 0))
    history.on_disconnected(ALICE)

    assert [peer for peer, _ in history.replies()] == [BOB]


def test_a_gap_is_told_at_once_even_if_nothing_has_happened_since() -> None:
    history = EventHistory()
    history.begin(500)
    history.watch(ALICE, Watch(1, 40))
    history.watch(BOB, Watch(2, 500))

    assert list(history.replies()) == [(ALICE, WatchReply(1, 500, 500, ()))]


def test_one_who_knows_more_than_this_super_waits_until_it_has_caught_up() -> None:
    history = full(2)
    history.watch(ALICE, Watch(1, 30))
    history.add(30, [JOINED])
    assert list(history.replies()) == []

    history.add(40, [JOINED])

    assert list(history.replies()) == [(ALICE, WatchReply(1, -1, 40, (Event(40, JOINED),)))]


def test_the_oldest_events_are_forgotten_by_whole_positions() -> None:
    history = EventHistory()
    history.add(1, [JOINED] * 3)
    for position in range(2, EVENTS_MAX + 1):
        history.add(position, [JOINED])

    assert history.since == 1
    history.watch(ALICE, Watch(1, 0))
    ((_, told),) = history.replies()
    assert (told.since, told.events[0].position) == (1, 2)


def test_many_events_are_told_a_part_at_a_time_and_no_position_is_cut() -> None:
    history = EventHistory()
    for position in range(1, REPLY_EVENTS_MAX):
        history.add(position, [JOINED])
    history.add(1000, [JOINED] * 5)
    history.add(2000, [JOINED])

    history.watch(ALICE, Watch(1, -1))
    ((_, first),) = history.replies()
    history.watch(ALICE, Watch(2, first.upto))
    ((_, second),) = history.replies()

    assert (len(first.events), first.upto) == (REPLY_EVENTS_MAX - 1 + 5, 1000)
    assert (second.events, second.upto) == ((Event(2000, JOINED),), 2000)


def test_a_stream_over_two_supers_misses_nothing_and_repeats_nothing() -> None:
    one, other = full(5), full(9)
    one.watch(ALICE, Watch(1, -1))
    ((_, first),) = one.replies()

    other.watch(ALICE, Watch(2, first.upto))
    ((_, second),) = other.replies()

    assert [event.position for event in (*first.events, *second.events)] == [10 * n for n in range(1, 10)]


def test_not_more_wait_than_may() -> None:
    history = full(1)
    for number in range(WATCHERS_MAX + 10):
        history.watch(ProcessId("client", f"c{number}", 1), Watch(number, 10))

    told = list(history.replies())

    assert len(told) == 10
    assert all(not answer.events for _, answer in told)
