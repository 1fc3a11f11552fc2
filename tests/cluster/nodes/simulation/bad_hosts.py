"""A cluster as ``crescando hosts init`` sets it up, in which one host is slow and one has damaged files.

The cluster becomes healthy again, no acknowledged write is lost, and the replicas end with equal rows.

    python -m tests.cluster.nodes.simulation.bad_hosts FIRST_SEED N_SEEDS
"""

import errno
import os
import sys
import tomllib
from unittest.mock import patch

from crescando.cluster.nodes.launch.host_folders import founding_source
from crescando.cluster.nodes.recovery import polling, startup
from crescando.composition.durability.disk import unwritable
from crescando.roles.membership import submit_config
from crescando.roles.protocol.requests import WriteOutcome
from crescando.routing.control import Compare, CreateTable
from crescando.routing.moves import Rebalance
from crescando.routing.rubberband.healing import plan_change
from crescando.testing.checks.workload import SCHEMA
from crescando.testing.harness.disk import SimulatedDisk
from tests.cluster.nodes.simulation.machines import Speed
from tests.cluster.nodes.simulation.rosters import HEALING_S, Site, ViolationError, main

SLOW = {"processor": Speed(pause_s=0.5), "link": Speed(loss=0.2), "disk": Speed(disk_s=0.2)}
DAMAGE = ("flip", "flip", "cut", "cut", "delete", "wipe", "old_snapshot", "clone", "unwritable", "absent")
OTHERS = ("flap", "reboot_during_repair", "power_failure_during_move", "wrong_row")
KEYS = 200


