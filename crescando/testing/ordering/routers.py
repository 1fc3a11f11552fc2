"""Start the routers of the ordering simulation and change their membership.

Crashes and changes must leave a majority of routers that are alive and know they are members, in every
membership that is or may come into effect. That includes undecided changes, because a new leader can adopt a
value that only one router accepted.
"""

import random
from collections.abc import Iterator
from typing import Any

from crescando.consensus.membership import Change
from crescando.consensus.quorum import Membership
from crescando.routing.base import Config
from crescando.routing.ecast.router import Router
from crescando.testing.checks.trace import RecordedBroadcast
from crescando.testing.harness.factories import Factories
from crescando.testing.harness.world import World
from crescando.testing.ordering.member import SimulatedMember
from crescando.testing.ordering.spec import OrderSpec
from crescando.types import ProcessId

ROUTERS_MAX = 7
ROUTERS_MIN = 2


class RoutedWorld(World):
    """A world with a router group and its `members`, the processes it serves. Subclasses set the fields."""

    spec: OrderSpec
    factories: Factories
    genesis: Config
    group: SimulatedRouters
    members: dict[ProcessId, SimulatedMember]


class SimulatedRouters:
    """The routers of one `RoutedWorld`. `joiners` holds those that have not learned their membership yet."""

    def __init__(self, world: RoutedWorld) -> None:
        self.world = world
        self.founders = tuple(ProcessId("router", f"r{i}", 1) for i in range(1, world.spec.routers + 1))
        self.joiners: dict[ProcessId, None] = {}
        self._incarnations: dict[str, int] = {}

    def start(self, me: ProcessId, known: tuple[ProcessId, ...]) -> None:
        """Start a router with `known` as its initial membership. If it is not in `known`, it must join."""
        world = self.world
        rng = random.Random(f"{world.seed}/{me}")
        replica = world.factories.replica(me, Membership(0, known), world.spec.paxos, rng)
        core = world.factories.router(
            me,
            config=world.genesis,
            broadcast=RecordedBroadcast(me, replica, world.trace),
            limits=world.spec.limits,
        )
        self._incarnations[me.node] = me.incarnation
        if me not in known:
            self.joiners[me] = None
        world.add(core)

    def start_next(self, node: str, *, stale: bool) -> ProcessId:
        """Start a node's next incarnation. With `stale`, it knows only the founding routers."""
        me = ProcessId("router", node, self._incarnations.get(node, 0) + 1)
        self.start(me, self.founders if stale else self.newest().members)
        return me

    def restart_later(self, router: ProcessId, length_s: float, *, stale: bool = False) -> None:
        """Restart a stopped router as a new incarnation after a delay."""

        def restart() -> None:
            if self._incarnations[router.node] == router.incarnation:
                self.start_next(router.node, stale=stale and self.has_live_founder())

        self.world.later(length_s, restart)

    def restart_all(self) -> None:
        """Restart every node that has no live router."""
        alive = {router.node for router in self.world.alive("router")}
        for node in sorted(self._incarnations.keys() - alive):
            self.start_next(node, stale=False)

    def unused_node(self) -> str:
        """Return an unused node name."""
        return f"r{len(self._incarnations) + 1}"

    def has_live_founder(self) -> bool:
        """Return whether a founding router is alive, so that a stale joiner can find the group."""
        return any(self.world.nodes[router].is_alive for router in self.founders)

    def is_member(self, router: Router[Any]) -> bool:
        """Return whether a router has learned that it is a member. A standby's state may be outdated."""
        return bool(router.broadcast.is_member)  # type: ignore[attr-defined]

    def members(self) -> Iterator[Router[Any]]:
        """Yield the live routers that know they are members."""
        for process in self.world.alive("router"):
            router = self.world.router(process)
            if self.is_member(router):
                yield router

    def newest(self) -> Membership:
        """Return the newest membership that any live member has learned."""
        known = [router.broadcast.membership for router in self.members()]
        return max(known, key=lambda membership: membership.number, default=Membership(0, self.founders))

    def possible_memberships(self) -> list[tuple[ProcessId, ...]]:
        """Return the members of every membership that is or may come into effect on some router."""
        found: dict[tuple[ProcessId, ...], None] = {}
        for router in self.members():
            memberships = router.broadcast.memberships  # type: ignore[attr-defined]
            found.update(dict.fromkeys(known.members for known in memberships.governing))
            for change in self._undecided(router):
                if not memberships.change_error(change):
                    found[memberships.members_after(change)] = None
        return list(found)

    def _undecided(self, router: Router[Any]) -> Iterator[Change]:
        broadcast: Any = router.broadcast
        for instance, vote in broadcast.acceptor.votes.items():
            if instance > broadcast.learned and isinstance(vote.value, Change):
                yield vote.value

    def is_changing(self) -> bool:
        """Return whether a change is undecided or not in effect everywhere, or a member is still joining."""
        newest = self.newest()
        if any(member in self.joiners for member in newest.members):
            return True
        return any(
            router.broadcast.membership.number < newest.number
            or newest.start > router.broadcast.learned + 1
            or next(self._undecided(router), None) is not None
            for router in self.members()
            if router.me in newest.members
        )

    def may_lose(self, router: ProcessId) -> bool:
        """Return whether every possible membership keeps a majority without a router."""
        return all(self._has_majority(members, {router}) for members in self.possible_memberships())

    def _has_majority(self, members: tuple[ProcessId, ...], gone: set[ProcessId]) -> bool:
        live = [router.me for router in self.members() if router.me in members and router.me not in gone]
        return 2 * len(live) > len(members)

    # Membership changes.

    def request_change(self, leader: ProcessId, change: Change) -> bool:
        """Request a change from a router; return whether it proposed it."""
        return self.world.router(leader).broadcast.request_change(change) == ""

    def add(self, leader: ProcessId, router: ProcessId) -> bool:
        """Request the addition of a member, unless the group would be too large or lack a live majority."""
        members = self.newest().members
        live = len([known for known in self.members() if known.me in members])
        if len(members) >= ROUTERS_MAX or 2 * live <= len(members) + 1:
            return False
        return self.request_change(leader, Change(self.newest().number, add=router, resizes=True))

    def remove(self, leader: ProcessId, router: ProcessId, *, resizes: bool) -> bool:
        """Request the removal of a member, unless the group would be too small or lack a live majority.

        The group admits joiners while it is below its target size. With `resizes` that size shrinks too;
        otherwise the removal leaves a vacancy.
        """
        newest = self.newest()
        after = tuple(member for member in newest.members if member != router)
        if len(after) < ROUTERS_MIN or router not in newest.members or not self._has_majority(after, set()):
            return False
        return self.request_change(leader, Change(newest.number, remove=router, resizes=resizes))

    def is_complete(self) -> bool:
        """Return whether a leader exists, no change is in flight, and no live joiner can fill a vacancy."""
        leader = self.world.leader()
        if leader is None or self.is_changing():
            return False
        memberships: Any = self.world.router(leader).broadcast.memberships  # type: ignore[attr-defined]
        return len(memberships.newest.members) >= memberships.size or not self.joiners.keys() & set(
            self.world.alive("router")
        )
