"""Inject each kind of fault into the ordering simulation; `OrderWorld` looks them up in `INJECTIONS`.

A function draws its victims, and does nothing if there are none or the system could not survive the fault.
"""

import random
from collections.abc import Callable
from functools import partial

from crescando.testing.harness.faults import Fault
from crescando.testing.ordering.routers import ROUTERS_MAX
from crescando.testing.ordering.system import OrderSystem

Injection = Callable[[OrderSystem, random.Random, Fault], None]


def _crash_router(world: OrderSystem, rng: random.Random, fault: Fault) -> None:
    victim = rng.choice(world.alive("router"))
    if world.may_lose_router(victim):
        world.crash(victim, fault.kind)


def _crash_member(world: OrderSystem, rng: random.Random, fault: Fault) -> None:
    victims = world.healthy_members()
    if len(victims) > 1:
        victim = rng.choice(victims)
        world.crash(victim, fault.kind)
        world.accuse_later(victim, fault.length_s)


def _restart_member(world: OrderSystem, rng: random.Random, fault: Fault) -> None:
    victims = world.healthy_members()
    if len(victims) > 1:
        victim = rng.choice(victims)
        world.crash(victim, fault.kind)
        world.restart_later(victim, fault.length_s / 4)
        world.accuse_later(victim, fault.length_s)


def _pause(world: OrderSystem, rng: random.Random, fault: Fault) -> None:
    world.pause(rng.choice(world.live_processes()), fault)


def _pause_leader(world: OrderSystem, rng: random.Random, fault: Fault) -> None:
    leader = world.leader()
    if leader is not None:
        world.pause(leader, fault)


def _partition(world: OrderSystem, rng: random.Random, fault: Fault) -> None:
    world.partition(rng, fault, world.live_processes())


def _reset(world: OrderSystem, rng: random.Random, fault: Fault) -> None:
    world.reset_connections(rng, fault)


def _half_open(world: OrderSystem, rng: random.Random, fault: Fault) -> None:
    world.half_open(rng, fault)


def _duplicate(world: OrderSystem, rng: random.Random, fault: Fault) -> None:
    world.repeat(rng, fault)


def _slow(world: OrderSystem, rng: random.Random, fault: Fault) -> None:
    world.slow(
        rng.choice(world.live_processes()), fault, lambda: (rng.uniform(5.0, 60.0), rng.uniform(5.0, 60.0))
    )


def _slow_reader(world: OrderSystem, rng: random.Random, fault: Fault) -> None:
    world.slow(rng.choice(world.live_processes()), fault, lambda: (rng.uniform(50.0, 200.0), 1.0))


def _clock_drift(world: OrderSystem, rng: random.Random, fault: Fault) -> None:
    world.drift_clock(rng.choice(world.live_processes()), rng.choice((0.25, 0.5, 2.0, 4.0)), fault)


def _clock_jump(world: OrderSystem, rng: random.Random, fault: Fault) -> None:
    victim = rng.choice(world.live_processes())
    if rng.random() < 0.5:
        world.nodes[victim].pause()
        world.later(fault.length_s, world.nodes[victim].resume)
    world.jump_clock(victim, rng.choice((0.1, 1.0, 3600.0)), fault)


def _hold(world: OrderSystem, rng: random.Random, fault: Fault) -> None:
    victims = world.healthy_members()
    if victims:
        world.hold(rng.choice(victims), fault)


def _stuck(world: OrderSystem, rng: random.Random, fault: Fault) -> None:
    victims = world.healthy_members()
    if len(victims) > 1:
        world.make_stuck(rng.choice(victims), fault)


def _suspect(world: OrderSystem, rng: random.Random, fault: Fault) -> None:
    victims = world.healthy_members()
    if len(victims) > 1:
        accuser, victim = rng.sample(victims, 2)
        world.suspect_wrongly(accuser, victim, fault)


