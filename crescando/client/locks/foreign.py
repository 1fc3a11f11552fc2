"""What a transaction must know of the locks of others, in its own client and in those that share a table.

The manager knows only hashes of names, and nothing of rows, so the other clients are asked.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Any, Protocol, cast

import msgspec
from msgspec.structs import replace

from crescando.client.futures.waiting import Steps
from crescando.client.locks.questions import Questions
from crescando.client.locks.state import ClientHolder, Coverage, ImplicitLocks, LockState
from crescando.errors import CrescandoError
from crescando.locking.messages import Question
from crescando.locking.modes import LockStrength
from crescando.locking.queues import Holder, Name
from crescando.types import ProcessId

Key = tuple[Any, ...]
WireName = tuple[int, tuple[int, ...], Key]

Locks = dict[Name, dict[Hashable, LockStrength]]
"""The holders of some names. Each is a `Locker`, or another client with its number for one."""

Answering = Callable[[bytes | None], None]

_PART_NAMES = 1 << 15

_LOCKS, _WRITTEN, _EXAMINE = "locks", "written", "examine"


class Asker(Hashable, Protocol):
    """The members of a `requester.Requester` that the questions need."""

    number: int
    held: dict[Name, LockStrength]
    questions: Questions

    def sharers(self, table: int) -> Steps[Sequence[ProcessId]]: ...

    def weaken(self, strengths: dict[Name, LockStrength | None]) -> None: ...


class LockQuestion(msgspec.Struct, frozen=True, array_like=True):
    """A question of a `holder` about a table, and about some of its names, which may have primary `keys`."""

    table: int
    holder: int
    names: Sequence[WireName] = ()
    keys: Sequence[Key] = ()


class LockAnswer(msgspec.Struct, frozen=True, array_like=True):
    """The answer to any of the topics.

    Attributes
    ----------
    locks : sequence
        The locked rows, each with the number of its holder and its strength.
    states : sequence
        For each name, whether a holder has written its row, or None if it has no holder.
    covered : sequence
        The index of each name that has an implicit lock, followed by its `Coverage`.
    """

    locks: Sequence[tuple[WireName, int, LockStrength]] = ()
    states: Sequence[bool | None] = ()
    covered: Sequence[tuple[int, LockStrength, bool]] = ()


encode = msgspec.msgpack.encode


def question_in(question: Question) -> LockQuestion:
    """Decode the body of a question."""
    asked = msgspec.msgpack.decode(question.body, type=LockQuestion)
    return replace(asked, names=list(map(_restored, asked.names)), keys=list(map(_restored_key, asked.keys)))


def answer_for_locks(questions: Questions) -> None:
    """Register the responders of this module."""
    for topic, respond in (_LOCKS, _on_locks), (_WRITTEN, _on_written), (_EXAMINE, _on_examine):
        questions.responders[topic] = partial(respond, questions.state)


def _restored(name: WireName) -> Name:
    return name[0], name[1], _restored_key(name[2])


def _restored_key(values: Key) -> Key:
    """Replace each NaN by the one that matches itself in a dict."""
    return tuple([each if each == each else math.nan for each in values])


def ask(
    questions: Questions, topic: str, question: LockQuestion, clients: Sequence[ProcessId]
) -> Steps[dict[ProcessId, LockAnswer]]:
    """Return the answers of those among some clients that have one."""
    if not clients:
        return {}
    yield (asked := questions.ask(topic, encode(question), clients))
    return {client: msgspec.msgpack.decode(body, type=LockAnswer) for client, body in asked.result().items()}


# The locked rows of a table.


def local_locks(state: LockState, table_id: int, without: object) -> Locks:
    """Return the row locks that this client's transactions hold in a table."""
    with state.mutex:  # The store's thread needs it too, so the slow part follows.
        current = cast("Locks", state.queues.holders.copy())
    locks = Locks()
    for name, holders in current.items():
        if name[0] == table_id and name[1] and len(holders) > (without in holders):
            (others := holders.copy()).pop(without, None)
            locks[name] = others
    return locks


def in_parts(names: Iterable[Name]) -> Iterator[list[Name]]:
    """Divide names, so that a search among those of a large holder can end at its first success."""
    remaining = iter(names)
    while part := list(islice(remaining, _PART_NAMES)):
        yield part


