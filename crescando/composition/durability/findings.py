"""Summarise the stored replicas of a cluster for `cluster.nodes.recovery.verdict`."""

from collections.abc import Iterator, Mapping

from crescando.common.scopes import covers, cut
from crescando.composition.durability.format import State
from crescando.composition.durability.recovery import Recovery
from crescando.roles.protocol.findings import Findings, LogEnd, Part, Replica
from crescando.routing.rubberband.ring import Ring
from crescando.types import FULL_RING, KeyRange, ProcessId, Scope


def findings_of(recovery: Recovery) -> Findings:
    """Return what the directories of one generation contain."""
    state, directories = recovery.state, {}
    for each in recovery.replicas:
        gap = recovery.gaps.get(each)
        replica = replica_of(
            each.name, each.position, gap.description if gap else "", is_short=bool(gap and gap.is_short)
        )
        directories[replica] = each
    if state.routing is None:
        parts = list(parts_of(state, {replica: each.scope for replica, each in directories.items()}))
    else:
        parts = []
        for table in state.tables:
            holders = [x for x, each in directories.items() if recovery.holds(each, table.id)]
            if state.holders[table.id]:
                parts.append(Part(FULL_RING, table.name, tuple(holders)))
    return Findings(
        recovery.position,
        state.members,
        state.ring,
        state.replication,
        tuple(directories),
        tuple(parts),
        {name: str(error) for name, error in recovery.damage.items()},
    )


def replica_of(name: str, position: int, gap: str = "", *, is_short: bool = False) -> Replica:
    """Describe the directory with a name, whose log ends at a position."""
    node, _, incarnation = name.rpartition(".")
    return Replica(name, node, LogEnd(int(incarnation), position), gap, is_short)


def parts_of(state: State, scopes: Mapping[Replica, Scope]) -> Iterator[Part]:
    """Cut the ring wherever the holders or the owners of its rows change."""
    borders = {at for _, at in state.ring}
    for scope in scopes.values():
        for low, high in scope:
            borders.update((low, high + 1))
    replicas = sorted(scopes, key=lambda each: (-each.end.position, each.name))
    for key_range in cut([FULL_RING], sorted(borders)):
        holders = tuple(each for each in replicas if covers(scopes[each], [key_range]))
        yield Part(key_range, "", holders, _owners(state, key_range))


def _owners(state: State, key_range: KeyRange) -> tuple[str, ...]:
    """Return the ring members that may own a range: all of them if a placement rule divides the ring."""
    if state.placement is not None or len(state.ring) <= state.replication:
        return tuple(node for node, _ in state.ring)
    # A node can have two positions, so each position gets an incarnation of its own.
    processes = tuple(ProcessId("storage", node, i) for i, (node, _) in enumerate(state.ring))
    ring = Ring(tuple(at for _, at in state.ring), processes, state.replication)
    return tuple(each.node for each in processes if covers(ring.owned_ranges(each), [key_range]))
