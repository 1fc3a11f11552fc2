"""Run random histories of the `model` on simulated nodes, which must start when it does, with its rows.

python -m tests.cluster.nodes.starts.replay FIRST_SEED N_SEEDS
"""

import sys
from unittest.mock import patch

from crescando.cluster.nodes.neighbours import EXCHANGE_S
from crescando.cluster.nodes.recovery import polling, startup
from crescando.cluster.nodes.recovery.verdict import Action
from crescando.cluster.nodes.server.handover import drain
from crescando.roles.protocol.requests import WriteOutcome
from crescando.testing.harness.disk import SimulatedDisk
from tests.cluster.nodes.simulation.bad_hosts import BadHosts
from tests.cluster.nodes.simulation.rosters import ViolationError, main
from tests.cluster.nodes.starts import model

N_EVENTS = 5
START_S = 8.0


class Accidents(BadHosts):
    """The events of the model, on simulated hosts."""

    def wait(self, duration_s=EXCHANGE_S + 0.5):
        self.until(lambda: False, duration_s)

    def drain(self, machine):
        if machine.core is not None and self.leader():
            machine.loop.create_task(drain(machine.node._processes[machine.node.me]))
            self.until(lambda: machine.node is None, 1)
        machine.halt()

    def stop_in_order(self, host):
        for machine in self.on(host):
            if not machine.name.startswith("r"):
                self.drain(machine)
        self.stop(host)

    def snapshot(self, host):
        return {each.name: dict(each.disk.durable) for each in self.on(host)}

    def replace_disks(self, host, snapshot=None):
        self.stop(host)
        for machine in self.on(host):
            machine.disk = SimulatedDisk()
            machine.disk.durable = dict(snapshot[machine.name]) if snapshot else {}

    def write_each_range(self):
        """Insert one new row into each key range that accepts it, and return those ranges."""
        accepted = []
        for number, key_range in enumerate(self.config.ring.key_ranges):
            for key in range(1000 * self.n_clients, 1000 * (self.n_clients + 1)):
                request = self.workload._put("upsert", [key], [1], 0)
                if key_range.low <= request.ranges[0].low <= key_range.high:
                    break
            if self.call(
                lambda core, x=request: core.request(1, x), lambda x: isinstance(x.outcome, WriteOutcome)
            ):
                self.values[key] = 1
                accepted.append(number)
        return accepted

    def has_started(self, hosts):
        return bool(self.leader()) and all(each.core for host in hosts for each in self.on(host))

    def lost_keys(self):
        lost = set(self.values)
        for each in self.config.replica_sets():
            keys, values, *_ = self.engine_of(self.machines[each.owners[0].node]).export(0, each.key_range)
            rows = zip(keys.to_list(), values.to_list(), strict=True)
            lost -= {key for key, value in rows if value >= self.values.get(key, 0)}
        return lost

    def give_up(self, on_host, hosts):
        """Restart a host with ``--without`` for some others."""
        self.stop(on_host)
        for machine in self.on(on_host):
            machine.file = self.file.giving_up(each.name for host in hosts for each in self.on(host))
        self.start(on_host)


class Replay(Accidents):
    def __init__(self, seed):
        # In the model, a router is replaced only when it returns.
        super().__init__(seed, 3 + seed % 2, {"consensus": {"removal_s": 1000.0}})

    def perform(self, event, world, snapshots):
        host = self.hosts[event[1]] if len(event) > 1 else None
        match event[0]:
            case "write":
                if (accepted := self.write_each_range()) != world.writable:
                    raise ViolationError(f"model: the ranges {accepted} accept writes, not {world.writable}")
            case "refused write":
                if self.write(50):
                    raise ViolationError("model: a write is accepted")
            case "stop":
                self.stop_in_order(host)
            case "crash":
                self.stop(host)
            case "return":
                self.start(host)
                self.until(lambda: self.has_started([host]), START_S)
            case "lose":
                self.replace_disks(host)
            case "roll back":
                self.replace_disks(host, snapshots[event[1], event[2]])
        self.wait()

    def expect_start(self, world, hosts, verdict):
        names = [self.hosts[each] for each in hosts]
        has_started = self.until(lambda: self.has_started(names), START_S)
        self.counted["started" if has_started else "not started"] += 1
        if has_started != (verdict.action is Action.START):
            states = {x.name: x.node.readiness() for x in self._named("r") if x.node}
            raise ViolationError(f"start: {hosts} reach {states}, but the model has {verdict!r}")
        if has_started:
            writes = model.recovered(model.present_disks(world, hosts), len(self.hosts))
            if (n_lost := len(self.lost_keys())) > len(self.ever_acknowledged - writes):
                raise ViolationError(f"durability: {hosts} lose {n_lost} rows")
        return has_started

    def run(self):
        rng, n_hosts = self.rng, len(self.hosts)
        with patch.object(startup, "ABSENCE_S", 1.0), patch.object(polling, "PATIENCE_S", 1.0):
            self.found()
            self.wait()
            world, snapshots, self.ever_acknowledged = model.with_snapshots(model.founded(n_hosts)), {}, set()
            for _ in range(N_EVENTS):
                for host in world.hosts:
                    snapshots.setdefault(
                        (host, len(world.snapshots[host]) - 1), self.snapshot(self.hosts[host])
                    )
                events = list(model.events_of(world))
                kind = rng.choice(
                    [*sorted({x[0] for x in events}), *(x[0] for x in events if x[0] in ("write", "return"))]
                )
                event = rng.choice([each for each in events if each[0] == kind])
                self.history.append(str(event))
                self.perform(event, world, snapshots)
                world = model.after(world, event)
                self.ever_acknowledged |= world.acknowledged
            self.stop(*self.hosts)
            hosts = sorted(rng.sample(world.hosts, n_hosts - rng.choice((0, 1, 1, 1, 2))))
            present = model.present_disks(world, hosts)
            if not (sound := [host for host, disk in present if disk]):
                return
            self.start(*(self.hosts[each] for each in hosts))
            gone = tuple(each for each in world.hosts if each not in sound)
            if not self.expect_start(world, hosts, model.verdict_of(present, n_hosts)) and gone:
                self.history.append(f"without {gone}")
                self.give_up(self.hosts[sound[0]], [self.hosts[each] for each in gone])
                self.expect_start(world, hosts, model.verdict_of(present, n_hosts, gone))


if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:]), Replay))
