"""A worker process: a `Server` that receives its connections from the main process."""

import signal

if __name__ == "__main__":
    signal.signal(signal.SIGHUP, signal.SIG_IGN)  # Before the slow imports. The main process reloads.

# isort: split
import asyncio
import logging
import os
import socket
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from multiprocessing.connection import Connection as Channel
from typing import Any, NamedTuple

import msgspec

import crescando
from crescando.errors import CrescandoError
from crescando_postgres import auth, service
from crescando_postgres.connection import Connection
from crescando_postgres.endpoint import Endpoint, TlsContext, tls_from_pem
from crescando_postgres.follow.progress import relay
from crescando_postgres.processes.child import STOP_S
from crescando_postgres.processes.messages import Counts, Credentials, Report, Start, Update
from crescando_postgres.server import Server

_decode_update = msgspec.msgpack.Decoder(Update).decode


class _Prepared(NamedTuple):
    """One generation of credentials, in a form whose adoption cannot fail."""

    generation: int
    logins: auth.Logins
    tls: TlsContext | None


class WorkerServer(Server):
    """The part of a server in one process. The limit of connections applies to all parts together."""

    def __init__(
        self, store: crescando.Store[Any], start: Start, number: int, counts: Counts, clients: socket.socket
    ) -> None:
        endpoint = Endpoint()  # It is never bound.
        endpoint.requires_tls = start.requires_tls
        super().__init__(store, endpoint, limits=start.limits)
        self._login_secret = start.login_secret
        self._prepared = self._prepare(start.credentials)
        self._examined, self._objection = self._prepared.generation, ""
        self._use(self._prepared)
        self.log_slow_statements(start.min_duration_ms)
        self.shared.backends.started_s = start.started_s
        self.shared.siblings.identity = start.identity
        self._number, self._counts, self._clients = number, counts, clients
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
        self._switch_to(update.credentials)
        if update.proposed is not None and update.proposed.generation > self._examined:
            self._examine(update.proposed)
        relay.receive(self.store, update.followers)
        self.shared.siblings.totals = update.totals
        census, heartbeat_s = self.shared.backends.census(), self._monitor.heartbeat_s
        return Report(census, heartbeat_s, self._current.generation, self._examined, self._objection)

    def _prepare(self, credentials: Credentials) -> _Prepared:
        logins = auth.Logins(*credentials.passwords(), self._login_secret)
        tls = None if credentials.pem is None else tls_from_pem(credentials.pem)
        return _Prepared(credentials.generation, logins, tls)

    def _examine(self, proposed: Credentials) -> None:
        self._examined, self._objection = proposed.generation, ""
        try:
            self._prepared = self._prepare(proposed)
        except (CrescandoError, OSError) as error:
            self._objection = str(error)

    def _switch_to(self, credentials: Credentials) -> None:
        """Use the credentials in force. If that fails, the worker ends and is replaced."""
        if credentials.generation != self._current.generation:
            # A worker that was starting during the reload has missed the proposal.
            is_prepared = credentials.generation == self._prepared.generation
            self._use(self._prepared if is_prepared else self._prepare(credentials))

    def _use(self, prepared: _Prepared) -> None:
        self._current, self.logins, self.endpoint.tls = prepared, prepared.logins, prepared.tls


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
        store = crescando.connect(
            os.fsdecode(address.target),
            tls=os.fsdecode(address.tls),
            client=address.client,
            transport=address.transport,
        )
        with service.owning(store):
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
