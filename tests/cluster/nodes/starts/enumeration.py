"""After every history of the `model`, cut the power and start every subset of the hosts.

python -m tests.cluster.nodes.starts.enumeration N_HOSTS N_EVENTS
"""

import gc
import sys
from collections import Counter
from itertools import combinations

from crescando.cluster.nodes.recovery.verdict import Action
from tests.cluster.nodes.starts import model


def worlds_of(n_hosts, n_events, counted):
    """Yield each world that some history reaches, with one such history."""
    level = {model.with_snapshots(model.founded(n_hosts)): ((), 1)}
    for remaining in reversed(range(n_events + 1)):
        following = {}
        for world, (history, n_histories) in level.items():
            counted["histories"] += n_histories
            yield world, history
            for event in model.events_of(world) if remaining else ():
                successor = model.after(world, event)
                known, n_known = following.get(successor, ((*history, event), 0))
                following[successor] = known, n_known + n_histories
        level = following


def is_shown(host, disk, present):
    """Return whether a disk is empty, or another one has seen its host log more than it has."""
    return disk is None or any(x and x.router.ends[host] > disk.storage.time for _, x in present)


def could_have_written(suspects, world, present):
    """Return whether some hosts could have acknowledged a write that the other disks know nothing of.

    Only a leader is certain to record a change, so they may have expelled the others and repaired each other.
    They need rows for that, from a member or from a start of their own, which takes most of the routers.
    """
    others = model.readable([each for each in present if each[0] not in suspects])
    if 2 * len(suspects) > len(world.disks):
        return True
    return len(suspects) >= model.MIN_REPLICAS and not suspects.isdisjoint(others[0][1].storage.members)


def violations_of(world, hosts, counted):
    n_hosts, present = len(world.disks), model.present_disks(world, hosts)
    absent = set(world.hosts) - set(hosts)
    altered = {x for x, disk in present if disk is None or disk.storage.time < world.view.ends[x]}
    shown = {x for x, disk in present if x in altered and is_shown(x, disk, present)}
    writes = model.recovered(present, n_hosts)
    is_lossy = writes is None or not writes >= world.acknowledged
    if not any(disk for _, disk in present):
        return  # Nothing distinguishes these hosts from new ones.
    verdict = model.verdict_of(present, n_hosts)
    counted[verdict.action.name.lower()] += 1
    if verdict.action is Action.START:
        counted["undetectable losses"] += is_lossy
        if is_lossy and (altered == shown or could_have_written(absent | shown, world, present)):
            yield "safety: a write is lost"
        return
    may_be_serving = 2 * len(world.view.group & absent) > len(world.view.group)
    if not (is_lossy or may_be_serving or could_have_written(absent | altered, world, present)):
        yield f"liveness: {verdict}"
    empty = {host for host, disk in present if disk is None}
    if writes is not None:
        forced = model.verdict_of(present, n_hosts, tuple(sorted(absent | empty or shown)))
        counted["forced"] += 1
        if forced.action is not Action.START:
            yield f"operator: {forced}"
        elif is_lossy and altered == shown and not forced.may_lose:
            yield "operator: the loss is not reported"


def violations(n_hosts, n_events, counted):
    subsets = [x for size in range(1, n_hosts + 1) for x in combinations(range(n_hosts), size)]
    checked = set()
    for world, history in worlds_of(n_hosts, n_events, counted):
        if (stored := (world.view, world.disks, world.acknowledged)) not in checked:
            checked.add(stored)
            for hosts in subsets:
                for violation in violations_of(world, hosts, counted):
                    yield f"{violation}, when {hosts} start after {history}"


def main(n_hosts, n_events):
    gc.disable()  # The worlds have no cycles, and a collection would visit millions of them.
    counted = Counter()
    for violation in violations(n_hosts, n_events, counted):
        counted["violations"] += 1
        print(violation)
    print(dict(counted))
    return bool(counted["violations"])


if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:])))
