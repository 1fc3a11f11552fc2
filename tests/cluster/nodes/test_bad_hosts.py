"""Whole nodes in the simulator while one host is slow, damaged or absent, and planted bugs."""

import errno
from contextlib import ExitStack

import pytest
from msgspec.structs import replace

from crescando.cluster.nodes.monitor.causes import Causes
from crescando.cluster.nodes.monitor.metrics import exposition
from crescando.cluster.nodes.recovery import polling, startup
from crescando.cluster.nodes.recovery.proof import Proof
from crescando.cluster.nodes.server.handover import drain
from crescando.composition.durability.disk import unwritable
from crescando.engine.base import EncodedChunk
from crescando.engine.scan.former_rows import ScanFormerRows
from crescando.roles.protocol.discovery import NodeState, Vitals
from crescando.roles.protocol.migration import TransferPart
from crescando.routing.control import SetMinReplicas
from crescando.testing.harness.disk import SimulatedDisk
from tests.cluster.nodes.simulation import machines
from tests.cluster.nodes.simulation.bad_hosts import KEYS, SLOW, BadHosts
from tests.cluster.nodes.simulation.machines import Speed
from tests.cluster.nodes.simulation.rosters import ViolationError, run_roster_seed
from tests.scale import scaled

pytestmark = pytest.mark.simulation


# Seed 1333 cuts the log before a checkpoint that is ahead of all other logs.
@pytest.mark.parametrize("seed", [*range(scaled(8, 100)), 1333])
def test_seed(seed):
    assert run_roster_seed(seed, BadHosts).violations == []


@pytest.fixture
def found(monkeypatch):
    monkeypatch.setattr(startup, "ABSENCE_S", 1.0)
    monkeypatch.setattr(polling, "PATIENCE_S", 1.0)
    with ExitStack() as stack:

        def start(n_hosts=3, **settings):
            site = BadHosts(1, n_hosts, settings)
            stack.enter_context(site.network.simulating())
            stack.callback(site.stop, *site.hosts)
            site.found()
            return site

        yield start


def wait(site, duration_s):
    site.until(lambda: False, duration_s)


def reports(site, **vitals):
    running = {name: each for name, each in site.machines.items() if each.node}
    replies = {name: each.node.describe() for name, each in running.items()}
    if vitals:
        replies["s1"] = replace(replies["s1"], vitals=Vitals(**vitals))
    causes = Causes({name: each.address[0] for name, each in site.machines.items()}, replies, site.config)
    return {each.kind: f"{each.message}; {each.hint}" for each in (*causes.warnings(), *causes.faults())}


@pytest.mark.parametrize(("cause", "host"), [("processor", "db1"), *((each, "db3") for each in SLOW)])
def test_slow_host_is_set_aside_within_five_seconds(found, cause, host):
    site = found()
    assert site.leader().name == "r1"
    assert site.slow_down(host, SLOW[cause]) < 5
    assert f"on {host} was dismissed" in reports(site)["slow_host"]
    assert cause in reports(site)["slow_host"]


def test_probation_grows_and_ends_when_the_node_is_needed(found):
    site, absences_s = found(healing={"probation_s": 3.0}), []
    for _ in range(2):
        site.slow_down("db3", SLOW["disk"])
        site.network.speeds.clear()
        began_s = site.network.time.now_s()
        site.heal()
        absences_s.append(site.network.time.now_s() - began_s)
    assert 2.5 < absences_s[0] < 5.5 < absences_s[1]
    site.slow_down("db3", SLOW["disk"])
    wait(site, 2)
    node = site.machines["s3"].node
    assert node.condition().state is NodeState.OUT
    assert b'crescando_node_state{node="s3",state="out"} 1' in exposition(node.describe(), "")[1]
    site.machines["s2"].halt()
    assert site.until(lambda: node.condition().state is NodeState.SERVING, 8)


def test_distance_overload_and_a_single_pause_evict_no_one(found):
    site = found()
    members, leader = site.config.storages | site.config.supers, site.leader()
    site.network.speeds["db3"] = Speed(distance_s=0.04)
    wait(site, 6)
    wait(site, -site.network.time.now_s() % 2.0)
    site.network.speeds["db2"] = Speed(pause_s=2.0)
    wait(site, 1)
    site.network.speeds.clear()
    wait(site, 6)
    for host in site.hosts:
        site.network.speeds[host] = Speed(disk_s=0.3)
    wait(site, 6)
    assert (site.config.storages | site.config.supers, site.leader()) == (members, leader)


def test_slow_replica_stays_if_only_one_other_is_left(found):
    site = found(4)
    site.machines["s1"].halt()
    site.network.speeds["db2"] = SLOW["disk"]
    wait(site, 5)
    assert site.machines["s2"].node.me in site.config.storages
    assert "cannot set it aside" in reports(site)["slow_host"]
    site.network.speeds.clear()
    assert site.until(lambda: not reports(site), 10)


def test_returning_node_is_preferred_and_fetches_only_what_differs(found, monkeypatch):
    site, sent, send = found(4, storages={"count": 3, "standby": 1}), [], machines._End.send
    monkeypatch.setattr(
        machines._End, "send", lambda end, message: sent.append(message) or send(end, message)
    )
    site.write(KEYS)
    site.machines["s3"].halt()
    site.write(1)
    wait(site, 3)
    site.heal()
    chunks = [x.content for x in sent if isinstance(x, TransferPart) and isinstance(x.content, EncodedChunk)]
    assert 0 < sum(each.n_rows for each in chunks) < KEYS / 4
    assert [each.node for each in site.config.standbys] == ["s4"]
    site.check()


