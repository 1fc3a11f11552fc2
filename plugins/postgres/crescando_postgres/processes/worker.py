"""A worker process: a `Server` that receives its connections from the main process."""

from __future__ import annotations

import signal

if __name__ == "__main__":
    signal.signal(signal.SIGHUP, signal.SIG_IGN)  # Before the slow imports. The main process reloads.

# isort: split
import asyncio
import logging
import os
import socket
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from multiprocessing.connection import Connection as Channel
from pathlib import Path
from typing import Any

import msgspec

import crescando
from crescando.common.logs import get_logger
from crescando.errors import CrescandoError
from crescando_postgres import auth, service
from crescando_postgres.connection import Connection
from crescando_postgres.endpoint import Endpoint
from crescando_postgres.follow.progress import relay
from crescando_postgres.processes.child import STOP_S
from crescando_postgres.processes.messages import Counts, Report, Start, Update
from crescando_postgres.server import Server

_log = get_logger("crescando_postgres")
_decode_update = msgspec.msgpack.Decoder(Update).decode


@contextmanager
def _file_of(pem: bytes | None) -> Iterator[Path | None]:
    """Yield a private file with a certificate and its key, because `ssl` reads them only from files."""
    if pem is None:
        yield None
        return
    with tempfile.NamedTemporaryFile() as file:
        file.write(pem)
        file.flush()
        yield Path(file.name)


class WorkerServer(Server):
    """The part of a server in one process. The limit of connections applies to all parts together."""

    def __init__(
        self, store: crescando.Store[Any], start: Start, number: int, counts: Counts, clients: socket.socket
    ) -> None:
        with _file_of(start.credentials.pem) as pem:
            endpoint = Endpoint(start.address, certificate=pem, key=pem, require_tls=start.requires_tls)
        password, reader = start.credentials.passwords()
        super().__init__(store, endpoint, password=password, read_only_password=reader, limits=start.limits)
        self.logins = auth.Logins(password, reader, start.login_secret)
        self.log_slow_statements(start.min_duration_ms)
        self.shared.backends.started_s = start.started_s
        self.shared.siblings.identity = start.identity
        self._number, self._counts, self._clients = number, counts, clients
        self._generation = start.credentials.generation
        self._adoptions: set[asyncio.Task[None]] = set()

    async def start(self) -> None:
        """Receive connections instead of listening. The main process also monitors the store."""
        self._begin()
        self._clients.setblocking(False)
        asyncio.get_running_loop().add_reader(self._clients, self._receive)

    async def close(self) -> None:
        """See `Server.close`."""
        asyncio.get_running_loop().remove_reader(self._clients)
        await super().close()

    def _receive(self) -> None:
        try:
            marker, descriptors, _, _ = socket.recv_fds(self._clients, 1, 1)
        except BlockingIOError:
            return
        except ConnectionError:
            marker, descriptors = b"", []
        if not marker:
            asyncio.get_running_loop().remove_reader(self._clients)
        elif not descriptors:  # The system has closed it, because this process has too many open files.
            self._counts.ended[self._number] += 1
        else:
            os.set_inheritable(descriptors[0], False)
            task = asyncio.create_task(self._adopt(socket.socket(fileno=descriptors[0])))
            self._adoptions.add(task)
            task.add_done_callback(self._adoptions.discard)

    async def _adopt(self, client: socket.socket) -> None:
        try:
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            await asyncio.get_running_loop().connect_accepted_socket(lambda: Connection(self), client)
        except OSError:  # The client has already left.
            client.close()
            self._counts.ended[self._number] += 1

    def _claim_place(self) -> bool:
        # Two workers that claim the last place at once may both refuse it, but never both take it.
        admitted = self._counts.admitted
        admitted[self._number] = self.n_connections + 1
        if sum(admitted) > self.limits.max_connections:
            admitted[self._number] = self.n_connections
            return False
        return True

    def remove(self, connection: Connection, process_id: int) -> None:
        """See `Server.remove`."""
        super().remove(connection, process_id)
        self._counts.admitted[self._number] = self.n_connections
        self._counts.ended[self._number] += 1

    def apply(self, update: Update) -> Report:
        """Adopt the state of the main process, and return that of this one. Do not call it in the loop."""
        if update.credentials.generation != self._generation:
            self._generation = update.credentials.generation
            password, reader = update.credentials.passwords()
            try:
                with _file_of(update.credentials.pem) as pem:
                    self.endpoint.tls_files = None if pem is None else (pem, pem)
                    self.reload(password=password, read_only_password=reader)
            except (CrescandoError, OSError) as error:
                _log.error("reload failed in process %d: %s", os.getpid(), error)
        relay.receive(self.store, update.followers)
        self.shared.siblings.totals = update.totals
        return Report(self.shared.backends.census(), self._monitor.heartbeat_s, self._generation)


def _answer_updates(channel: Channel, server: WorkerServer, stop: Callable[[], None]) -> None:
    try:
        with suppress(EOFError, OSError):
            while True:
                channel.send_bytes(msgspec.msgpack.encode(server.apply(_decode_update(channel.recv_bytes()))))
    finally:
        stop()
        # If the main process was killed, nothing else ends a worker that waits for the lost store.
        signal.alarm(int(STOP_S))


def main(number: int, control: int, clients: int, counts: int) -> int:
    """Serve until the main process closes the control channel. The last three arguments are descriptors."""
    for descriptor in control, clients, counts:
        os.set_inheritable(descriptor, False)
    service.prepare_process()
    logging.getLogger("crescando.warming").setLevel(logging.ERROR)  # The main process has the same warnings.
    channel = Channel(control)
    try:
        start = msgspec.msgpack.decode(channel.recv_bytes(), type=Start)
        address = start.store
        with crescando.connect(
            os.fsdecode(address.target),
            tls=os.fsdecode(address.tls),
            client=address.client,
            transport=address.transport,
            atomic_statements=True,
        ) as store:
            server = WorkerServer(store, start, number, Counts(counts), socket.socket(fileno=clients))
            stop = service.Stop()
            updates = threading.Thread(
                target=_answer_updates, args=(channel, server, stop.request), daemon=True
            )
            service.serve(server, stop, updates.start, is_embedded=False)
    except EOFError:
        return 0
    except (CrescandoError, OSError) as error:
        print(f"{service.PROGRAM}: error: {error}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:])))
