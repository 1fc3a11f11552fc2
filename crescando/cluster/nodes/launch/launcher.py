"""The launcher behind ``crescando up``: run and restart the nodes of a cluster file on this host.

With ``cluster.host``, the cluster exists before and after the launcher. It then restarts nodes during startup
too, stops them in order, and lets them log to its own standard error.

Invariants:

- The launcher holds the lock on the cluster's run directory (`run_directory`) for as long as it runs.
- Each child leads its own process group, which is killed with it, and exits by itself if the launcher dies.
- Stopping leaves no process, port or run directory behind.
- Once the cluster is ready, a failure to write to the disk or the terminal does not stop it.
"""

import errno
import os
import selectors
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import dataclass, replace
from math import inf
from pathlib import Path
from typing import Any

import msgspec

from crescando.cluster.nodes.clusterfile import ClusterFile, NodeEntry, read_cluster_file
from crescando.cluster.nodes.credentials import certificate_for
from crescando.cluster.nodes.launch.logs import last_lines, truncate_logs
from crescando.cluster.nodes.launch.run_directory import (
    POLL_S,
    RUN_ROOT,
    RunRecord,
    lock_folder,
    remove,
    take_requests,
    write_record,
)
from crescando.cluster.nodes.server.lifecycle import (
    EXIT_DATA_LOST,
    EXIT_OK,
    EXIT_REFUSED,
    READY_S,
    RUNNING_POLL_S,
    STOP_TIMEOUT_S,
)
from crescando.cluster.nodes.server.systemd import notify
from crescando.common.children import python_command
from crescando.composition.components import Components
from crescando.compute.warming import compiling
from crescando.errors import CrescandoError, DeadlineError, SpecError
from crescando.process import LEFT
from crescando.transport.credentials import FileCredentials

RESTART_S = 1.0
"""Delay before a restart; it doubles whenever a node fails within `STABLE_S`, before it was ready."""

RESTART_S_MAX = 60.0
STABLE_S = 30.0

LOG_CHECK_S = 10.0

DRAIN_S = 60.0
"""How long a node of a host may take to stop, unless it may be handing over rows that are only in memory."""

_LOG_LINES = 12

Reporter = Callable[[str], object]


@dataclass
class _Child:
    """A started node."""

    entry: NodeEntry
    process: subprocess.Popen[bytes]
    started_s: float
    is_ready: bool = False
    fault: str = ""  # The failure that the node reported, if any.
    waiting: str = ""  # Why it is not ready.
    unread: bytes = b""  # Output after the last complete line.


