"""The semantic protocols: their guarantees, the checkers, flow control and the corrections to PE02."""

import os
import runpy
from collections import deque
from functools import partial
from pathlib import Path

import pytest
from crescando_groups.contract import View
from crescando_groups.semantic import (
    PROTOCOLS,
    ReplicaAnnotator,
    SemanticCausal,
    SemanticReliable,
    SemanticSender,
    SemanticTotal,
    SemanticUniform,
    SemanticViews,
)
from crescando_groups.semantic.buffer import PurgingBuffer
from crescando_groups.semantic.sender import Window
from crescando_groups.settings import Settings
from crescando_groups.testing import Network, Simulation, check_group, run_seed
from crescando_groups.testing.checkers import History
from crescando_groups.testing.semantic_checkers import semantic_fifo_complete, semantic_uniform
from crescando_groups.topology import Topology

THREE = Topology({"g": ["a", "b", "c"]})
each_protocol = pytest.mark.parametrize("protocol", PROTOCOLS, ids=lambda protocol: protocol.name)


def send(simulation, me, *items):
    """Send one message per item key; "-" has no annotation."""
    member = simulation.members[me]
    for item in items:
        number = member.n_sent + len(simulation.unsent[me]) + 1
        simulation.send(me, annotation=member.protocol.annotate(number, None if item == "-" else item))


def numbers(simulation, me):
    return [message.number for message in simulation.delivered(me)]


def size(value):
    """Count the entries of a protocol's nested containers."""
    if isinstance(value, PurgingBuffer | Window):
        return size(list(vars(value).values()))
    if isinstance(value, dict):
        return size(list(value.values()))
    return len(value) + sum(map(size, value)) if isinstance(value, list | deque | set) else 0


@each_protocol
def test_guarantees_hold_with_faults(protocol):
    covered = check_group(protocol, range(500 if os.environ.get("CRESCANDO_TEST_FULL") else 5))
    assert all(covered[each] for each in ("crash", "deliveries", "skipped"))


# Planted bugs.


class Overzealous(SemanticReliable):
    """Purges the oldest unread message, whether or not it is obsolete."""

    def _enqueue(self, message):
        if message.annotation and self._queue:
            self._release(self._queue.pop())
        super()._enqueue(message)


class Backwards(SemanticSender):
    def take(self):
        while self._queue:
            self.ready.appendleft(self._queue.pop())
        return super().take()


class NoRelay(SemanticReliable):
    def _retain(self, message):
        if message.sender == self.context.me:
            super()._retain(message)


class Hasty(SemanticUniform):
    """Takes every message for safe."""

    def _safe_number(self, sender):
        return self._accepted[sender]


class Unordered(SemanticCausal):
    guarantees = SemanticTotal.guarantees

    def _is_ready(self, message):
        return True


class OverzealousCausal(Overzealous, SemanticCausal):
    guarantees = SemanticCausal.guarantees


class NoFlush(SemanticViews):
    def _install(self, change):
        change.messages = []
        super()._install(change)


PLANTED = [
    (Overzealous, "semantic_validity"),
    (Overzealous, "semantic_fifo_complete"),
    (Backwards, "semantic_fifo"),
    (NoRelay, "semantic_agreement"),
    (Unordered, "semantic_causal"),
    (Unordered, "semantic_total"),
    (OverzealousCausal, "semantic_causal_complete"),
    (NoFlush, "view_synchrony"),
]


@pytest.mark.parametrize(("protocol", "guarantee"), PLANTED)
def test_each_checker_finds_a_planted_bug(protocol, guarantee):
    found = (each for seed in range(50) for each in run_seed(protocol, seed))
    assert any(each.startswith(f"{guarantee}:") for each in found)


