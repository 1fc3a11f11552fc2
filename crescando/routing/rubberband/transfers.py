"""List the range transfers in progress that one storage process sends or receives.

Sender and receiver both derive this from the Config, so they agree on the log position at which a transfer
starts: the first at which the sender has all the data to send, that is, `awaited` does not overlap `missing`.
At that position, the sender takes a snapshot and the receiver starts buffering writes.
"""

from collections.abc import Iterator
from typing import NamedTuple

from crescando.common.scopes import merged, subtract
from crescando.routing.control import MessageId
from crescando.routing.rubberband.changes import RingChanges
from crescando.routing.rubberband.ring import Ring
from crescando.types import ProcessId, Scope


class RangeTransfer(NamedTuple):
    """One range transfer in progress.

    Attributes
    ----------
    number : int
        Its index among the transfers of the ring change `change`.
    scope : Scope
        The ranges that the receiver is to own.
    missing : Scope
        The data to send: the part of `scope` that the receiver neither owns nor gets from an earlier change.
        It can vary as earlier changes end, so both ends keep the value from when the transfer first appears.
    awaited : Scope
        The ranges that the sender has yet to receive in earlier changes; they may overlap each other.
    is_ready : bool
        Whether the transfer is complete.
    """

    change: MessageId
    number: int
    sender: ProcessId
    receiver: ProcessId
    scope: Scope
    missing: Scope
    awaited: Scope
    is_ready: bool


def transfers(ring: Ring, changes: RingChanges, process: ProcessId) -> Iterator[RangeTransfer]:
    """Yield the transfers that a process sends or receives, in the order of their changes."""
    for n_earlier, change in enumerate(changes):
        for index, copy in enumerate(change.copies):
            if process not in (copy.sender, copy.receiver):
                continue
            owned = ring.owned_ranges(copy.receiver) + _incoming(changes[:n_earlier], copy.receiver)
            missing = tuple(subtract(copy.scope, owned))
            awaited = _incoming(changes[:n_earlier], copy.sender, unready=True)
            parties = copy.sender, copy.receiver
            yield RangeTransfer(
                change.id, index, *parties, copy.scope, missing, awaited, index in change.ready
            )


def wanted(ring: Ring, changes: RingChanges, process: ProcessId) -> Scope:
    """Return the ranges that a process owns or is receiving."""
    return merged(ring.owned_ranges(process) + _incoming(changes, process))


def borders(ring: Ring, changes: RingChanges) -> tuple[int, ...]:
    """Return the range boundaries of the current ring and of the changes in progress, ascending."""
    return tuple(sorted(set(ring.borders).union(*(change.cuts for change in changes))))


def _incoming(changes: RingChanges, receiver: ProcessId, *, unready: bool = False) -> Scope:
    """Return the ranges that a process receives, which may overlap; `unready` omits completed ones."""
    return tuple(
        key_range
        for change in changes
        for index, copy in enumerate(change.copies)
        if copy.receiver == receiver and not (unready and index in change.ready)
        for key_range in copy.scope
    )
