"""A durable cluster is upgraded, and a finalization races with the rollback of one node.

A node of the previous release is today's code that states the previous level. No such node may ever run in a
cluster whose upgrade is final. ``tests/releases`` has the tests with the real release.

    python -m tests.cluster.nodes.simulation.upgrades FIRST_SEED N_SEEDS
"""

import sys
from contextlib import contextmanager
from unittest.mock import patch

from msgspec.structs import replace

from crescando.cluster.nodes.discovery import NodeReply, Survey
from crescando.cluster.nodes.launch import upgrade
from crescando.cluster.nodes.recovery.startup import NodeStartup
from crescando.cluster.nodes.server.node import Node
from crescando.errors import SpecError
from crescando.levels import LEVEL, PREVIOUS_LEVEL, release_of
from crescando.routing.control import CreateTable
from crescando.routing.ecast.mseq import MSeq
from crescando.routing.roster import newest
from crescando.testing.checks.workload import SCHEMA
from tests.cluster.nodes.simulation import machines
from tests.cluster.nodes.simulation.rosters import HEALING_S, Site, ViolationError, main


class UpgradedSite(Site):
    def __init__(self, seed):
        super().__init__(seed)
        self.old = set(self.machines)
        """The nodes that start the previous release."""

    def draw_file(self):
        return {
            "cluster": {"replication": 2, "data_dir": "data", "engine": "kv"},
            "routers": {"count": 3},
            "storages": {"count": 2},
            "supers": {"count": 3},
            "healing": {"delay_s": 0.2},
        }

    @contextmanager
    def two_releases(self):
        waiting, describe, learn = NodeStartup._waiting, Node.describe, MSeq.learn

        def waiting_as_released(startup):
            state = waiting(startup)
            record = state.applicant.record
            if record.node in self.old:
                record = replace(record, token=f"{PREVIOUS_LEVEL}:{record.token.partition(':')[2]}")
            return replace(state, applicant=replace(state.applicant, record=record))

        def describe_as_released(node):
            level = node._startup.poller.state.level
            return replace(describe(node), level=level, version=release_of(level))

        def counting_learn(mseq, instance, batch, **options):
            if batch.roster is not None and mseq.config.cluster_level == LEVEL:
                self.counted["late_rosters"] |= any(each.level < LEVEL for each in batch.roster.nodes)
            return learn(mseq, instance, batch, **options)

        with (
            patch.object(NodeStartup, "_waiting", waiting_as_released),
            patch.object(Node, "describe", describe_as_released),
            patch.object(MSeq, "learn", counting_learn),
        ):
            yield

    @property
    def level(self):
        routers = [each.core for each in self._named("r") if each.core]
        return max((each.mseq.config.cluster_level for each in routers), default=None)

    def _check_identity(self, machine):
        super()._check_identity(machine)
        if machine.name in self.old and self.level == LEVEL:
            raise ViolationError(f"fence: {machine.name} runs the previous release after the finalization")

    def found(self):
        self.heal()
        if not self.configure(CreateTable(SCHEMA)):
            raise ViolationError("liveness: no table was created")
        self.write()

    def restart(self, name, *, is_old):
        self.machines[name].halt()
        (self.old.add if is_old else self.old.discard)(name)
        self.machines[name].boot()

    def upgrade(self, names):
        for name in names:
            self.restart(name, is_old=False)
            self.heal()

    def power_off(self):
        for machine in self.machines.values():
            machine.halt()

    def survey(self, between=lambda: None):
        """Query one node after another, as slow links would."""
        results = {}
        for machine in self.rng.sample(list(self.machines.values()), len(self.machines)):
            results[machine.name] = (
                NodeReply(machine.node.describe(), 0, 0) if machine.node else "no response"
            )
            between()
        replies = [each.described for each in results.values() if isinstance(each, NodeReply)]
        return Survey(self.file, newest(each.roster for each in replies if each.hosts), results)

    def race(self):
        """Roll a node back at a random moment of ``crescando upgrade finalize``; return that node."""
        rng = self.rng
        name = rng.choice([each for each in self.machines if each != self.leader().name])
        moments = iter(rng.sample(range(4 * len(self.machines)), len(self.machines)))

        def maybe_roll_back():
            if next(moments) == 0:
                self.restart(name, is_old=True)
                self.pause(3)

        found = self.survey(maybe_roll_back)
        if name not in self.old:
            self.restart(name, is_old=True)
        try:
            order = upgrade.finalization(found)
        except SpecError:
            self.counted["refused_by_command"] += 1
            return name
        self.network.time.run_until(self.network.time.now_s() + rng.uniform(0, 12 * machines.DELAY_S))
        self.configure(order)
        self.until(lambda: False, 5)
        self.counted["finalized" if self.level == LEVEL else "refused_in_log"] += 1
        return name

    def run(self):
        with self.two_releases():
            self.found()
            # One new node makes the upgrade a rolling one, and the others need not restart in turn.
            self.upgrade(["u1"])
            self.power_off()
            self.old.clear()
            self.heal()
            if self.level != PREVIOUS_LEVEL:
                raise ViolationError("fence: a power failure has finalized the upgrade")
            with patch.object(machines, "DELAY_S", 0.05):
                name = self.race()
            self.upgrade([name])
            self.configure(upgrade.finalization(self.survey()))
            if self.level != LEVEL or not self.until(self.read, HEALING_S):
                raise ViolationError("liveness: the upgrade was not finalized")


if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:]), kind=UpgradedSite))
