"""The genuine protocols: guarantees under faults, step counts, bounded state and corrections to SC09."""

import os
import random
from collections import deque
from functools import partial

import pytest
from crescando_groups.genuine import PROTOCOLS, Causal, Fenced, Fifo, LocalFirst, Timestamps
from crescando_groups.relay import Relay
from crescando_groups.settings import Settings
from crescando_groups.testing import Network, Simulation, check_group, run_seed
from crescando_groups.testing.checkers import LIVENESS, SAFETY, History
from crescando_groups.topology import Topology

IS_FULL = bool(os.environ.get("CRESCANDO_TEST_FULL"))
D = 0.1
WIDE = Network(local_s=1e-6, remote_s=D)
TRIPLES = Topology({group: [f"{group}{n}" for n in range(3)] for group in "abc"})
SINGLES = Topology({group: [group] for group in "abc"})
VARIANTS = [
    *(pytest.param(each, {}, id=each.name) for each in PROTOCOLS),
    *(
        pytest.param(each, {"batching": True}, id=f"{each.name}-batching")
        for each in (Timestamps, LocalFirst)
    ),
]


def payloads(simulation, member):
    return [message.payload for message in simulation.delivered(member)]


def violations(simulation, protocol):
    history, checkers = History(simulation, simulation.alive), SAFETY | LIVENESS
    return [f"{name}: {each}" for name in sorted(protocol.guarantees) for each in checkers[name](history)]


def n_items(value):
    """Count the items of all containers in a protocol's state, apart from the log and the links."""
    if isinstance(value, Relay):
        return value.n_retained
    if isinstance(value, dict):
        return len(value) + sum(map(n_items, value.values()))
    if isinstance(value, list | set | deque):
        return len(value) + sum(map(n_items, value))
    if type(value).__module__.startswith("crescando_groups.genuine") and hasattr(value, "__dict__"):
        return n_items(vars(value))
    return 0


@pytest.mark.parametrize(("protocol", "options"), VARIANTS)
def test_guarantees_hold_under_faults(protocol, options):
    covered = check_group(protocol, range(500 if IS_FULL else 8), **options)
    assert all(covered[each] for each in ("crash", "cut", "deliveries"))


@pytest.mark.parametrize(
    ("protocol", "network", "to", "n_delays"),
    [
        *((each, Network(D, D), to, 2) for each in (Fifo, Causal) for to in ("a", "ab", "bc")),
        *((each, WIDE, to, 2) for each in (Timestamps, LocalFirst) for to in ("ab", "bc", "abc")),
        *(
            (partial(each, batching=True), WIDE, to, 2)
            for each in (Timestamps, LocalFirst)
            for to in ("ab", "bc")
        ),
        *((Fenced, WIDE, to, 6) for to in ("ab", "bc", "abc")),
        *((each, WIDE, "a", 0) for each in PROTOCOLS),
    ],
)
def test_step_count_of_an_isolated_message(protocol, network, to, n_delays):
    simulation = Simulation(TRIPLES, protocol, network=network)
    simulation.run(0.1)
    simulation.send("a1", to=list(to))
    simulation.run(7 * D)
    sent, *deliveries = simulation.events
    assert sorted(each.member for each in deliveries) == TRIPLES.members_of(to)
    assert (deliveries[-1].at_s - sent.at_s) / D == pytest.approx(n_delays, abs=0.001)


@pytest.mark.parametrize(("protocol", "options"), VARIANTS)
def test_state_stays_bounded(protocol, options):
    topology = Topology({"a": ["a0", "a1", "a2"], "b": ["b0"]})
    simulation = Simulation(topology, partial(protocol, **options), network=Network(0.001, 0.002, 0.9))
    simulation.crash("a2", fence_after_s=0 if protocol.needs_fencing else None)
    sizes = []
    for n_repeats in (1, 200 if IS_FULL else 8):
        for _ in range(n_repeats):
            for sender in ("a0", "b0"):
                for to in ("a", "b", None):
                    simulation.send(sender, to=to)
            simulation.run(0.05)
        simulation.run(1)
        sizes.append([n_items(simulation.members[me].protocol) for me in sorted(simulation.alive)])
    assert len(simulation.delivered("a1")) == 4 * (1 + n_repeats)
    assert sizes[0] == sizes[1]


@pytest.mark.parametrize("is_lost", [True, False])
def test_fifo_waits_until_every_destination_has_the_predecessor(is_lost):
    simulation = Simulation(SINGLES, Fifo)
    simulation.cut(["a"], ["c"], 1)
    simulation.send("a", b"first", "c")
    simulation.send("a", b"second", ["b", "c"])
    simulation.run(0.9)
    assert payloads(simulation, "b") == []
    if is_lost:
        simulation.crash("a")
    simulation.run(1)
    assert payloads(simulation, "b") == ([] if is_lost else [b"second"])
    assert payloads(simulation, "c") == ([] if is_lost else [b"first", b"second"])


def test_fifo_confirms_the_next_message_of_the_same_sender():
    """SC09's listing may pick another sender's message, and then never confirms this one."""
    simulation = Simulation(SINGLES, Fifo)
    for sender in "abc":
        for to in ("abc", "ab", "bc", "ac", "ab"):
            simulation.send(sender, to=list(to))
    simulation.run(1)
    assert len(simulation.delivered("b")) == 12
    assert violations(simulation, Fifo) == []


@pytest.mark.parametrize("protocol", [Fifo, Causal])
def test_a_stream_to_the_same_groups_is_pipelined(protocol):
    simulation = Simulation(SINGLES, protocol)
    for _ in range(50):
        simulation.send("a", to=["b", "c"])
    simulation.run(2.01 * D)
    assert len(simulation.delivered("c")) == 50


