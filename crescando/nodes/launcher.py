"""The launcher behind ``crescando up``: run and restart every node of a cluster file on this host.

Invariants:

- The launcher holds the lock on the cluster's run directory (`run_directory`) for as long as it runs.
- Each child leads its own process group, which is killed with it, and exits by itself if the launcher dies.
- Stopping leaves no process, port or run directory behind.
- Once the cluster is ready, a failure to write to the disk or the terminal does not stop it.
"""

from __future__ import annotations

import os
import selectors
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import msgspec

from crescando.composition.components import Components
from crescando.errors import CrescandoError, DeadlineError, SpecError
from crescando.nodes.clusterfile import ClusterFile, Seat
from crescando.nodes.files import certificate_for
from crescando.nodes.lifecycle import END_S, ENDED, READY_S
from crescando.nodes.logs import cut_logs, last_lines
from crescando.nodes.run_directory import FOLDER, LOOK_S, Running, remove, take, write_record
from crescando.roles.membership import LEFT
from crescando.runtime.children import python_command
from crescando.warming import compiling

RESTART_S = 1.0
"""Delay before a restart; it doubles whenever a node fails within `STABLE_S` of starting."""

RESTART_S_MAX = 60.0
LIVES_LONG_S = 30.0

LOGS_S = 10.0

_LOG_LINES = 12

Tell = Callable[[str], object]


@dataclass
class _Child:
    """A started node."""

    seat: Seat
    incarnation: int
    process: subprocess.Popen[bytes]
    started_s: float
    is_ready: bool = False
    fault: str = ""
    unread: bytes = b""


@dataclass
class _Again:
    """When to restart a node, and the delay to use after its next failure."""

    at_s: float
    pause_s: float = RESTART_S


