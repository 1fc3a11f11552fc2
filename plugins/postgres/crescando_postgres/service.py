"""The command as a service: its event loop, signals, access for backups, reloading and systemd."""

import asyncio
import gc
import logging
import signal
from collections.abc import Callable, Iterator
from concurrent.futures import Future, InvalidStateError
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any

import crescando
from crescando.cluster.nodes.server.systemd import notify
from crescando.common.logs import get_logger
from crescando.composition.runtime.huge_pages import code_in_huge_pages
from crescando.composition.runtime.interpreter import share_heap
from crescando.errors import ClosedError, CrescandoError, DiskError, OperationError, StatementError
from crescando_postgres.server import Server, new_event_loop

if TYPE_CHECKING:
    from crescando_postgres.passwords import Password
    from crescando_postgres.processes.supervisor import Supervisor

PROGRAM = "crescando-postgres"

_SIGNALS = signal.SIGINT, signal.SIGTERM

_CLOSE_S = 10.0

_COLLECTOR_THRESHOLDS = 10_000, 10, 2
"""Most new objects here belong to cached plans and survive. Traversing ten times as many at once, as
`tune_interpreter` does, pauses a statement for about 60 ms. Evicted plans have cycles and are old, so the
older generations must be collected too, or their memory would keep growing for days."""

_log = get_logger(__name__)
_log.setLevel(logging.INFO)  # The log is the only confirmation of a reload.


class Stop:
    """The request to stop, which SIGINT and SIGTERM make from now on. Create it in the main thread."""

    def __init__(self) -> None:
        self.requested = Future[None]()
        for number in _SIGNALS:
            signal.signal(number, self._on_signal)

    def request(self) -> None:
        """Make the request, in any thread."""
        with suppress(InvalidStateError):
            self.requested.set_result(None)

    def _on_signal(self, *_: object) -> None:
        for number in _SIGNALS:
            signal.signal(number, signal.SIG_DFL)  # A second signal ends the process at once.
        self.request()


def prepare_process() -> None:
    """Configure the heap and the log, before any thread starts."""
    share_heap()
    logging.basicConfig(format="%(asctime)s %(levelname)s %(message)s")


def tune_interpreter() -> None:
    """Tune the interpreter, once the store is open."""
    crescando.tune_interpreter()
    gc.set_threshold(*_COLLECTOR_THRESHOLDS)


def serve(server: Server, stop: Stop, on_ready: Callable[[], object], *, is_embedded: bool) -> None:
    """Run a server until `stop` is requested; raise `ClosedError` if its store has stopped."""

    async def run() -> None:
        stopped = asyncio.wrap_future(stop.requested)
        server.on_store_stopped = stop.request
        async with server:
            tune_interpreter()
            on_ready()
            await stopped

    # One loop saves two changes of thread per statement. A cluster's client needs its own, to answer pings
    # while a large statement is evaluated.
    if is_embedded:
        with code_in_huge_pages():
            server.store.run_in_loop(run()).result()
    else:
        with asyncio.Runner(loop_factory=new_event_loop) as runner:
            runner.run(run())
    if reason := server.store.stop_reason:
        raise ClosedError(reason)


@contextmanager
def owning(store: crescando.Store[Any]) -> Iterator[crescando.Store[Any]]:
    """Close the store of a server within a limited time.

    The writes that remain belong to clients that have left or have received SQLSTATE 40003. So the server
    does not wait for all of them, and does not fail if one does.
    """
    try:
        yield store
    finally:
        try:
            store.close(_CLOSE_S)
        except DiskError:
            raise
        except ClosedError, OperationError, StatementError:
            pass  # The session has logged it.


def share_directory(store: crescando.Store[Any]) -> None:
    """Let other programs reach an embedded store through its data directory, if it has one."""
    if store.cluster.path is not None:
        try:
            store.serve()
        except (CrescandoError, ImportError) as error:  # Windows lacks fcntl.
            _log.warning("commands such as crescando backup cannot reach this server: %s", error)


def announce(message: str) -> None:
    """Report that the server accepts connections."""
    print(message, flush=True)
    notify("READY=1")


def reload(server: Server | Supervisor, password: Password, read_only_password: Password) -> None:
    """Read the password files and the certificate again, and log the outcome."""
    try:
        server.reload(password=password.current(), read_only_password=read_only_password.current())
    except CrescandoError as error:
        _log.error("reload failed, so the previous passwords and certificate stay in use: %s", error)
    else:
        _log.info("reloaded the passwords%s", " and the certificate" if server.endpoint.tls else "")
