"""A durable cluster of `machines` gains, moves and loses nodes, and no host ever gets a newer cluster file.

Whenever it answers a read, that has every acknowledged write. No incarnation runs twice, no replaced or
removed node takes part again, and the cluster is healthy without an operator once its hosts and their
volumes are back.

    python -m tests.cluster.nodes.simulation.rosters FIRST_SEED N_SEEDS
"""

import logging
import random
import sys
import time
from collections import Counter
from dataclasses import replace
from pathlib import Path
from unittest.mock import patch

from crescando.cluster.nodes.clusterfile import NodeEntry, _parse, role_of
from crescando.composition.components import make_client
from crescando.composition.runtime.interpreter import tune_interpreter
from crescando.composition.runtime.pump import Pump
from crescando.roles.client.core import Client
from crescando.roles.client.tracking.records import one_by_one
from crescando.roles.protocol.discovery import RemoveNode
from crescando.roles.protocol.requests import ReadOutcome, WriteOutcome
from crescando.routing.control import CreateTable, encode_message
from crescando.routing.moves import Expand, Replace
from crescando.routing.rubberband.healing import plan_change
from crescando.testing.checks.workload import SCHEMA, Workload, rows_of
from crescando.testing.harness.disk import SimulatedDisk
from crescando.testing.harness.verdict import Verdict
from crescando.types import ProcessId
from tests.cluster.nodes.simulation.machines import AddressedTransport, Machine, Network

EVENTS = ("grow", "move", "replace_storage", "power_failure", "crashes", "edit", "remove", "clock_step")
STEP_S, HEALING_S = 0.1, 90.0


class ViolationError(Exception):
    pass


