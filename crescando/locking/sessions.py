"""What the lock manager records of each client, of its holders, and of each space."""

from collections.abc import Callable
from itertools import filterfalse
from math import inf
from typing import NamedTuple

import msgspec

from crescando.locking.messages import (
    Acquire,
    Ask,
    Attempt,
    ManagerItem,
    Owner,
    Right,
    Space,
    Wanted,
    is_weak,
)
from crescando.locking.modes import LockMode
from crescando.locking.queues import Holder, Party, Wait
from crescando.types import ProcessId


class RemoteHolder(Holder):
    """A holder in a client. `spaces` are those in which it has had a lock or a wait."""

    def __init__(self, session: Session, party: Party, owner: Owner) -> None:
        super().__init__(party)
        self.session, self.number = session, owner.holder
        self.is_lasting, self.is_weak = owner.is_lasting, owner.is_weak
        self.spaces: dict[Space, None] = {}
        self.waits: dict[Wait, None] = {}
        self.n_deferred = 0
        """The sum of the `Request.size` of its deferred requests."""


class Session(msgspec.Struct, eq=False):
    """One client.

    Attributes
    ----------
    probed_s : float
        Since when it has owed the manager a reply.
    unverified : list of Space or None
        Until its report is accepted, the spaces in which that has listed locks.
    is_continuous : bool
        Whether its locks have been valid without a gap, so that they prevail over those of a successor.
    is_successor : bool
        See `messages.LockReport`. Such a client sends no commit until its report is accepted.
    n_probes, n_replies : int
        The number of `Wanted` items that it has been sent, and of its replies.
    early_asks : list of Ask
        Its questions to members that have yet to report to a new manager.
    n_uncounted : int
        See `admission.has_overflowed`.
    pinned_s : float
        When it has last surrendered a space voluntarily.
    """

    client: ProcessId
    epoch: int
    is_continuous: bool
    is_successor: bool
    unverified: list[Space] | None
    holders: dict[int, RemoteHolder] = msgspec.field(default_factory=dict)
    parties: dict[int, tuple[Party, set[int]]] = msgspec.field(default_factory=dict)
    rights: dict[Space, Right] = msgspec.field(default_factory=dict)
    early_asks: list[Ask] = msgspec.field(default_factory=list)
    probed_s: float = inf
    asked_s: float = -inf
    pinned_s: float = -inf
    n_probes: int = 0
    n_replies: int = 0
    n_uncounted: int = 0

    def probe(self, outbox: Outbox, item: Wanted) -> None:
        """Send an item that the client must answer."""
        self.n_probes += 1
        outbox.setdefault(self, []).append(item)

    def holder_of(self, owner: Owner) -> RemoteHolder:
        """Return the record of a holder, which is created at its first mention."""
        if owner.holder not in self.holders:
            party, members = self.parties.setdefault(owner.party, (Party(number=owner.party), set()))
            members.add(owner.holder)
            self.holders[owner.holder] = RemoteHolder(self, party, owner)
        return self.holders[owner.holder]

    def remove(self, holder: RemoteHolder) -> None:
        """Discard the record of a holder, and that of its party with the last one."""
        del self.holders[holder.number]
        _, members = self.parties[holder.party.number]
        members.remove(holder.number)
        if not members:
            del self.parties[holder.party.number]


class Request(NamedTuple):
    """A request that has yet to reach the queues."""

    since_s: float
    holder: RemoteHolder
    item: Acquire | Attempt

    @property
    def size(self) -> int:
        """The number of records that it occupies."""
        return 1 if isinstance(self.item, Acquire) else 1 + len(self.item.locks)

    @property
    def is_weak(self) -> bool:
        """Whether `Right.COMMON` covers it."""
        if isinstance(self.item, Acquire):
            return is_weak(self.item.lock, self.holder.is_weak)
        if self.item.space.is_relation:
            return all(each.mode <= LockMode.ROW_EXCLUSIVE for each in self.item.locks)
        return self.holder.is_weak


class SpaceState(msgspec.Struct, eq=False):
    """Who has rights to a space, and who uses it through the manager.

    Attributes
    ----------
    users : dict
        The holders that have had a lock or a wait in it, each with whether one of those was not weak.
    deferred : list of Request
        The requests that wait for a recall.
    used_s, other_s, strong_s : float
        When the `last` session has last used it, any other session, and any for a lock that is not weak.
    """

    rights: dict[Session, Right] = msgspec.field(default_factory=dict)
    recalled: set[Session] = msgspec.field(default_factory=set)
    users: dict[RemoteHolder, bool] = msgspec.field(default_factory=dict)
    deferred: list[Request] = msgspec.field(default_factory=list)
    last: Session | None = None
    used_s: float = -inf
    other_s: float = -inf
    strong_s: float = -inf

    def note_use(self, session: Session, now_s: float, *, is_weak: bool) -> None:
        """Record a request or a surrender."""
        if session is not self.last:
            self.last, self.other_s = session, self.used_s
        self.used_s = now_s
        if not is_weak:
            self.strong_s = now_s

    def defer(self, request: Request) -> None:
        """Add a request."""
        self.deferred.append(request)
        request.holder.n_deferred += request.size

    def take_deferred(self, matches: Callable[[Request], bool]) -> list[Request]:
        """Remove some requests, and return them."""
        taken = list(filter(matches, self.deferred))
        if taken:
            self.deferred = list(filterfalse(matches, self.deferred))
        for each in taken:
            each.holder.n_deferred -= each.size
        return taken

    @property
    def is_strong(self) -> bool:
        """Whether it has a lock or a request that `Right.COMMON` does not cover."""
        return any(self.users.values()) or not all(each.is_weak for each in self.deferred)


Outbox = dict[Session, list[ManagerItem]]
