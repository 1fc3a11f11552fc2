"""A model of hosts that each run a router, a storage node and a supervisor, with three replicas.

It knows which writes were acknowledged and what happened to each disk. The real `Census` and `decide` see
what those disks contain. An event ends, with any expulsion, repair or recovery, before the next one begins.
"""

from functools import cache, lru_cache
from typing import NamedTuple

from crescando.cluster.nodes.recovery.census import Census
from crescando.cluster.nodes.recovery.verdict import Action, decide
from crescando.composition.durability.findings import parts_of, replica_of
from crescando.composition.durability.format import State
from crescando.roles.protocol.discovery import Layout, Startup
from crescando.roles.protocol.findings import Findings, LogEnd
from crescando.routing.roster import Applicant, FoundingSettings, NodeRecord, Roster
from crescando.routing.rubberband.ring import Ring, spread_ids
from crescando.types import ProcessId, position

REPLICAS = VOTERS = 3
MIN_REPLICAS = 2
ROLES = {"r": "router", "s": "storage", "u": "super"}


class View(NamedTuple):
    """The state of the cluster, as a running host knows it. Times count the changes of the logs."""

    generation: int
    began: int
    time: int
    incarnations: tuple[int, ...]
    members: frozenset[int]
    group: frozenset[int]
    ends: tuple[int, ...]
    """When each host last logged something in this generation, or 0."""
    written: int
    min_replicas: int


class Disk(NamedTuple):
    """What a host's router and storage node last knew, and the writes as (time, key range)."""

    router: View
    storage: View
    writes: frozenset[tuple[int, int]]


class World(NamedTuple):
    """`up` are the powered hosts, and `running` those that have joined. A lost disk is None."""

    view: View
    disks: tuple[Disk | None, ...]
    up: frozenset[int]
    running: frozenset[int]
    snapshots: tuple[tuple[Disk, ...], ...]
    """Every content that each disk has had, in order."""
    acknowledged: frozenset[tuple[int, int]] = frozenset()

    @property
    def hosts(self):
        return range(len(self.disks))

    @property
    def has_leader(self):
        return 2 * len(self.view.group & self.running) > len(self.view.group)

    @property
    def writable(self):
        live = [owners & self.view.members for owners in owners_of(len(self.disks))]
        return [i for i, each in enumerate(live) if len(each) >= MIN_REPLICAS and each <= self.running]


@cache
def ring_of(n_hosts):
    processes = tuple(ProcessId("storage", f"s{host + 1}", 1) for host in range(n_hosts))
    return Ring(spread_ids(n_hosts), processes, REPLICAS)


@cache
def owners_of(n_hosts):
    """Return the hosts of each key range."""
    ring = ring_of(n_hosts)
    return [frozenset(map(ring.processes.index, ring.owners(i))) for i in range(len(ring.key_ranges))]


def share_of(host, n_hosts, writes):
    return frozenset(each for each in writes if host in owners_of(n_hosts)[each[1]])


# Events.


def founded(n_hosts):
    hosts = frozenset(range(n_hosts))
    view = View(1, 0, 0, (1,) * n_hosts, hosts, frozenset(range(VOTERS)), (0,) * n_hosts, 0, MIN_REPLICAS)
    return _logged(World(view, (Disk(view, view, frozenset()),) * n_hosts, hosts, hosts, ((),) * n_hosts))


def events_of(world):
    """Yield the possible events. The loss or rollback of a running host's disk begins with a crash."""
    writable = world.writable if world.has_leader else []
    if writable:
        yield ("write",)
    if world.running and len(writable) < len(owners_of(len(world.disks))):
        yield ("refused write",)
    for host in world.hosts:
        yield from [("stop", host), ("crash", host)] if host in world.up else [("return", host)]
        if world.disks[host] is not None:
            yield "lose", host
        for number, snapshot in enumerate(world.snapshots[host]):
            if snapshot != world.disks[host]:
                yield "roll back", host, number


