"""Starts of simulated hosts after rollbacks, reboots and losses, and what ``status`` reports of them."""

from contextlib import ExitStack

import pytest
from msgspec.structs import replace

from crescando.cluster.nodes.monitor.causes import Causes
from crescando.cluster.nodes.monitor.problems import Diagnosis
from crescando.cluster.nodes.recovery import polling, startup
from crescando.composition.durability.disk import MemoryDisk
from crescando.composition.durability.log_ends_file import LOG_ENDS, LogEndsFile
from crescando.roles.protocol.findings import LogEnd
from crescando.routing.control import CreateTable, SetMinReplicas
from crescando.testing.checks.workload import SCHEMA
from tests.cluster.nodes.simulation.bad_hosts import KEYS
from tests.cluster.nodes.starts.replay import START_S, Accidents

pytestmark = pytest.mark.simulation

TRIMMED, UNTRIMMED = {"checkpoint_bytes": 1}, {"checkpoint_bytes": 1 << 30}
both_logs = pytest.mark.parametrize("durability", [TRIMMED, UNTRIMMED], ids=["trimmed", "untrimmed"])


@pytest.fixture
def found(monkeypatch):
    monkeypatch.setattr(startup, "ABSENCE_S", 1.0)
    monkeypatch.setattr(polling, "PATIENCE_S", 1.0)
    with ExitStack() as stack:

        def start(n_hosts=3, **settings):
            site = Accidents(1, n_hosts, settings)
            stack.enter_context(site.network.simulating())
            stack.callback(site.stop, *site.hosts)
            site.found()
            return site

        yield start


def starts(site, *hosts, limit_s=START_S):
    site.start(*hosts)
    return site.until(lambda: site.has_started(hosts), limit_s)


def status(site):
    replies = {name: each.node.describe() for name, each in site.machines.items() if each.node}
    problems = Diagnosis(site.file.entries, replies, None, is_durable=True).problems()
    return {x.kind: f"{x.message}; {x.hint}" for x in (*problems, *Causes({}, replies, None).warnings())}


def roll_back_the_first_host(site, *, is_witnessed=True):
    """Leave the last write only on the third host, and cut the power."""
    snapshot = site.snapshot("db1")
    for _ in range(3):
        assert site.write()
    site.wait()
    site.stop("db2")
    assert site.until(site.write, 5)
    site.stop(*site.hosts)
    site.replace_disks("db1", snapshot)
    if not is_witnessed:
        del site.machines["r2"].disk.durable[LOG_ENDS]


@both_logs
def test_rolled_back_disk_is_no_proof(found, durability):
    site = found(durability=durability)
    roll_back_the_first_host(site, is_witnessed=durability is UNTRIMMED)
    assert not starts(site, "db1", "db2")
    assert "recovery needs r3, s3, u3, because the other disks may lack writes" in status(site)["not_started"]
    site.heal()
    site.check()
    assert not status(site)


def test_operator_gives_up_a_host_after_a_rollback_and_learns_of_the_loss(found):
    site = found()
    roll_back_the_first_host(site)
    site.give_up("db1", ["db3"])
    assert starts(site, "db1", "db2")
    assert len(site.lost_keys()) == 4
    assert "where the log of s2 ends" in status(site)["possible_loss"]


def test_start_proceeds_once_the_right_volume_is_mounted(found):
    site = found()
    old = site.snapshot("db1")
    site.write()
    site.wait()
    site.stop(*site.hosts)
    current = site.snapshot("db1")
    site.replace_disks("db1", old)
    assert not starts(site, "db1", "db2")
    site.replace_disks("db1", current)
    assert starts(site, "db1", "db2")
    assert not site.lost_keys()


@pytest.mark.parametrize("has_restarted", [False, True])
def test_two_rolled_back_disks_need_an_operator(found, has_restarted):
    """They may have continued without the third."""
    site = found()
    snapshots = {host: site.snapshot(host) for host in ("db1", "db2")}
    if has_restarted:
        site.stop(*site.hosts)
        site.heal()
    site.write()
    site.wait()
    site.stop(*site.hosts)
    for host, snapshot in snapshots.items():
        site.replace_disks(host, snapshot)
    assert not starts(site, *site.hosts)
    assert "--accept-loss" in site.machines["s3"].exits[-1]
    assert not site.until(lambda: "--accept-loss" not in status(site).get("not_started", ""), 5)
    site.stop("db3")
    site.machines["r3"].file = site.file.giving_up([], accepts_loss=True)
    site.heal()
    site.check()


@pytest.mark.parametrize("interval_s", [0, 2, 8])
def test_host_reboots_while_another_is_down(found, interval_s):
    """After five seconds, the first host's router has left the group."""
    site = found()
    site.stop("db3")
    site.wait(interval_s)
    assert not interval_s or site.write()
    site.stop("db2")
    assert starts(site, "db1", "db2", limit_s=15)
    assert not site.lost_keys()


def test_host_that_cannot_reach_the_leader_does_not_stop_the_cluster(found):
    site = found()
    start = site.leader().roster.start
    site.stop("db3")
    site.start("db3")
    for machine in site.on("db3"):
        locate = machine.transport.locate
        machine.transport.locate = lambda peer, locate=locate: None if peer.node[1] == "1" else locate(peer)
    site.wait(START_S)
    assert (site.leader().name, site.leader().roster.start) == ("r1", start)


