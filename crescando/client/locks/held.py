"""Find out which of many rows other transactions hold, without locking them or making their locks explicit.

SKIP LOCKED passes such rows in bulk. A result can miss a lock, so the other rows still need an attempt.
"""

from collections.abc import Hashable
from functools import partial

import msgspec
import numpy as np

from crescando.client.futures.waiting import Steps
from crescando.client.locks.foreign import Asker, encode
from crescando.client.locks.questions import Questions, Reply
from crescando.client.locks.state import LockState, RowKeys
from crescando.compute.columns.sort_keys import Mask
from crescando.locking.messages import Question
from crescando.locking.modes import LockStrength

KEYS_MAX = 1 << 14
"""The rows in one question."""

_TOPIC = "held"


def held_by_others(locker: Asker, rows: RowKeys) -> Steps[Mask]:
    """Return for each of some rows whether it is known to have a conflicting lock."""
    clients = yield from locker.sharers(rows.table)
    asked = locker.questions.ask(_TOPIC, encode((locker.number, rows)), clients) if clients else None
    is_held = yield from _held_here(locker.questions.state, locker, rows)
    if asked is not None:
        yield asked
        for body in asked.result().values():
            is_held |= np.frombuffer(body, np.bool_)
    # A large write can claim a row for which it waits, and which the asker then still has.
    return is_held & ~np.fromiter(map(locker.held.__contains__, rows.names()), np.bool_, len(rows))


def _held_here(state: LockState, requester: Hashable, rows: RowKeys) -> Steps[Mask]:
    is_held = _held_explicitly(state, rows)
    for each in state.implicit_besides(requester, rows.table):
        is_held |= yield from each.holds(requester, rows)
    return is_held


def _held_explicitly(state: LockState, rows: RowKeys) -> Mask:
    weakest = LockStrength.UPDATE - rows.strength
    with state.mutex:
        found = map(state.queues.holders.get, rows.names())
        return np.array([max(each.values()) >= weakest if each else False for each in found], np.bool_)


def answer_for_held_rows(questions: Questions) -> None:
    """Register the responder of this module."""
    questions.responders[_TOPIC] = partial(_on_held, questions.state)


def _on_held(state: LockState, question: Question, answer: Reply) -> None:
    holder, rows = msgspec.msgpack.decode(question.body, type=tuple[int, RowKeys])

    def steps() -> Steps[bytes]:
        return (yield from _held_here(state, (question.client, holder), rows)).tobytes()

    implicit = state.implicit.get(rows.table)
    run = implicit[0].spawn if implicit else state.run_in_turns
    run(answer.after(steps()))
