"""What a transaction must know of the locks of others, in its own client and in those that share a table.

The manager knows only hashes of names, and nothing of rows, so the other clients are asked. Their store's
thread answers, and must also reply to probes. Long questions and answers are therefore divided into parts.
"""

import math
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Any, Protocol, cast

import msgspec
from msgspec.structs import replace

from crescando.client.futures.waiting import Steps
from crescando.client.locks.questions import Questions, Reply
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

_PART_NAMES = 1 << 14
"""The names in one question, in one part of an answer, and between two pauses of a search."""

_LOCKS, _WRITTEN, _EXAMINE = "locks", "written", "examine"


class Asker(Hashable, Protocol):
    """The members of a `requester.Requester` that the questions need."""

    number: int
    held: dict[Name, LockStrength]
    questions: Questions

    def sharers(self, table: int) -> Steps[Sequence[ProcessId]]: ...

    def weaken(self, strengths: dict[Name, LockStrength | None]) -> None: ...


class LockQuestion(msgspec.Struct, frozen=True, array_like=True):
    """A question of a `holder` about a table, and about some of its names, which may have primary `keys`.

    Unless it `accepts_parts`, its asker is a client of release 0.8.0, which needs the answer in one piece.
    """

    table: int
    holder: int
    names: Sequence[WireName] = ()
    keys: Sequence[Key] = ()
    accepts_parts: bool = False
    waited_s: float = 0.0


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
_decode_answer = msgspec.msgpack.Decoder(LockAnswer).decode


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


def _restored_key(values: Sequence[Any]) -> Key:
    """Restore `integrity.keys.NULL`, which arrives as a list, and the NaN that matches itself in a dict."""
    return tuple([_restored_key(x) if type(x) is list else x if x == x else math.nan for x in values])


def ask(
    questions: Questions, topic: str, question: LockQuestion, clients: Sequence[ProcessId]
) -> Steps[dict[ProcessId, LockAnswer]]:
    """Return the answers of those among some clients that have one."""
    if not clients:
        return {}
    yield (asked := questions.ask(topic, encode(question), clients))
    return {client: _decode_answer(body) for client, body in asked.result().items()}


# The locked rows of a table.


def _local_locks(
    state: LockState, table_id: int, without: object, receive: Callable[[Locks], None]
) -> Steps[None]:
    """Pass the row locks that this client's transactions hold in a table to a function, in parts."""
    with state.mutex:
        current = cast("Locks", state.queues.holders.copy() if state.queues.counts.get(table_id) else {})
    for number, part in enumerate(in_parts(current)):
        if number:
            yield state.pause()
        locks = Locks()
        for name in part:
            if name[0] == table_id and name[1] and len(holders := current[name]) > (without in holders):
                (others := holders.copy()).pop(without, None)
                locks[name] = others
        receive(locks)


def in_parts(names: Iterable[Name]) -> Iterator[list[Name]]:
    """Divide names, so that a search among those of a large holder can end at its first success."""
    remaining = iter(names)
    while part := list(islice(remaining, _PART_NAMES)):
        yield part


def remote_locks(locker: Asker, table: int, clients: Sequence[ProcessId]) -> Steps[Locks]:
    """Return the row locks that some other clients hold in a table."""
    locks = Locks()

    def add_remote(client: ProcessId, body: bytes) -> None:
        for name, number, strength in _decode_answer(body).locks:
            locks.setdefault(_restored(name), {})[client, number] = strength

    if clients:
        question = encode(LockQuestion(table, locker.number, accepts_parts=True))
        yield (asked := locker.questions.ask(_LOCKS, question, clients, on_part=add_remote))
        for client, body in asked.result().items():
            add_remote(client, body)
    return locks


def locks_of_others(locker: Asker, table: int) -> Steps[Locks]:
    """Return the row locks that all other transactions hold in a table."""
    locks = yield from remote_locks(locker, table, (yield from locker.sharers(table)))

    def add_local(part: Locks) -> None:
        for name in part.keys() & locks.keys():
            part[name] |= locks[name]
        locks.update(part)

    yield from _local_locks(locker.questions.state, table, locker, add_local)
    return locks