def after(world, event):
    match event:
        case ("write",):
            writes = frozenset((world.view.time + 1, each) for each in world.writable)
            world = world._replace(acknowledged=world.acknowledged | writes)
            world = _logged(world, writes, written=world.view.time + 1)
        case ("stop", host):
            if world.has_leader and host in world.running:
                world = _without(_logged(world), host)
            world = _crashed(world, host)
        case ("crash", host):
            world = _crashed(world, host)
        case ("return", host):
            world = _returned(world._replace(up=world.up | {host}), host)
        case ("lose", host):
            world = _with_disk(_crashed(world, host), host, None)
        case ("roll back", host, number):
            world = _with_disk(_crashed(world, host), host, world.snapshots[host][number])
    return with_snapshots(world)


def with_snapshots(world):
    pairs = zip(world.snapshots, world.disks, strict=True)
    return world._replace(snapshots=tuple(old if new in (None, *old) else (*old, new) for old, new in pairs))


def _with_disk(world, host, disk):
    return world._replace(disks=(*world.disks[:host], disk, *world.disks[host + 1 :]))


def _logged(world, writes=frozenset(), **changes):
    """Have the running members log a change, and the running routers record it."""
    view = world.view._replace(time=world.view.time + 1, **changes)
    logging = view.members & world.running
    view = view._replace(ends=tuple(view.time if x in logging else view.ends[x] for x in world.hosts))
    if all(len(each & view.members) >= MIN_REPLICAS for each in owners_of(len(world.disks))):
        view = view._replace(min_replicas=MIN_REPLICAS)
    for host in world.running:
        disk = world.disks[host]._replace(router=view)
        if host in logging:
            disk = Disk(view, view, disk.writes | share_of(host, len(world.disks), writes))
        world = _with_disk(world, host, disk)
    return world._replace(view=view)


def _without(world, host):
    """Remove a storage node from the members, unless it has a last replica."""
    others = world.view.members & world.running - {host}
    if host in world.view.members and all(x & others for x in owners_of(len(world.disks)) if host in x):
        return _logged(world, members=world.view.members - {host})
    return world


def _crashed(world, host):
    world = world._replace(up=world.up - {host}, running=world.running - {host})
    return _without(world, host) if world.has_leader else world


def _returned(world, host):
    view, n_hosts = world.view, len(world.disks)
    if world.has_leader:
        group = view.group - {host}
        if len(group) < VOTERS:  # A standby has waited longer for the vacancy.
            group |= {min(world.running - group, default=host)}
        held = frozenset().union(*(world.disks[each].writes for each in view.members & world.running))
        world = _with_disk(world, host, Disk(view, view, share_of(host, n_hosts, held)))
        incarnations = tuple(max(n, 1) + 1 if x == host else n for x, n in enumerate(view.incarnations))
        world = world._replace(running=world.running | {host})
        return _logged(world, members=view.members | {host}, group=group, incarnations=incarnations)
    present = present_disks(world, world.up)
    if verdict_of(present, n_hosts).action is not Action.START:
        return world
    writes, newest = recovered(present, n_hosts), max((x.router for _, x in present if x), key=_age)
    for each in world.up:
        world = _with_disk(world, each, Disk(view, view, share_of(each, n_hosts, writes)))
    # The checker has already judged this start, so what it has lost is not counted again.
    return _logged(
        world._replace(running=world.up, acknowledged=writes),
        generation=newest.generation + 1,
        began=view.time + 1,
        incarnations=tuple(int(each in world.up) for each in world.hosts),
        members=world.up,
        group=frozenset(sorted(world.up, key=lambda x: (x not in newest.group, x))[:VOTERS]),
        ends=(0,) * n_hosts,
        min_replicas=1,
    )


# A start from some disks, which are given as pairs with their hosts.


def present_disks(world, hosts):
    return tuple((host, world.disks[host]) for host in sorted(hosts))


def _age(view):
    return view.generation, view.time


