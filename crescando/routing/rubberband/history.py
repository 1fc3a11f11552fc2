"""Derive the cluster events of a configuration message under Rubberband, including ring changes.

Events depend only on the message and the Configs before and after it, so every process that follows the log
derives the same ones. Clients joining or leaving produce no events.
"""

from collections.abc import Iterator

from crescando.routing.batch import Message
from crescando.routing.control import DropChange, MessageId, Ready
from crescando.routing.events import (
    Began,
    Dropped,
    Ended,
    EventBody,
    Readied,
)
from crescando.routing.history import events_of
from crescando.routing.rubberband.changes import RingChange, RingChanges, target_of
from crescando.routing.rubberband.config import Rubberband
from crescando.routing.rubberband.messages import Reconfigure, decode_message

DEPENDENCY_DROPPED = "it depends on a change that was dropped"
"""The reason given for the changes queued behind a dropped one."""


def ring_events_of(before: Rubberband, message: Message, after: Rubberband) -> tuple[EventBody, ...]:
    """Return the events of a delivered configuration message: membership and catalog first, then changes."""
    if after == before:
        return ()
    body = decode_message(message.payload)
    return (
        *events_of(before, message, after),
        *_changes(before, MessageId(message.sender, message.number), body, after),
    )


def _changes(before: Rubberband, at: MessageId, body: object, after: Rubberband) -> Iterator[EventBody]:
    changes = before.changes
    match body:
        case Reconfigure(transformation, copies):
            changes = (*changes, RingChange(at, transformation, copies))
            yield Began(at, transformation, copies)
        case Ready(change_id, copy):
            changes = tuple(
                change.with_ready(copy) if change.id == change_id else change for change in changes
            )
            yield Readied(change_id, copy)
    ended = _n_ended(before, changes, after)
    for change in changes[:ended]:
        yield Ended(change.id)
    dropped = changes[ended + len(after.changes) :]
    for change in dropped:
        yield Dropped(change.id, _reason(change, body, after) if change is dropped[0] else DEPENDENCY_DROPPED)


def _n_ended(before: Rubberband, changes: RingChanges, after: Rubberband) -> int:
    """Return how many changes completed, at the front of the queue; dropped ones are at the back."""
    if after.changes:
        return [change.id for change in changes].index(after.changes[0].id)
    n = next((index for index, change in enumerate(changes) if not change.is_complete), len(changes))
    # A change whose transfers are complete is still dropped if it would leave a range without a live owner.
    while n and target_of(before.ring, changes[:n]) != after.ring:
        n -= 1
    return n


def _reason(change: RingChange, body: object, after: Rubberband) -> str:
    """Return why a change was dropped."""
    if isinstance(body, DropChange) and body.change == change.id:
        return body.reason
    gone = sorted(change.participants() - after.storages)
    if gone:
        return f"{gone[0]} is no longer a member"
    pending = sorted(change.participants() & after.pending)
    if pending:
        return f"{pending[0]} is not responding"
    return "all new owners of a range have failed"