def _usurp(world: OrderSystem, rng: random.Random, fault: Fault) -> None:
    # Add load, so that the old leader alone votes in several instances.
    world.add_load(rng, 0.1)
    world.usurp(fault)


def _part_routers(world: OrderSystem, rng: random.Random, fault: Fault) -> None:
    world.split_routers(rng, fault)


def _deaf_leader(world: OrderSystem, rng: random.Random, fault: Fault) -> None:
    """Make a deposed leader deliver: it misses that its router connections closed, and members return."""
    leader = world.leader()
    loyal = [member for member in world.healthy_members() if rng.random() < 0.5]
    if leader is None or not loyal:
        return
    # Block the leader's messages to these members, so that it has something to retransmit.
    lost = {(leader, member) for member in loyal}
    world.network.faults.cut |= lost
    world.add_load(rng, 0.5)
    others = [router for router in world.alive("router") if router != leader]

    def go_deaf() -> None:
        ends = [world.network.half_open(leader, other, both=False) for other in others]
        if not any(ends):
            return
        world.count(fault.kind)
        for end in ends:
            if end is not None:
                world.later(0.3 + fault.length_s, end)
        # Keep the higher ballot hidden: the loyal members receive nothing from the other routers, and the
        # leader receives nothing from them or from the other members.
        pairs = {(other, member) for other in others for member in loyal}
        pairs |= {(member, leader) for member in world.alive(loyal[0].role) if member not in loyal}
        pairs |= {(other, leader) for other in others}
        world.network.faults.cut |= pairs
        world.later(0.5, partial(world.network.heal, resets=False, cut=pairs))

    old = world.router(leader).broadcast.ballot
    deadline_s = world.time.now_s() + 0.1 + world.election_s

    def watch() -> None:
        """Once a new leader delivers, reset the loyal members' connections to the old one."""
        delivering = world.situations.delivering
        is_superseded = delivering is not None and delivering > old
        if is_superseded or world.time.now_s() >= deadline_s:
            world.network.heal(resets=True, cut=lost)
        else:
            world.later(0.002, watch)

    world.later(0.1, go_deaf)
    watch()


def _restart_router(world: OrderSystem, rng: random.Random, fault: Fault) -> None:
    victim = rng.choice(world.alive("router"))
    if world.may_lose_router(victim):
        world.crash(victim, fault.kind)
        world.group.restart_later(victim, fault.length_s / 2, stale=rng.random() < 0.3)


def _add_router(world: OrderSystem, rng: random.Random, fault: Fault) -> None:
    """Start a standby router, and request its membership until the leader proposes it."""
    if len(world.alive("router")) >= ROUTERS_MAX:
        return
    me = world.group.start_next(world.group.unused_node(), stale=False)

    def request() -> bool:
        leader = world.leader()
        return leader is not None and world.group.add(leader, me)

    world.try_until(request, fault, every_s=0.02)


def _remove_router(world: OrderSystem, rng: random.Random, fault: Fault) -> None:
    _remove(world, rng, fault, resizes=True)


def _remove_wrongly(world: OrderSystem, rng: random.Random, fault: Fault) -> None:
    """Remove a live follower as if it had failed. It stops, and restarts as a new incarnation."""
    _remove(world, rng, fault, resizes=False)


def _remove(world: OrderSystem, rng: random.Random, fault: Fault, *, resizes: bool) -> None:
    def request() -> bool:
        leader = world.leader()
        victims = [router for router in world.alive("router") if router != leader]
        if leader is None or not victims:
            return False
        return world.group.remove(leader, rng.choice(victims), resizes=resizes)

    world.try_until(request, fault, every_s=0.05)


def _remove_leader(world: OrderSystem, rng: random.Random, fault: Fault) -> None:
    resizes = rng.random() < 0.3

    def request() -> bool:
        leader = world.leader()
        return leader is not None and world.group.remove(leader, leader, resizes=resizes)

    world.try_until(request, fault, every_s=0.05)


