"""The replicas of a range lie on different hosts."""

from dataclasses import replace
from itertools import product

import pytest

from crescando.cluster.administration.requests import ChangeRequest
from crescando.errors import SpecError
from crescando.registry import select
from crescando.routing.rubberband.config import Rubberband
from crescando.routing.rubberband.keyspace import transformed
from crescando.routing.rubberband.placement import RangeSizes, rows_per_process
from crescando.routing.store import Founding
from crescando.types import ProcessId


def founding(counts):
    names = [f"db{host}" for host, count in enumerate(counts) for _ in range(count)]
    hosts = {f"s{number}": host for number, host in enumerate(names, start=1)}
    storages = tuple(ProcessId("storage", node) for node in hosts)
    return Founding(select("routing", "rubberband"), storages, replication=3, hosts=hosts)


def hosts_per_range(config):
    return [len({dict(config.hosts)[owner] for owner in each.owners}) for each in config.replica_sets()]


def test_new_ring_separates_replicas():
    for counts in product(range(1, 4), repeat=3):
        config = Rubberband.found(founding(counts))
        assert min(hosts_per_range(config)) >= (3 if len(set(counts)) == 1 else 2), counts
        assert Rubberband.decode(config.encode()) == config


def test_rebalance_repairs_an_old_ring():
    old = Rubberband.found(replace(founding((3, 3, 3)), hosts={}))
    config = replace(Rubberband.found(founding((3, 3, 3))), ring=old.ring)
    assert hosts_per_range(config).count(1) == config.crowding().n_confined == 3
    for _ in range(20):
        try:
            move = ChangeRequest("rebalance").resolve(config, RangeSizes())
        except SpecError:
            break
        assert config.crowding(move) <= config.crowding()
        config = replace(config, ring=transformed(config.ring, move))
    assert min(hosts_per_range(config)) >= 2
    shares = rows_per_process(config.ring, RangeSizes().or_uniform()).values()
    assert max(shares) < 1.2 * sum(shares) / len(shares)


@pytest.mark.parametrize("host", ["db0", "db1"])
def test_expansion_confines_no_range(host):
    config = Rubberband.found(founding((2, 2)))
    for new in (ProcessId("storage", "s5"), ProcessId("storage", "s6")):
        config = replace(config, membership=config.membership.joined(new), hosts=(*config.hosts, (new, host)))
        move = ChangeRequest("expand").resolve(config, RangeSizes())
        config = replace(config, ring=transformed(config.ring, move))
    assert min(hosts_per_range(config)) == 2
