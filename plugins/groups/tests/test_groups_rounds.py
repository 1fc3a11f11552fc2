"""Round-based multicast and the relay between groups."""

import os
import random
from collections import deque
from functools import partial

import pytest
from crescando_groups.rounds import (
    PROTOCOLS,
    MajorityTolerant,
    PipelinedRounds,
    PipelinedTolerant,
    RoundBroadcast,
    Rounds,
    Tolerant,
)
from crescando_groups.rounds.base import BUNDLE_BYTES
from crescando_groups.rounds.views import ViewExchange
from crescando_groups.settings import Settings
from crescando_groups.testing import Network, Simulation, check_group
from crescando_groups.testing.checkers import LIVENESS, SAFETY, History
from crescando_groups.topology import Topology

from crescando.errors import SpecError

FULL = bool(os.environ.get("CRESCANDO_TEST_FULL"))
D = 0.01
EXACT = Network(local_s=0.0, remote_s=D)


def start(protocol, sizes, network=EXACT, settings=None, **options):
    groups = {x: [f"{x}{n}" for n in range(size)] for x, size in zip("abcde", sizes, strict=False)}
    return Simulation(
        Topology(groups), partial(protocol, **options), network=network, settings=settings or Settings()
    )


def latency(simulation, payload):
    times = [event.at_s for event in simulation.events if event.item.payload == payload]
    assert len(times) > 1
    return times[-1] - times[0]


def assert_correct(simulation):
    protocol = simulation.members["a0"].protocol
    history = History(simulation, protocol.serves(simulation.topology, simulation.alive))
    checkers = SAFETY | LIVENESS
    assert [each for name in protocol.guarantees for each in checkers[name](history)] == []
    assert not any(simulation.unsent[me] for me in history.correct)


def views(simulation):
    return {"".join(sorted(simulation.members[me].protocol.views.view)) for me in simulation.alive}


def traffic(simulation):
    return {key: n for key, n in simulation.packets.items() if key[2] not in ("log", "views")}


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_guarantees(protocol):
    assert check_group(protocol, range(500 if FULL else 3))["deliveries"]


@pytest.mark.parametrize(
    ("protocol", "options"),
    [
        (Rounds, {"batching": False, "idle_rounds": 0}),
        (PipelinedRounds, {"kappa": 50, "eta": 7}),
        (PipelinedTolerant, {"kappa": 0, "batching": False}),
        (MajorityTolerant, {"steps": 3}),
    ],
)
def test_guarantees_with_options(protocol, options):
    assert check_group(protocol, range(4, 104 if FULL else 5), **options)["deliveries"]


@pytest.mark.parametrize("batching", [False, True])
@pytest.mark.parametrize(
    ("protocol", "options", "steps"),
    [(RoundBroadcast, {}, 1), (Rounds, {}, 1), (Tolerant, {}, 2), (Tolerant, {"steps": 3}, 3)],
)
def test_step_counts(protocol, options, steps, batching):
    simulation = start(protocol, (3, 3, 3, 3), batching=batching, **options)
    simulation.run(0.13)  # Between two periodic acknowledgements, which could save a step.
    simulation.send("a1", b"from idle")
    # The message enters the log before the first round ends, and so joins the round that follows.
    simulation.run((steps + 1) * D - 1e-9)
    simulation.send("a2", b"while running")
    simulation.run(0.1)
    assert latency(simulation, b"from idle") == pytest.approx((steps + 1) * D)
    assert latency(simulation, b"while running") == pytest.approx(steps * D)
    assert_correct(simulation)


@pytest.mark.parametrize("protocol", PROTOCOLS[1:])
def test_a_local_message_starts_no_round(protocol):
    simulation = start(protocol, (3, 1))
    simulation.run(0.1)
    simulation.send("a1", b"local", "a")
    simulation.run(0.5)
    assert latency(simulation, b"local") == 0
    assert not traffic(simulation)


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_rounds_stop_without_messages(protocol):
    simulation = start(protocol, (2, 1, 1), idle_rounds=3)
    simulation.send("a0")
    simulation.run(2)
    before = traffic(simulation)
    simulation.run(2)
    assert traffic(simulation) == before
    assert {x.protocol.n_delivered for x in simulation.members.values()} == {4}
    assert_correct(simulation)