def _kill_in_change(world: OrderSystem, rng: random.Random, fault: Fault) -> None:
    """Begin a membership change, and crash a router before the change is in effect everywhere."""
    me = None
    if rng.random() < 0.5 and len(world.alive("router")) < ROUTERS_MAX:
        me = world.group.start_next(world.group.unused_node(), stale=False)

    def kill() -> None:
        if not world.group.is_changing():
            return
        leader, alive = world.leader(), world.alive("router")
        victims = [router for router in rng.sample(alive, len(alive)) if world.may_lose_router(router)]
        if leader in victims and rng.random() < 0.5:
            victims = [leader]
        if victims:
            world.crash(victims[0], fault.kind)
            if rng.random() < 0.5:
                world.group.restart_later(victims[0], fault.length_s)

    def request() -> bool:
        leader = world.leader()
        if leader is None:
            return False
        if me is not None:
            begun = world.group.add(leader, me)
        else:
            victims = world.alive("router")
            begun = world.group.remove(leader, rng.choice(victims), resizes=False)
        if begun:
            world.nodes[leader].pump.schedule_turn()
            world.later(rng.choice((0.0, 0.001, 0.005, 0.02, 0.1)), kill)
        return begun

    world.try_until(request, None, every_s=0.02)


def _isolated_change(world: OrderSystem, rng: random.Random, fault: Fault) -> None:
    """Partition the leader and have it remove another router, which must not succeed without a quorum."""
    leader = world.leader()
    others = [router for router in world.alive("router") if router != leader]
    if leader is None or len(others) < 2:
        return
    world.add_load(rng, 0.1)
    world.cut({pair for other in others for pair in ((leader, other), (other, leader))}, fault, resets=True)
    if world.group.remove(leader, rng.choice(others), resizes=False):
        world.nodes[leader].pump.schedule_turn()


INJECTIONS: dict[str, Injection] = {
    "crash_router": _crash_router,
    "crash_member": _crash_member,
    "restart_member": _restart_member,
    "pause": _pause,
    "pause_leader": _pause_leader,
    "partition": _partition,
    "one_way": _partition,
    "reset": _reset,
    "half_open": _half_open,
    "repeat": _duplicate,
    "slow": _slow,
    "slow_reader": _slow_reader,
    "clock_drift": _clock_drift,
    "clock_jump": _clock_jump,
    "hold": _hold,
    "stuck": _stuck,
    "suspect": _suspect,
    "usurp": _usurp,
    "part_routers": _part_routers,
    "deaf_leader": _deaf_leader,
    "restart_router": _restart_router,
    "add_router": _add_router,
    "remove_router": _remove_router,
    "remove_leader": _remove_leader,
    "remove_wrongly": _remove_wrongly,
    "kill_in_change": _kill_in_change,
    "isolated_change": _isolated_change,
}

OPERATOR_ACTIONS = ("add_router", "remove_router", "remove_leader", "remove_wrongly")
"""The kinds that are operator actions, not failures."""

FAULTS = frozenset(INJECTIONS.keys() - set(OPERATOR_ACTIONS))

ORDER_KINDS = (*INJECTIONS, "usurp", *("kill_in_change", "isolated_change") * 2)
"""Kinds of fault in the ordering simulation; repeated entries are drawn more often.

In addition to those in `harness.faults.KINDS`:

- ``restart_member``, ``restart_router``: a crash, after which a new incarnation joins.
- ``half_open``: a connection breaks without one or both ends noticing.
- ``repeat``: the last messages of a connection arrive again on the next.
- ``slow_reader``: only a process's inbound links are slow.
- ``clock_drift``, ``clock_jump``: affect the clock of one process.
- ``hold``, ``stuck``: a destination withholds confirmations for a while, or until it is declared failed.
- ``suspect``: a live process is declared failed.
- ``deaf_leader``: the leader's connections to the other routers are half-open at its end.
- ``kill_in_change``, ``isolated_change``: a crash or partition during a membership change.

A membership change is counted when it is proposed.
"""