@dataclass
class _Restart:
    """When to restart a node, and the delay to use after its next failure."""

    at_s: float
    delay_s: float = RESTART_S
    is_first: bool = False
    """Whether the node was added to the file, and has not run yet."""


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
    founds, replaces : bool
        The options ``--found``, which a whole cluster implies, and ``--replace``. Like ``--without``, they
        apply only to the first start of each node.

    Attributes
    ----------
    exit_status : int
        `EXIT_REFUSED` if the cluster has no place for any node, and `EXIT_DATA_LOST` if stopping lost rows.
    """

    def __init__(
        self,
        file: ClusterFile,
        report: Reporter = print,
        *,
        folder: Path = RUN_ROOT,
        module: str = "crescando.cluster.nodes",
        founds: bool = False,
        replaces: bool = False,
    ) -> None:
        self.file = file
        self.exit_status = EXIT_OK
        self._founds, self._replaces = founds or not file.host, replaces
        self._dismissed: set[str] = set()  # The nodes that the cluster has removed or refused.
        self.folder = folder / file.name
        self._module = module
        self._reporter = report
        self._children: dict[str, _Child] = {}
        self._restarts: dict[str, _Restart] = {}
        self._compiler: subprocess.Popen[bytes] | None = None
        self._selector = selectors.DefaultSelector()
        self._is_ready = False
        self._n_signals = 0
        self._next_log_check_s = 0.0

    @contextmanager
    def running(self) -> Iterator[None]:
        """Lock the run directory and start the nodes; on exit, stop them and remove the directory.

        Raises `SpecError` if the cluster is already running or a port is in use, and `CrescandoError` if a
        node cannot be spawned.
        """
        with lock_folder(self.folder, self.file.name):
            handlers = {number: signal.signal(number, self._on_signal) for number in _stop_signals()}
            try:
                self._start()
                yield
            finally:
                if self.file.host:
                    self._drain()
                self._shut_down()
                for number, handler in handlers.items():
                    signal.signal(number, handler)

    def _on_signal(self, *_: object) -> None:
        self._n_signals += 1

    @property
    def _is_over(self) -> bool:
        return self._n_signals > 0 or self.exit_status != EXIT_OK

    # Startup.

    def _start(self) -> None:
        if not self.file.launched:
            raise SpecError(f"--without names every node of {self.file.host}; run it on another host")
        try:
            # Written first, so that `crescando down` can find a launcher that is still starting.
            self._write_record()
            _check_ports(self.file)
            certificates = {entry.node: certificate_for(self.file, entry) for entry in self.file.launched}
            for path in certificates.values():
                FileCredentials(path)  # Restarting a node would not make its certificate usable.
            self._compile_kernels()
            for entry in self.file.launched:
                self._spawn(entry, certificates[entry.node], is_first=True)
            self._write_record()
        except OSError as error:
            raise CrescandoError(f"the cluster {self.file.name!r} cannot be started: {error}") from error

    def _compile_kernels(self) -> None:
        """Compile the scan kernels in the background, if necessary."""
        command = compiling() if Components.of(self.file.spec).uses_kernels else None
        if command is not None:
            self._report("compiling the kernels in the background; scans are slower until this finishes")
            self._compiler = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                start_new_session=True,
            )

    def _spawn(self, entry: NodeEntry, certificate: Path, *, is_first: bool = False) -> None:
        command = python_command(self._module, str(self.file.path.resolve()), entry.node)
        command += ["--certificate", str(certificate.resolve())]
        if is_first and self._founds and entry.is_founding:
            command.append("--found")
        if is_first and self._replaces:
            command.append("--replace")
        if is_first and self.file.accepts_loss:
            command.append("--accept-loss")
        if is_first and self.file.given_up:
            command += ["--without", *self.file.given_up]
        with nullcontext() if self.file.host else (self.folder / f"{entry.node}.log").open("ab") as log:
            process = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, start_new_session=True
            )
        assert process.stdout is not None
        os.set_blocking(process.stdout.fileno(), False)
        self._selector.register(process.stdout, selectors.EVENT_READ, entry.node)
        self._children[entry.node] = _Child(entry, process, time.monotonic())

    def wait_ready(self, timeout_s: float = READY_S) -> bool:
        """Wait until every accepted node is ready; return False after a stop signal, or if there is none.

        Raises `CrescandoError` if a node fails and is not restarted, and `DeadlineError` on timeout.
        """
        deadline_s = time.monotonic() + timeout_s
        while not self._is_over:
            ready = {node for node, child in self._children.items() if child.is_ready}
            missing = [x.node for x in self.file.launched if x.node not in ready | self._dismissed]
            if not missing:
                self._is_ready = True
                self._write_record()
                return True
            if time.monotonic() > deadline_s:
                reasons = dict.fromkeys(child.waiting for child in self._children.values() if child.waiting)
                problem = f"not ready after {timeout_s:.0f} s: {', '.join(missing)}"
                raise DeadlineError("; ".join((problem, *reasons)))
            self._supervise()
        return False

    # Monitoring.

    def watch(self, until: Callable[[], bool] = lambda: False) -> None:
        """Start added nodes and restart those that exit, until a stop signal or until `until` is true."""
        while not self._is_over and not until():
            self._supervise(POLL_S if self._restarts else RUNNING_POLL_S)

    def _supervise(self, wait_s: float = POLL_S) -> None:
        self._read_output(wait_s)
        self._schedule_additions()
        if self._reap() | self._restart_due():
            try:
                self._write_record()
            except SpecError as error:
                self._report(f"could not update the run state file: {error}")
        if all(entry.node in self._dismissed for entry in self.file.launched):
            self.exit_status = EXIT_REFUSED
        if time.monotonic() > self._next_log_check_s:
            self._next_log_check_s = time.monotonic() + LOG_CHECK_S
            truncate_logs(self.folder)

    def _schedule_additions(self) -> None:
        """Have `_restart_due` start the nodes that ``add-node`` has requested."""
        if not (requested := take_requests(self.folder)):
            return
        try:
            changed = read_cluster_file(self.file.path)
        except SpecError as error:
            self._report(f"the changed cluster file is ignored: {error}")
            return
        known = {each.node for each in self.file.entries}
        added = [x for x in changed.entries if x.node in requested - known]
        self.file = replace(self.file, entries=(*self.file.entries, *added))
        for entry in added:
            self._restarts[entry.node] = _Restart(0.0, is_first=True)

    def _report(self, line: str) -> None:
        # The output may be a closed pipe or a file on a full disk.
        with suppress(OSError):
            self._reporter(line)

    def _read_output(self, limit_s: float) -> None:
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
                self._on_line(child, line)

    def _on_line(self, child: _Child, line: bytes) -> None:
        try:
            status = msgspec.json.decode(line, type=dict[str, str])
        except msgspec.MsgspecError:
            # Stray output, such as a library's, is no reason to stop the cluster.
            self._report(f"{child.entry.node} output: {line.decode(errors='replace')}")
            return
        if "ready" in status:
            child.is_ready = True
            self._report(f"{status['ready']} takes part, at {child.entry.address}")
        waiting = status.get("waiting", "")
        # The nodes of a host log their reasons to the same output.
        if waiting not in ("", child.waiting) and not self.file.host:
            self._report(f"{child.entry.node} is not ready: {waiting}")
        child.fault, child.waiting = status.get("failed", ""), waiting
        reasons = (f"{node}: {x.waiting}" for node, x in self._children.items() if x.waiting)
        notify("STATUS=" + next(reasons, "").replace("\n", " "))

    def _reap(self) -> bool:
        """Clean up exited nodes and schedule their restarts; return whether there were any."""
        ended = [child for child in self._children.values() if child.process.poll() is not None]
        for child in ended:
            node = child.entry.node
            self._read_output(0.0)
            self._clean_up(child)
            del self._children[node]
            if child.process.returncode == EXIT_REFUSED or child.fault.startswith(LEFT):
                self._dismissed.add(node)
            elif not self._is_ready and not (self.file.host and self.file.restart):
                raise CrescandoError(f"{node} failed to start: {self._exit_reason(child)}")
            self._report(f"{node} exited: {self._exit_reason(child)}")
            if self.file.restart and node not in self._dismissed:
                restart = self._restarts.setdefault(node, _Restart(0.0))
                now_s = time.monotonic()
                if (
                    child.is_ready
                    or now_s - child.started_s > STABLE_S
                    or child.process.returncode == EXIT_OK
                ):
                    restart.delay_s = RESTART_S
                restart.at_s, restart.delay_s = (
                    now_s + restart.delay_s,
                    min(2 * restart.delay_s, RESTART_S_MAX),
                )
        return bool(ended)

    def _restart_due(self) -> bool:
        """Restart the nodes whose delay has passed; return whether any started."""
        n_before = len(self._children)
        for node, restart in self._restarts.items():
            if node not in self._children and time.monotonic() >= restart.at_s:
                entry = self.file.entry(node)
                if restart.is_first and entry.bind_error(self.file.listen):
                    self._report(f"{node} is not started, since something already listens at {entry.address}")
                    restart.at_s = inf
                    continue
                try:
                    self._spawn(entry, certificate_for(self.file, entry))
                except (CrescandoError, OSError) as error:
                    self._report(f"{node} cannot be restarted yet: {error}")
                    restart.at_s = time.monotonic() + RESTART_S_MAX
                else:
                    self._report(f"{node} {'started' if restart.is_first else 'restarted'}")
                    restart.at_s, restart.is_first = inf, False
        return len(self._children) > n_before

    def _exit_reason(self, child: _Child) -> str:
        status = child.process.poll()
        if child.fault:
            return child.fault
        if status == EXIT_OK:
            return "stopped on request"
        if status is not None and status < 0:
            return f"killed by signal {-status}"
        lines = last_lines(self.folder / f"{child.entry.node}.log", _LOG_LINES)
        return "\n  ".join((f"exit status {status}", *lines))

    def _write_record(self) -> None:
        record = RunRecord(
            name=self.file.name,
            file=str(self.file.path.resolve()),
            folder=str(Path.cwd()),
            pid=os.getpid(),
            nodes={node: child.process.pid for node, child in self._children.items()},
            is_ready=self._is_ready,
            host=self.file.host,
        )
        write_record(self.folder, record)

    # Shutdown.

    def _drain(self) -> None:
        """Stop one role after another, since a storage node needs supervisors and routers to leave."""
        notify("STOPPING=1")
        for role in ("storage", "super", "router"):
            children = [child for child in self._children.values() if child.entry.role == role]
            may_hand_over = role == "storage" and any(
                self.file.may_be_in_memory(x.entry.node) for x in children
            )
            self._terminate(children, inf if may_hand_over else DRAIN_S, lambda: self._n_signals > 1)
            # A second signal makes a node stop at once.
            self._terminate(children, STOP_TIMEOUT_S, lambda: False)
            for child in children:
                if child.fault:
                    self._report(f"{child.entry.node} exited: {child.fault}")
                if child.process.returncode == EXIT_DATA_LOST:
                    self.exit_status = EXIT_DATA_LOST

    def _terminate(self, children: list[_Child], timeout_s: float, is_cancelled: Callable[[], bool]) -> None:
        deadline_s = time.monotonic() + timeout_s
        for child in children:
            child.process.terminate()
        while any(child.process.poll() is None for child in children):
            self._read_output(POLL_S)
            if is_cancelled() or time.monotonic() > deadline_s:
                break
        self._read_output(0.0)

    def _shut_down(self) -> None:
        # Supervisors go first, so that they do not report the others as failed.
        for child in sorted(self._children.values(), key=lambda child: child.entry.role != "super"):
            # Closing stdin signals a cluster-wide stop; SIGTERM alone would make the node hand over its rows.
            assert child.process.stdin is not None
            child.process.stdin.close()
            with suppress(ProcessLookupError):
                child.process.terminate()
        deadline_s = time.monotonic() + STOP_TIMEOUT_S
        for child in self._children.values():
            with suppress(subprocess.TimeoutExpired):
                child.process.wait(max(0.0, deadline_s - time.monotonic()))
            self._clean_up(child)
        if self._compiler is not None:
            _kill_group(self._compiler)
        self._children.clear()
        self._selector.close()
        remove(self.folder)

    def _clean_up(self, child: _Child) -> None:
        """Kill what remains of a child's process group and close its pipes."""
        _kill_group(child.process)
        for stream in (child.process.stdin, child.process.stdout):
            if stream is not None:
                with suppress(KeyError, ValueError):
                    self._selector.unregister(stream)
                with suppress(BrokenPipeError):
                    stream.close()


