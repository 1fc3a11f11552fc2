"""What surrounds the lock manager: virtual time, connections, leaders, the log and the supervisors."""

import random
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from heapq import heappop, heappush
from itertools import count
from math import inf

import msgspec

from crescando.locking.lock_manager import LockManager
from crescando.locking.messages import LockReplies, LockReport, LockRequests, NamedKey
from crescando.schema import TableSchema
from crescando.testing.simulation.lock_protocol.model import LockModel
from crescando.types import ProcessId

Action = Callable[[], None]

TABLES = (1, 2, 3)

_FROM_CLIENT = msgspec.msgpack.Decoder(LockReport | LockRequests)
_FROM_MANAGER = msgspec.msgpack.Decoder(LockReplies)


@dataclass(frozen=True, slots=True)
class ModelConfig:
    """A `LoggedState`. `named` has the advisory locks that the lock queues have released already."""

    tables: Mapping[int, TableSchema]
    clients: frozenset[ProcessId] = frozenset()
    departed: frozenset[ProcessId] = frozenset()
    named: Mapping[bytes, ProcessId] = field(default_factory=dict)

    def table(self, table: int) -> TableSchema | None:
        """See `LoggedState.table`."""
        return self.tables.get(table)

    def named_holder(self, request: NamedKey, client: ProcessId) -> ProcessId | None:
        """See `LoggedState.named_holder`."""
        return self.named.get(request.name)


class Connection:
    """Delivers in order in each direction. Closing it loses the messages in flight."""

    def __init__(self, leader: Leader, client: ProcessId, on_replies: Callable[[LockReplies], None]) -> None:
        self.leader, self.client, self.on_replies = leader, client, on_replies
        self.is_open = True
        self._arrival_s = {False: 0.0, True: 0.0}

    def send(self, deliver: Action, ready_s: float = 0.0, *, is_reply: bool = False) -> None:
        """Call a function at the other end. The message leaves no earlier than `ready_s`."""
        cluster = self.leader.cluster
        arrival_s = max(self._arrival_s[is_reply], max(cluster.model.now_s, ready_s) + cluster.delay_s())
        self._arrival_s[is_reply] = arrival_s
        cluster.at(arrival_s, lambda: deliver() if self.is_open else None)

    def close(self) -> None:
        """Break the connection."""
        self.is_open = False
        if self.leader.connections.get(self.client) is self:
            del self.leader.connections[self.client]
            self.leader.manager.on_disconnected(self.client)
            self.leader.end_turn()


class Leader:
    """One term of a lead router. Its view of the log lags at first, and stops when it is deposed."""

    def __init__(self, cluster: LockCluster, config: ModelConfig, position: int) -> None:
        self.cluster, self.config, self.position = cluster, config, position
        self.manager = LockManager(cluster.model.now_s)
        self.connections: dict[ProcessId, Connection] = {}
        self.is_current = False
        self._flushed: ModelConfig | None = None
        self._wake_at_s = inf

    def on_message(self, client: ProcessId, message: LockReport | LockRequests) -> None:
        """Pass a message to the manager, as the router does."""
        now_s = self.cluster.model.now_s
        message = _FROM_CLIENT.decode(msgspec.msgpack.encode(message))
        if isinstance(message, LockRequests):
            self.manager.on_requests(client, message, now_s)
        elif client not in self.config.departed:
            self.manager.on_report(client, message, now_s)
        self.end_turn()

    def on_resume(self, client: ProcessId) -> None:
        """Handle the message with which a client follows this leader."""
        self.manager.on_resume(client)
        self.end_turn()

    def catch_up(self) -> None:
        """Apply the whole log, unless another leader has followed."""
        if self is self.cluster.leader:
            self.config, self.position = self.cluster.config, self.cluster.model.position
            self.is_current = True
            self.end_turn()

    def end_turn(self) -> None:
        """Schedule the manager's `flush`. The short delay lets one turn have several inputs."""
        now_s = self.cluster.model.now_s
        due_s = max(self.manager.wake_at_s, now_s + 0.0002) if self._flushed is self.config else now_s
        if due_s < self._wake_at_s:
            self._wake_at_s = due_s
            self.cluster.at(due_s, partial(self._flush, due_s))

    def _flush(self, due_s: float) -> None:
        if due_s != self._wake_at_s:
            return
        self._wake_at_s, self._flushed = inf, self.config
        messages = self.manager.flush(self.config, self.position, due_s, is_current=self.is_current)
        for client, replies in messages:
            if (connection := self.connections.get(client)) is not None:
                received = _FROM_MANAGER.decode(msgspec.msgpack.encode(replies))
                connection.send(partial(connection.on_replies, received), is_reply=True)
        if self is self.cluster.leader or self.connections:
            self.end_turn()