@pytest.mark.parametrize("protocol", [SemanticUniform, Hasty])
@pytest.mark.parametrize("checker", [semantic_uniform, semantic_fifo_complete])
def test_the_checkers_find_delivery_and_purging_without_a_quorum(protocol, checker):
    """The sender crashes after transmitting two of four messages; the last replaces the second."""
    simulation = Simulation(THREE, partial(protocol, buffer=4), network=Network(local_s=0.01))
    simulation.cut(["a"], ["b", "c"], 0.1)
    send(simulation, "a", *"-x-x")
    simulation.run(0.115)
    simulation.crash("a")
    simulation.run(2)
    assert numbers(simulation, "b") == ([1, 3] if protocol is Hasty else [1, 2])
    assert any(checker(History(simulation, "bc"))) == (protocol is Hasty)


# Corrections to PE02, each compared with the printed rule.


class PrintedReliable(SemanticReliable):
    """Figure 4.2 delivers any message that it has not received before."""

    def __init__(self, context):
        super().__init__(context)
        self.seen = set()

    def _on_data(self, peer, message):
        if message.id not in self.seen:
            self.seen.add(message.id)
            self._enqueue(message)


@pytest.mark.parametrize(("protocol", "expected"), [(SemanticReliable, [2]), (PrintedReliable, [2, 1])])
def test_a_late_relay_does_not_revive_a_purged_message(protocol, expected):
    simulation = Simulation(THREE, protocol)
    simulation.cut(["c"], ["a", "b"], 10)
    send(simulation, "a", *"xx")
    simulation.run(0.1)
    first, second = (event.item for event in simulation.events if event.is_send)
    for relay, message in (("a", second), ("b", first)):
        simulation.members["c"].protocol._on_data(relay, message)
        simulation.run(0.2)
    assert numbers(simulation, "c") == expected


class PrintedViews(SemanticViews):
    """Figure 4.4 appends any flushed message that is neither queued nor delivered."""

    def __init__(self, context):
        super().__init__(context)
        self.delivered = []

    def take(self):
        self.delivered.append(delivery := super().take())
        return delivery

    def _is_new(self, message):
        return message not in (*self._queue, *self.delivered)


@pytest.mark.parametrize(("protocol", "expected"), [(SemanticViews, [2]), (PrintedViews, [2, 1])])
def test_a_flush_does_not_revive_a_purged_message(protocol, expected):
    simulation = Simulation(Topology({"g": list("abcde")}), protocol)
    simulation.cut(["a"], ["d", "e"], 10)
    simulation.pause_reader("b", 0.2)
    send(simulation, "a", "x")
    simulation.run(0.05)
    simulation.cut(["a"], ["c"], 10)
    send(simulation, "a", "x")
    simulation.run(0.05)
    simulation.crash("a")
    simulation.run(5)
    assert numbers(simulation, "b") == expected
    assert View(1, tuple("bcde")) in [event.item for event in simulation.events if event.member == "b"]


@pytest.mark.parametrize("protocol", [SemanticReliable, SemanticUniform, SemanticCausal])
@pytest.mark.parametrize(("cut_off", "expected"), [("bcde", [1, 2, 3]), ("cde", [1, 2, 3]), ("de", [2, 3])])
def test_windows_are_purged_only_once_a_quorum_holds_the_replacement(protocol, cut_off, expected):
    simulation = Simulation(Topology({"g": list("abcde")}), protocol)
    simulation.cut(["a"], cut_off, 10)
    send(simulation, "a", *"x-x")
    simulation.run(0.1)
    assert [x.number for x in simulation.members["a"].protocol._windows["a"]["e"].queued] == expected


def test_a_purged_predecessor_does_not_block_causal_delivery():
    """b's message follows a's first, whose replacement follows b's message; c receives only the last two."""
    simulation = Simulation(THREE, SemanticCausal)
    simulation.cut(["c"], ["a", "b"], 0.5)
    for me, item in ("ax", "b-", "ax"):
        send(simulation, me, item)
        simulation.run(0.1)
    simulation.run(0.5)
    assert [message.id for message in simulation.delivered("c")] == [("b", 1), ("a", 2)]


# Purging and flow control.


