"""Begin, complete and drop ring changes, which move key ranges between storage processes (RB13 §6.4).

A change begins at the log position of its `Reconfigure` message. Senders copy their ranges as of that
position, and receivers also get the later writes. Each receiver logs `Ready` when a transfer is complete. At
the last one, the new ring takes effect and former owners give up their ranges.

Invariants:

- Until a change completes, reads, results and ownership follow the old ring, so dropping it is harmless.
- Changes are queued, and each builds on the ring that the previous one produces.
- A change and all later ones are dropped on request, or when a receiver or an unfinished sender fails or
  stops responding.
"""

from collections.abc import Iterator
from typing import NamedTuple

import msgspec

from crescando.errors import SpecError
from crescando.routing.base import Refusal
from crescando.routing.control import MessageId
from crescando.routing.membership import AppMembership
from crescando.routing.rubberband.keyspace import (
    Contract,
    Copy,
    Expand,
    Rebalance,
    Replace,
    RingDiff,
    Transformation,
    transformed,
)
from crescando.routing.rubberband.messages import Reconfigure
from crescando.routing.rubberband.ring import Ring
from crescando.types import ProcessId


class RingChange(msgspec.Struct, frozen=True, array_like=True):
    """A ring change in progress.

    Attributes
    ----------
    id : MessageId
        The message that began it.
    copies : tuple of Copy
        Its range transfers.
    ready : tuple of int
        The indices of the completed transfers, ascending.
    cuts : tuple of int
        The range boundaries of all rings from the one at its start to the one that it produces, ascending.
        Transfers are aligned with them, so they remain in force while the change lasts.
    """

    id: MessageId
    transformation: Transformation
    copies: tuple[Copy, ...]
    ready: tuple[int, ...] = ()
    cuts: tuple[int, ...] = ()

    @property
    def is_complete(self) -> bool:
        return len(self.ready) == len(self.copies)

    def participants(self) -> frozenset[ProcessId]:
        """Return the processes that it depends on: all receivers, and the senders of unfinished transfers."""
        ready = set(self.ready)
        return frozenset(
            process
            for index, copy in enumerate(self.copies)
            for process in ((copy.receiver,) if index in ready else (copy.receiver, copy.sender))
        )

    def with_ready(self, copy: int) -> RingChange:
        """Return the change with one more transfer marked as complete."""
        return msgspec.structs.replace(self, ready=tuple(sorted({*self.ready, copy})))


RingChanges = tuple[RingChange, ...]
"""The queue of changes, in order of completion."""


def target_of(ring: Ring, changes: RingChanges) -> Ring:
    """Return the ring after all changes."""
    for change in changes:
        ring = transformed(ring, change.transformation)
    return ring


def index_of(changes: RingChanges, change_id: MessageId) -> int:
    """Return the index of a change in the queue, or raise `Refusal`."""
    for index, change in enumerate(changes):
        if change.id == change_id:
            return index
    raise Refusal(
        f"change {change_id.number} of {change_id.sender} is not in progress: it has completed or was dropped"
    )


def begin_change(
    body: Reconfigure, at: MessageId, ring: Ring, changes: RingChanges, membership: AppMembership
) -> RingChanges:
    """Validate a new change and return the queue with it appended.

    Raises `Refusal` if the resulting ring is invalid, a process cannot take part, the transfers are not
    exactly what the receivers need, or a range would lose live replicas without ``force``.
    """
    target = target_of(ring, changes)
    try:
        difference = RingDiff(target, transformed(target, body.transformation))
    except SpecError as error:
        raise Refusal(str(error)) from error
    _check_newcomer(body.transformation, ring, membership)
    responding = membership.storages.difference(membership.convicted())
    _check_copies(body.copies, difference, membership.storages, responding)
    orphan = orphaned_range(difference.after, membership)
    if orphan is not None:
        raise Refusal(f"{orphan} would have no live replica")
    _check_live_replicas(body.transformation, difference, membership.storages)
    rings = (target_of(ring, changes[:n]) for n in range(len(changes) + 1))
    cuts = tuple(sorted({border for each in (*rings, difference.after) for border in each.borders}))
    return (*changes, RingChange(at, body.transformation, body.copies, cuts=cuts))


def _check_newcomer(transformation: Transformation, ring: Ring, membership: AppMembership) -> None:
    match transformation:
        case Expand(process, _) | Replace(_, process):
            if process in ring.processes:
                raise Refusal(f"{process} still holds a ring position")
        case Rebalance(process, _):
            pass
        case _:
            return
    if process not in membership.storages:
        raise Refusal(f"{process} is not a member; start it so that it joins as a standby")