class LockCluster:
    """The event loop and the log. `config` is the state at the log's end."""

    def __init__(self, seed: int) -> None:
        self.rng, self.model = random.Random(f"{seed}/locks"), LockModel()
        self._latency_s = self.rng.choice((0.001, 0.005, 0.02))
        self._events: list[tuple[float, int, Action]] = []
        self._order = count()
        self.config = ModelConfig({x: TableSchema(f"t{x}", (), "", id=x) for x in TABLES})
        self._history = [(self.config, 0)]
        self.leader = Leader(self, self.config, 0)
        self.leader.catch_up()

    def at(self, when_s: float, action: Action) -> None:
        """Schedule an event."""
        heappush(self._events, (when_s, next(self._order), action))

    def after(self, seconds: float, action: Action) -> None:
        """Like `at`, for a time from now."""
        self.at(self.model.now_s + seconds, action)

    def delay_s(self) -> float:
        """Draw the delay of one message."""
        return self._latency_s * self.rng.random()

    def run_until(self, end_s: float) -> None:
        """Run the events up to a time, or up to the first violation."""
        events, model = self._events, self.model
        while events and events[0][0] <= end_s and not model.violations:
            model.now_s, _, action = heappop(events)
            action()
        model.now_s = end_s

    def elect(self) -> None:
        """Begin a term, whose leader lacks up to three entries at first."""
        self.leader = Leader(self, *self.rng.choice(self._history[-4:]))
        self.after(self.rng.choice((0.001, 0.05, 0.3)), self.leader.catch_up)

    # The log.

    def append(self, config: ModelConfig | None = None) -> None:
        """Add an entry, which can change the Config."""
        self.config = config or self.config
        self.model.position += 1
        self.model.counted["appended"] += 1
        self._history.append((self.config, self.model.position))
        if self.leader.is_current:
            self.leader.catch_up()

    def join(self, client: ProcessId) -> None:
        """Add a member."""
        self.append(replace(self.config, clients=self.config.clients | {client}))

    def expel(self, client: ProcessId) -> None:
        """Remove a member, with its locks in the Config."""
        for table in TABLES:
            if self.config.tables[table].locked_by == client:
                self.set_table_lock(table, None)
        config = self.config
        named = {name: holder for name, holder in config.named.items() if holder != client}
        self.model.departed.add(client)
        self.append(ModelConfig(config.tables, config.clients - {client}, config.departed | {client}, named))

    def set_table_lock(self, table: int, client: ProcessId | None) -> None:
        """Lock or unlock a table in the Config."""
        before = self.config.tables[table]
        after = msgspec.structs.replace(before, locked_by=client, version=before.version + 1)
        self.model.table_owners.pop(table, None)
        self.append(replace(self.config, tables={**self.config.tables, table: after}))

    def set_named_lock(self, name: bytes, client: ProcessId | None) -> None:
        """Take or release an advisory lock in the Config."""
        named = {x: holder for x, holder in {**self.config.named, name: client}.items() if holder is not None}
        self.append(replace(self.config, named=named))