@each_protocol
def test_only_the_slow_reader_skips_and_it_does_not_delay_the_sender(protocol):
    simulation = Simulation(THREE, partial(protocol, buffer=4))
    simulation.pause_reader("c", 0.5)
    for item in "xy" * 20:
        send(simulation, "a", item)
        simulation.run(0.01)
    assert numbers(simulation, "b") == list(range(1, 41))
    simulation.run(0.3)
    assert numbers(simulation, "c") == [39, 40]


@each_protocol
def test_a_member_that_never_reads_holds_one_buffer_per_sender(protocol):
    simulation = Simulation(THREE, partial(protocol, buffer=8))
    simulation.pause_reader("c", 3)
    for me in "ab":
        send(simulation, me, *"-" * 30)
    simulation.run(2.9)
    assert len(simulation.members["c"].protocol._queue) == 16
    assert simulation.members["a"].n_sent == simulation.members["b"].n_sent == 8
    simulation.run(1)
    assert len(simulation.delivered("c")) == 60


@each_protocol
def test_state_stays_bounded_after_a_crash(protocol):
    simulation = Simulation(THREE, partial(protocol, buffer=8), settings=Settings(backlog_bytes=10_000))
    simulation.crash("c")
    sizes = []
    for batch in range(2):
        send(simulation, "a", *(f"{batch}/{n}" for n in range(150)))
        simulation.run(3)
        sizes.append([size(vars(simulation.members[me].protocol)) for me in "ab"])
    assert numbers(simulation, "b") == list(range(1, 301))
    assert sizes[0] == sizes[1]
    assert all(simulation.members[me].context.links["c"].n_bytes < 10_000 for me in "ab")


def test_purging_relieves_a_slow_link():
    topology = Topology({"near": ["a", "b"], "far": ["c"]})
    simulation = Simulation(topology, partial(SemanticReliable, buffer=8), network=Network(remote_s=0.1))
    for _ in range(100):
        send(simulation, "a", "x")
        simulation.run(0.01)
    assert numbers(simulation, "b") == list(range(1, 101))
    simulation.run(1)
    assert numbers(simulation, "c")[-1] == 100
    assert simulation.packets["a", "c", "data"] < 30


def test_a_falsely_suspected_member_learns_of_its_removal():
    simulation = Simulation(THREE, SemanticViews)
    simulation.cut(["c"], ["a", "b"], 3)
    simulation.run(6)
    assert [(x.member, x.item) for x in sorted(simulation.events, key=lambda x: x.member)] == [
        (me, View(1, ("a", "b"))) for me in "abc"
    ]
    assert [simulation.members[me].protocol.can_send() for me in "abc"] == [True, True, False]


def test_messages_are_not_purged_across_views():
    simulation = Simulation(THREE, SemanticViews)
    simulation.pause_reader("b", 3)
    send(simulation, "a", *"xx")
    simulation.crash("c")
    simulation.run(2)
    send(simulation, "a", *"xx")
    simulation.run(2)
    second, view, fourth = (event.item for event in simulation.events if event.member == "b")
    assert (second.number, view, fourth.number) == (2, View(1, ("a", "b")), 4)


def test_a_slow_replica_skips_only_the_updates_that_nobody_read():
    simulation, annotator = Simulation(THREE, SemanticTotal), ReplicaAnnotator()
    simulation.pause_reader("c", 3)
    for me, payload in (("a", b"1"), ("b", b"2"), ("a", b"read"), ("b", b"3"), ("a", b"4")):
        simulation.send(me, payload)
        simulation.run(0.3)
    for message in simulation.delivered("b"):
        if message.payload == b"read":
            annotator.on_read("x")
        else:
            annotator.on_update("x", message.id)
    send(simulation, "b", annotator.overwritten())
    simulation.run(2)
    assert [message.payload for message in simulation.delivered("c")] == [b"2", b"read", b"4", b""]


def test_the_primary_backup_example(capsys):
    runpy.run_path(str(Path(__file__).parents[1] / "examples" / "primary_backup.py"), run_name="__main__")
    before, after = capsys.readouterr().out.splitlines()
    assert int(before.split()[4]) < 200
    assert before.endswith("holds {'checking': 0, 'savings': 100}.")
    assert after.count("{'checking': 30, 'savings': 70}") == 2
