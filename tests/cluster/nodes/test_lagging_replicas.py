"""Whole nodes in the simulator while replicas work on a long statement, or hang."""

import pytest

from crescando.roles.storage import activity
from crescando.roles.supervisor import detector
from tests.cluster.nodes.test_bad_hosts import found, reports, wait  # noqa: F401

pytestmark = pytest.mark.simulation

FOR_EVER_S = 1e6


@pytest.fixture
def start(found, monkeypatch):  # noqa: F811
    monkeypatch.setattr(detector, "NEEDED_LAG_S", 4.0)
    monkeypatch.setattr(detector, "WORKING_LAG_S", 4.0)
    monkeypatch.setattr(detector, "IDLE_FACTOR", 1)
    return lambda **settings: found(ordering={"max_lag_s": 2.0}, **settings)


def prolong(site, name, duration_s, *, working_s=FOR_EVER_S):
    """Make the next cycle of a node last so long. It uses the CPU for the first `working_s`."""
    machine, now_s = site.machines[name], site.network.time.now_s
    pump = machine.node._processes[machine.node.me].pump
    execute = pump._execute

    def delay(work):
        pump._execute, began_s = execute, now_s()
        machine.core.activity.clock = lambda: min(now_s() - began_s, working_s, duration_s) / 4
        machine.loop.call_later(duration_s, execute, work)

    pump._execute = delay


def expelled(site, members):
    return sorted(each.node for each in members - site.config.storages)


@pytest.mark.parametrize("is_planted", [False, True])
def test_working_replicas_stay(start, monkeypatch, is_planted):
    if is_planted:
        monkeypatch.setattr(activity, "WORKING_SHARE", 2.0)
    site = start(cluster={"min_replicas": 1})
    members = site.config.storages
    for name, duration_s in (("s1", 1), ("s2", 8), ("s3", 14)):
        prolong(site, name, duration_s)
    site.write()
    assert bool(site.until(lambda: expelled(site, members) or site.config.pending, 14)) == is_planted
    if not is_planted:
        assert site.write()
        site.check()


@pytest.mark.parametrize(
    ("working_s", "limit_s"), [(0, 2), (1, 5), (FOR_EVER_S, 7)], ids=["hung", "stalled", "endless loop"]
)
def test_stuck_replica_is_expelled(start, working_s, limit_s):
    site = start()
    members = site.config.storages
    prolong(site, "s2", FOR_EVER_S, working_s=working_s)
    assert not site.write()
    assert site.until(lambda: expelled(site, members), limit_s) == ["s2"]
    assert site.write()


def test_working_replicas_are_witnesses_of_a_crash(start):
    site = start()
    members = site.config.storages
    for each in members:
        prolong(site, each.node, 20)
    site.write()
    wait(site, 3)
    site.machines["s3"].halt()
    assert site.until(lambda: expelled(site, members), 2) == ["s3"]


def test_needed_replica_may_work_for_any_time(start):
    site = start()
    site.machines["s3"].halt()
    assert site.write()
    members = site.config.storages
    prolong(site, "s2", 12)
    site.write()
    assert not site.until(lambda: expelled(site, members) or site.config.pending, 12)
    assert site.write()


@pytest.mark.parametrize("end", ["resumes", "crashes", "third host returns"])
def test_lag_does_not_take_a_range_below_min_replicas(start, end):
    site = start()
    site.machines["s3"].halt()
    assert site.write()
    members = site.config.storages
    prolong(site, "s2", 13 if end == "resumes" else FOR_EVER_S, working_s=0)
    site.write()
    assert site.until(lambda: site.config.pending, 10)
    wait(site, 1)
    assert not expelled(site, members)
    assert "s2 on db2 responds but confirms no writes" in reports(site)["read_only"]
    if end == "crashes":
        site.machines["s2"].halt()
    elif end == "third host returns":
        site.machines["s3"].boot()
    assert site.until(lambda: not site.config.pending, 15)
    assert expelled(site, members) == ([] if end == "resumes" else ["s2"])
    site.heal()
    assert site.write()
    site.check()
