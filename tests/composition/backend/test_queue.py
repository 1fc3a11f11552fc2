"""What users' threads submit is taken in order, a stretch in each turn of the loop."""

import threading
from collections import deque
from collections.abc import Callable, Sequence
from types import SimpleNamespace
from typing import Any

import pytest

from crescando.composition.backend.queue import BURST, DEFER_MAX_S, SubmissionQueue
from crescando.errors import ClosedError
from crescando.roles.client.tracking.records import TokenBatch


class Turns:
    """A loop whose turns are done by hand."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.due: deque[Callable[[], object]] = deque()
        self.is_stopped = False
        self.now_s = 0.0
        self.loop = SimpleNamespace(time=lambda: self.now_s, call_later=self._call_later)

    def _call_later(self, delay_s, callback, *arguments):
        def fire():
            self.now_s += delay_s
            callback(*arguments)

        self.due.append(fire)
        return SimpleNamespace(cancel=lambda: self.due.remove(fire))

    def call_threadsafe(self, callback: Callable[[], object]) -> None:
        self.due.append(callback)

    def turn(self) -> None:
        for _ in range(len(self.due)):
            self.due.popleft()()


def batch(tokens: Sequence[int]) -> TokenBatch:
    """Return a batch without requests, which the queue never reads."""
    return TokenBatch(tokens, ())


@pytest.fixture
def desk() -> tuple[Turns, SubmissionQueue, list[list[int]]]:
    turns: Any = Turns()
    taken: list[list[int]] = []
    return (
        turns,
        SubmissionQueue(turns, lambda some: taken.append([each.tokens[0] for each in some]), 3, 6),
        taken,
    )


Desk = tuple[Turns, SubmissionQueue, list[list[int]]]


def submit(desk: Desk, *entries: int) -> None:
    turns, submitted, _ = desk
    with turns.lock:
        are_first = [submitted.add(batch([entry]), None) for entry in entries]
    if any(are_first):
        submitted.schedule(None)


def test_much_is_taken_in_stretches_and_others_come_between(desk: Desk) -> None:
    turns, _, taken = desk
    submit(desk, *range(7))
    turns.call_threadsafe(lambda: taken.append([-1]))
    turns.turn()
    submit(desk, 7)
    while turns.due:
        turns.turn()
    assert taken == [[0, 1, 2], [-1], [3, 4, 5], [6, 7]]


def test_as_much_as_fits_is_taken_at_once(desk: Desk) -> None:
    turns, _, taken = desk
    submit(desk, 0, 1)
    submit(desk, 2)
    turns.turn()
    assert taken == [[0, 1, 2]]
    assert not turns.due


def test_what_comes_behind_all_waits_for_what_was_submitted_before_and_for_no_more(desk: Desk) -> None:
    turns, submitted, taken = desk
    submit(desk, *range(8))
    submitted.call_after_queued(lambda: taken.append([-1]))
    at = 8
    while [-1] not in taken:
        submit(desk, *range(at, at + 6))
        at += 6
        turns.turn()
        assert max(map(len, taken)) <= 3
        assert at < 40, "it waits for what comes later"
    before = [each for some in taken[: taken.index([-1])] for each in some]
    assert before[:8] == list(range(8))
    while turns.due:
        turns.turn()
    assert [each for some in taken for each in some if each >= 0] == list(range(at))


def test_what_cannot_be_taken_holds_up_nothing_else(desk: Desk) -> None:
    turns, submitted, taken = desk
    take = submitted._consume

    def fail(_: object) -> None:
        submitted._consume = take
        raise ValueError("no")

    submitted._consume = fail
    submit(desk, *range(5))
    with pytest.raises(ValueError, match="no"):
        turns.turn()
    submit(desk, 5)
    while turns.due:
        turns.turn()
    assert taken == [[3, 4, 5]]


def test_nothing_is_left_when_stretches_and_calls_mix(desk: Desk) -> None:
    turns, submitted, taken = desk
    for start in range(0, 40, 4):
        submit(desk, *range(start, start + 4))
        if start % 3 == 0:
            submitted.call_after_queued(lambda: None)
        if start % 8 == 0:
            turns.turn()
    while turns.due:
        turns.turn()
    assert [each for some in taken for each in some] == list(range(40))
    submit(desk, 40)
    turns.turn()
    assert taken[-1] == [40]


def test_an_entry_counts_as_what_it_stands_for() -> None:
    turns: Any = Turns()
    taken: list[list[range]] = []
    submitted = SubmissionQueue(turns, lambda some: taken.append([each.tokens for each in some]), 10, 30)
    for entry in (range(4), range(9), range(1), range(10), range(2)):
        submitted.add(batch(entry), None)
    submitted.schedule(None)
    submitted.throttle()  # Of 30 only 26 wait.
    told: list[int] = []
    submitted.call_after_queued(lambda: told.append(sum(len(entry) for some in taken for entry in some)))
    while turns.due:
        turns.turn()

    assert taken == [[range(4), range(9)], [range(1), range(10)], [range(2)]]
    assert told == [26]


@pytest.mark.parametrize("end", ["pause", "wait", "deadline"])
def test_a_burst_is_taken_as_one_batch(end: str) -> None:
    turns: Any = Turns()
    taken: list[int] = []
    submitted = SubmissionQueue(turns, lambda some: taken.append(len(some)))
    for _ in range(2):
        n, began_s = 0, turns.now_s
        while not taken and n < BURST * (100 if end == "deadline" else 3):
            if submitted.hold(batch([n := n + 1])):
                submitted.linger()
            if n % BURST == 0:
                turns.turn()
        if end == "wait":
            submitted.flush()
            turns.due.pop()()
        else:
            turns.turn()
        assert taken.pop() == n >= 3 * BURST
        assert turns.now_s - began_s < 2 * DEFER_MAX_S
        assert not turns.due


def make_room_aside(submitted: SubmissionQueue) -> threading.Thread:
    thread = threading.Thread(target=submitted.throttle, daemon=True)
    thread.start()
    thread.join(0.05)
    return thread


def test_a_submitter_far_ahead_blocks_until_its_requests_are_taken(desk: Desk) -> None:
    turns, submitted, taken = desk
    submit(desk, *range(5))
    submitted.throttle()
    submit(desk, 5, 6)
    waiting = make_room_aside(submitted)
    for _ in range(3):
        assert waiting.is_alive()
        turns.turn()
    waiting.join(10)
    assert not waiting.is_alive()
    assert [each for some in taken for each in some] == list(range(7))


def test_nobody_waits_for_a_loop_that_has_ended(desk: Desk) -> None:
    turns, submitted, _ = desk
    submit(desk, *range(9))
    waiting = make_room_aside(submitted)
    assert waiting.is_alive()
    turns.is_stopped = True
    waiting.join(10)
    assert not waiting.is_alive()

    def ended(_: object) -> None:
        raise ClosedError("the store is closed")

    turns.call_threadsafe = ended  # type: ignore[method-assign]
    submitted.throttle()