def run_blind_relation(protocol, *, crashes):
    """Member a writes to c over a broken link and then to b, which writes to c."""
    simulation = Simulation(SINGLES, protocol)
    simulation.cut(["a"], ["c"], 2)
    simulation.send("a", b"first", "c")
    simulation.send("a", b"second", "b")
    simulation.run(1)
    if crashes:
        simulation.crash("a", fence_after_s=0.1)
    simulation.send("b", b"third", "c")
    simulation.run(3)
    return simulation


def test_causal_order_follows_a_chain_through_another_group():
    simulation = run_blind_relation(partial(Causal, stability_gate=False), crashes=False)
    assert payloads(simulation, "c") == [b"first", b"third"]


def test_without_the_gate_a_lost_message_blocks_a_correct_sender():
    simulation = run_blind_relation(partial(Causal, stability_gate=False), crashes=True)
    assert violations(simulation, Causal) == ["validity: ['c'] did not deliver ('b', 1)"]


@pytest.mark.parametrize("protocol", [Causal, Fenced])
def test_the_gate_withholds_the_successor_of_a_lost_message(protocol):
    simulation = run_blind_relation(protocol, crashes=True)
    assert (payloads(simulation, "b"), payloads(simulation, "c")) == ([], [b"third"])


@pytest.mark.parametrize("protocol", [Causal, Fenced])
def test_a_closed_gate_blocks_the_sender(protocol):
    simulation = Simulation(SINGLES, protocol, settings=Settings(window=4))
    simulation.cut(["a"], ["b", "c"], 3)
    simulation.run(2)
    for to in "c" + "b" * 20:
        simulation.send("a", to=to)
    simulation.run(0.9)
    assert simulation.members["a"].n_sent <= 5
    simulation.run(5)
    assert len(simulation.delivered("b")) == 20


@pytest.mark.parametrize(("protocol", "wait_s"), [(Timestamps, 1.9 * D), (LocalFirst, 0)])
def test_only_timestamps_delays_a_local_message_behind_a_global_one(protocol, wait_s):
    simulation, final_s = Simulation(TRIPLES, protocol, network=WIDE), {}
    simulation.members["a0"].protocol.on_final = lambda x: final_s.update({x.payload: simulation.now_s})
    simulation.send("a0", b"global", ["a", "b"])
    simulation.run(0.1 * D)
    simulation.send("a0", b"local", "a")
    simulation.run(3 * D)
    read_s = {x.item.payload: x.at_s for x in simulation.events if x.member == "a0" and not x.is_send}
    assert read_s[b"local"] - final_s[b"local"] == pytest.approx(wait_s, abs=0.001)


@pytest.mark.parametrize(("batching", "n_packets"), [(False, 3 + 2 * 9), (True, 2)])
def test_batching_sends_one_proposal_per_pair_of_groups(batching, n_packets):
    simulation = Simulation(TRIPLES, partial(Timestamps, batching=batching))
    simulation.send("a1", to=["a", "b"])
    simulation.run(1)
    remote = [
        n for (x, y, name), n in simulation.packets.items() if x[0] != y[0] and name in ("cast", "proposal")
    ]
    assert sum(remote) == n_packets


class MovesEarly(LocalFirst):
    """Orders by the largest proposal before the group has agreed on it."""

    def _on_collected(self, pending, timestamp):
        self._move(pending, timestamp)
        super()._on_collected(pending, timestamp)


class SkipsSecondDecision(LocalFirst):
    _on_collected = Timestamps._on_collected


@pytest.mark.parametrize(("protocol", "seed"), [(MovesEarly, 9), (SkipsSecondDecision, 2)])
def test_the_local_fast_path_needs_agreed_timestamps(protocol, seed):
    found = next(filter(None, (run_seed(protocol, each) for each in range(seed, seed + 500))))
    assert any(each.startswith("total") for each in found)


@pytest.mark.parametrize("seed", range(200 if IS_FULL else 4))
def test_fenced_continues_down_to_one_member(seed):
    rng, topology = random.Random(seed), Topology({"a": ["a0", "a1"], "b": ["b"], "c": ["c"]})
    simulation = Simulation(topology, Fenced, seed=seed, network=Network(0.05, 0.05, jitter=0.95))
    for member in topology.members * 3:
        simulation.at(
            rng.uniform(0, 0.3), partial(simulation.send, member, to=rng.choice((None, ["a", "b"])))
        )
    survivor, *victims = rng.sample(topology.members, 4)
    for victim in victims:
        simulation.at(rng.uniform(0.1, 0.8), partial(simulation.crash, victim, fence_after_s=0.01))
    simulation.run(3)
    simulation.send(survivor, b"last")
    simulation.run(1)
    assert payloads(simulation, survivor)[-1] == b"last"
    assert violations(simulation, Fenced) == []


def test_fenced_waits_for_the_declaration_of_a_crash():
    simulation = Simulation(SINGLES, Fenced)
    simulation.crash("c", fence_after_s=5)
    simulation.send("a", b"x")
    simulation.run(4.9)
    assert payloads(simulation, "b") == []
    simulation.run(1.1)
    assert payloads(simulation, "b") == [b"x"]


def test_a_false_declaration_breaks_the_order_of_fenced():
    simulation = Simulation(SINGLES, Fenced)
    simulation.cut(["a"], ["b"], 5)
    for me, peer in ("ab", "ba"):
        simulation.declare_down(me, peer)
        simulation.send(me, to=["a", "b"])
    simulation.run(1)
    assert "total: a delivered ('a', 1) where b delivered ('b', 1)" in violations(simulation, Fenced)
