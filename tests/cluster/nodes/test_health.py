"""What status concludes from the replies of the nodes."""

from dataclasses import replace
from pathlib import Path

import pytest

from crescando.cluster.nodes import discovery
from crescando.cluster.nodes.clusterfile import read_cluster_file
from crescando.cluster.nodes.discovery import NodeReply
from crescando.cluster.nodes.monitor import health
from crescando.roles.protocol.discovery import NodeStatus, ProcessAddress, ProcessState
from crescando.routing.batch import Message
from crescando.routing.control import Join, Leave, Suspect, encode_message
from crescando.routing.rubberband.config import Rubberband
from crescando.transport.handshake import OTHER_PROTOCOL
from crescando.types import MessageKind, ProcessId

ROUTERS = tuple(ProcessId("router", f"r{i}", 1) for i in (1, 2, 3))
*RING, STANDBY = (ProcessId("storage", f"s{i}", 1) for i in (1, 2, 3, 4, 5))
SUPER = ProcessId("super", "u1", 1)
RECOVER = "crescando recover --from-storages"


def after(config, sender, body):
    return config.apply(Message(sender, 1, MessageKind.CONFIG, -1, (), 0, encode_message(body)))


CONFIG = after(Rubberband.genesis(storages=RING, replication=2, supers=[SUPER]), STANDBY, Join(STANDBY))


@pytest.fixture
def look(tmp_path, monkeypatch):
    path = tmp_path / "cluster.toml"
    path.write_text("[cluster]\nreplication = 2\n[storages]\nstandby = 1\n[supers]\ncount = 1\n")
    file = read_cluster_file(path)

    places = tuple(ProcessAddress(role=x.role, node=x.node, host=x.host, port=x.port) for x in file.entries)

    def reply(seat, state, config):
        if state == "silent":
            return "no response"
        if state == "outdated":
            return f"{OTHER_PROTOCOL} 8"
        process = seat.process._replace(incarnation=2 if state == "rejoined" else 1)
        counters = (
            {"is_full": 1, "memory_bytes": 9 << 20, "memory_limit": 10 << 20} if state == "full" else {}
        )
        host = ProcessState(process, True, True, "", ROUTERS[0], 7, counters)
        hosts = () if state in ("founding", "restarted") else (host,)
        encoded = config.encode() if hosts and seat.role == "router" else b""
        return NodeReply(
            NodeStatus("", 1, 0.0, hosts, () if state == "restarted" else ROUTERS, encoded, places), 0, 0
        )

    def look(config=CONFIG, data_dir=None, others="", **states):
        replies = {seat.node: reply(seat, states.get(seat.node, others), config) for seat in file.entries}
        monkeypatch.setattr(discovery, "describe_all", lambda *_: replies)
        return health.fetch_health(replace(file, data_dir=data_dir), None)

    return look


@pytest.mark.parametrize(
    ("states", "kinds", "min_replicas"),
    [
        ({}, [], 2),
        ({"r1": "silent"}, [], 2),
        ({"s1": "silent"}, ["under_replicated"], 1),
        ({"s1": "rejoined", "s3": "rejoined"}, ["under_replicated"], 1),
        ({"s1": "rejoined", "s2": "restarted"}, ["data_lost", "under_replicated"], 0),
        ({"s1": "rejoined", "s2": "silent"}, ["data_unavailable", "under_replicated"], 0),
        ({"s1": "founding", "s2": "founding"}, ["data_unavailable", "under_replicated"], 0),
        ({"s2": "full"}, ["memory_short"], 2),
        ({"r1": "restarted", "r2": "silent"}, ["no_router_majority"], 2),
        ({"r1": "restarted", "r2": "restarted", "r3": "restarted"}, ["no_router_majority"], None),
        ({"others": "silent"}, ["unreachable"], None),
    ],
)
def test_problems_appear_in_both_formats(look, states, kinds, min_replicas):
    found = look(**states)

    report = found.to_json()
    assert [problem["kind"] for problem in report["problems"]] == kinds
    assert (report["min_replicas"], report["is_well"]) == (min_replicas, not states)
    assert all(x["message"] in str(found) and x["hint"] in str(found) for x in report["problems"])


def test_messages_state_the_extent(look):
    assert "DATA LOST: every replica of 25.0% of the ring" in str(look(s1="rejoined", s2="rejoined"))
    assert "50.0% of the ring has as few as 1 of 2 replicas" in str(look(s1="silent"))
    assert "9.0 of 10.0 MiB" in str(look(s2="full"))
    assert "crescando replace s1" in str(look(after(CONFIG, SUPER, Suspect(RING[0])), s1="silent"))


def test_rows_on_disk_are_not_reported_as_lost(look):
    found = look(data_dir=Path("data"), s1="restarted", s2="restarted")

    assert found.problems[0].kind == "data_unavailable"
    assert "lost" not in str(found).lower()


def test_a_router_minority_is_no_evidence_of_loss(look):
    found = look(r1="silent", r2="silent", s1="rejoined", s2="rejoined")

    assert found.problems[0].kind == "data_unavailable"
    assert "restart the cluster" not in str(found)


def test_recovery_from_storages_is_suggested_only_where_it_helps(look):
    (certain,) = look(r1="restarted", r2="rejoined").problems
    (possible,) = look(r1="silent", r2="silent").problems

    assert certain.hint.endswith(RECOVER)
    assert possible.hint == f"check r1, r2; if they have exited or restarted, {certain.hint}"
    assert RECOVER not in str(look(data_dir=Path("data"), r1="restarted", r2="restarted"))
    assert RECOVER not in str(look(others="restarted"))


def test_a_removed_node_is_not_a_fault_but_a_crashed_one_is(look):
    removed = after(CONFIG, STANDBY, Leave(STANDBY))
    returned = STANDBY._replace(incarnation=2)

    assert look(removed, s5="silent").is_healthy
    assert not look(after(CONFIG, SUPER, Suspect(STANDBY)), s5="silent").is_healthy
    assert not look(after(removed, returned, Join(returned)), s5="silent").is_healthy


def test_a_node_that_does_not_respond_has_a_remedy(look):
    (warning,) = look(r1="silent").warnings

    assert (warning.kind, warning.message) == ("node_silent", "not responding: r1")
    assert not look(after(CONFIG, STANDBY, Leave(STANDBY)), s5="silent").warnings
    assert "another version" in look(others="outdated").problems[0].hint
    assert "another version" not in look(others="silent").problems[0].hint
