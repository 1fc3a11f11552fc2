"""The main process of a server that has several: it accepts connections, and passes them to its workers."""

import secrets
import selectors
import socket
import tempfile
import threading
from collections import Counter
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import ExitStack
from itertools import count
from time import monotonic, sleep, time
from typing import TYPE_CHECKING, Any

from crescando.common.logs import get_logger
from crescando.compute.warming import warm_kernels
from crescando.errors import ClosedError, SpecError
from crescando_postgres import auth
from crescando_postgres.activity.backends import Census, summed
from crescando_postgres.activity.monitor import Monitor
from crescando_postgres.endpoint import Endpoint
from crescando_postgres.follow.progress.relay import reports
from crescando_postgres.limits import Limits
from crescando_postgres.processes.child import STOP_S, Child
from crescando_postgres.processes.messages import Counts, Credentials, Report, Start, StoreAddress, Update

if TYPE_CHECKING:
    import crescando

_POLL_S = 0.05
_PROPOSAL_S = 10.0
"""A reload fails if a worker does not examine the new credentials within this time."""

_log = get_logger(__name__)


class Supervisor:
    """Serves `store` from `n_workers` processes, which reach it at `address`. See `Server`."""

    def __init__(
        self,
        store: crescando.Store[Any],
        address: StoreAddress,
        endpoint: Endpoint,
        n_workers: int,
        *,
        password: str,
        read_only_password: str | None,
        limits: Limits,
    ) -> None:
        self.store, self.endpoint = store, endpoint
        warm_kernels()
        self._address, self._n_workers, self._limits = address, n_workers, limits
        self._credentials = Credentials.of(password, read_only_password, endpoint.tls, 0)
        self._proposed: Credentials | None = None
        self._generations = count(1)
        self._min_duration_ms: int | None = None
        self._login_secret, self._identity, self._started_s = (
            secrets.token_bytes(),
            secrets.token_bytes(),
            time(),
        )
        self._children: list[Child] = []
        self._monitor = Monitor(store, self._census, limits.max_connections)
        self._monitor.endpoints.worker_pids = lambda: [pid for each in self._children if (pid := each.pid)]
        self._reloading = threading.Lock()

    def log_slow_statements(self, min_duration_ms: int | None) -> None:
        """See `Server.log_slow_statements`. Call it before `run`."""
        self._min_duration_ms = min_duration_ms

    def serve_metrics(self, port: int, *, host: str) -> str:
        """See `Server.serve_metrics`. The figures cover all workers."""
        return self._monitor.endpoints.start(host, port)

    def serve_dashboard(self, port: int, *, host: str) -> str:
        """See `Server.serve_dashboard`."""
        return self._monitor.dashboard.start(host, port)

    def reload(self, *, password: str | None, read_only_password: str | None) -> None:
        """See `Server.reload`. It returns once every worker uses the new credentials."""
        with self._reloading:
            owner, reader = self._credentials.passwords()
            password = owner if password is None else password
            read_only_password = reader if read_only_password is None else read_only_password
            tls = self.endpoint.read_tls()
            auth.Logins(password, read_only_password)
            new = self._proposed = Credentials.of(password, read_only_password, tls, next(self._generations))
            try:
                self._await_consent(new.generation)
                self._credentials = new
            finally:
                self._proposed = None
            while any(report.generation != new.generation for _, report in self._reports()):
                sleep(_POLL_S)

    def _await_consent(self, generation: int) -> None:
        """Wait until all workers can use the proposed credentials, or raise `SpecError`."""
        end_s = monotonic() + _PROPOSAL_S
        while True:
            latest = self._reports()
            for pid, report in latest:
                if report.examined == generation and report.objection:
                    raise SpecError(f"the server process {pid} cannot load the new ones: {report.objection}")
            if not (silent := [pid for pid, report in latest if report.examined != generation]):
                return
            if monotonic() > end_s:
                raise SpecError(f"the server process {silent[0]} is not responding; end it and reload again")
            sleep(_POLL_S)

    def _reports(self) -> list[tuple[int | None, Report]]:
        """Return the process ID and the latest report of each worker that is ready."""
        return [(each.pid, report) for each in self._children if (report := each.report)]

    def run(self, stop: Future[None], on_ready: Callable[[], object]) -> None:
        """Serve until `stop` is done or the store has stopped."""

        def is_running() -> bool:
            return not stop.done() and not self.store.stop_reason

        with ExitStack() as stack:
            stack.callback(self._monitor.stop)
            counts = stack.enter_context(tempfile.TemporaryFile())
            counts.truncate(self._n_workers * Counts.BYTES_PER_WORKER)
            stack.callback(self._stop_workers)
            self._children = [
                Child(n, counts.fileno(), self._start, self._update) for n in range(self._n_workers)
            ]
            for child in self._children:
                child.begin()
            while is_running() and any(each.report is None for each in self._children):
                if failure := next((each.failure for each in self._children if each.failure), ""):
                    raise ClosedError(f"{failure} before it was ready; see the messages above")
                sleep(_POLL_S)
            if is_running():
                self._monitor.watch()
                self._check_workers()
                on_ready()
                self._accept_while(is_running)
        if reason := self.store.stop_reason:
            raise ClosedError(reason)

    def _accept_while(self, is_running: Callable[[], bool]) -> None:
        with selectors.DefaultSelector() as selector:
            for listener in self.endpoint.bind():
                listener.setblocking(False)
                selector.register(listener, selectors.EVENT_READ, listener)
            while is_running():
                self._check_workers()
                for key, _ in selector.select(2 * _POLL_S):
                    self._accept(key.data, is_running)

    def _accept(self, listener: socket.socket, is_running: Callable[[], bool]) -> None:
        try:
            client, _ = listener.accept()
        except BlockingIOError, ConnectionError:
            return
        except OSError as error:
            _log.error("cannot accept a connection: %s", error.strerror)
            sleep(1)
            return
        with client:
            # If no worker is ready, this client and those behind it wait for a replacement.
            while is_running():
                children, generation = sorted(self._children, key=_preference), self._credentials.generation
                if any(each.hand_over(client, generation) for each in children):
                    return
                sleep(_POLL_S)

    def _check_workers(self) -> None:
        """The server counts as responsive while any worker is."""
        heartbeats = [report.heartbeat_s for _, report in self._reports()]
        self._monitor.heartbeat_s = max([self._monitor.heartbeat_s, *heartbeats])

    def _stop_workers(self) -> None:
        self.endpoint.close()
        for child in self._children:
            child.request_stop()
        end_s = monotonic() + STOP_S
        for child in self._children:
            child.join(end_s)

    def _start(self) -> Start:
        return Start(
            store=self._address,
            requires_tls=self.endpoint.requires_tls,
            limits=self._limits,
            min_duration_ms=self._min_duration_ms,
            credentials=self._credentials,
            login_secret=self._login_secret,
            identity=self._identity,
            started_s=self._started_s,
        )

    def _update(self, child: Child) -> Update:
        others = [each.census().totals for each in self._children if each is not child]
        totals = summed([child.former_totals, *others])
        return Update(self._credentials, self._proposed, reports(self.store), totals)

    def _census(self) -> Census:
        parts = [each.census() for each in self._children]
        states = sum((Counter(each.states) for each in parts), Counter[str]())
        return Census(dict(states), sum(each.n_waiting for each in parts), summed(x.totals for x in parts))


def _preference(child: Child) -> tuple[bool, int]:
    """Order the workers by their connections, but put one that does not respond last."""
    return not child.is_responding, child.n_open
