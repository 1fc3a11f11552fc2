"""How the servers of a store list and signal each other's sessions, and share their exported snapshots.

They exchange questions through the lock manager. Servers that share a `Store` object are one client to it, so
they share one `Peers` and reach each other directly.
"""

import asyncio
from collections.abc import Callable, Collection, Sequence
from concurrent.futures import Future
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Literal
from weakref import WeakValueDictionary

import msgspec

from crescando.client.locks.table import LockTable
from crescando.errors import ClosedError
from crescando_postgres.activity.backends import Backend, Backends
from crescando_postgres.activity.records import ListedSession, describe, sessions_of
from crescando_postgres.errors import PgError

if TYPE_CHECKING:
    import crescando
    from crescando.client.locks.listing import Description
    from crescando.client.locks.questions import Responder
    from crescando.locking.messages import Question
    from crescando.locking.queues import Party
    from crescando.types import ProcessId

SIGNAL_S = 1.0
"""How long a sender waits for the servers to confirm a signal."""

_PATIENCE_S = 1.5 * SIGNAL_S
"""A second limit, because the timer of a question stops if the store is closed."""

_TOPIC, _SNAPSHOTS = "postgres-signals", "postgres-snapshots"


def terminated() -> PgError:
    """Return the error with which a terminated session ends."""
    return PgError("57P01", "terminating connection due to administrator command")


class Signal(msgspec.Struct, frozen=True):
    """A request for the session with a `pid`, or for all sessions in a `database`.

    The sender checks the permissions, except that the session itself checks the `key` of a CancelRequest.
    A "probe" has no effect; it only shows whether the session exists.
    """

    action: Literal["cancel", "cancel with key", "terminate", "probe"]
    pid: int = 0
    database: str = ""
    key: bytes = b""

    def apply(self, backend: Backend) -> None:
        """Act on a session, in its event loop."""
        match self.action:
            case "cancel":
                backend.cancel()
            case "cancel with key":
                backend.cancel_with_key(self.key)
            case "terminate":
                backend.terminate(terminated())


_decode = msgspec.msgpack.Decoder(list[Signal]).decode