def test_standby_takes_over_from_a_node_that_stays_away(found):
    site = found(4, storages={"count": 3, "standby": 1}, healing={"return_s": 2.0})
    site.machines["s3"].halt()
    assert site.until(lambda: site.machines["s4"].node.condition().state is NodeState.SERVING, 5)


def test_refill_uses_the_sender_that_it_reaches(found, monkeypatch):
    site, connect = found(storage={"copy_patience_s": 1.0}), machines.AddressedTransport.connect

    def blocked(transport, process, peer):
        if process.role != "storage" or {process.node, peer.node} != {"s1", "s3"}:
            connect(transport, process, peer)

    monkeypatch.setattr(machines.AddressedTransport, "connect", blocked)
    site.machines["s3"].halt()
    site.write()
    site.heal()
    site.check()


def test_planted_stale_rows_are_found(found, monkeypatch):
    site = found()
    monkeypatch.setattr(ScanFormerRows, "delete", lambda *_: iter(()))
    site.machines["s3"].halt()
    site.write()
    site.heal()
    with pytest.raises(ViolationError, match="replicas"):
        site.check()


def test_wrong_replica_is_repaired_and_its_files_are_kept(found):
    site = found()
    site.history.append("wrong_row")
    site.wrong_row("db2")
    assert "s2 on db2" in reports(site)["wrong_rows"]
    site.heal()
    site.check()
    assert site.machines["s2"].node.describe().set_aside


def test_replicas_are_compared_periodically_and_after_a_recovery(found):
    site = found(healing={"verify_s": 4.0})
    assert site.until(lambda: site.config.membership.comparison.verdict.n_compared, 5)
    site.stop(*site.hosts)
    site.heal()
    assert site.until(lambda: site.config.membership.comparison.verdict.n_compared, 1)


def test_full_disk_loses_only_its_outdated_files(found):
    site = found()
    disk = site.machines["s3"].disk
    remove = disk.remove

    def fail():
        raise unwritable("db3", OSError(errno.ENOSPC, "No space left on device"))

    def make_room(path):
        disk.interrupt = lambda: None
        remove(path)

    disk.interrupt, disk.remove = fail, make_room
    site.write()
    site.heal()
    assert "No space left" in site.machines["s3"].exits[0]
    site.check()


@pytest.mark.parametrize("is_planted", [False, True])
def test_start_waits_for_a_host_that_has_written_alone(found, monkeypatch, is_planted):
    site = found()
    for name in ("s1", "s2"):
        site.machines[name].halt()
    assert not site.write()  # It was sent to three replicas, but only one has confirmed it.
    assert not site.write()
    assert "crescando min-replicas 1" in reports(site)["read_only"]
    assert site.configure(SetMinReplicas(1))
    assert site.write()
    wait(site, 0.5)
    if is_planted:
        monkeypatch.setattr(Proof, "_min_replicas", 2)
    site.stop(*site.hosts)
    site.start("db1", "db2")
    assert bool(site.until(site.leader, 4)) == is_planted
    site.heal()
    with pytest.raises(ViolationError, match="durability") if is_planted else ExitStack():
        site.check()


@pytest.mark.parametrize("is_written_later", [False, True])
def test_node_that_stopped_in_order_counts_unless_a_write_followed(found, is_written_later):
    site = found(4, cluster={"min_replicas": 1})
    for machine in map(site.machines.get, ("s1", "s2")):
        machine.loop.create_task(drain(machine.node._processes[machine.node.me]))
        assert site.until(lambda machine=machine: machine.node is None, 3)
        machine.halt()
    if is_written_later:
        assert site.write(KEYS)
    wait(site, 0.5)
    site.stop(*site.hosts)
    site.machines["s3"].disk = SimulatedDisk()
    site.start(*site.hosts)
    assert bool(site.until(site.is_healthy, 5)) != is_written_later
    if not is_written_later:
        site.check()


def test_status_names_the_cause_and_the_command(found):
    site = found()
    now_s = site.machines["s1"].node.describe().now_s
    assert not reports(
        site, certificate_expires_s=now_s + 93 * 86_400, disk_free_bytes=2, disk_total_bytes=10
    )
    assert "hosts renew" in reports(site, certificate_expires_s=now_s + 91 * 86_400)["certificates_expiring"]
    assert "s1 on db1" in reports(site, disk_free_bytes=1, disk_total_bytes=20)["disk_short"]
    assert "hosts replace db1" in reports(site, disk_fault="I/O error")["disk_failing"]
    assert "db2:7421" in reports(site, unreachable={"s2": "No route to host"})["link_blocked"]


def test_metrics_of_a_node(found):
    site = found()
    site.slow_down("db3", SLOW["disk"])
    described = replace(
        site.leader().node.describe(), vitals=Vitals(1.0, "fault", 2, 3, 4.0, {"s2": "refused"})
    )
    described = replace(described, hosts=(replace(described.hosts[0], counters={"leads": 1}),))
    assert set(exposition(described, "")[1].decode().splitlines()) >= {
        'crescando_certificate_expiry_timestamp_seconds{node="r1"} 1.0',
        'crescando_disk_failing{node="r1"} 1.0',
        'crescando_disk_free_bytes{node="r1"} 2.0',
        'crescando_disk_size_bytes{node="r1"} 3.0',
        'crescando_disk_append_seconds{node="r1"} 4.0',
        'crescando_link_failing{node="r1",peer="s2"} 1.0',
        'crescando_cluster_faulty_node{cause="disk",node="s3"} 1.0',
    }
