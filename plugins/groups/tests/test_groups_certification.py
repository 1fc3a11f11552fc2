"""The certification protocols in the simulator, and their checkers against planted bugs."""

import os
import random
from functools import partial

import pytest
from crescando_groups.certification import (
    PROTOCOLS,
    BatchedCertification,
    FullCertification,
    GenuineCertification,
    RemoteCertification,
    SerialCertification,
)
from crescando_groups.certification.payloads import Commit, Read
from crescando_groups.context import encode
from crescando_groups.settings import Settings
from crescando_groups.testing import Network, Simulation
from crescando_groups.testing.certification import (
    Workload,
    check_certification,
    reachable,
    run_seed,
    serializable,
    termination,
)
from crescando_groups.topology import Topology
from msgspec.structs import replace

from crescando.errors import SpecError

SEEDS = range(500 if os.environ.get("CRESCANDO_TEST_FULL") else 5)
TOPOLOGY = Topology({"a": ["a0"], "b": ["b0", "b1", "b2"], "c": ["c0"]})
every_protocol = pytest.mark.parametrize("protocol", PROTOCOLS, ids=lambda each: each.name)


def start(protocol, **arguments):
    placement = None if protocol is FullCertification else {"x": "a", "y": ["a", "b"], "z": "b"}
    simulation = Simulation(TOPOLOGY, partial(protocol, placement=placement), **arguments)
    simulation.run(2.0)
    return simulation, Workload(simulation)


@every_protocol
def test_guarantees_hold_with_faults(protocol):
    covered = check_certification(protocol, SEEDS)
    assert all(covered[each] for each in ("commits", "aborts", "crash", "cut"))


class NoVersionTest(GenuineCertification):
    def _certify(self, submission):
        return True


class NoConflictsWithinStep(BatchedCertification):
    def _finish(self, submission, is_committed):
        super()._finish(submission, is_committed)
        self._written.clear()


class IgnoresVotes(GenuineCertification):
    def _on_vote(self, voter, is_current):
        super()._on_vote(voter, True)


class NoSecondVote(SerialCertification):
    def _vote(self, batch):
        if not self._open:
            super()._vote(batch)
        else:
            own = {self.context.group: self._certify(batch[0])}
            self._votes.setdefault(self._step, {}).setdefault(batch[0].message.id, {}).update(own)


class AbortsOverwrites(FullCertification):
    def _certify(self, submission):
        return super()._certify(submission) and self._items.keys().isdisjoint(submission.writes)


class KeepsRequests(BatchedCertification):
    def _on_request(self, sender, message):
        self.kept = [*getattr(self, "kept", ()), message]
        super()._on_request(sender, message)


class AddressesEveryone(GenuineCertification):
    def _submit(self, message):
        super()._submit(replace(message, to=tuple(self.context.topology.groups)))


PLANTED = [
    (NoVersionTest, "serializable", 0),
    (NoConflictsWithinStep, "serializable", 0),
    (IgnoresVotes, "agreement", 0),
    (NoSecondVote, "termination", 9),
    (AbortsOverwrites, "nontrivial", 0),
    (KeepsRequests, "quasi_genuine", 0),
    (AddressesEveryone, "genuine", 0),
]


@pytest.mark.parametrize(("protocol", "checker", "first"), PLANTED)
def test_a_checker_finds_a_planted_bug(protocol, checker, first):
    found = (each for seed in range(first, first + 100) for each in run_seed(protocol, seed))
    assert any(each.startswith(f"{checker}:") for each in found)


@every_protocol
def test_state_stays_bounded(protocol):
    simulation, run = start(protocol, network=Network(0.001, 0.005))
    rng, sizes = random.Random(1), []
    for n_transactions in (20, 60):
        for _ in range(n_transactions):
            origin, item = rng.choice([("a0", "x"), ("b1", "z")])
            run.start(origin, ["z" if protocol.allows_remote_items else item], [item, "y"])
            simulation.run(0.01)
        simulation.run(1.5)
        state = reachable([member.protocol for member in simulation.members.values()])
        sizes.append(len(state))
    assert not [*termination(run), *serializable(run)]
    assert sizes[1] < sizes[0] + 30
    # Without failures, even logs and links forget a transaction.
    assert not any(b"<T30>" in each for each in state if isinstance(each, bytes))


def test_batches_share_consensus_steps():
    latencies = []
    for protocol in (SerialCertification, BatchedCertification):
        simulation, run = start(protocol, network=Network(0.001, 0.001))
        for number in range(30):
            simulation.at(2.0 + number / 10_000, partial(run.start, "b1", ["z"], ["y"]))
        simulation.run(0.5)
        assert all(record.is_committed for record in run.records)
        latencies.append(simulation.events[-1].at_s - 2.0)
    assert latencies[0] > 5 * latencies[1]


@every_protocol
def test_a_slow_reader_applies_backpressure(protocol):
    simulation, run = start(protocol, network=Network(0.001, 0.001), settings=Settings(window=4))
    simulation.pause_reader("b2", 1.0)
    for _ in range(30):
        run.start("a0", [], ["y"])
    simulation.run(0.9)
    assert 4 <= len(simulation.members["b2"].protocol.ready) <= 12
    simulation.run(1.0)
    assert len(run.installed["y"]["b2"]) == 30


def test_a_local_read_only_transaction_sends_nothing():
    simulation, run = start(GenuineCertification)
    run.start("b1", ["y", "z"], [])
    simulation.run(0.0)
    assert run.records[0].is_committed
    assert not simulation.involved


def test_a_remote_read_moves_on_from_a_crashed_replica():
    simulation, run = start(RemoteCertification)
    simulation.crash("b1")
    for _ in range(10):
        run.start("c0", ["z"], [])
    simulation.run(5.0)
    assert simulation.members["c0"].context.links["b1"].n_bytes, "no read went to the crashed replica"
    assert all(record.is_committed for record in run.records)


@pytest.mark.parametrize(
    ("payload", "message"),
    [
        (b"hello", "cannot decode"),
        (encode(Read(0, "z")), "does not hold item 'z'"),
        (encode(Commit(0, {}, {"z1": b""})), "does not hold item 'z1'"),
    ],
)
def test_bad_requests_are_rejected(payload, message):
    member = start(GenuineCertification)[0].members["a0"]
    with pytest.raises(SpecError, match=message):
        member.send(payload, ("a",))


@pytest.mark.parametrize(
    ("protocol", "placement", "message"),
    [
        (FullCertification, {"x": "a"}, "replicates every item"),
        (GenuineCertification, {"x": "d"}, "no group 'd'"),
        (GenuineCertification, {"x": []}, "must map item prefixes"),
        (GenuineCertification, ["x"], "must map item prefixes"),
    ],
)
def test_bad_placements_are_rejected(protocol, placement, message):
    with pytest.raises(SpecError, match=message):
        Simulation(TOPOLOGY, partial(protocol, placement=placement))