def test_pipelining_keeps_local_messages_fast_at_low_load():
    means = {}
    for protocol in (Rounds, PipelinedRounds, PipelinedTolerant):
        simulation = start(protocol, (1, 1, 1, 1), Network(jitter=0.05), idle_rounds=40)
        rng, payloads = random.Random(0), [b"%d" % n for n in range(110)]
        for n, payload in enumerate(payloads):
            send = partial(simulation.send, "a0", payload, "a" if n % 10 else ("a", "b"))
            simulation.at(n and 1 + n / 25 + rng.random() / 25, send)
        simulation.run(6)
        latencies = [latency(simulation, each) for each in payloads]
        means[protocol] = sum(latencies[5::10]) / 11, sum(latencies[10::10]) / 10
    assert means[Rounds][0] > 0.03
    assert means[PipelinedRounds][0] < 0.003
    assert 0.1 < means[PipelinedRounds][1] < 0.17
    assert 1.7 < means[PipelinedTolerant][1] / means[PipelinedRounds][1] < 2.3


def test_a_large_backlog_is_split_into_bundles():
    simulation = start(RoundBroadcast, (1, 1), idle_rounds=0)
    for _ in range(48):
        simulation.send("a0", bytes(BUNDLE_BYTES // 16))
    simulation.run(0.5)
    assert simulation.members["a0"].protocol.n_sealed == 3
    assert_correct(simulation)


def n_items(value, seen):
    """Count the container items that a protocol's own components hold."""
    if id(value) in seen:
        return 0
    seen.add(id(value))
    if isinstance(value, dict | list | deque | set):
        items = value.values() if isinstance(value, dict) else value
        return len(value) + sum(n_items(each, seen) for each in items)
    is_ours = type(value).__module__.startswith(("crescando_groups.rounds", "crescando_groups.relay"))
    return sum(n_items(x, seen) for x in getattr(value, "__dict__", {}).values()) if is_ours else 0


@pytest.mark.parametrize(("protocol", "lost"), [(Rounds, "b0"), (PipelinedRounds, "b0"), (Tolerant, "c0")])
def test_state_does_not_grow_with_the_run(protocol, lost):
    simulation, sizes = start(protocol, (1, 3, 1), idle_rounds=1), []
    simulation.crash(lost)
    for _ in range(2):
        for _ in range(25):
            simulation.send("a0")
            simulation.run(0.06)
        simulation.run(2)
        sizes.append([n_items(simulation.members[me].protocol, set()) for me in ("a0", "b1", "b2")])
    assert all(later <= earlier + 5 for earlier, later in zip(*sizes, strict=True))
    assert len(simulation.delivered("b2")) == 50


@pytest.mark.parametrize(
    "options", [{"kappa": -1}, {"eta": 0}, {"eta": 1.5}, {"instance_s": 0}, {"steps": 4}, {"idle_rounds": -1}]
)
def test_invalid_options(options):
    with pytest.raises(SpecError, match=f"the option {next(iter(options))} must be"):
        start(PipelinedTolerant, (1,), **options)


# The relay.


@pytest.mark.parametrize(("batching", "copies"), [(True, 1), (False, 9)])
def test_batching_sends_one_copy_between_groups(batching, copies):
    simulation = start(Rounds, (3, 3), batching=batching, idle_rounds=0)
    simulation.send("a1")
    simulation.run(1)
    sent = simulation.packets.items()
    assert sum(n for (me, _, name), n in sent if me[0] == "a" and name == "bundle") == copies
    assert not any(x.protocol.exchange.relay.n_retained for x in simulation.members.values())


@pytest.mark.parametrize("leaders", [["a0"], ["b0"], ["a0", "b0"]])
def test_the_relay_resends_what_a_crashed_leader_lost(leaders):
    simulation = start(Rounds, (3, 3))
    simulation.run(0.1)
    simulation.send("a1")
    simulation.run(D / 2)
    simulation.cut(["a0"], ["b0"], 10)
    for leader in leaders:
        simulation.crash(leader)
    simulation.run(4)
    assert_correct(simulation)


# Views.


def test_empty_bundles_do_not_remove_a_group():
    simulation = start(Tolerant, (1, 1, 1), idle_rounds=10)
    simulation.send("a0")
    simulation.run(2)
    assert simulation.members["b0"].protocol.n_delivered == 11
    assert simulation.members["b0"].protocol.views.broadcast.epoch == 0


@pytest.mark.parametrize("protocol", [Tolerant, PipelinedTolerant, MajorityTolerant])
def test_the_loss_of_a_whole_group(protocol):
    simulation = start(protocol, (2, 3, 1), idle_rounds=1)
    simulation.run(0.1)
    simulation.send("a0", b"reaches only c")
    simulation.cut(["a0", "a1"], ["b0", "b1", "b2"], 10)
    simulation.run(1.5 * D)
    simulation.crash("a0")
    simulation.crash("a1")
    simulation.send("b0", b"afterwards")
    simulation.run(5)
    assert views(simulation) == {"bc"}
    assert [x.payload for x in simulation.delivered("b1")] == [b"reaches only c", b"afterwards"]
    assert_correct(simulation)


@pytest.mark.parametrize("protocol", [Tolerant, PipelinedTolerant])
def test_a_falsely_suspected_group_is_added_although_it_lags_by_many_rounds(protocol):
    simulation = start(protocol, (1, 1, 1), idle_rounds=1)
    simulation.cut(["c0"], ["a0", "b0"], 3)
    simulation.send("c0", b"while removed")
    for n in range(30):
        simulation.at(n / 5, partial(simulation.send, "a0"))
    simulation.run(2.9)
    assert simulation.members["a0"].protocol.views.view == {"a", "b"}
    assert len(simulation.delivered("b0")) > 10
    simulation.run(2.5)
    assert views(simulation) == {"abc"}
    simulation.run(2)
    assert_correct(simulation)


def test_groups_return_to_an_empty_view(monkeypatch):
    seen, on_change = [], ViewExchange._on_change

    def record(self, change):
        on_change(self, change)
        seen.append(len(self.view))

    monkeypatch.setattr(ViewExchange, "_on_change", record)
    simulation = start(Tolerant, (1, 1, 1))
    for group in "abc":
        simulation.members["a0"].protocol.views.broadcast.request(group, is_add=False)
    for n in range(21):
        simulation.at(n * D, partial(simulation.send, "abc"[n % 3] + "0"))
    simulation.run(2)
    assert seen.count(0) == 3
    assert views(simulation) == {"abc"}
    assert_correct(simulation)


@pytest.mark.parametrize(("protocol", "n_delivered"), [(Tolerant, 0), (MajorityTolerant, 20)])
def test_a_group_that_keeps_only_a_minority(protocol, n_delivered):
    simulation = start(protocol, (3, 3), settings=Settings(window=4))
    simulation.crash("b0")
    simulation.crash("b1")
    for _ in range(20):
        simulation.send("a0")
    simulation.run(3)
    assert len(simulation.delivered("a1")) == n_delivered


def test_the_survivor_of_a_lost_majority_stops_before_its_backlog_grows_without_bound():
    simulation = start(MajorityTolerant, (3, 3, 1), settings=Settings(backlog_bytes=50_000))
    simulation.crash("b0")
    simulation.crash("b1")
    for n in range(30):
        simulation.at(2 + n / 10, partial(simulation.send, "a0", bytes(2_000)))
    simulation.run(6)
    assert "its group has no majority" in simulation.members["b2"].stopped
    assert_correct(simulation)


@pytest.mark.parametrize("steps", [2, 3])
def test_view_changes_that_race_with_bundles(steps):
    # In seed 7, a cut includes a bundle that a lagging member of its group has not sealed yet.
    for seed in range(100) if FULL else [7]:
        rng = random.Random(seed)
        sizes = rng.choice([(1, 1, 1), (3, 1, 1), (1, 1, 1, 1, 1)])
        protocol = rng.choice([Tolerant, partial(PipelinedTolerant, kappa=40, eta=10)])
        simulation = start(protocol, sizes, Network(0.005, 0.03, jitter=0.95), steps=steps, idle_rounds=2)
        members, groups = simulation.topology.members, list(simulation.topology.groups)
        for _ in range(40):
            to = rng.sample(groups, rng.randint(1, 3))
            simulation.at(rng.uniform(0, 2), partial(simulation.send, rng.choice(members), b"", to))
        for _ in range(12):
            broadcast = simulation.members[rng.choice(members)].protocol.views.broadcast
            simulation.at(rng.uniform(0, 2), partial(broadcast.request, rng.choice(groups), False))
            cut = partial(simulation.cut, [rng.choice(members)], [rng.choice(members)], rng.uniform(0, 0.4))
            simulation.at(rng.uniform(0, 2), cut)
        simulation.at(rng.uniform(0, 2), partial(simulation.crash, rng.choice(members)))
        simulation.run(12 if FULL else 7)
        assert simulation.members[min(simulation.alive)].protocol.views.broadcast.epoch > 0
        assert_correct(simulation)
