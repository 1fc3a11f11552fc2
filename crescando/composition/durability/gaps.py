"""Decide whether the other logs continue a stored replica without a gap.

A log that was cut looks like that of a slow process, so the evidence comes from the other logs. A crash alone
leaves no gap after the log of a range's owner, because of these invariants of `roles.storage.persistence`:

- A process trims its log only after every member has logged a later position.
- A load commits only after every owner has logged that it has all chunks.
"""

from collections.abc import Sequence

import msgspec

from crescando.composition.durability.format import LoadEvent
from crescando.composition.durability.stored_replica import StoredReplica


class Gap(msgspec.Struct, frozen=True):
    """Why a replica cannot be used. `description` names the files."""

    description: str
    blocker: str = ""
    """The other directory that lacks the entries. If it has lost them, the replica may only have lagged."""
    is_short: bool = False
    """Whether the replica must have logged more, if it was still a member."""


def find_gap(replica: StoredReplica, found: Sequence[StoredReplica]) -> Gap | None:
    """Return what separates a replica from the end of the other logs, or None if nothing does."""
    if replica.damage is not None:
        return Gap(str(replica.damage))
    extent = "ends before its first write" if replica.position < 0 else f"ends at position {replica.position}"
    end = f"{replica.last_segment} {extent}"
    # Without `Progress`, the log of a process that received no writes also ends early.
    for other in (each for each in found if each.horizon > replica.position):
        folder = other.source.describe(other.folder)
        if other.damage is not None:
            return Gap(f"{end}, before a gap in another log ({other.damage})", folder)
        if replica.logs_progress and other.logs_progress:
            description = f"{end}, but {other.first_segment} continues only from {other.horizon}"
            return Gap(description, folder, is_short=not other.damaged_segment)
    if replica.logs_progress and may_lack_chunks(replica, found):
        return Gap(f"{end}, before the last rows of a committed load", is_short=True)
    return None


def is_continued(replica: StoredReplica, found: Sequence[StoredReplica]) -> bool:
    """Return whether the other logs have every change of the catalog after that of a former member.

    The log of a process that joined later does not have those before its join.
    """
    linked = set(replica.state.members)
    for other in sorted(found, key=lambda each: each.position):
        if other.position > replica.position:
            if other.name not in linked or other.horizon > replica.position:
                return False
            linked.update(other.state.members)
    return not may_lack_chunks(replica, found)


def may_lack_chunks(replica: StoredReplica, found: Sequence[StoredReplica]) -> bool:
    """Return whether a load commits after the end of a replica's log, in which it is not complete."""
    return any(
        position > replica.position
        and event.load not in replica.complete_loads
        and _concerns(event, replica, other)
        for other in found
        for event, position in other.commits.items()
    )


def _concerns(commit: LoadEvent, replica: StoredReplica, witness: StoredReplica) -> bool:
    """Under a routing plug-in, a load concerns only the holders of the table with which its job begins."""
    return witness.state.routing is None or any(
        commit.job.startswith(f"{table}/") and replica.name in names
        for table, names in witness.state.holders.items()
    )


def describe_gaps(gaps: Sequence[Gap]) -> str:
    """Return the problem and its remedy, for rows whose replicas all have gaps."""
    remedy = "put the complete files back, or restore a backup"
    if blockers := sorted({gap.blocker for gap in gaps if gap.blocker}):
        remedy += f"; if the damage is only in {' and '.join(blockers)} and you give up the writes there, "
        remedy += "move that away instead"
    return f"some rows have no complete replica: {'; '.join(gap.description for gap in gaps)}; {remedy}"
