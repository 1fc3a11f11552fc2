"""Which routers decide each consensus instance (one slot of the log), computed from the learned values.

Invariants (Lamport, Malkhi, Zhou 2010, R-alpha):

- A change decided in instance j governs the instances from j + alpha on, where alpha is the window size.
- One change, of one member, is in flight at a time. Another that is decided meanwhile is void.
- A change names the membership that it replaces, so a repeated or late change is void too.
- A removed incarnation never returns (INV-9). Routers have no disk and forget their promises, so the node
  must rejoin with a higher incarnation.
"""

import msgspec

from crescando.consensus.quorum import Membership
from crescando.types import ProcessId

MEMBERS_MAX = 15
"""Maximum group size, because every value is sent to every member. A further addition is refused."""

LEAVERS_MAX = 8
"""Maximum number of leavers retained. Changes are sequential, so older ones are no longer needed."""


class Change(msgspec.Struct, frozen=True, array_like=True, tag="change"):
    """A log entry that adds or removes one member.

    Attributes
    ----------
    number : int
        The number of the membership that this change replaces.
    add, remove : ProcessId or None
        The member to add or remove. Exactly one is set.
    resizes : bool
        Whether the resulting size becomes the target size. False when a failed member is removed so that it
        can be replaced.
    """

    number: int
    add: ProcessId | None = None
    remove: ProcessId | None = None
    resizes: bool = False


class MembershipState(msgspec.Struct, frozen=True, array_like=True):
    """The serialised form of `MembershipHistory`."""

    alpha: int
    size: int
    governing: tuple[tuple[int, tuple[ProcessId, ...], int], ...]
    incarnations: tuple[tuple[str, int], ...]
    leavers: tuple[tuple[ProcessId, int], ...]


class MembershipHistory(msgspec.Struct):
    """The memberships that may still govern an undecided instance.

    Attributes
    ----------
    alpha : int
        Distance from a change to the first instance that it governs; also the limit on open instances.
    governing : list of Membership
        Oldest first and never empty. The last one may not be in effect yet.
    size : int
        The target group size.
    incarnations : dict of str to int
        The highest incarnation of each node that was ever a member.
    leavers : dict of ProcessId to int
        Removed members, each with the first instance that it does not govern. They keep responding until a
        quorum has learned all earlier instances.
    """

    alpha: int
    governing: list[Membership]
    size: int
    incarnations: dict[str, int] = msgspec.field(default_factory=dict)
    leavers: dict[ProcessId, int] = msgspec.field(default_factory=dict)

    @classmethod
    def initial(cls, alpha: int, genesis: Membership) -> MembershipHistory:
        incarnations = {member.node: member.incarnation for member in genesis.members}
        return cls(alpha, [genesis], len(genesis.members), incarnations)

    @property
    def newest(self) -> Membership:
        """The membership after all learned changes."""
        return self.governing[-1]

    def of(self, instance: int) -> Membership:
        """Return the membership that governs an instance; final once ``instance - alpha`` is learned."""
        if len(self.governing) == 1:
            return self.governing[0]
        for membership in reversed(self.governing):
            if membership.start <= instance:
                return membership
        return self.governing[0]

    def since(self, instance: int) -> list[Membership]:
        """Return the known memberships that govern `instance` or a later one."""
        if len(self.governing) == 1:
            return self.governing[:]
        index = max((i for i, known in enumerate(self.governing) if known.start <= instance), default=0)
        return self.governing[index:]

    def is_quorum(self, processes: set[ProcessId], instance: int) -> bool:
        """Return whether `processes` form a quorum of every membership from `instance` on."""
        return all(membership.is_quorum(processes) for membership in self.since(instance))

    def is_in_effect(self, learned: int) -> bool:
        """Return whether the newest change is in effect, so that another may be proposed."""
        return self.newest.start <= learned + 1

    def all_routers(self) -> tuple[ProcessId, ...]:
        """Return the members of all retained memberships, and the leavers."""
        members = (member for known in self.governing for member in known.members)
        return tuple(dict.fromkeys((*members, *self.leavers)))

    def change_error(self, change: Change) -> str:
        """Return why a change cannot be applied to the newest membership, or an empty string."""
        members = self.newest.members
        if change.number != self.newest.number:
            return (
                f"the change is based on membership {change.number}, but {self.newest.number} is the "
                "newest; retry it"
            )
        if (change.add is None) == (change.remove is None):
            return "a membership change must add or remove exactly one member"
        if change.add is not None:
            if change.add in members:
                return f"{change.add} is already a member"
            if change.add.incarnation <= self.incarnations.get(change.add.node, 0):
                return f"{change.add} was a member before; it can return only as a new incarnation"
            if len(members) >= MEMBERS_MAX:
                return f"a group has at most {MEMBERS_MAX} members"
            return ""
        if change.remove not in members:
            return f"{change.remove} is not a member"
        return "" if len(members) > 1 else f"{change.remove} is the last member"

    def members_after(self, change: Change) -> tuple[ProcessId, ...]:
        members = tuple(member for member in self.newest.members if member != change.remove)
        return members if change.add is None else (*members, change.add)

    def learn(self, instance: int, change: Change) -> bool:
        """Apply a decided change; return False if it is void."""
        if self.newest.start > instance or self.change_error(change):
            return False
        members = self.members_after(change)
        if change.add is not None:
            self.incarnations[change.add.node] = change.add.incarnation
        if change.resizes:
            self.size = len(members)
        start = instance + self.alpha
        if change.remove is not None:
            self.leavers[change.remove] = start
            while len(self.leavers) > LEAVERS_MAX:
                del self.leavers[next(iter(self.leavers))]
        self.governing.append(Membership(self.newest.number + 1, members, start))
        return True

    def forget_before(self, instance: int) -> None:
        """Drop the memberships that govern only earlier instances."""
        self.governing = self.since(instance)

    def forget_leavers(self, learned_by_all: int) -> bool:
        """Drop the leavers whose instances all members have learned; return whether there were any."""
        released = [known for known, start in self.leavers.items() if start - 1 <= learned_by_all]
        for leaver in released:
            del self.leavers[leaver]
        return bool(released)

    def was_member(self, process: ProcessId) -> bool:
        """Return whether a process has been removed and is no longer needed as a leaver."""
        if process in self.newest.members or process in self.leavers:
            return False
        if any(process in known.members for known in self.governing):
            return False
        return process.incarnation <= self.incarnations.get(process.node, 0)

    def former(self) -> tuple[ProcessId, ...]:
        """Return the last incarnation of each node that no longer has a member or leaver."""
        known = {process.node for process in self.all_routers()}
        role = self.newest.members[0].role
        last = self.incarnations.items()
        return tuple(ProcessId(role, node, incarnation) for node, incarnation in last if node not in known)

    def encode(self) -> MembershipState:
        governing = tuple((m.number, m.members, m.start) for m in self.governing)
        incarnations = tuple(sorted(self.incarnations.items()))
        return MembershipState(self.alpha, self.size, governing, incarnations, tuple(self.leavers.items()))

    @classmethod
    def decode(cls, state: MembershipState) -> MembershipHistory:
        governing = [Membership(number, members, start) for number, members, start in state.governing]
        return cls(state.alpha, governing, state.size, dict(state.incarnations), dict(state.leavers))