class Site:
    def __init__(self, seed):
        self.rng = random.Random(seed)
        self.network, self.counted, self.history = Network(seed), Counter(), []
        self.file = _parse(Path("cluster.toml"), self.draw_file())
        self.machines = {x.node: Machine(self.network, self.file, x.node) for x in self.file.entries}
        self.former, self.ran = [], {}
        self.workload, self.acknowledged = Workload(SCHEMA.with_ids(0)), set()
        self.n_clients = self.n_hosts = self.wall_offset_s = 0

    def draw_file(self):
        rng = self.rng
        n_storages = rng.choice((1, 1, 2))
        return {
            "cluster": {"replication": rng.randint(1, n_storages), "data_dir": "data", "engine": "kv"},
            "routers": {"count": rng.choice((1, 1, 3))},
            "storages": {"count": n_storages},
            "supers": {"count": 1},
            "healing": {"delay_s": 0.2},
        }

    # Time and checks.

    def until(self, condition, limit_s):
        end_s = self.network.time.now_s() + limit_s
        while not (result := condition()) and self.network.time.now_s() < end_s:
            self.network.time.run_until(self.network.time.now_s() + STEP_S)
            for machine in (*self.machines.values(), *self.former):
                machine.supervise()
                if machine.core is not None:
                    self._check_identity(machine)
        return result

    def pause(self, limit_s):
        self.until(lambda: False, self.rng.uniform(0, limit_s))

    def _check_identity(self, machine):
        if machine in self.former:
            raise ViolationError(f"identity: the former {machine.name} runs {machine.node.me}")
        if self.ran.setdefault((machine.roster.start, machine.node.me), machine.node) is not machine.node:
            raise ViolationError(f"identity: {machine.node.me} runs twice")

    def leader(self):
        routers = [x for x in self.machines.values() if x.core and x.node.me.role == "router"]
        leaders = [each for each in routers if each.core.broadcast.is_leader]
        return max(leaders, key=lambda each: each.core.broadcast.ballot, default=None)

    def is_healthy(self):
        machines, leader = self.machines.values(), self.leader()
        if leader is None or any(each.core is None or each.node.readiness() for each in machines):
            return False
        config, running = leader.core.mseq.config, {each.node.me for each in machines}
        members = {*config.storages, *config.supers, *leader.core.broadcast.membership.members}
        return members <= running and not (config.changes or config.failed)

    def heal(self):
        self.network.cut.clear()
        for machine in self.machines.values():
            machine.boot()
        if not self.until(self.is_healthy, HEALING_S):
            states = {x.name: (x.node and x.node.readiness(), x.exits[-1:]) for x in self.machines.values()}
            raise ViolationError(f"liveness: {states}")

    # A client.

    def call(self, submit, is_outcome):
        """Run one request in a new session; return its completion, or None."""
        if (leader := self.leader()) is None:
            return None
        self.n_clients += 1
        me, router, roster = ProcessId("client", "c", self.n_clients), leader.core, leader.roster
        core = make_client(
            Client, me, router.mseq.config, router.broadcast.membership.members, self.file.spec.client
        )
        addresses = {each.node: each.address for each in roster.nodes}
        pump = Pump(
            core, AddressedTransport(self.network, lambda peer: addresses.get(peer.node)), self.network.time
        )
        pump.start()
        submit(core)
        ended = self.until(
            lambda: [x for x in one_by_one(core.take_events()) if x.error or is_outcome(x)], 1.5
        )
        pump.stop()
        return ended[0] if ended and not ended[0].error else None

    def configure(self, message):
        return self.call(lambda core: core.submit_config(1, encode_message(message)), lambda x: x.token == 1)

    def write(self):
        keys = list(range(4 * self.n_clients, 4 * self.n_clients + 4))
        request = self.workload._put("upsert", keys, keys, 0)
        if self.call(lambda core: core.request(1, request), lambda x: isinstance(x.outcome, WriteOutcome)):
            self.acknowledged.update(keys)
            self.counted["writes"] += 1

    def read(self):
        if (leader := self.leader()) and not leader.core.mseq.config.tables:
            raise ViolationError("durability: the table is missing")
        request = self.workload._where("read_all", ())
        done = self.call(lambda core: core.request(1, request), lambda x: isinstance(x.outcome, ReadOutcome))
        if done and (lost := self.acknowledged - {row[0] for row in rows_of(done.outcome)}):
            raise ViolationError(f"durability: {len(lost)} acknowledged rows are lost")
        return done is not None

    # Events. Each begins with a healthy cluster.

    def _named(self, letter):
        return [each for each in self.machines.values() if each.name[0] == letter]

    def _install(self, name, disk=None):
        """Start a node on a new host, the only one that gets the present addresses."""
        self.n_hosts += 1
        entries = {x.name: x.file.entry(x.name) for x in self.machines.values()}
        entries[name] = NodeEntry(role_of(name), name, f"host{self.n_hosts}", 1, is_founding=False)
        self.machines[name] = Machine(
            self.network, replace(self.file, entries=tuple(entries.values())), name, disk
        )
        self.heal()
        return self.machines[name]

    def _add(self, letter):
        names = {each.name for each in (*self.machines.values(), *self.former) if each.name[0] == letter}
        return self._install(f"{letter}{len(names) + 1}")

    def _change_ring(self, transformation):
        if move := plan_change(self.leader().core.mseq.config, transformation):
            self.configure(move)
        self.heal()

    def grow(self):
        added, ring = self._add("s"), self.leader().core.mseq.config.ring
        replicas = ring.replication + self.rng.choice((0, 1, 1))
        self._change_ring(Expand(added.node.me, self.rng.getrandbits(63), replicas))

    def move(self):
        """Move a node to another host, with a copy of its disk or, if it has no last replica, without."""
        old, disk = self.rng.choice(list(self.machines.values())), SimulatedDisk()
        is_needed = old.name[0] == "s" and self.leader().core.mseq.config.ring.replication == 1
        old.halt()
        if is_needed or self.rng.random() < 0.5:
            disk.durable = old.disk.after_power_failure(self.rng)
        self._install(old.name, disk)
        self.former.append(old)

    def replace_storage(self):
        added = self._add("s")
        old = self.rng.choice(self.leader().core.mseq.config.ring.processes)
        self._change_ring(Replace(old, added.node.me))
        self._remove(self.machines[old.node])

    def remove(self):
        self._remove(self._add(self.rng.choice("rsu")))

    def _remove(self, machine):
        def is_removed():
            reply = self.leader().node._answer(None, RemoveNode(machine.name, "removed"))
            return reply.roster.get(machine.name).standing == "removed"

        machine.halt()
        if self.until(is_removed, 8):
            self.former.append(self.machines.pop(machine.name))
            self.counted["removals"] += 1

    def edit(self):
        """One host's file loses some of the other nodes, or gets another count."""
        machine = self.rng.choice(list(self.machines.values()))
        file = machine.file
        kept = [x for x in file.entries if x.node == machine.name or self.rng.random() < 0.5]
        spec = replace(file.spec, supers=self.rng.choice((1, 3)))
        machine.file = replace(file, entries=tuple(kept), spec=spec)

    def clock_step(self):
        """A host boots with a clock that is two hours ahead, and again after its correction."""
        machine = self.rng.choice(list(self.machines.values()))
        for offset_s in (7200, 0):
            self.wall_offset_s = offset_s
            machine.halt()
            self.heal()

    def crashes(self):
        """Some hosts crash or lose their link, and former ones boot."""
        for machine in self.rng.sample(list(self.machines.values()), self.rng.randint(1, 3)):
            self.rng.choice((machine.halt, machine.halt, machine.unplug))()
            self.pause(0.5)
        for machine in self.former:
            machine.boot()
        self.write()
        self.read()

    def power_failure(self):
        """A replica falls behind, and all hosts stop. One comes back late, or at first without its volume."""
        rng, storages = self.rng, self._named("s")
        stale = storages[0] if rng.random() < 0.5 else rng.choice(storages)
        if len(storages) > 1 and rng.random() < 0.8:
            stale.halt()
            self.write()
        late = rng.choice([each for each in storages if each is not stale] or storages)
        volume, machines = late.disk, [*self.machines.values(), *self.former]
        for machine in machines:
            machine.halt()
        if rng.random() < 0.3:
            late.disk = SimulatedDisk()
        else:
            machines.remove(late)
        for machine in rng.sample(machines, len(machines)):
            machine.boot()
            self.pause(0.2)
        self.until(self.leader, rng.choice((0.5, 2, 12)))
        self.read()
        substitute = late.disk
        if late.disk is not volume and not any(each.core for each in self.machines.values()):
            if any("mount" in reason for each in storages for reason in each.exits[-1:]):
                self.counted["refused_starts"] += 1
            late.halt()
            late.disk = volume
        if rng.random() < 0.4:  # Interrupt the recovery.
            late.boot()
            self.pause(1)
            rng.choice(list(self.machines.values())).halt()
        if late.disk is not substitute:
            self._mount_if_required(late, substitute)

    def _mount_if_required(self, machine, substitute):
        """A recovery may have just adopted the substitute volume. The next one then asks for it."""
        try:
            self.heal()
        except ViolationError as error:
            if f"the files of {machine.name} are missing" not in str(error):
                raise
            self.counted["substitutes_mounted"] += 1
            machine.halt()
            machine.disk = substitute

    def run(self):
        self.heal()
        if not self.configure(CreateTable(SCHEMA)):
            raise ViolationError("liveness: no table was created")
        first, second = self.rng.choice(EVENTS[:3]), self.rng.choice(EVENTS)
        for event in (first, second, self.rng.choice(("power_failure", "power_failure", "crashes"))):
            self.write()
            self.history.append(event)
            self.counted[event] += 1
            getattr(self, event)()
            self.heal()
        if not self.until(self.read, HEALING_S):
            raise ViolationError("liveness: no read succeeds")
        self.counted["refused_nodes"] += sum(each.is_refused for each in self.former)


def run_roster_seed(seed, kind=Site):
    site, violations = kind(seed), []

    def wall_s():
        return 2e9 + site.network.time.now_s() + site.wall_offset_s

    with site.network.simulating(), patch.multiple(time, time=wall_s, time_ns=lambda: int(wall_s() * 1e9)):
        try:
            site.run()
        except ViolationError as error:
            violations.append(f"{error}, after {', '.join(site.history)}")
        finally:
            for machine in (*site.machines.values(), *site.former):
                machine.halt()
    return Verdict(seed, violations, [], dict(site.counted))


def main(first, count, kind=Site):
    logging.getLogger("crescando").setLevel(logging.CRITICAL)
    tune_interpreter()
    counted = Counter()
    for seed in range(first, first + count):
        verdict = run_roster_seed(seed, kind)
        counted.update(verdict.counted, seeds=1, failed=bool(verdict.violations))
        for violation in verdict.violations:
            print(f"seed {seed}: {violation}", flush=True)
    print(dict(counted))
    return bool(counted["failed"])


if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:])))