@both_logs
@pytest.mark.parametrize("is_orderly", [True, False])
def test_last_of_four_hosts_is_dispensable(found, durability, is_orderly):
    """One of its ranges was read-only since the second host had stopped, while others were written."""
    site = found(4, durability=durability)
    for host in ("db4", "db1", "db2", "db3"):
        assert bool(site.leader() and site.write_each_range()) == (host != "db3")
        (site.stop_in_order if is_orderly else site.stop)(host)
        site.wait()
    assert starts(site, "db1", "db2", "db4")
    assert not site.lost_keys()
    assert not status(site)


def test_refused_write_does_not_outdate_a_former_member(found):
    site = found(4)
    for name in ("s4", "s1"):
        site.drain(site.machines[name])
    assert not site.write(KEYS)
    site.stop(*site.hosts)
    for name in ("s3", "s4"):
        site.machines[name].disk.durable.clear()
    site.heal()
    site.check()


def test_two_of_four_hosts_start_if_they_were_the_last_members(found):
    site = found(4)
    for host in ("db4", "db3"):
        site.stop_in_order(host)
    assert site.write_each_range()
    site.stop(*site.hosts)
    assert not starts(site, "db3", "db4")
    site.stop(*site.hosts)
    assert starts(site, "db1", "db2")
    assert not site.lost_keys()


@both_logs
def test_outdated_disk_covers_a_range_for_the_operator(found, durability):
    site = found(4, durability=durability)
    site.stop("db4")
    site.wait()
    earlier = set(site.values)
    assert site.configure(CreateTable(replace(SCHEMA, name="later")))
    assert site.write_each_range()
    site.wait()
    site.stop(*site.hosts)
    site.give_up("db2", ["db1", "db3"])
    assert starts(site, "db2", "db4")
    assert site.lost_keys()
    assert site.lost_keys().isdisjoint(earlier)
    assert "25.0% of the ring after position" in status(site)["possible_loss"]
    assert "constraints: later;" in status(site)["possible_loss"]
    assert [name for name in ("s2", "s4") if site.machines[name].node.describe().set_aside] == ["s4"]


def test_damaged_directory_with_the_lost_writes_is_set_aside(found):
    site = found(durability=UNTRIMMED)
    site.stop("db3")
    assert site.until(site.write, 5)
    site.stop(*site.hosts)
    site.machines["s1"].disk.durable["generation-000001/s1.1/manifest.json"] = b"{"
    site.give_up("db1", ["db2"])
    assert starts(site, "db1", "db3")
    assert site.machines["s1"].node.describe().set_aside


def test_routing_plugin_starts_without_holders_and_regains_them(found, monkeypatch):
    monkeypatch.setattr(Accidents, "is_healthy", lambda site: site.has_started(site.hosts))
    site = found(cluster={"routing": "broadcast"})
    write_on_the_third_host_alone(site)
    for hosts in (["db3"], site.hosts):
        site.stop(*site.hosts)
        assert starts(site, *hosts)
        assert len(site.config.replicas(0)) == len(hosts)
        assert not site.lost_keys()


def write_on_the_third_host_alone(site):
    site.stop(*site.hosts)
    site.give_up("db3", ["db1", "db2"])
    assert starts(site, "db3")
    assert site.configure(SetMinReplicas(1))
    assert site.write()
    for machine in site.on("db3"):
        machine.file = site.file


@pytest.mark.parametrize("n_restarts", [1, 2])
def test_hosts_that_were_given_up_do_not_supersede_a_forced_start(found, n_restarts):
    """After two restarts, they have the higher generation."""
    site = found()
    for _ in range(n_restarts):
        site.stop(*site.hosts)
        assert starts(site, "db1", "db2")
    write_on_the_third_host_alone(site)
    site.stop("db3")
    assert not starts(site, *site.hosts, limit_s=4)
    assert "s1+s2 and s3 were started separately" in status(site)["not_started"]
    site.stop(*site.hosts)
    site.give_up("db3", ["db1", "db2"])
    assert starts(site, "db3")
    assert not site.lost_keys()


def test_snapshot_of_a_forced_start_is_merely_outdated_once_the_others_have_rejoined(found):
    site = found()
    write_on_the_third_host_alone(site)
    snapshot = site.snapshot("db3")
    site.stop("db3")
    site.heal()
    site.stop(*site.hosts)
    site.replace_disks("db3", snapshot)
    assert starts(site, *site.hosts)
    assert not site.lost_keys()


def test_log_ends_only_advance_and_a_damaged_file_is_ignored(caplog):
    file = LogEndsFile(disk := MemoryDisk())
    assert file.advance("first", {"s1": LogEnd(2, 5)})
    assert not file.advance("first", {"s1": LogEnd(1, 9)})
    file.save()
    assert (LogEndsFile(disk).of("first"), LogEndsFile(disk).of("second")) == ({"s1": (2, 5)}, {})
    content = disk.read(LOG_ENDS)
    for damaged in (b"", content[:-9], b"\xff" + content, content.replace(b"2,5", b"2,6")):
        disk.write(LOG_ENDS, damaged)
        assert LogEndsFile(disk).of("first") == {}
    assert caplog.text.count("is ignored") == 4
