"""What a transaction must know of the locks of others, in its own client and in those that share a table.

The manager knows only hashes of names, and nothing of rows, so the other clients are asked.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Hashable, Iterable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, cast

import msgspec

from crescando.client.futures.waiting import Steps
from crescando.locking.messages import Question
from crescando.locking.modes import LockStrength
from crescando.locking.queues import Name
from crescando.types import ProcessId

if TYPE_CHECKING:
    from crescando.client.locks.locker import Locker
    from crescando.client.locks.table import LockTable

Key = tuple[Any, ...]
WireName = tuple[int, tuple[int, ...], Key]

Locks = dict[Name, dict[Hashable, LockStrength]]
"""The holders of some names. Each is a `Locker`, or another client with its number for one."""

_LOCKS, _WRITTEN, _EXAMINE = "locks", "written", "examine"

_encode = msgspec.msgpack.encode

Answering = Callable[[bytes | None], None]


def answer_for_locks(table: LockTable) -> None:
    """Register the responders of this module."""
    for topic, respond in (_LOCKS, _on_locks), (_WRITTEN, _on_written), (_EXAMINE, _on_examine):
        table.questions.responders[topic] = partial(respond, table)


def _restored(name: WireName) -> Name:
    return name[0], name[1], _restored_key(name[2])


def _restored_key(values: Key) -> Key:
    """Replace each NaN by the one that matches itself in a dict."""
    return tuple([each if each == each else math.nan for each in values])


def _ask_sharers(locker: Locker, table: int, topic: str, body: object) -> Steps[dict[ProcessId, bytes]]:
    """Ask the other clients that have locked names in a table."""
    if not (clients := (yield from locker.sharers(table))):
        return {}
    yield (asked := locker.table.questions.ask(topic, _encode(body), clients))
    return asked.result()


# The locked rows of a table.


def local_locks(table: LockTable, table_id: int, without: Locker | None) -> Locks:
    """Return the row locks that this client's transactions hold in a table."""
    with table.mutex:
        locks: Locks = {
            name: {each: held for each, held in holders.items() if each is not without}
            for name, holders in table.queues.holders.items()
            if name[0] == table_id and name[1]
        }
    return {name: holders for name, holders in locks.items() if holders}


def locks_of_others(locker: Locker, table: int) -> Steps[Locks]:
    """Return the row locks that all other transactions hold in a table."""
    answers = yield from _ask_sharers(locker, table, _LOCKS, table)
    locks = local_locks(locker.table, table, locker)
    for client, body in answers.items():
        for name, number, held in msgspec.msgpack.decode(body, type=list[tuple[WireName, int, int]]):
            locks.setdefault(_restored(name), {})[client, number] = LockStrength(held)
    return locks


def _on_locks(table: LockTable, question: Question, answer: Answering) -> None:
    locks = local_locks(table, msgspec.msgpack.decode(question.body, type=int), None)
    answer(_encode([(name, cast("Locker", x).number, y) for name in locks for x, y in locks[name].items()]))


# Whether locked rows have been written.


def only_locked(locker: Locker, rows: Sequence[tuple[Name, Key]]) -> Steps[list[Key]]:
    """Return those of some primary keys that other transactions have locked, but that none has written."""
    if not rows:
        return []
    answers = yield from _ask_sharers(locker, rows[0][0][0], _WRITTEN, rows)
    states = [_states(locker.table, rows, locker)]
    states += (msgspec.msgpack.decode(each, type=list[bool | None]) for each in answers.values())
    return [key for (_, key), *own in zip(rows, *states, strict=True) if False in own and True not in own]


def _states(table: LockTable, rows: Iterable[tuple[Name, Key]], without: Locker | None) -> list[bool | None]:
    """Return for each row whether a holder has written it, or None if it has no holder."""
    states = []
    with table.mutex:
        for name, key in rows:
            holders = [cast("Locker", x) for x in table.queues.holders.get(name, ()) if x is not without]
            implicit = table.implicit.get(name[0])
            is_written = implicit is not None and implicit.holder in holders
            is_written = is_written or any(key in each.written.get(name[0], ()) for each in holders)
            states.append(is_written if holders else None)
    return states


def _on_written(table: LockTable, question: Question, answer: Answering) -> None:
    rows = msgspec.msgpack.decode(question.body, type=list[tuple[WireName, Key]])
    answer(_encode(_states(table, [(_restored(name), _restored_key(key)) for name, key in rows], None)))


# Implicit locks.

Coverage = dict[Name, tuple[LockStrength, bool]]
"""The strength of the implicit lock on some names, and whether its holder now has that explicitly."""


def examine_everywhere(
    locker: Locker, names: Sequence[Name], clients: Sequence[ProcessId]
) -> Steps[Coverage]:
    """Have the implicit locks on some names made explicit, here and in some other clients."""
    coverage: Coverage = {}
    implicit = locker.table.implicit.get(names[0][0])
    if implicit is not None and implicit.holder is not locker:
        coverage = yield from implicit.examine(locker, names)
    if clients:
        yield (asked := locker.table.questions.ask(_EXAMINE, _encode((locker.number, names)), clients))
        for body in asked.result().values():
            for index, held, is_explicit in msgspec.msgpack.decode(body, type=list[tuple[int, int, bool]]):
                coverage[names[index]] = LockStrength(held), is_explicit
    return coverage


def _on_examine(table: LockTable, question: Question, answer: Answering) -> None:
    number, wire_names = msgspec.msgpack.decode(question.body, type=tuple[int, list[WireName]])
    names = list(map(_restored, wire_names))
    if (implicit := table.implicit.get(names[0][0])) is None:
        answer(None)
        return

    def steps() -> Steps[None]:
        body = None
        try:
            coverage = yield from implicit.examine((question.client, number), names)
            body = _encode([(at, *coverage[name]) for at, name in enumerate(names) if name in coverage])
        except Exception:  # noqa: BLE001  # The holder has ended. Validation covers any other cause.
            pass
        answer(body)

    implicit.spawn(steps())