class Launcher:
    """Starts, monitors and stops the nodes of one cluster.

    Parameters
    ----------
    report : callable
        Receives progress messages, one line at a time.
    folder : Path
        The parent of the run directory.
    module : str
        The module that runs a node with ``python -m``; a wrapper can instrument the node or prepare its host.
    """

    def __init__(
        self,
        file: ClusterFile,
        tell: Tell = print,
        *,
        folder: Path = FOLDER,
        module: str = "crescando.nodes",
    ) -> None:
        self.file = file
        self.folder = folder / file.name
        self._module = module
        self._tell = tell
        self._children: dict[str, _Child] = {}
        self._again: dict[str, _Again] = {}
        self._incarnations: dict[str, int] = {}
        self._compiler: subprocess.Popen[bytes] | None = None
        self._selector = selectors.DefaultSelector()
        self._is_ready = False
        self._is_told = False
        self._logs_s = 0.0

    @contextmanager
    def running(self) -> Iterator[None]:
        """Lock the run directory and start the nodes; on exit, stop them and remove the directory.

        Raises `SpecError` if the cluster is already running or a port is in use, and `CrescandoError` if a
        node cannot be spawned.
        """
        with take(self.folder, self.file.name):
            before = {number: signal.signal(number, self._stop) for number in _ending()}
            try:
                self._start()
                yield
            finally:
                # A second Ctrl-C must not interrupt the cleanup.
                for number in before:
                    signal.signal(number, signal.SIG_IGN)
                self._end()
                for number, handler in before.items():
                    signal.signal(number, handler)

    def _stop(self, *_: object) -> None:
        self._is_told = True

    # Startup.

    def _start(self) -> None:
        try:
            # Written first, so that `crescando down` can find a launcher that is still starting.
            self._write_record()
            _check_ports(self.file)
            certificates = {seat.node: certificate_for(self.file, seat) for seat in self.file.remaining}
            self._warm()
            for seat in self.file.remaining:
                self._spawn(seat, certificates[seat.node], 1 if seat.is_founding else 2)
            self._write_record()
        except OSError as error:
            raise CrescandoError(f"the cluster {self.file.name!r} cannot be started: {error}") from error

    def _warm(self) -> None:
        """Compile the scan kernels in the background, if necessary."""
        command = compiling() if Components.of(self.file.spec).uses_kernels else None
        if command is not None:
            self._say("compiling the kernels in the background; scans are slower until this finishes")
            self._compiler = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                start_new_session=True,
            )

    def _spawn(self, seat: Seat, certificate: Path, incarnation: int) -> None:
        command = python_command(self._module, str(self.file.path.resolve()), seat.node)
        command += ["--incarnation", str(incarnation), "--certificate", str(certificate.resolve())]
        if self.file.without:
            command += ["--without", *self.file.without]
        with (self.folder / f"{seat.node}.log").open("ab") as log:
            process = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, start_new_session=True
            )
        assert process.stdout is not None
        os.set_blocking(process.stdout.fileno(), False)
        self._selector.register(process.stdout, selectors.EVENT_READ, seat.node)
        self._children[seat.node] = _Child(seat, incarnation, process, time.monotonic())
        self._incarnations[seat.node] = incarnation

    def wait_ready(self, timeout_s: float = READY_S) -> bool:
        """Wait until every node is ready; return False if a stop signal arrives first.

        Raises `CrescandoError` if a node fails, and `DeadlineError` on timeout.
        """
        deadline_s = time.monotonic() + timeout_s
        while not self._is_told:
            self._look(LOOK_S)
            for child in self._children.values():
                if child.fault or child.process.poll() is not None:
                    raise CrescandoError(f"{child.seat.node} failed to start: {self._last_words(child)}")
            missing = [child.seat.node for child in self._children.values() if not child.is_ready]
            if not missing:
                self._is_ready = True
                self._write_record()
                return True
            if time.monotonic() > deadline_s:
                raise DeadlineError(f"not ready after {timeout_s:.0f} s: {', '.join(missing)}")
        return False

    # Monitoring.

    def watch(self, until: Callable[[], bool] = lambda: False) -> None:
        """Restart nodes that exit, until a stop signal arrives or `until` returns True."""
        while not self._is_told and not until():
            self._look(LOOK_S)
            if self._reap() | self._start_again():
                try:
                    self._write_record()
                except SpecError as error:
                    self._say(f"could not update the run state file: {error}")
            if time.monotonic() > self._logs_s:
                self._logs_s = time.monotonic() + LOGS_S
                cut_logs(self.folder)

    def _say(self, line: str) -> None:
        # The output may be a closed pipe or a file on a full disk.
        with suppress(OSError):
            self._tell(line)

    def _look(self, limit_s: float) -> None:
        """Read the status lines that the nodes have printed."""
        for key, _ in self._selector.select(limit_s):
            stream: Any = key.fileobj
            child = self._children[key.data]
            data = stream.read()
            if data is None:
                # Spurious wake-up.
                continue
            if not data:
                self._selector.unregister(stream)
                continue
            *lines, child.unread = (child.unread + data).split(b"\n")
            for line in lines:
                self._take(child, line)

    def _take(self, child: _Child, line: bytes) -> None:
        try:
            said = msgspec.json.decode(line, type=dict[str, str])
        except msgspec.MsgspecError:
            # Stray output, such as a library's, is no reason to stop the cluster.
            self._say(f"{child.seat.node} output: {line.decode(errors='replace')}")
            return
        if "ready" in said:
            child.is_ready = True
            self._say(f"{said['ready']} takes part, at {child.seat.address}")
        child.fault = said.get("failed", "")

    def _reap(self) -> bool:
        """Clean up exited nodes and schedule their restarts; return whether there were any."""
        ended = [child for child in self._children.values() if child.process.poll() is not None]
        for child in ended:
            node = child.seat.node
            self._look(0.0)
            self._forget(child)
            del self._children[node]
            self._say(f"{node} exited: {self._last_words(child)}")
            # A node that an administrator removed is not restarted.
            if self.file.restart and not child.fault.startswith(LEFT):
                again = self._again.setdefault(node, _Again(0.0))
                now_s = time.monotonic()
                if now_s - child.started_s > LIVES_LONG_S or child.process.returncode == ENDED:
                    again.pause_s = RESTART_S
                again.at_s, again.pause_s = now_s + again.pause_s, min(2 * again.pause_s, RESTART_S_MAX)
        return bool(ended)

    def _start_again(self) -> bool:
        """Restart the nodes whose delay has passed; return whether any started."""
        n_before = len(self._children)
        for node, again in self._again.items():
            if node not in self._children and time.monotonic() >= again.at_s:
                seat = self.file.seat(node)
                try:
                    self._spawn(seat, certificate_for(self.file, seat), self._incarnations[node] + 1)
                except (CrescandoError, OSError) as error:
                    self._say(f"{node} cannot be restarted yet: {error}")
                    again.at_s = time.monotonic() + RESTART_S_MAX
                else:
                    self._say(f"{node} restarted")
        return len(self._children) > n_before

    def _last_words(self, child: _Child) -> str:
        status = child.process.poll()
        if child.fault:
            return child.fault
        if status == ENDED:
            return "stopped on request"
        if status is not None and status < 0:
            return f"killed by signal {-status}"
        lines = last_lines(self.folder / f"{child.seat.node}.log", _LOG_LINES)
        return "\n  ".join((f"exit status {status}", *lines))

    def _write_record(self) -> None:
        record = Running(
            name=self.file.name,
            file=str(self.file.path.resolve()),
            folder=str(Path.cwd()),
            pid=os.getpid(),
            nodes={node: child.process.pid for node, child in self._children.items()},
            is_ready=self._is_ready,
        )
        write_record(self.folder, record)

    # Shutdown.

    def _end(self) -> None:
        # Supervisors go first, so that they do not report the others as failed.
        for child in sorted(self._children.values(), key=lambda child: child.seat.role != "super"):
            # Closing stdin signals a cluster-wide stop; SIGTERM alone would make the node hand over its rows.
            assert child.process.stdin is not None
            child.process.stdin.close()
            with suppress(ProcessLookupError):
                child.process.terminate()
        deadline_s = time.monotonic() + END_S
        for child in self._children.values():
            with suppress(subprocess.TimeoutExpired):
                child.process.wait(max(0.0, deadline_s - time.monotonic()))
            self._forget(child)
        if self._compiler is not None:
            _end_group(self._compiler)
        self._children.clear()
        self._selector.close()
        remove(self.folder)

    def _forget(self, child: _Child) -> None:
        """Kill what remains of a child's process group and close its pipes."""
        _end_group(child.process)
        for stream in (child.process.stdin, child.process.stdout):
            if stream is not None:
                with suppress(KeyError, ValueError):
                    self._selector.unregister(stream)
                with suppress(BrokenPipeError):
                    stream.close()


