"""Check a ring against a placement rule, and find an initial ring that satisfies one.

A rule divides the ring into *zones* and decides, by their labels, which nodes may together replicate a range.
The processes of one zone, in ring order, form its *circle*. `Rubberband` calls this module. The initial ring
is found by backtracking over the nodes' labels; after `STEPS_MAX` steps, the search raises `PluginError`.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import combinations_with_replacement

from crescando.errors import PluginError
from crescando.routing.placement import Labels, PlacementRule
from crescando.routing.rubberband.ring import Ring
from crescando.types import ProcessId

STEPS_MAX = 200_000
"""Replica groups examined for an initial ring. A count, so that all processes reach the same result."""

_Circle = tuple[Labels, ...]


def violation(rule: PlacementRule, ring: Ring, labels: Mapping[ProcessId, Labels]) -> str:
    """Return why the rule rejects a ring, or an empty string. A rule that fails rejects it."""
    for zone, circle in enumerate(ring.circles):
        for owners in map(circle.owners, range(len(circle.key_ranges))):
            try:
                if rule.allows(zone, (labels.get(owner, ()) for owner in owners)):
                    continue
            except PluginError as error:
                return str(error)
            return (
                f"{rule.plugin} does not allow a range of zone {rule.names[zone]!r} to be stored on "
                f"{describe(owners, labels)}"
            )
    return ""


def describe(processes: Iterable[ProcessId], labels: Mapping[ProcessId, Labels]) -> str:
    """List nodes with their labels."""
    return ", ".join(
        f"{process.node} ({', '.join(map('='.join, labels.get(process, ()))) or 'no labels'})"
        for process in processes
    )


def initial_ring(
    rule: PlacementRule,
    storages: Sequence[ProcessId],
    replication: int,
    labels: Mapping[ProcessId, Labels],
    ids: Sequence[int] | None,
) -> Ring:
    """Place all processes, at the given positions if any; raises `PluginError` if the rule cannot be met."""
    if ids is None:
        ids = _positions(rule, storages, replication, labels)
    for name, (low, high) in zip(rule.names, rule.zones, strict=True):
        if (n := sum(low <= at <= high for at in set(ids))) < replication:
            raise PluginError(
                f"{rule.plugin} cannot be met: zone {name!r} has {n} storage nodes for {replication} replicas"
            )
    positions, processes = zip(*sorted(zip(ids, storages, strict=True)), strict=True)
    ring = Ring(positions, processes, replication, zones=rule.zones)
    if problem := violation(rule, ring, labels):
        raise PluginError(f"{problem}; correct the labels")
    return ring


def _positions(
    rule: PlacementRule, storages: Sequence[ProcessId], replication: int, labels: Mapping[ProcessId, Labels]
) -> list[int]:
    """Find a permitted order of the nodes in each zone, and space them evenly within it."""
    nodes = Counter(labels.get(process, ()) for process in storages)
    search = _RingSearch(rule, replication, nodes)
    circles = search.arrange(0, nodes)
    if circles is None:
        empty = [name for name, fits in zip(rule.names, search.eligible, strict=True) if not fits]
        unfit = [
            each for each in storages if all(labels.get(each, ()) not in fits for fits in search.eligible)
        ]
        if empty:
            problem = f"zone {empty[0]!r} has no permitted group among {describe(storages, labels)}"
        elif unfit:
            problem = f"no zone accepts {describe(unfit, labels)}"
        else:
            problem = f"every ring order of {describe(storages, labels)} has a forbidden group of successors"
        raise PluginError(
            f"{rule.plugin} cannot be met with replication {replication}: {problem}; change the labels, "
            "the number of storage nodes or the replication"
        )
    free: dict[Labels, list[int]] = {kind: [] for kind in nodes}
    for (low, high), circle in zip(rule.zones, circles, strict=True):
        for index, kind in enumerate(circle):
            free[kind].append(low + (high - low + 1) * index // len(circle))
    return [free[labels.get(process, ())].pop(0) for process in storages]


class _RingSearch:
    """Backtracking over kinds of node; nodes with equal labels are interchangeable."""

    def __init__(self, rule: PlacementRule, replication: int, nodes: Counter[Labels]) -> None:
        self._rule, self._f = rule, replication
        self._steps = 0
        self.eligible = [self._eligible(zone, nodes) for zone in range(len(rule.zones))]

    def _allows(self, zone: int, group: _Circle) -> bool:
        self._steps += 1
        if self._steps > STEPS_MAX:
            raise PluginError(
                f"no ring that satisfies {self._rule.plugin} was found in {STEPS_MAX:,} steps; remove labels "
                "that it does not use, or start with fewer storage nodes"
            )
        return self._rule.allows(zone, group)

    def _eligible(self, zone: int, nodes: Counter[Labels]) -> set[Labels]:
        """Return the kinds that occur in some permitted replica group of a zone."""
        found: set[Labels] = set()
        for group in combinations_with_replacement(nodes, self._f):
            exists = all(group.count(kind) <= nodes[kind] for kind in group)
            if exists and not found.issuperset(group) and self._allows(zone, group):
                found.update(group)
                if len(found) == len(nodes):
                    break
        return found

    def arrange(self, zone: int, nodes: Counter[Labels]) -> list[_Circle] | None:
        """Distribute all nodes over this zone and the later ones, preferring equal shares."""
        ahead = self.eligible[zone:]
        if not set().union(*ahead).issuperset(nodes) or any(
            sum(nodes[kind] for kind in fits) < self._f for fits in ahead
        ):
            return None
        if not ahead:
            return []
        available = Counter({kind: n for kind, n in nodes.items() if kind in ahead[0]})
        required = set(available).difference(*ahead[1:])
        sizes = range(self._f, min(available.total(), nodes.total() - self._f * (len(ahead) - 1)) + 1)
        for size in sorted(sizes, key=lambda size: abs(size * len(ahead) - nodes.total())):
            for circle in self._circles(zone, (), size, available, required):
                if (rest := self.arrange(zone + 1, nodes - Counter(circle))) is not None:
                    return [circle, *rest]
        return None

    def _circles(
        self, zone: int, prefix: _Circle, size: int, available: Counter[Labels], required: set[Labels]
    ) -> Iterator[_Circle]:
        """Yield the permitted circles that extend a prefix and include every node of a required kind."""
        f, n = self._f, len(prefix)
        if sum(available[kind] for kind in required) > size - n or (
            n >= f and not self._allows(zone, prefix[-f:])
        ):
            return
        if n < size:
            for kind, _ in available.most_common():
                yield from self._circles(zone, (*prefix, kind), size, available - Counter([kind]), required)
        elif all(self._allows(zone, prefix[-k:] + prefix[: f - k]) for k in range(1, f)):
            yield prefix
