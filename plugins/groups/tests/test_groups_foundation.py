"""Links, the replicated log and flow control, through the simplest protocol that uses them."""

import random

import pytest
from crescando_groups.contract import GroupMulticast, Message
from crescando_groups.log import Log
from crescando_groups.member import Member
from crescando_groups.settings import Settings
from crescando_groups.testing import Simulation, check_group, run_seed
from crescando_groups.topology import Topology

from crescando.errors import RemoteProtocolError, SpecError

THREE = Topology({"g": ["a", "b", "c"]})


class OneLog(GroupMulticast):
    name, is_broadcast = "one-log", True
    guarantees = frozenset({"integrity", "validity", "uniform", "fifo", "causal", "total", "acyclic"})

    def __init__(self, context):
        super().__init__(context)
        self.log = Log(context, "log", context.topology.members, Message, self.ready.extend)

    def send(self, message):
        self.log.submit(message)


class Direct(GroupMulticast):
    """Only FIFO links, so it breaks most of what it declares."""

    name, guarantees = "direct", OneLog.guarantees | {"genuine"}

    def __init__(self, context):
        super().__init__(context)
        self.channel = context.channel("data", Message, self.receive)

    def receive(self, peer, message):
        if self.context.group in message.to:
            self.ready.append(message)

    def send(self, message):
        self.channel.send(self.context.topology.members, message)


class Twice(Direct):
    def receive(self, peer, message):
        self.ready += [message, message]


class Lossy(Direct):
    def receive(self, peer, message):
        if message.number > 1:
            super().receive(peer, message)


def test_the_log_orders_every_value_once():
    covered = check_group(OneLog, range(15))
    assert all(covered[each] for each in ("crash", "cut", "deliveries"))


@pytest.mark.parametrize(
    ("protocol", "guarantee"),
    [
        *((Direct, each) for each in ("uniform", "causal", "total", "acyclic", "genuine")),
        (Twice, "integrity"),
        (Lossy, "fifo"),
        (Lossy, "validity"),
    ],
)
def test_each_checker_finds_a_planted_bug(protocol, guarantee):
    found = (each for seed in range(100) for each in run_seed(protocol, seed))
    assert any(each.startswith(guarantee) for each in found)


def test_links_retransmit_after_a_reconnection():
    simulation = Simulation(THREE, Direct)
    for n in range(50):
        simulation.send("a", b"%d" % n)
        simulation.run(0.00007)
        if n % 7 == 0:
            simulation.cut(["a"], ["b"], 0.0002)
    simulation.run(1)
    assert [x.number for x in simulation.delivered("b")] == list(range(1, 51))


def test_a_member_that_never_reads_blocks_senders():
    simulation = Simulation(THREE, OneLog, settings=Settings(window=8))
    simulation.pause_reader("c", 10)
    for _ in range(100):
        simulation.send("a")
    simulation.run(9)
    assert len(simulation.members["c"].protocol.ready) == 8
    assert simulation.members["a"].blocked(("g",)) == "member 'c' has not read 8 messages"
    simulation.run(2)
    assert len(simulation.delivered("c")) == 100


def test_only_the_majority_expels_and_the_expelled_member_stops():
    simulation = Simulation(THREE, Direct, settings=Settings(backlog_bytes=2_000))
    simulation.cut(["c"], ["a", "b"], 5)
    for _ in range(50):
        simulation.send("a")
        simulation.send("c")
    simulation.run(4)
    assert len(simulation.delivered("b")) == 50
    assert "has not acknowledged" in simulation.members["c"].blocked(("g",))
    simulation.run(2)
    assert simulation.alive == {"a", "b"}
    assert simulation.members["c"].stopped == "it was expelled by member 'a'"


def test_a_restarted_member_is_expelled():
    simulation = Simulation(THREE, Direct)
    simulation.run(1)
    simulation.cut(["c"], ["a", "b"], 0.1)
    simulation.members["c"] = Member("c", THREE, Direct, Settings(), random.Random(1), simulation.now_s)
    simulation.run(1)
    assert simulation.alive == {"a", "b"}


@pytest.mark.parametrize("data", [b"", b"\x91\x05", b"\x93\x00\x00\x91\x92\x09\xc4\x00", b"\x92\x00\x07"])
def test_a_malformed_frame_is_refused(data):
    with pytest.raises(RemoteProtocolError, match="member 'b' sent a malformed frame"):
        Simulation(THREE, Direct).members["a"].on_frame("b", data, 0.0)


@pytest.mark.parametrize("groups", [{}, {"g": []}, {"g": "abc"}, {"g": ["a"], "h": ["a"]}, {"": ["a"]}])
def test_invalid_topologies(groups):
    with pytest.raises(SpecError):
        Topology(groups)