def readable(present):
    """Return the disks of the latest generation, the most advanced one first."""
    disks = sorted(((x, y) for x, y in present if y), key=lambda each: _age(each[1].storage), reverse=True)
    return [(host, disk) for host, disk in disks if disk.storage.began == disks[0][1].storage.began]


def recovered(present, n_hosts):
    """Return the writes that the most advanced replica of each range has; None if a range has no replica."""
    disks, writes = readable(present), set()
    for key_range, owners in enumerate(owners_of(n_hosts)):
        if not (holders := [disk for host, disk in disks if host in owners]):
            return None
        writes.update(each for each in holders[0].writes if each[1] == key_range)
    return frozenset(writes)


@lru_cache(maxsize=1 << 18)
def verdict_of(present, n_hosts, given_up=()):
    """Decide as the nodes do: before they read the logs, and afterwards."""
    replies = {}
    for host, disk in present:
        replies |= _replies(host, disk, n_hosts, given_up)
    census = Census(replies)
    verdict = decide(census.evidence())
    if verdict.action is not Action.RECOVER:
        return verdict
    return decide(
        census.evidence(findings=_findings(tuple((host, x.storage) for host, x in readable(present))))
    )


@cache
def _record(letter, host, incarnation=0):
    return NodeRecord(ROLES[letter], f"{letter}{host + 1}", (f"db{host + 1}", ord(letter)), {}, incarnation)


@lru_cache(maxsize=1 << 14)
def _state(view):
    ring = ring_of(len(view.ends))
    return State(
        members=tuple(f"s{host + 1}.{view.incarnations[host]}" for host in sorted(view.members)),
        ring=tuple(zip((each.node for each in ring.processes), ring.ids, strict=True)),
        replication=REPLICAS,
    )


@lru_cache(maxsize=1 << 14)
def _replies(host, disk, n_hosts, given_up):
    settings = FoundingSettings(VOTERS, n_hosts, n_hosts, REPLICAS, True, MIN_REPLICAS)
    listed = {f"{letter}{x + 1}": _record(letter, x) for letter in ROLES for x in range(n_hosts)}
    common = {"listed": listed, "given_up": tuple(f"{letter}{x + 1}" for letter in ROLES for x in given_up)}
    stored = {letter: {} for letter in ROLES}
    if disk is not None:
        view, start, state = disk.router, str(disk.router.began), _state(disk.router)
        records = tuple(_record(letter, *each) for letter in ROLES for each in enumerate(view.incarnations))
        common["roster"] = Roster(settings, records, start, view.generation, sum(view.incarnations))
        stored["s"] = {"store": "store", "generation": view.generation, "start": start}
        stored["r"]["log_ends"] = {
            f"s{each + 1}": LogEnd(incarnation, position(view.ends[each], 0))
            for each, incarnation in enumerate(view.incarnations)
            if incarnation
        }
        stored["r"]["layout"] = Layout(
            position=position(view.time, 0),
            members=state.members,
            ring=state.ring,
            replication=REPLICAS,
            routers=tuple(f"r{each + 1}" for each in sorted(view.group)),
            group_number=view.time,
            min_replicas=view.min_replicas,
            written=view.written,
            has_moved=False,
        )
    return {
        f"{x}{host + 1}": Startup(Applicant(_record(x, host)), settings, **common, **stored[x]) for x in ROLES
    }


@lru_cache(maxsize=1 << 16)
def _findings(logs):
    if not logs:
        return Findings(-1, (), (), 0, (), ())
    last = logs[0][1]
    ring, scopes = ring_of(len(last.ends)), {}
    for host, view in logs:
        name = f"s{host + 1}.{view.incarnations[host]}"
        scopes[replica_of(name, position(view.time, 0))] = ring.owned_ranges(ring.processes[host])
    state = _state(last)
    parts = tuple(parts_of(state, scopes))
    return Findings(position(last.time, 0), state.members, state.ring, REPLICAS, tuple(scopes), parts)
