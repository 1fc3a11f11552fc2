"""The main process's handle of one worker, which it starts, updates and replaces."""

import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Callable
from contextlib import ExitStack, suppress
from multiprocessing.connection import Connection
from time import monotonic

import msgspec

from crescando.common.logs import get_logger
from crescando_postgres.activity.backends import Census, Counters, summed
from crescando_postgres.activity.monitor import STALL_S
from crescando_postgres.processes.messages import Counts, Report, Start, Update

UPDATE_S = 0.25

SILENCE_S = 4 * UPDATE_S
"""A worker that sends no report for this long receives connections only if no other can."""

RETRY_S_MIN, RETRY_S_MAX = 0.1, 5.0
"""The pause before a replacement. It doubles while workers fail to start."""

STOP_S = 20.0
"""A worker that takes longer to stop is killed."""

_log = get_logger(__name__)
_decode_report = msgspec.msgpack.Decoder(Report).decode


def _kill(process: subprocess.Popen[bytes]) -> int:
    if process.poll() is None:
        _log.warning("killing the server process %d, which has not stopped within %g s", process.pid, STOP_S)
        process.kill()
    return process.wait()


class Child:
    """Keeps the worker with one `number` running, in a thread of its own.

    Attributes
    ----------
    report : Report or None
        The worker's latest report. It is None while the worker cannot accept connections.
    former_totals : dict
        The counters of the workers that have been replaced, so that the sums never decrease.
    failure : str
        How the last worker ended, if it did so before it was ready.
    """

    def __init__(
        self,
        number: int,
        counts_file: int,
        start: Callable[[], Start],
        update: Callable[[Child], Update],
    ) -> None:
        self._number, self._counts_file, self._counts = number, counts_file, Counts(counts_file)
        self._start, self._update = start, update
        self.report: Report | None = None
        self.failure = ""
        self.former_totals: dict[str, Counters] = {}
        self._n_handed = 0
        self._reported_s = 0.0
        self._process: subprocess.Popen[bytes] | None = None
        self._clients: socket.socket | None = None
        self._lock = threading.Lock()
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, name=f"crescando-worker-{number}", daemon=True)

    def begin(self) -> None:
        """Start the worker without waiting for it."""
        self._thread.start()

    @property
    def pid(self) -> int | None:
        """The ID of the worker's process, if it is running."""
        process = self._process
        return process.pid if process is not None and process.returncode is None else None

    @property
    def n_open(self) -> int:
        """The connections that the worker has, including those that it has not read yet."""
        return self._n_handed - self._counts.ended[self._number]

    @property
    def is_responding(self) -> bool:
        """Whether the worker sends reports, and its event loop runs."""
        report, now_s = self.report, monotonic()
        if report is None or self._reported_s < now_s - SILENCE_S:
            return False
        return report.heartbeat_s >= now_s - STALL_S

    def census(self) -> Census:
        """Return the worker's latest figures, with the counters of its predecessors."""
        with self._lock:
            current = Census() if self.report is None else self.report.census
            return Census(current.states, current.n_waiting, summed([self.former_totals, current.totals]))

    def hand_over(self, client: socket.socket, generation: int) -> bool:
        """Pass a copy of a client's socket to the worker, or return False if it cannot take one now.

        The worker must use this `generation` of the credentials.
        """
        with self._lock:
            if self._clients is None or self.report is None or self.report.generation != generation:
                return False
            try:
                socket.send_fds(self._clients, [b"c"], [client.fileno()])
            except OSError:
                return False
            self._n_handed += 1
            return True

    def request_stop(self) -> None:
        """Have the worker close its sessions and exit."""
        self._stopping.set()

    def join(self, end_s: float) -> None:
        """Wait for the worker's exit after `request_stop`, and kill it at the time `end_s`."""
        while self._thread.is_alive():
            if monotonic() > end_s and self._process is not None:
                _kill(self._process)
            self._thread.join(UPDATE_S)

    def _run(self) -> None:
        pause_s = RETRY_S_MIN
        while True:
            try:
                was_ready, ending = self._run_worker()
            except OSError as error:
                was_ready, ending = False, f"a server process cannot be started: {error}"
            self.failure = "" if was_ready else ending
            pause_s = RETRY_S_MIN if was_ready else min(2 * pause_s, RETRY_S_MAX)
            # A service manager signals all processes at once, so the worker may stop before this process.
            if self._stopping.wait(pause_s):
                return
            _log.error("%s; starting another", ending)

    def _run_worker(self) -> tuple[bool, str]:
        """Run one worker to its end. Return whether it became ready, and how it ended."""
        with ExitStack() as stack:
            control, their_control = map(stack.enter_context, socket.socketpair())
            clients, their_clients = map(stack.enter_context, socket.socketpair())
            descriptors = their_control.fileno(), their_clients.fileno(), self._counts_file
            module = "crescando_postgres.processes.worker"
            # In a group of its own, it receives no signal from the terminal.
            process = self._process = subprocess.Popen(
                [sys.executable, "-P", "-m", module, *map(str, (self._number, *descriptors))],
                stdin=subprocess.DEVNULL,
                pass_fds=descriptors,
                process_group=0,
            )
            their_control.close()
            their_clients.close()
            clients.setblocking(False)
            self._clients = clients
            with Connection(control.detach()) as channel, suppress(EOFError, OSError):
                self._exchange(channel)
            was_ready = self._retire()
        try:
            status = process.wait(STOP_S)
        except subprocess.TimeoutExpired:
            status = _kill(process)
        self._counts.admitted[self._number] = self._counts.ended[self._number] = self._n_handed = 0
        how = f"was ended by {signal.strsignal(-status)!r}" if status < 0 else f"exited with status {status}"
        return was_ready, f"the server process {process.pid} {how}"

    def _exchange(self, channel: Connection) -> None:
        channel.send_bytes(msgspec.msgpack.encode(self._start()))
        while not self._stopping.is_set():
            channel.send_bytes(msgspec.msgpack.encode(self._update(self)))
            while not channel.poll(UPDATE_S):
                if self._stopping.is_set():
                    return
            self._reported_s = monotonic()
            self.report = _decode_report(channel.recv_bytes())
            if channel.poll(UPDATE_S):  # A worker sends nothing unasked, so it has closed the channel.
                return

    def _retire(self) -> bool:
        with self._lock:
            report, self.report, self._clients = self.report, None, None
            if report is not None:
                self.former_totals = summed([self.former_totals, report.census.totals])
        return report is not None
