"""The decisions behind safe restarts, without processes."""

import random
from dataclasses import replace
from pathlib import Path

import pytest

from crescando.cluster.nodes.clusterfile import read_cluster_file
from crescando.cluster.nodes.launch.rolling import RollingRestart
from crescando.cluster.nodes.monitor.health import Health, NodeHealth
from crescando.cluster.nodes.monitor.readiness import member_readiness, router_readiness
from crescando.cluster.nodes.server.handover import handover_moves, holds_last_copy
from crescando.cluster.nodes.server.systemd import notify
from crescando.consensus.membership import Change
from crescando.consensus.multipaxos.replica import Replica
from crescando.consensus.multipaxos.timing import PaxosTiming
from crescando.consensus.quorum import Membership
from crescando.errors import DeadlineError, SpecError
from crescando.roles.protocol.discovery import ProcessState
from crescando.routing.batch import Message
from crescando.routing.control import Join, Ready, Suspect, encode_message
from crescando.routing.rubberband.config import Rubberband
from crescando.routing.rubberband.healing import plan_change
from crescando.routing.rubberband.keyspace import Contract, Replace
from crescando.tools.cli.main import main
from crescando.types import MessageKind, ProcessId

S1, S2, S3 = (ProcessId("storage", f"s{n}", 1) for n in (1, 2, 3))
R1, R2, R3 = (ProcessId("router", f"r{n}", 1) for n in (1, 2, 3))
U1 = ProcessId("super", "u1", 1)
NEW = S1._replace(incarnation=2)


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def genesis(replication):
    return Rubberband.genesis(storages=[S1, S2, S3], replication=replication, supers=[U1])


def after(config, sender, body):
    return config.apply(Message(sender, 1, MessageKind.CONFIG, -1, (), 0, encode_message(body)))


def test_storage_is_ready_only_after_its_refill():
    config = after(genesis(2), NEW, Join(NEW))
    assert "expel storage/s1#1" in member_readiness(NEW, config)
    config = after(config, U1, Suspect(S1))
    assert "crescando replace" in member_readiness(NEW, config)
    assert "only one replica" in member_readiness(S2, config)
    config = after(config, U1, plan_change(config, Replace(S1, NEW)))
    (change,) = config.changes
    for index in range(len(change.copies)):
        assert "being copied" in member_readiness(NEW, config)
        config = after(config, NEW, Ready(change.id, index))
    assert member_readiness(NEW, config) == member_readiness(S2, config) == ""


def test_successor_of_a_last_replica_is_not_ready():
    config = after(after(genesis(1), U1, Suspect(S1)), NEW, Join(NEW))
    assert "a replica that a key range needs" in member_readiness(NEW, config)


def test_supervisor_waits_until_its_predecessor_no_longer_counts_in_votes():
    new = U1._replace(incarnation=2)
    config = after(genesis(2), new, Join(new))
    assert "expel super/u1#1" in member_readiness(new, config)
    assert member_readiness(new, after(config, new, Suspect(U1))) == ""


def test_router_is_ready_only_when_its_vote_counts():
    new = R1._replace(incarnation=2)
    replica = Replica(new, Membership(0, (R1, R2, R3)), PaxosTiming(), random.Random(1))
    assert "replace router/r1#1" in router_readiness(replica)
    replica.memberships.learn(1, Change(0, remove=R1))
    assert "joining" in router_readiness(replica)
    replica.memberships.learn(20, Change(1, add=new))
    assert "majority" in router_readiness(replica)
    replica.is_leader = True
    assert "changing" in router_readiness(replica)
    replica.learner.jump(40)
    assert router_readiness(replica) == ""


def test_handover_prefers_a_standby_and_skips_stopping_nodes():
    config = after(genesis(1), NEW, Join(NEW))

    def moves(*staying):
        return [move.transformation for move in handover_moves(S2, config, config.storages, set(staying))]

    assert moves(NEW, S1, S3) == [Replace(S2, NEW), Contract(S2, force=True)]
    assert moves(S1, S3) == [Contract(S2, force=True)]
    assert moves() == []
    assert holds_last_copy(S2, genesis(2).ring, {S1})
    assert not holds_last_copy(S2, genesis(2).ring, {S1, S3})


def test_storage_may_give_up_only_its_own_position():
    config = after(genesis(1), NEW, Join(NEW))
    for change in (Replace(S2, NEW), Contract(S2)):
        assert after(config, S2, plan_change(config, change)).changes
        assert not after(config, S3, plan_change(config, change)).changes


@pytest.mark.parametrize(
    ("replication", "absent", "error", "message", "stopped"),
    [
        (1, "", SpecError, "s1: it holds the only copy", []),
        (2, "r3", SpecError, "r2: the routers would lose their majority", []),
        (2, "", DeadlineError, "stopped at s1.*remaining: s2 s3 u1 u2 u3 r2 r3 r1", ["s1"]),
    ],
)
def test_rolling_restart_stops_before_it_does_harm(replication, absent, error, message, stopped):
    assert main(["init"]) == 0
    file = read_cluster_file("cluster.toml")
    file = replace(file, entries=tuple(seat for seat in file.entries if seat.node != absent))
    nodes = tuple(
        NodeHealth(seat, ProcessState(seat.process, True, True, "", R1, 0, {}), "") for seat in file.entries
    )
    health, calls = Health(file.name, nodes, R1, genesis(replication)), []
    with pytest.raises(error, match=message):
        RollingRestart(file, lambda: health, calls.append, calls.append, calls.append, 0).run()
    assert [each.node for each in calls] == stopped


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ([], "was not started from this directory"),
        (["s9"], "has no process 's9'"),
        (["--exec", "true"], "must contain {node}"),
        (["--exec", "true '{node}"], "not a valid command"),
    ],
)
def test_invalid_restart_arguments(arguments, message, capsys):
    assert main(["init"]) == 0
    assert main(["restart", "--rolling", *arguments]) == 2
    assert message in capsys.readouterr().err


def test_init_writes_a_durable_cluster_and_never_overwrites(capsys):
    assert main(["init"]) == 0
    assert read_cluster_file("cluster.toml").data_dir == Path("data")
    Path("cluster.toml").write_text("edited")
    assert main(["init"]) == 2
    assert "already exists" in capsys.readouterr().err
    assert Path("cluster.toml").read_text() == "edited"
    assert main(["init", "-f", "missing/cluster.toml"]) == 2
    assert "cannot be written" in capsys.readouterr().err


def test_missing_notification_socket_is_only_logged(monkeypatch, tmp_path, caplog):
    monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "absent"))
    notify("READY=1")
    assert "cannot notify" in caplog.text
