"""Choose the ring with which a cluster restarts, from the stored ring and the storage nodes that are present.

Invariants:

- The stored number of replicas and of ring members holds until the setting ``replication`` changes.
- A ring that has too few nodes for its replicas still promises them. It is therefore reported as
  under-replicated, and the next restart with enough nodes restores them.
- A node that holds rows keeps a position, unless the setting has changed.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import chain, combinations, islice, permutations

from crescando.composition.durability.format import State
from crescando.errors import PluginError
from crescando.routing.placement import rule_of
from crescando.routing.rubberband.config import Rubberband
from crescando.routing.rubberband.ring import Ring, zone_sizes
from crescando.routing.rubberband.zones import violation
from crescando.routing.store import Founding
from crescando.types import ProcessId

CHOICES_MAX = 100
"""How many choices of standbys are tried against a placement rule, for each kind of layout."""


def replication_after(state: State, setting: int) -> int:
    """Return the number of replicas after a restart: the stored one, unless the setting has changed."""
    return state.replication if setting == state.founding_replication else setting


def restart_config(founding: Founding, state: State, count: int) -> Rubberband:
    """Return the first Config, without tables, of a cluster that has a stored ring.

    `founding` has the setting ``replication`` and every storage node that is present. If that setting has
    changed, or the state has no ring positions, the rows are spread evenly over the first `count` nodes.

    Raises
    ------
    PluginError
        If the placement rule permits no ring.
    """
    setting, replicas = founding.replication, replication_after(state, founding.replication)
    founding = replace(founding, replication=replicas)
    if state.ring and replicas == state.replication:
        config = _stored_ring(founding, state.ring)
    else:
        config = _spread(founding, founding.storages[:count])
    return replace(config, founding_replication=0 if setting == replicas else setting)


def _stored_ring(founding: Founding, ring: Sequence[tuple[str, int]]) -> Rubberband:
    """Return the stored ring, or the closest one that the present nodes and the placement rule allow."""
    present = {process.node: process for process in founding.storages}
    # A node has two positions if it was restarted and added before its failed incarnation was replaced.
    kept = {present[node]: at for node, at in ring if node in present}
    vacant = [at for _, at in ring if at not in kept.values()]
    standbys = [process for process in founding.storages if process not in kept]
    if len(ring) >= founding.replication:
        for chosen in islice(permutations(standbys, len(vacant)), CHOICES_MAX):
            with suppress(PluginError):
                members = replace(founding, storages=(*kept, *chosen))
                return Rubberband.found(members, [*kept.values(), *vacant])
    n_wanted = max(len(ring), founding.replication) - len(kept)
    refusals = []
    for chosen in _choices(standbys, n_wanted):
        if not kept and not chosen:
            continue
        try:
            return _spread(founding, [x for x in founding.storages if x in kept or x in chosen])
        except PluginError as error:
            refusals.append(error)
    if config := _with_short_zones(founding, kept):
        return config
    raise refusals[0]


def _choices(standbys: Sequence[ProcessId], n_wanted: int) -> Iterator[tuple[ProcessId, ...]]:
    """Yield groups of standbys: of the wanted size, then larger ones, then smaller ones."""
    best = min(n_wanted, len(standbys))
    sizes = chain(range(best, len(standbys) + 1), reversed(range(best)))
    return islice(chain.from_iterable(combinations(standbys, size) for size in sizes), CHOICES_MAX)


def _spread(founding: Founding, members: Sequence[ProcessId]) -> Rubberband:
    """Return a Config with evenly spaced members, and as many of the promised replicas as they can hold."""
    possible = min(founding.replication, len(members))
    config = Rubberband.found(replace(founding, storages=tuple(members), replication=possible))
    return replace(config, ring=replace(config.ring, promised=founding.replication))


def _with_short_zones(founding: Founding, kept: dict[ProcessId, int]) -> Rubberband | None:
    """Return the remaining members at their positions, if the rule accepts zones with fewer replicas."""
    assert founding.placement is not None  # Without a rule, `_spread` cannot fail.
    rule = rule_of(founding.placement)
    processes = tuple(sorted(kept, key=kept.__getitem__))
    ids = tuple(sorted(kept.values()))
    fewest = min(founding.replication, *zone_sizes(ids, rule.zones))
    if not fewest:
        return None
    ring = Ring(ids, processes, fewest, founding.replication, rule.zones)
    unplaced = Rubberband.found(replace(founding, storages=processes, replication=1, placement=None))
    if violation(rule, ring, dict(unplaced.labels)):
        return None
    return replace(unplaced, ring=ring, placement=founding.placement)