class BadHosts(Site):
    def __init__(self, seed, n_hosts=None, settings=None):
        self._n_hosts, self._settings = n_hosts, settings or {}
        super().__init__(seed)
        self.hosts = self.file.hosts
        self.values, self.snapshots = {}, {}

    def draw_file(self):
        hosts = [f"db{i + 1}" for i in range(self._n_hosts or self.rng.choice((3, 3, 3, 4)))]
        tables = tomllib.loads(founding_source(hosts, name="bad", replication=3, port=7401, is_durable=True))
        tables["storages"]["scan_threads"] = 1
        tables |= {
            "consensus": {"heartbeat_s": 0.3},
            "ordering": {"pulse_s": 0.3},
            "healing": {"delay_s": 0.2, "probation_s": 1.0},
            "durability": {"checkpoint_bytes": self.rng.choice((1, 4_000, 1 << 30))},
        }
        return tables | {name: tables.get(name, {}) | keys for name, keys in self._settings.items()}

    def on(self, host):
        return [each for each in self.machines.values() if each.address[0] == host]

    def storage_on(self, host):
        return next(each for each in self.on(host) if each.name.startswith("s"))

    @property
    def config(self):
        routers = [each.core for each in self._named("r") if each.core]
        return max(routers, key=lambda each: each.mseq.position).mseq.config

    def found(self):
        self.heal()
        if not self.configure(CreateTable(SCHEMA)) or not self.write(KEYS // 2):
            raise ViolationError("liveness: no table was filled")
        self.snapshots = {name: dict(each.disk.durable) for name, each in self.machines.items()}

    def write(self, n_rows=4):
        """Insert or overwrite some rows. Each must keep this value or get a higher one, if that succeeds."""
        keys, value = sorted(self.rng.sample(range(KEYS), n_rows)), self.n_clients
        request = self.workload._put("upsert", keys, [value] * n_rows, 0)
        done = self.call(lambda core: core.request(1, request), lambda x: isinstance(x.outcome, WriteOutcome))
        if done:
            self.values |= dict.fromkeys(keys, value)
            self.counted["writes"] += 1
        return done

    def engine_of(self, machine):
        return machine.node._processes[machine.node.me].engine

    def check(self):
        """Read the replicas directly, and then require the cluster's own comparison to agree."""
        self.until(lambda: False, 0.2)
        found = {}
        for each in self.config.replica_sets():
            replicas = []
            for owner in each.owners:
                columns = self.engine_of(self.machines[owner.node]).export(0, each.key_range)
                replicas.append(sorted(zip(*(column.to_list() for column in columns), strict=True)))
            if len(replicas) < 3 or any(rows != replicas[0] for rows in replicas):
                raise ViolationError(f"replicas: {each.owners} differ")
            found |= {row[0]: row[1] for row in replicas[0]}
        if lost := [key for key, value in self.values.items() if found.get(key, -1) < value]:
            raise ViolationError(f"durability: {len(lost)} acknowledged rows are lost")
        if (verdict := self.compare()).differences or verdict.n_compared != len(found):
            raise ViolationError(f"comparison: {verdict} for {len(found)} equal rows")

    def compare(self):
        number = self.config.membership.comparison.number
        self.until(lambda: self.configure(Compare()), 10)
        if not self.until(lambda: self.config.membership.comparison.verdict.number > number, 10):
            raise ViolationError("liveness: no verdict")
        return self.config.membership.comparison.verdict

    def is_healthy(self):
        if (
            self.leader()
            and self.config.membership.comparison.verdict.differences
            and "wrong_row" not in self.history
        ):
            raise ViolationError("replicas: a comparison has found a difference")
        return super().is_healthy()

    def stop(self, *hosts):
        for host in hosts:
            for machine in self.on(host):
                machine.halt()

    def start(self, *hosts):
        for host in hosts:
            for machine in self.on(host):
                machine.boot()

    # Faults. Each begins with a healthy cluster.

    def slow_down(self, host, speed, limit_s=10):
        """Return how long it takes until the host neither stores nor leads."""
        began_s, process = self.network.time.now_s(), self.storage_on(host).node.me
        self.network.speeds[host] = speed
        self.write()

        def is_harmless():
            is_led_elsewhere = speed.disk_s or self.leader() not in (None, *self.on(host))
            return is_led_elsewhere and process not in self.config.storages

        if not self.until(is_harmless, limit_s):
            raise ViolationError(f"liveness: {host} was not dismissed")
        return self.network.time.now_s() - began_s

    def damage(self, host, kind):
        rng = self.rng
        for machine in self.on(host):
            files = machine.disk.after_power_failure(rng)
            paths = [path for path, data in sorted(files.items()) if data]
            for path in rng.sample(
                paths, min(len(paths), rng.randint(1, 2) if machine.name[0] == "s" else rng.randint(0, 1))
            ):
                data, at = bytearray(files[path]), rng.randrange(len(files[path]))
                data[at] ^= 1 << rng.randrange(8)
                if kind in ("flip", "cut"):
                    files[path] = bytes(data if kind == "flip" else data[:at])
                elif kind == "delete":
                    del files[path]
            if kind == "wipe":
                files = {}
            elif kind == "old_snapshot":
                files = self.snapshots[machine.name]
            elif kind == "clone":
                files = rng.choice([x for x in self._named(machine.name[0]) if x is not machine]).disk.durable
            machine.disk = SimulatedDisk()
            machine.disk.durable = dict(files)
        if kind == "unwritable":
            countdown = iter(range(rng.choice((0, 0, 2, 4))))

            def fail():
                if next(countdown, None) is None:
                    raise unwritable(host, OSError(errno.EIO, os.strerror(errno.EIO)))

            self.storage_on(host).disk.interrupt = fail

    def restart_damaged(self, host, kind, *, with_all):
        """The other hosts must serve without any help. Then the operator does what the errors say."""
        self.stop(*self.hosts if with_all else [host])
        self.damage(host, kind)
        self.start(*(each for each in self.hosts if each != host or kind != "absent"))
        if not self.until(self.write, HEALING_S / 3):
            states = {x.name: (x.node and x.node.readiness(), x.exits[-1:]) for x in self.machines.values()}
            raise ViolationError(f"liveness: no service: {states}")
        for machine in self.on(host):
            machine.disk.interrupt = lambda: None
            if machine.node is None and "store.json" in "".join(machine.exits[-1:]):
                self.counted["directories_moved_away"] += 1
                machine.disk = SimulatedDisk()

    def flap(self, host):
        for _ in range(3):
            self.stop(host)
            self.pause(0.6)
            self.start(host)
            self.write()
            self.pause(0.6)

    def _until_move(self):
        time = self.network.time
        for _ in range(3000):
            if self.config.changes:
                self.counted["interrupted_moves"] += 1
                break
            time.run_until(time.now_s() + 0.003)
        time.run_until(time.now_s() + self.rng.uniform(0, 0.08))

    def reboot_during_repair(self, host):
        self.stop(host)
        self.write()
        self.start(host)
        self._until_move()
        self.stop(self.rng.choice([each for each in self.hosts if each != host]))

    def power_failure_during_move(self, host):
        if len(self.hosts) > 3:
            move = plan_change(
                self.config, Rebalance(self.storage_on(host).node.me, self.rng.getrandbits(64))
            )
            supervisor = self.machines["u1"].core
            submit_config(supervisor.multicast, supervisor.me, move)
        else:
            self.storage_on(host).halt()
            self.write()
            self.start(host)
        self._until_move()
        self.stop(*self.hosts)

    def wrong_row(self, host):
        machine = self.storage_on(host)
        process, table = machine.node.me, self.engine_of(machine).tables_to_change()[0]
        segment = next(each for each in table.all_segments() if each.count(None))
        segment.put(int(segment.live_rows().argmax()), {table.schema.columns[1].id: 1 << 20})
        if self.compare().contradicted != [process]:
            raise ViolationError(f"comparison: the wrong row of {process} was not found")

    def _note(self, *events):
        self.history += events
        self.counted.update(events)

    def run(self):
        rng = self.rng
        with patch.object(startup, "ABSENCE_S", 1.0), patch.object(polling, "PATIENCE_S", 1.0):
            self.found()
            slow, bad, cause = rng.choice(self.hosts), rng.choice(self.hosts), rng.choice(list(SLOW))
            self._note(cause)
            self.counted["set_aside_late"] += self.slow_down(slow, SLOW[cause]) > 5
            self.write()
            self.network.speeds.clear()
            with_all, kind = rng.random() < 0.7, rng.choice(DAMAGE)
            if not with_all or rng.random() < 0.3:  # Otherwise the slow host's files are outdated too.
                self.heal()
            self._note(kind, "power_failure" if with_all else "reboot")
            self.restart_damaged(bad, kind, with_all=with_all)
            self.heal()
            if rng.random() < 0.4:
                self._note(other := rng.choice(OTHERS))
                getattr(self, other)(rng.choice(self.hosts))
                self.heal()
            self.check()


if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:]), BadHosts))
