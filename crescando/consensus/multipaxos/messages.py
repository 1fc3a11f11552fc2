"""The messages of Multi-Paxos. The phases are those of Lamport 2001, "Paxos Made Simple".

A value is a `V`, a membership `Change`, or None for a no-op. A field named ``learned`` is the last instance
that the sender has learned.
"""

from typing import Any

import msgspec

from crescando.consensus.base import EPOCH_SHIFT, Ballot
from crescando.consensus.membership import Change, MembershipState
from crescando.types import ProcessId


class PreVote(msgspec.Struct, frozen=True, array_like=True, tag="canvass"):
    """Asks whether the receiver would promise this ballot number. The reply is not binding."""

    attempt: int
    learned: int


class PreVoteReply(msgspec.Struct, frozen=True, array_like=True, tag="canvass-reply"):
    """The reply to a `PreVote`."""

    attempt: int
    is_granted: bool
    promised: Ballot
    learned: int


class Prepare(msgspec.Struct, frozen=True, array_like=True, tag="prepare"):
    """Phase 1a, for every instance from `first` on."""

    ballot: Ballot
    first: int


class Vote[V](msgspec.Struct, frozen=True, array_like=True):
    """The value that an acceptor accepted in one instance; `is_chosen` if it is known to be decided."""

    instance: int
    ballot: Ballot
    value: V | Change | None
    is_chosen: bool = False


class Promise[V](msgspec.Struct, frozen=True, array_like=True, tag="promise"):
    """Phase 1b: the sender's votes from `Prepare.first` on, except those discarded up to `trimmed`."""

    ballot: Ballot
    votes: tuple[Vote[V], ...]
    learned: int
    trimmed: int


class Accept[V](msgspec.Struct, frozen=True, array_like=True, tag="accept"):
    """Phase 2a. It also announces that every instance up to `chosen` is decided."""

    ballot: Ballot
    instance: int
    value: V | Change | None
    chosen: int


class Accepted(msgspec.Struct, frozen=True, array_like=True, tag="accepted"):
    """Phase 2b."""

    ballot: Ballot
    instance: int


class Nack(msgspec.Struct, frozen=True, array_like=True, tag="nack"):
    """Rejects a message because a higher ballot has been promised."""

    promised: Ballot


class HandOver(msgspec.Struct, frozen=True, array_like=True, tag="hand-over"):
    """The leader of a ballot has stepped down, and asks `successor` to campaign."""

    ballot: Ballot
    successor: ProcessId


class Attestation(msgspec.Struct, frozen=True, array_like=True):
    """The digest of a state machine after an instance."""

    instance: int
    digest: bytes


class Heartbeat(msgspec.Struct, frozen=True, array_like=True, tag="heartbeat"):
    """The leader's periodic message: instances up to `chosen` are decided, and up to `trim` may be discarded.

    `agreed` is the majority's digest. `round` numbers the leader's latest leadership confirmation round.
    """

    ballot: Ballot
    chosen: int
    trim: int
    sent_s: float
    agreed: Attestation | None = None
    round: int = 0


class HeartbeatReply(msgspec.Struct, frozen=True, array_like=True, tag="heartbeat-reply"):
    """Acknowledges a heartbeat, echoing `sent_s` and `round` so that the leader can identify it."""

    ballot: Ballot
    learned: int
    sent_s: float
    attested: Attestation | None = None
    round: int = 0


class Fetch(msgspec.Struct, frozen=True, array_like=True, tag="fetch"):
    """Requests the decided values from `first` on. The reply is `Decided` or `Snapshot`."""

    first: int
    epoch: int = 0


class Decided[V](msgspec.Struct, frozen=True, array_like=True, tag="decided"):
    """Decided values of consecutive instances from `first` on."""

    first: int
    values: tuple[V | Change | None, ...]
    learned: int


class Snapshot[S](msgspec.Struct, frozen=True, array_like=True, tag="snapshot"):
    """The state machine after `instance`, for a member that is too far behind."""

    instance: int
    state: S
    memberships: MembershipState


class JoinRequest(msgspec.Struct, frozen=True, array_like=True, tag="petition"):
    """A non-member's request to join the group, or to be a standby until there is a vacancy."""

    epoch: int


class JoinReply(msgspec.Struct, frozen=True, array_like=True, tag="join-reply"):
    """A follower's newest membership number. An applicant that lacks it fetches from one such follower."""

    epoch: int
    number: int


class Removed(msgspec.Struct, frozen=True, array_like=True, tag="removed"):
    """Reports that the receiver is no longer a member, or that its epoch has ended."""

    epoch: int
    number: int


def epoch_of(message: Any) -> int | None:
    """Return the cluster epoch of a message, or None if it carries none."""
    match message:
        case PreVote() | PreVoteReply():
            return message.attempt >> EPOCH_SHIFT
        case Fetch() | JoinRequest() | JoinReply() | Removed():
            return message.epoch
        case Nack():
            return message.promised.epoch
        case Prepare() | Promise() | Accept() | Accepted() | Heartbeat() | HeartbeatReply() | HandOver():
            return message.ballot.epoch
    return None
