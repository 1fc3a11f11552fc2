"""The ring with which a cluster restarts, for stored rings that differ from the settings."""

import pytest

from crescando.composition.durability.catalog import state_of
from crescando.composition.durability.format import State
from crescando.composition.durable import resume_assembly
from crescando.errors import PluginError
from crescando.spec import ClusterSpec

HALF = 1 << 63


def stored(ring, replication, setting=0):
    """Return a state whose members are at the positions 0, 10, 20 and so on."""
    positions = tuple((node, 10 * index) for index, node in enumerate(ring.split()))
    return State(ring=positions, replication=replication, founding_replication=setting)


def restarted(state, present, **settings):
    return resume_assembly(ClusterSpec(**settings), state, 0, present.split()).config


def layout(config):
    return (
        " ".join(each.node for each in config.ring.processes),
        config.ring.replication,
        config.ring.promised,
    )


@pytest.mark.parametrize(
    ("state", "present", "count", "setting", "expected"),
    [
        pytest.param(stored("s1 s2 s3", 3, 1), "s1 s2", 1, 1, ("s1 s2", 2, 3), id="added replicas"),
        pytest.param(stored("s1 s2 s3", 3, 1), "s3", 1, 1, ("s3", 1, 3), id="only an added node"),
        pytest.param(stored("s1 s2 s3 s4", 2), "s2 s3 s4", 2, 2, ("s2 s3 s4", 2, 2), id="added partitions"),
        pytest.param(stored("s2 s4", 2, 3), "s1 s2 s3", 4, 3, ("s2 s1", 2, 2), id="removed replicas"),
        pytest.param(stored("s1 s2", 3, 1), "s1 s2 s3 s4", 1, 1, ("s1 s2 s3", 3, 3), id="the host is back"),
        pytest.param(stored("s1 s2 s1", 2), "s1 s2 s3", 2, 2, ("s3 s2 s1", 2, 2), id="a node twice"),
        pytest.param(stored("s1 s2 s3", 3, 1), "s1 s2 s3", 2, 2, ("s1 s2", 2, 2), id="another setting"),
        pytest.param(stored("s1 s2", 2), "s1 s3", 3, 3, ("s1 s3", 2, 3), id="a setting with too few nodes"),
    ],
)
def test_the_stored_ring_holds_until_the_setting_changes(state, present, count, setting, expected):
    config = restarted(state, present, storages=count, replication=setting)
    assert layout(config) == expected
    assert restarted(state_of(config), present, storages=count, replication=setting) == config


def test_a_standby_takes_the_position_of_an_absent_member():
    config = restarted(stored("s3 s1 s2", 2), "s2 s3 s4 s5", storages=2, replication=2)
    assert state_of(config).ring == (("s3", 0), ("s4", 10), ("s2", 20))


class Sites:
    def zones(self):
        return {"a": 0, "b": HALF}

    def allows(self, zone, owners):
        return all(owner["site"] == zone for owner in owners)


SITES = {
    "storages": 2,
    "placement": Sites,
    "labels": {f"s{index + 1}": {"site": site} for index, site in enumerate("ababba")},
}
GROWN = State(
    ring=(("s1", 0), ("s3", 10), ("s2", HALF), ("s4", HALF + 10)), replication=2, founding_replication=1
)


def test_only_a_standby_that_the_placement_allows_takes_a_position():
    assert layout(restarted(GROWN, "s1 s2 s4 s5 s6", **SITES)) == ("s1 s6 s2 s4", 2, 2)


def test_a_zone_with_too_few_nodes_costs_the_others_no_replica():
    config = restarted(GROWN, "s1 s2 s4", **SITES)
    assert {(len(each.owners), each.replication) for each in config.replica_sets()} == {(1, 2), (2, 2)}
    assert layout(restarted(state_of(config), "s1 s2 s3 s4", **SITES)) == ("s1 s3 s2 s4", 2, 2)


def test_a_zone_without_nodes_is_refused():
    with pytest.raises(PluginError, match="zone 'a'"):
        restarted(GROWN, "s2 s4", **SITES)
