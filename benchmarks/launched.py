"""A cluster of processes on loopback, started by ``crescando up`` with mutual TLS."""

import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Collection
from contextlib import suppress
from pathlib import Path
from typing import Any

import crescando
from benchmarks.oltp import ON_DISK
from benchmarks.peers.processes import HOST, Group, free_ports
from benchmarks.report import ROOT, progress
from benchmarks.reuse import no_reuse_setting
from crescando.certificates import Authority
from crescando.cluster.nodes.launch.run_directory import RUN_ROOT, find_running
from crescando.compute.warming import compiling
from crescando.types import ProcessId

ROUTERS = 3
TIMEOUT_S = 400.0
STOP_S = 30.0
QUIET_CORES = 0.75
"""A cluster that uses less CPU than this has finished loading its kernels."""


def _cpu_s(pid: int) -> float:
    # Linux's clock_getcpuclockid(3); /proc counts only hundredths of a second.
    return time.clock_gettime(~pid << 3 | 2)


def _has_exited(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()[0] == b"Z"
    except OSError:
        return True


def wait_until_quiet(group: Group, pids: Collection[int]) -> None:
    """Wait until some processes together use less than `QUIET_CORES`."""

    def is_quiet() -> bool:
        before = sum(map(_cpu_s, pids))
        time.sleep(1)
        return sum(map(_cpu_s, pids)) - before < QUIET_CORES

    group.wait_until(is_quiet, "quiet cluster", TIMEOUT_S)


class Cluster:
    """Three routers, one supervisor and the storage processes, with a connected administrator.

    Other settings are defaults, except that a failed node stays down unless the launcher `restarts` it,
    and that storage keeps no results unless it `reuses` them.
    """

    def __init__(
        self,
        storages: int,
        replication: int,
        *,
        standbys: int = 0,
        restarts: bool = False,
        is_durable: bool = False,
        reuses: bool = False,
        more_toml: str = "",
    ) -> None:
        if command := compiling():
            progress("compiling the kernels")
            subprocess.run(command, check=True)
        self._group = Group("crescando", ON_DISK if is_durable else 0)
        self._launcher: subprocess.Popen[str] | None = None
        self.store: Any = None
        self._n_nodes = ROUTERS + storages + standbys + 1
        try:
            settings = f"replication = {replication}\nrestart = {str(restarts).lower()}\n"
            if not is_durable:
                settings += "data_dir = ':memory:'\n"
            self._start(storages, standbys, settings + more_toml, "" if reuses else no_reuse_setting())
        except BaseException:
            self.close()
            raise

    def _start(self, storages: int, standbys: int, settings: str, of_storages: str) -> None:
        folder = self._group.folder
        counts = {"r": ROUTERS, "s": storages + standbys, "u": 1}
        nodes = [f"{role}{number}" for role, count in counts.items() for number in range(1, count + 1)]
        addresses = {node: f"{HOST}:{port}" for node, port in zip(nodes, free_ports(len(nodes)), strict=True)}
        (folder / "cluster.toml").write_text(
            f"[cluster]\nname = 'bench'\ncertificates = '{folder}/certs'\n{settings}"
            f"[routers]\ncount = {ROUTERS}\n"
            f"[storages]\ncount = {storages}\nstandby = {standbys}\n{of_storages}"
            "[supers]\ncount = 1\n"
            "[addresses]\n" + "".join(f"{node} = '{address}'\n" for node, address in addresses.items())
        )
        self.certificate = Authority.create(folder / "certs", cluster="bench").issue(
            "client/admin", "admin/admin"
        )
        self.url = "crescando://" + ",".join(addresses[node] for node in nodes[:ROUTERS])
        self.launch()

    def launch(self) -> None:
        """Start all nodes, and connect when they are ready."""
        self._launcher = self._group.start(
            "launcher",
            [sys.executable, "-m", "crescando", "up"],
            environment={"PYTHONPATH": os.pathsep.join(map(os.path.abspath, [ROOT, *sys.path]))},
        )

        def is_ready() -> bool:
            running = find_running(folder=self._group.folder / RUN_ROOT)
            return running is not None and running.is_ready

        self.wait_until(is_ready, "ready cluster")
        self.store = self.connect()

    def connect(self) -> Any:
        """Open a further connection."""
        return crescando.connect(self.url, tls=self.certificate, timeout_s=TIMEOUT_S)

    def wait_until(self, condition: Callable[[], bool], what: str) -> None:
        """Poll a condition, and raise an error with the launcher's log after `TIMEOUT_S`."""
        self._group.wait_until(condition, what, TIMEOUT_S)

    @property
    def pids(self) -> dict[str, int]:
        """The current process of each node."""
        running = find_running(folder=self._group.folder / RUN_ROOT)
        return running.nodes if running else {}

    def cpu_s(self) -> dict[str, float]:
        """Return the CPU time of each node so far, including its threads and system calls."""
        return {node: _cpu_s(pid) for node, pid in self.pids.items()}

    def wait_until_quiet(self) -> None:
        """Wait until the nodes have loaded their kernels and finished their background work."""
        wait_until_quiet(self._group, self.pids.values())

    def directory(self, node: str) -> Path:
        """Return the data directory of a node."""
        return self._group.folder / "data" / node

    def kill(self, victims: Collection[ProcessId], *, loses_files: bool = False) -> None:
        """Kill processes, and wait until the launcher has replaced them and the cluster has healed."""
        pids = self.pids
        for each in victims:
            if loses_files:
                os.kill(pids[each.node], signal.SIGSTOP)
                self.directory(each.node).rename(self.directory(f"lost-{each.node}"))
            os.kill(pids[each.node], signal.SIGKILL)
        for each in victims if loses_files else ():
            shutil.rmtree(self.directory(f"lost-{each.node}"))
        self.wait_until_healthy(without=victims)

    def wait_until_healthy(self, without: Collection[ProcessId] = ()) -> None:
        """Wait until all nodes are members, all rows have their replicas, and some processes are gone."""

        def is_healthy() -> bool:
            time.sleep(0.25)
            status = self.store.cluster.status()
            present = {each.process for each in (*status.routers, *status.storages, *status.supers)}
            is_whole = len(present) == self._n_nodes and present.isdisjoint(without)
            return is_whole and not (status.failed or status.changes or status.degraded)

        self.wait_until(is_healthy, "repair")

    def crash(self) -> None:
        """Kill the launcher and all nodes, but keep their files."""
        self.store.close()
        pids = list(self.pids.values())
        for pid in pids:  # No node may react to the death of another.
            os.kill(pid, signal.SIGSTOP)
        self._group.kill("launcher")
        for pid in pids:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        self.wait_until(lambda: all(map(_has_exited, pids)), "exit of the nodes")

    def stop(self) -> None:
        """Disconnect and stop all nodes, but keep their files."""
        try:
            if self.store is not None:
                self.store.close()
        finally:
            if self._launcher is not None and self._launcher.poll() is None:
                # The nodes have their own process groups, so the launcher must stop them.
                self._launcher.send_signal(signal.SIGTERM)
                with suppress(subprocess.TimeoutExpired):
                    self._launcher.wait(STOP_S)
                self._group.kill("launcher")

    def close(self) -> None:
        """Stop every process and remove the files."""
        try:
            self.stop()
        finally:
            self._group.close()