def launcher_command(file: ClusterFile, timeout_s: float) -> list[str]:
    """Return the command that runs a cluster's launcher in the foreground."""
    without = [f"--without={node}" for node in file.without]
    return python_command("crescando", "up", "-f", str(file.path), "--timeout", str(timeout_s), *without)


def _ending() -> tuple[int, ...]:
    """Return the signals that stop the cluster; SIGHUP is omitted under nohup."""
    outlives = signal.getsignal(signal.SIGHUP) == signal.SIG_IGN
    return (signal.SIGTERM, signal.SIGINT) if outlives else (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)


def _end_group(process: subprocess.Popen[bytes]) -> None:
    """Kill a child's process group, whose ID is the child's PID."""
    with suppress(ProcessLookupError, PermissionError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


def _check_ports(file: ClusterFile) -> None:
    """Raise `SpecError` if a node's port is in use."""
    if not Components.of(file.spec).uses_tcp:
        return
    for seat in file.remaining:
        family = socket.AF_INET6 if ":" in seat.host else socket.AF_INET
        with socket.socket(family, socket.SOCK_STREAM) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind((file.listen or seat.host, seat.port))
            except OSError as error:
                raise SpecError(
                    f"{seat.node} cannot listen at {seat.address}: {error.strerror}; stop the process using "
                    f"that port, or choose another address in {file.path}"
                ) from error
