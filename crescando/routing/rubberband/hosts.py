"""Keep the replicas of each key range on different hosts.

This is a preference, unlike a placement rule. The owners of a range are neighbours on the ring, so on three
hosts with three replicas, a strict rule would refuse every single node that is added.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from fractions import Fraction
from typing import NamedTuple

from crescando.routing.rubberband.ring import Ring
from crescando.types import ProcessId


class Crowding(NamedTuple):
    """How far a ring is from the ideal; less is better."""

    n_confined: int
    """The groups of replicas that lie on a single host, although the ring has others."""
    n_missing: int
    """The further hosts that all groups together could use."""


def crowding(ring: Ring, hosts: Mapping[ProcessId, str]) -> Crowding:
    """Assess a ring. A process whose host is unknown counts as having its own."""
    n_confined = n_missing = 0
    for circle in ring.circles:
        n_ideal = min(circle.replication, len({hosts.get(each, each) for each in circle.processes}))
        for owners in set(map(circle.owners, range(len(circle.key_ranges)))):
            n_hosts = len({hosts.get(each, each) for each in owners})
            n_confined += n_hosts == 1 < n_ideal
            n_missing += n_ideal - n_hosts
    return Crowding(n_confined, n_missing)


def interleaved(storages: Sequence[ProcessId], hosts: Mapping[str, str]) -> list[ProcessId]:
    """Return an order for a new ring, in which the processes of each host are evenly spaced."""
    names = [hosts.get(each.node, each.node) for each in storages]
    totals, seen, places = Counter(names), Counter[str](), {}
    for process, host in zip(storages, names, strict=True):
        # A different offset for each host keeps hosts with few processes from being adjacent.
        offset = Fraction(list(totals).index(host), len(totals))
        places[process] = (seen[host] + offset) / totals[host]
        seen[host] += 1
    return sorted(storages, key=places.__getitem__)