def launcher_command(
    file: ClusterFile, timeout_s: float | None, *, founds: bool, replaces: bool
) -> list[str]:
    """Return the command that runs a launcher in the foreground."""
    options = [f"--file={file.path}", *(f"--without={node}" for node in file.given_up)]
    if timeout_s is not None:
        options.append(f"--timeout={timeout_s}")
    if file.accepts_loss:
        options.append("--accept-loss")
    if founds:
        options.append("--found")
    if replaces:
        options.append("--replace")
    return python_command("crescando", "up", *options)


def _stop_signals() -> tuple[int, ...]:
    """Return the signals that stop the cluster; SIGHUP is omitted under nohup."""
    is_nohup = signal.getsignal(signal.SIGHUP) == signal.SIG_IGN
    return (signal.SIGTERM, signal.SIGINT) if is_nohup else (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)


def _kill_group(process: subprocess.Popen[bytes]) -> None:
    """Kill a child's process group, whose ID is the child's PID."""
    with suppress(ProcessLookupError, PermissionError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


def _check_ports(file: ClusterFile) -> None:
    """Raise `SpecError` if a node's port is in use."""
    if not Components.of(file.spec).uses_tcp:
        return
    for entry in file.launched:
        if error := entry.bind_error(file.listen):
            raise SpecError(
                f"{entry.node} cannot listen at {entry.address}: {error.strerror}; {bind_hint(file, error)}"
            ) from error


def bind_hint(file: ClusterFile, error: OSError) -> str:
    """Return the fix for an address at which a node cannot listen."""
    if error.errno == errno.EADDRINUSE:
        return f"stop the process using that port, or choose another address in {file.path}"
    if file.host:
        return f'use this folder on {file.host}, or set cluster.listen = "*" if that address is translated'
    if len(file.hosts) > 1:
        return "on several hosts, run 'crescando up' in each host's folder, or use --node"
    return f"choose another address in {file.path}"
