"""Faults in which a host keeps running or comes back, but is slow, damaged or wrongly set up."""

import json
import shutil
import signal
import time
from contextlib import contextmanager

from crescando.cluster.nodes.server.lifecycle import EXIT_REFUSED
from tests.cluster.nodes.torture.hosts import client, distance
from tests.cluster.nodes.torture.hosts.faults import LONG_S, Fault
from tests.cluster.nodes.torture.hosts.fleet import LIMIT_S, TortureError

BAD_HOSTS = (
    "slow_processor",
    "slow_disk",
    "failing_disk",
    "damaged_files",
    "old_snapshot",
    "cloned_folder",
    "flap",
    "less_memory",
    "missing_plugin",
    "reboot_during_repair",
    "power_failure_during_move",
    "power_failure_without_host",
    "careless_operator",
    "calm",
    "distant_host",
    "saturation",
)

CALM_S = 30


class BadHost(Fault):
    def _status(self):
        return json.loads(self._fleet.desk.run("crescando", "status", "--json", statuses=(0, 1)))

    def _await(self, what, condition):
        end_s = time.monotonic() + LIMIT_S
        while not condition():
            if time.monotonic() > end_s:
                raise TortureError(f"{what} within {LIMIT_S} s")
            time.sleep(0.2)

    def _await_report(self, kind):
        def is_reported():
            status = self._status()
            return any(each["kind"] == kind for each in status["problems"] + status["warnings"])

        self._await(f"status has not reported {kind}", is_reported)

    def _choose_holder(self):
        """Choose a host that is no standby."""
        holders = {
            x["address"].partition(":")[0] for x in self._status()["nodes"] if x["counters"].get("rows")
        }
        self._host = self._rng.choice([each for each in self._fleet.hosts if each.name in holders])

    def _other(self):
        return self._rng.choice([each for each in self._fleet.hosts if each is not self._host])

    def _kill(self, hosts):
        for host in hosts:
            host.send(signal.SIGSTOP)
        for host in hosts:
            host.kill()

    @contextmanager
    def _powered_off(self, what):
        """Stop this host or all, so that its files can be changed."""
        hosts = self._rng.choice(([self._host], self._fleet.hosts))
        self._log(f"{', '.join(map(str, hosts))} crash, and {self._host} returns with {what}")
        self._kill(hosts)
        yield
        for host in hosts:
            host.boot()

    @contextmanager
    def _edited(self, edit):
        """Restart the host with another cluster file, and afterwards with its own."""
        path = self._host.folder / "cluster.toml"
        source = path.read_text()
        self._host.kill()
        path.write_text(edit(source))
        yield
        self._host.kill()
        path.write_text(source)
        self._host.boot()

    # Slow hosts.

    def slow_processor(self):
        self._log(f"{self._host} runs a tenth of the time")
        for _ in range(self._rng.randint(8, 24)):
            self._host.send(signal.SIGSTOP)
            time.sleep(0.45)
            self._host.send(signal.SIGCONT)
            time.sleep(0.05)

    def slow_disk(self):
        self._choose_holder()
        (self._host.folder / "disk-is-slow").touch()
        self._log(f"the disk of {self._host} is slow")
        self._await_report("slow_host")
        (self._host.folder / "disk-is-slow").unlink()

    def flap(self):
        for _ in range(3):
            self._host.link.part()
            self._hold(f"{self._host} is unplugged", [(1.0, 6.0)])
            self._host.link.join()
            time.sleep(self._rng.uniform(0.5, 5))

    @contextmanager
    def _evicting_no_one(self):
        before = [each["process"] for each in self._status()["nodes"]]
        yield
        if (after := [each["process"] for each in self._status()["nodes"]]) != before:
            raise TortureError(f"a node was evicted: {before} became {after}")

    def calm(self):
        with self._evicting_no_one():
            time.sleep(CALM_S)
            self._fleet.await_service()

    def distant_host(self):
        self._log(f"{self._host} is 20 ms away in each direction")
        with self._evicting_no_one(), distance.delayed(self._host.link, 0.02):
            time.sleep(CALM_S)
            self._fleet.await_service()

    def saturation(self):
        app = self._fleet.apps[0]
        with self._evicting_no_one():
            self._log(app.run(client.__name__, "saturate", self._fleet.url, app, CALM_S).strip())

    # Damaged hosts.

    def failing_disk(self):
        with self._powered_off("a disk that cannot be written"):
            (self._host.folder / "disk-fails").touch()
        self._fleet.await_service()
        self._await_report("disk_failing")
        (self._host.folder / "disk-fails").unlink()

    def damaged_files(self):
        with self._powered_off("flipped bits"):
            paths = sorted(x for x in self._host.folder.glob("data/s*/generation-*/**/*") if x.is_file())
            for path in self._rng.sample(paths, 2):
                if data := bytearray(path.read_bytes()):
                    data[self._rng.randrange(len(data))] ^= 1
                    path.write_bytes(data)

    def _copy(self, host, source):
        host.send(signal.SIGSTOP)
        copy = shutil.copytree(source, self._host.folder / "copy")
        host.send(signal.SIGCONT)
        return copy

    def old_snapshot(self):
        data = self._host.folder / "data"
        snapshot = self._copy(self._host, data)
        self._hold("the snapshot ages", [LONG_S])
        with self._powered_off("an old snapshot"):
            shutil.rmtree(data)
            snapshot.rename(data)

    def cloned_folder(self):
        other = self._other()
        own, theirs = (next(each.folder.glob("data/s*")) for each in (self._host, other))
        clone = self._copy(other, theirs)
        with self._powered_off(f"the files of {other}"):
            shutil.rmtree(own)
            clone.rename(own)

    def less_memory(self):
        if len(self._fleet.hosts) > 3:  # A standby would take its place.
            self.add_host()
            return
        with self._edited(lambda source: source + "\n[storage]\nmemory_bytes = 1000\n"):
            self._log(f"{self._host} returns with too little memory")
            self._host.boot()
            self._await_report("repair_failing")
            self._fleet.await_service()

    def missing_plugin(self):
        with self._edited(lambda source: source.replace("[cluster]", '[cluster]\nrouting = "not-installed"')):
            self._log(f"{self._host} lacks its routing plug-in")
            self._host.run("crescando", "up", statuses=(2,))
            if "install" not in (self._host.folder / "log").read_text().rpartition("not-installed")[2]:
                raise TortureError("the refusal has no remedy")
            self._fleet.await_service()

    # Several faults at once.

    def _begin_repair(self):
        """Return while a storage node is being refilled over a thin link."""
        self._choose_holder()
        self._host.kill()
        shutil.rmtree(next(self._host.folder.glob("data/s*")))
        with self._host.link.throttled(2_000):
            self._host.boot()
            self._log(
                self._fleet.desk.run(client.__name__, "await_move", self._fleet.url, "admin", 0).strip()
            )

    def reboot_during_repair(self):
        self._begin_repair()
        self._host = self._other()
        self._host.kill()
        self._host.boot()

    def power_failure_during_move(self):
        self._begin_repair()
        self._kill(self._fleet.hosts)
        for host in self._fleet.hosts:
            host.boot()

    def power_failure_without_host(self):
        self._log(f"all hosts crash, and {self._host} stays down until the others serve")
        self._kill(self._fleet.hosts)
        for host in self._fleet.hosts:
            if host is not self._host:
                host.boot()
        self._fleet.await_service()
        self._host.boot()

    def careless_operator(self):
        """Use an outdated cluster file, interrupt each command, and repeat it."""
        fleet, path = self._fleet, self._fleet.desk.folder / "cluster.toml"

        def operate(*words):
            fleet.desk.start("crescando", "hosts", *words)
            time.sleep(self._rng.uniform(1.5, 4))
            fleet.desk.kill()
            fleet.desk.run("crescando", "hosts", *words, statuses=(0, 2))

        old_file, new = path.read_text(), fleet.new_host()
        self._log(f"{new} is added and removed")
        operate("add", new)
        fleet.deploy(new)
        fleet.await_health()
        path.write_text(old_file)
        operate("renew")
        path.write_text(old_file)
        operate("remove", new)
        fleet.hosts.remove(new)
        new.await_exit(EXIT_REFUSED)