class Peers:
    """The servers of one client of a store, and their way to those of other clients. It is thread-safe."""

    def __init__(self, table: LockTable) -> None:
        self._table = table
        self._servers: dict[Backends, None] = {}
        self.snapshots: WeakValueDictionary[str, Any] = WeakValueDictionary()
        """The snapshots that the transactions of this client have exported, by their identifiers."""

    @staticmethod
    def of(store: crescando.Session) -> Peers:
        """Return the object that the servers of a store's client share."""
        dispatcher = store._dispatcher
        peers: Peers = dispatcher.root.shared.setdefault(Peers, Peers(LockTable.of(dispatcher)))
        return peers

    @property
    def client(self) -> ProcessId:
        """The `ListedSession.client` of this client's sessions."""
        return self._table.listing.client

    def add(self, server: Backends) -> None:
        """Let all servers reach the sessions of one that starts."""
        self._servers[server] = None
        self._table.listing.describe = self._describe
        self.respond_to(_TOPIC, self._respond)
        self.respond_to(_SNAPSHOTS, self._lend)
        self._table.open()

    def remove(self, server: Backends) -> None:
        """Forget a server that has closed."""
        self._servers.pop(server, None)

    def list_sessions(self) -> dict[int, ListedSession]:
        """Return the sessions of the servers that respond, by process ID. This blocks."""
        return sessions_of(self._table.listing.fetch())

    def find(self, pid: int) -> Backend | None:
        """Return a session of this client."""
        return next(filter(None, (each.get(pid) for each in self._servers.copy())), None)

    async def find_snapshot(self, identifier: str) -> Any:
        """Return what `SqlRunner.import_snapshot` needs for an export of any server, or None."""
        if (snapshot := self.snapshots.get(identifier)) is not None:
            return snapshot
        return next(iter(await self.ask(_SNAPSHOTS, identifier.encode(errors="replace"))), None)

    async def send(self, signal: Signal, client: ProcessId | None) -> bool | None:
        """Signal a session of another `client` or, with None, of this one.

        Return whether the session exists, or None if its server has not responded.
        """
        counts = await (self._send_here([signal]) if client is None else self._ask([signal], [client]))
        return any(counts) if counts else None

    async def broadcast(self, signals: Sequence[Signal]) -> int:
        """Send signals to all servers, and return how many sessions they are known to have reached."""
        here, elsewhere = await asyncio.gather(self._send_here(signals), self._ask(signals, ()))
        return sum(here) + sum(elsewhere)

    async def _send_here(self, signals: Sequence[Signal]) -> list[int]:
        count: Future[list[int]] = _uncancellable()
        self._deliver(signals, lambda n_reached: count.set_result([n_reached]))
        return await _within(SIGNAL_S, count)

    async def _ask(self, signals: Sequence[Signal], clients: Collection[ProcessId]) -> list[int]:
        """Return the number of sessions that each responding client has reached."""
        return list(map(int.from_bytes, await self.ask(_TOPIC, msgspec.msgpack.encode(signals), clients)))

    def respond_to(self, topic: str, responder: Responder) -> None:
        """Answer the questions of other clients on a topic."""
        self._table.questions.responders[topic] = responder

    async def ask(self, topic: str, body: bytes, clients: Collection[ProcessId] = ()) -> list[bytes]:
        """Ask some other clients, or all, and return the answers that arrive in time."""
        return await _within(_PATIENCE_S, self._answers(topic, body, clients))

    def ask_blocking(self, topic: str, body: bytes) -> list[bytes]:
        """Like `ask`, outside the event loop."""
        try:
            return self._answers(topic, body, ()).result(_PATIENCE_S)
        except TimeoutError:
            return []

    def _answers(self, topic: str, body: bytes, clients: Collection[ProcessId]) -> Future[list[bytes]]:
        answers: Future[list[bytes]] = _uncancellable()
        with suppress(ClosedError):
            if self._table.backend.reaches_leader:
                asked = self._table.questions.ask(topic, body, clients, SIGNAL_S)
                asked.add_done_callback(lambda _: answers.set_result(list(asked.result().values())))
                return answers
        answers.set_result([])
        return answers

    # In the store's thread, and in any other.

    def _all(self) -> list[Backend]:
        return [each for server in self._servers.copy() for each in server.all()]

    def _describe(self) -> dict[Party, Description]:
        return {party: describe(each) for each in self._all() if (party := each.store._dispatcher.party)}

    def _respond(self, question: Question, answer: Callable[[bytes | None], None]) -> None:
        try:
            signals = _decode(question.body)
        except msgspec.DecodeError:
            answer(None)
        else:
            self._deliver(signals, lambda n_reached: answer(n_reached.to_bytes(4)))

    def _lend(self, question: Question, answer: Callable[[bytes | None], None]) -> None:
        snapshot = self.snapshots.get(question.body.decode(errors="replace"))
        answer(None if snapshot is None else snapshot.lend())

    def _deliver(self, signals: Sequence[Signal], on_done: Callable[[int], None]) -> None:
        """Apply signals one after another, each in the loop of its session, and then report their number."""
        pending = [(signal, each) for signal in signals for each in self._targets(signal)]
        n_reached = len(pending)

        def apply(signal: Signal, backend: Backend) -> None:
            signal.apply(backend)
            schedule_next()

        def schedule_next() -> None:
            while pending:
                signal, backend = pending.pop()
                with suppress(RuntimeError):  # The server has closed its loop.
                    backend.loop.call_soon_threadsafe(apply, signal, backend)
                    return
            on_done(n_reached)

        schedule_next()

    def _targets(self, signal: Signal) -> list[Backend]:
        if signal.database:
            return [each for each in self._all() if each.database == signal.database]
        return [found] if (found := self.find(signal.pid)) else []


def _uncancellable[T]() -> Future[list[T]]:
    """Return a future that another thread can complete even after its waiter has left."""
    future: Future[list[T]] = Future()
    future.set_running_or_notify_cancel()
    return future


async def _within[T](timeout_s: float, answers: Future[list[T]]) -> list[T]:
    try:
        return await asyncio.wait_for(asyncio.wrap_future(answers), timeout_s)
    except TimeoutError:
        return []
