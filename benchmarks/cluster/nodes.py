"""A cluster of processes on loopback, started by ``crescando up`` with mutual TLS."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from contextlib import suppress
from typing import Any

import crescando
from benchmarks.peers.processes import HOST, Group, free_ports
from benchmarks.report import ROOT, progress
from benchmarks.reuse import no_reuse_setting
from crescando.certificates import Authority
from crescando.nodes.launch.run_directory import RUN_ROOT, find_running
from crescando.warming import compiling

ROUTERS = 3
TIMEOUT_S = 180.0
STOP_S = 30.0
QUIET_CORES = 0.6
"""A cluster that uses less CPU than this has finished loading its kernels."""


class Cluster:
    """Three routers, one supervisor and the storage processes, with a connected administrator.

    All settings are defaults, except that a failed node is not restarted, so that the failure is noticed.
    """

    def __init__(self, storages: int, replication: int) -> None:
        if command := compiling():
            progress("compiling the kernels")
            subprocess.run(command, check=True)
        self._group = Group("crescando")
        self._launcher: subprocess.Popen[str] | None = None
        self.store: Any = None
        try:
            self._start(storages, replication)
        except BaseException:
            self.close()
            raise

    def _start(self, storages: int, replication: int) -> None:
        folder = self._group.folder
        counts = {"r": ROUTERS, "s": storages, "u": 1}
        nodes = [f"{role}{number}" for role, count in counts.items() for number in range(1, count + 1)]
        addresses = {node: f"{HOST}:{port}" for node, port in zip(nodes, free_ports(len(nodes)), strict=True)}
        (folder / "cluster.toml").write_text(
            f"[cluster]\nname = 'bench'\nreplication = {replication}\nrestart = false\n"
            f"certificates = '{folder}/certs'\n"
            f"[routers]\ncount = {ROUTERS}\n[storages]\ncount = {storages}\n{no_reuse_setting()}"
            "[supers]\ncount = 1\n"
            "[addresses]\n" + "".join(f"{node} = '{address}'\n" for node, address in addresses.items())
        )
        self.certificate = Authority.create(folder / "certs", cluster="bench").issue("client/admin")
        self.url = "crescando://" + ",".join(addresses[node] for node in nodes[:ROUTERS])
        self._launcher = self._group.start(
            "launcher",
            [sys.executable, "-m", "crescando", "up"],
            environment={"PYTHONPATH": os.pathsep.join(map(os.path.abspath, [ROOT, *sys.path]))},
        )

        def is_ready() -> bool:
            running = find_running(folder=folder / RUN_ROOT)
            self.pids: dict[str, int] = running.nodes if running else {}
            return running is not None and running.is_ready

        self._group.wait_until(is_ready, "ready cluster", TIMEOUT_S)
        self.store = crescando.connect(self.url, tls=self.certificate, timeout_s=TIMEOUT_S)

    def cpu_s(self) -> dict[str, float]:
        """Return the CPU time of each node so far, including its threads and system calls."""
        # Linux's clock_getcpuclockid(3); /proc counts only hundredths of a second.
        return {node: time.clock_gettime(~pid << 3 | 2) for node, pid in self.pids.items()}

    def idle_cores(self, seconds: float) -> dict[str, float]:
        """Wait until the cluster is quiet, and return the fraction of a core that each idle node uses."""
        idle: dict[str, float] = {}

        def is_quiet() -> bool:
            before, began = self.cpu_s(), time.perf_counter()
            time.sleep(seconds)
            took = time.perf_counter() - began
            idle.update({node: (now - before[node]) / took for node, now in self.cpu_s().items()})
            return sum(idle.values()) < QUIET_CORES

        self._group.wait_until(is_quiet, "quiet cluster", TIMEOUT_S)
        return idle

    def memory_bytes(self) -> int:
        """Return the nodes' total proportional set size, which counts a shared page once."""
        total = 0
        for pid in self.pids.values():
            with open(f"/proc/{pid}/smaps_rollup") as lines:
                total += 1024 * next(int(line.split()[1]) for line in lines if line.startswith("Pss:"))
        return total

    def close(self) -> None:
        """Stop every process and remove the files."""
        try:
            if self.store is not None:
                self.store.close()
        finally:
            if self._launcher is not None and self._launcher.poll() is None:
                # The nodes have their own process groups, so the launcher must stop them.
                self._launcher.send_signal(signal.SIGTERM)
                with suppress(subprocess.TimeoutExpired):
                    self._launcher.wait(STOP_S)
            self._group.close()