def _on_locks(state: LockState, question: Question, answer: Reply) -> None:
    asked, listed = question_in(question), list[tuple[Name, int, LockStrength]]()

    def add(locks: Locks) -> None:
        if listed and asked.accepts_parts:
            answer.send_part(encode(LockAnswer(locks=listed)))
            listed.clear()
        listed.extend(
            (name, cast("Holder", x).number, held) for name in locks for x, held in locks[name].items()
        )

    def steps() -> Steps[bytes]:
        yield from _local_locks(state, asked.table, None, add)
        return encode(LockAnswer(locks=listed))

    state.run_in_turns(answer.after(steps()))


# Whether locked rows have been written.


def only_locked(locker: Asker, rows: Sequence[tuple[Name, Key]]) -> Steps[list[Key]]:
    """Return those of some primary keys that other transactions have locked, but that none has written."""
    keys = []
    for start in range(0, len(rows), _PART_NAMES):
        keys += yield from _only_locked(locker, rows[start : start + _PART_NAMES])
    return keys


def _only_locked(locker: Asker, rows: Sequence[tuple[Name, Key]]) -> Steps[list[Key]]:
    names, keys = zip(*rows, strict=True)
    question = LockQuestion(names[0][0], locker.number, names, keys)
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


def _on_written(state: LockState, question: Question, answer: Reply) -> None:
    asked = question_in(question)
    answer(encode(LockAnswer(states=_states(state, zip(asked.names, asked.keys, strict=True), None))))


# Implicit locks.


def examine_everywhere(
    locker: Asker, names: Sequence[Name], clients: Sequence[ProcessId], waited_s: float = 0.0
) -> Steps[Coverage]:
    """Have the implicit locks on some names made explicit, here and in some other clients."""
    coverage = Coverage()
    for part in in_parts(names):
        coverage |= yield from _examine_part(locker, part, clients, waited_s)
    return coverage


def _examine_part(
    locker: Asker, names: Sequence[Name], clients: Sequence[ProcessId], waited_s: float
) -> Steps[Coverage]:
    state, coverage = locker.questions.state, Coverage()
    for each in state.implicit_besides(locker, names[0][0]):
        _unite(coverage, (yield from each.examine(locker, names, waited_s)))
    _add_unrecorded(state, names, locker, coverage)
    answers = yield from ask(
        locker.questions,
        _EXAMINE,
        LockQuestion(names[0][0], locker.number, names, waited_s=waited_s),
        clients,
    )
    for answer in answers.values():
        _unite(coverage, {names[at]: (strength, is_explicit) for at, strength, is_explicit in answer.covered})
    return coverage


def _unite(coverage: Coverage, further: Coverage) -> None:
    for name, found in further.items():
        coverage[name] = max(found, coverage.get(name, found))


def _add_unrecorded(state: LockState, names: Sequence[Name], requester: object, coverage: Coverage) -> None:
    """Add the explicit locks in this client, which the manager omits if their holder has too many."""
    with state.mutex:
        strongest = state.queues.restate(names, requester)
    state.wake()
    _unite(coverage, {name: (strength, True) for name, strength in strongest.items()})


def _on_examine(state: LockState, question: Question, answer: Reply) -> None:
    asked = question_in(question)

    def steps(implicit: Sequence[ImplicitLocks]) -> Steps[bytes]:
        coverage: Coverage = {}
        for each in implicit:
            # It fails if the holder has ended. Validation covers any other cause.
            with suppress(CrescandoError):
                _unite(
                    coverage,
                    (yield from each.examine((question.client, asked.holder), asked.names, asked.waited_s)),
                )
        _add_unrecorded(state, asked.names, None, coverage)
        covered = [(at, *coverage[name]) for at, name in enumerate(asked.names) if name in coverage]
        return encode(LockAnswer(covered=covered))

    implicit = state.implicit.get(asked.table, ())
    run = implicit[0].spawn if implicit else state.run_in_turns
    run(answer.after(steps(implicit)))