def locks_of_others(locker: Asker, table: int) -> Steps[Locks]:
    """Return the row locks that all other transactions hold in a table."""
    clients = yield from locker.sharers(table)
    answers = yield from ask(locker.questions, _LOCKS, LockQuestion(table, locker.number), clients)
    locks = local_locks(locker.questions.state, table, locker)
    for client, answer in answers.items():
        for name, number, strength in answer.locks:
            locks.setdefault(_restored(name), {})[client, number] = strength
    return locks


def _on_locks(state: LockState, question: Question, answer: Answering) -> None:
    locks = local_locks(state, question_in(question).table, None)
    listed = [(name, cast("Holder", x).number, held) for name in locks for x, held in locks[name].items()]
    answer(encode(LockAnswer(locks=listed)))


# Whether locked rows have been written.


def only_locked(locker: Asker, rows: Sequence[tuple[Name, Key]]) -> Steps[list[Key]]:
    """Return those of some primary keys that other transactions have locked, but that none has written."""
    if not rows:
        return []
    question = LockQuestion(rows[0][0][0], locker.number, *zip(*rows, strict=True))
    answers = yield from ask(
        locker.questions, _WRITTEN, question, (yield from locker.sharers(question.table))
    )
    states = [_states(locker.questions.state, rows, locker), *(each.states for each in answers.values())]
    return [key for (_, key), *own in zip(rows, *states, strict=True) if False in own and True not in own]


def _states(state: LockState, rows: Iterable[tuple[Name, Key]], without: object) -> list[bool | None]:
    """Return for each row whether a holder has written it, or None if it has no holder."""
    states = []
    with state.mutex:
        for name, key in rows:
            holders = [
                cast("ClientHolder", x) for x in state.queues.holders.get(name, ()) if x is not without
            ]
            is_written = any(each.holder in holders for each in state.implicit.get(name[0], ()))
            is_written = is_written or any(key in each.written.get(name[0], ()) for each in holders)
            states.append(is_written if holders else None)
    return states


def _on_written(state: LockState, question: Question, answer: Answering) -> None:
    asked = question_in(question)
    answer(encode(LockAnswer(states=_states(state, zip(asked.names, asked.keys, strict=True), None))))


# Implicit locks.


def examine_everywhere(locker: Asker, names: Sequence[Name], clients: Sequence[ProcessId]) -> Steps[Coverage]:
    """Have the implicit locks on some names made explicit, here and in some other clients."""
    state, coverage = locker.questions.state, Coverage()
    for each in state.implicit_besides(locker, names[0][0]):
        _unite(coverage, (yield from each.examine(locker, names)))
    _add_unrecorded(state, names, locker, coverage)
    answers = yield from ask(
        locker.questions, _EXAMINE, LockQuestion(names[0][0], locker.number, names), clients
    )
    for answer in answers.values():
        _unite(coverage, {names[at]: (strength, is_explicit) for at, strength, is_explicit in answer.covered})
    return coverage


def _unite(coverage: Coverage, further: Coverage) -> None:
    for name, found in further.items():
        coverage[name] = max(found, coverage.get(name, found))


def _add_unrecorded(state: LockState, names: Sequence[Name], requester: object, coverage: Coverage) -> None:
    """Add the ordinary locks in this client, which the manager omits if their holder has too many."""
    with state.mutex:
        strongest = state.queues.restate(names, requester)
    state.wake()
    _unite(coverage, {name: (strength, True) for name, strength in strongest.items()})


def _on_examine(state: LockState, question: Question, answer: Answering) -> None:
    asked = question_in(question)

    def finish(coverage: Coverage) -> None:
        _add_unrecorded(state, asked.names, None, coverage)
        covered = [(at, *coverage[name]) for at, name in enumerate(asked.names) if name in coverage]
        answer(encode(LockAnswer(covered=covered)))

    def steps(implicit: Sequence[ImplicitLocks]) -> Steps[None]:
        coverage: Coverage = {}
        try:
            for each in implicit:
                # It fails if the holder has ended. Validation covers any other cause.
                with suppress(CrescandoError):
                    _unite(coverage, (yield from each.examine((question.client, asked.holder), asked.names)))
        finally:
            finish(coverage)

    if implicit := state.implicit.get(asked.table):
        implicit[0].spawn(steps(implicit))
    else:
        finish({})