def _check_copies(
    copies: tuple[Copy, ...],
    difference: RingDiff,
    storages: frozenset[ProcessId],
    responding: frozenset[ProcessId],
) -> None:
    """Require that responding owners send each receiver exactly the ranges that it gains, once."""
    wanted = {
        process: difference.gained(process) for process in difference.after.processes if process in storages
    }
    for sender, receiver, scope in map(msgspec.structs.astuple, copies):
        subranges = difference.subranges_of(scope)
        subject = f"the transfer of {len(scope)} ranges from {sender} to {receiver}"
        if not subranges or difference.scope(subranges) != scope:
            raise Refusal(f"{subject} is not aligned with partition boundaries")
        if not {sender, receiver} <= responding:
            raise Refusal(f"{subject} involves a process that has failed or is not responding")
        if sender == receiver or subranges & ~difference.owned_before(sender):
            raise Refusal(f"{subject} includes ranges that the sender does not own")
        if subranges & ~wanted.get(receiver, 0):
            raise Refusal(
                f"{subject} includes ranges that the receiver does not need or that are listed twice"
            )
        wanted[receiver] &= ~subranges
    for process, missing in wanted.items():
        if missing:
            low, high = difference.scope(missing)[0]
            raise Refusal(f"no transfer copies ring range [{low}, {high}] to {process}; plan again")


def _check_live_replicas(
    transformation: Transformation, difference: RingDiff, storages: frozenset[ProcessId]
) -> None:
    """Refuse a change that reduces the live replicas of any range, unless it is forced."""
    hint = "replace the failed processes first"
    if isinstance(transformation, Contract):
        if transformation.force:
            return
        hint += ", or force it"
    if storages.issuperset({*difference.before.processes, *difference.after.processes}):
        # No process has failed, so no range is assigned to a failed owner.
        return
    # Fewer replicas may be what was requested, and reference tables have one on every process.
    enough = difference.after.promised
    before = [difference.owned_before(each) for each in difference.before.processes if each in storages]
    after = [difference.owned_after(each) for each in difference.after.processes if each in storages]
    for index, (low, high) in enumerate(difference.subranges):
        now = sum(mask >> index & 1 for mask in before)
        then = sum(mask >> index & 1 for mask in after)
        if then < min(now, enough):
            raise Refusal(
                f"ring range [{low}, {high}] would have {then} live replicas instead of {now}, because "
                f"some of its new owners have failed; {hint}"
            )


def orphaned_range(ring: Ring, membership: AppMembership) -> str | None:
    """Describe a range that has no live owner, or return None."""
    for range_id, (low, high) in enumerate(ring.key_ranges):
        if membership.storages.isdisjoint(ring.owners(range_id)):
            return f"ring range [{low}, {high}]"
    return None


class Settled(NamedTuple):
    """The state after all consequences of a message have been applied."""

    ring: Ring
    changes: RingChanges
    membership: AppMembership
    is_new_layout: bool
    """Whether a change was dropped or a ring member was expelled."""


def settled(ring: Ring, changes: RingChanges, membership: AppMembership) -> Settled:
    """Expel the processes voted out, drop the changes that cannot complete, and apply the completed ones.

    The last live replica of a range is never expelled; if voted out, it stays a member but counts as
    unresponsive. The steps repeat, because a completed change can alter which processes are last replicas.
    """
    is_new_layout = False
    while True:
        before, membership = membership, membership.settled(ring)
        is_new_layout |= not before.storages.difference(membership.storages).isdisjoint(ring.processes)
        kept = _viable(changes, membership)
        is_new_layout |= len(kept) < len(changes)
        changes = kept
        if not (changes and changes[0].is_complete):
            return Settled(ring, changes, membership, is_new_layout)
        after = transformed(ring, changes[0].transformation)
        if orphaned_range(after, membership) is None:
            ring, changes = after, changes[1:]
        else:
            # All new owners of some range have failed, but an old owner may be alive, so keep the old ring.
            changes, is_new_layout = (), True


def _viable(changes: RingChanges, membership: AppMembership) -> RingChanges:
    """Return the changes before the first one with a failed or unresponsive participant."""
    responding = membership.storages.difference(membership.convicted())
    for index, change in enumerate(changes):
        if not change.participants() <= responding:
            return changes[:index]
    return changes


def all_copies(changes: RingChanges) -> Iterator[Copy]:
    """Yield the transfers of all changes. Their receivers already get the writes to those ranges."""
    for change in changes:
        yield from change.copies
