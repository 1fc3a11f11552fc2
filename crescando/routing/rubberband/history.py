"""What happened to a cluster, message by message: the order's own account of it.

Rules of the file: what happened follows from the configuration before a message,
the message and the configuration after it, so that every process that follows
the order tells the same. Clients come and go without being mentioned.
"""

from __future__ import annotations

from collections.abc import Iterator

from crescando.routing.batch import Message
from crescando.routing.control import DropChange, MessageId, Ready
from crescando.routing.happenings import (
    Began,
    Dropped,
    Ended,
    Happening,
    Readied,
)
from crescando.routing.history import events_of
from crescando.routing.history import unanswered as unanswered
from crescando.routing.rubberband.changes import Change, Changes, target_of
from crescando.routing.rubberband.config import Rubberband
from crescando.routing.rubberband.messages import Reconfigure, decode_message

AFTERWARDS = "it depends on a change that was dropped"
"""Why a change is dropped although nothing is wrong with it."""


def happenings_of(before: Rubberband, message: Message, after: Rubberband) -> tuple[Happening, ...]:
    """Give what a delivered configuration message did, in the order in which it came about."""
    if after == before:
        return ()
    body = decode_message(message.payload)
    return (
        *events_of(before, message, after),
        *_changes(before, MessageId(message.sender, message.number), body, after),
    )


def _changes(before: Rubberband, at: MessageId, body: object, after: Rubberband) -> Iterator[Happening]:
    changes = before.changes
    match body:
        case Reconfigure(transformation, copies):
            changes = (*changes, Change(at, transformation, copies))
            yield Began(at, transformation, copies)
        case Ready(wanted, copy):
            changes = tuple(change.readied(copy) if change.id == wanted else change for change in changes)
            yield Readied(wanted, copy)
    ended = _n_ended(before, changes, after)
    for change in changes[:ended]:
        yield Ended(change.id)
    dropped = changes[ended + len(after.changes) :]
    for change in dropped:
        yield Dropped(change.id, _reason(change, body, after) if change is dropped[0] else AFTERWARDS)


def _n_ended(before: Rubberband, changes: Changes, after: Rubberband) -> int:
    """Give how many of the changes have ended; they do from the front, and are dropped from the back."""
    if after.changes:
        return [change.id for change in changes].index(after.changes[0].id)
    n = next((place for place, change in enumerate(changes) if not change.is_complete), len(changes))
    # One that all have arrived of is dropped yet if nobody who lives would hold some range.
    while n and target_of(before.ring, changes[:n]) != after.ring:
        n -= 1
    return n


def _reason(change: Change, body: object, after: Rubberband) -> str:
    """Say why a change was dropped."""
    if isinstance(body, DropChange) and body.change == change.id:
        return body.reason
    gone = sorted(change.parties() - after.storages)
    if gone:
        return f"{gone[0]} is no longer a member"
    mute = sorted(change.parties() & after.pending)
    if mute:
        return f"{mute[0]} is not responding"
    return "all new owners of a range have failed"
