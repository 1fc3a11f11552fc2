"""Connect a real `LockTable` to the simulated cluster, as `backend.reconnecting` does to a real one."""

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from math import inf
from types import SimpleNamespace
from typing import Any, cast

from crescando.client.futures.promise import Promise
from crescando.client.locks.locker import Locker
from crescando.client.locks.requester import LockSettings
from crescando.client.locks.state import LockLink
from crescando.client.locks.table import LockTable
from crescando.errors import ConflictError
from crescando.locking.messages import MARKER_KEY, Accepted, LockReplies, LockReport, LockRequests, Rejected
from crescando.locking.queues import Party
from crescando.roles.client.lock_session import LockSession
from crescando.schema import TableSchema
from crescando.testing.simulation.lock_protocol.cluster import Action, Connection, Leader, LockCluster
from crescando.testing.simulation.lock_protocol.model import Actor
from crescando.testing.simulation.lock_protocol.process import Process, cost_s, holds_in
from crescando.testing.simulation.lock_protocol.situations import count_replies, count_requests
from crescando.types import ProcessId


class ModelLocker(Locker):
    """A holder together with its record in the model."""

    is_lost = False

    def __init__(
        self, client: LockClient, party: Party, *, is_weak: bool = False, is_lasting: bool = False
    ) -> None:
        super().__init__(client.locks, LockSettings(), party)
        self.client, self.is_weak, self.is_lasting = client, is_weak, is_lasting
        self.actor = Actor(client.identity, party, is_weak, is_lasting)
        client.holders[self] = None
        client.model.add(self.actor)

    def lose(self, error: ConflictError) -> None:
        """See `Locker.lose`."""
        self.client.model.counted["lost"] += 1
        self.is_lost = True
        self.actor.claims.clear()
        self.client.refuse_held(self.actor)
        super().lose(error)

    def close(self, position: int | None = None) -> None:
        """See `Locker.close`."""
        self.client.holders.pop(self, None)
        self.client.model.remove(self.actor)
        super().close(position)


@dataclass(slots=True, eq=False)
class Operation:
    """An entry for the log. `sender` is None while it is held, and `table` is set for an unlocked write."""

    actor: Actor
    apply: Action
    number: int
    table: int | None = None
    sender: ProcessId | None = None
    is_logged: bool = False
    done: Promise[bool] = field(default_factory=Promise)


class LockClient:
    """One client process, whose `kind` is "locking", "plain" for one without locks, or "named"."""

    def __init__(self, cluster: LockCluster, node: str, kind: str) -> None:
        self.cluster, self.model, self.kind = cluster, cluster.model, kind
        self.identity = ProcessId("client", node)
        self.threads = Process(cluster, self._end_turn)
        self.locks = LockTable(cast("LockLink", self))
        self.queues, self._session = self.locks.queues, LockSession(self.locks)
        self.holders: dict[ModelLocker, None] = {}
        self.operations: dict[Operation, None] = {}
        self.connection: Connection | None = None
        self.cut_until_s, self.last_number = 0.0, 0
        self.model.reachable_s[node] = 0.0
        self._watch_questions()

    def _watch_questions(self) -> None:
        ask = self.locks.questions.ask

        def watched(*args: Any, **options: Any) -> Promise[Any]:
            self.model.questions.append(
                (self.identity.node, self.model.now_s, asked := ask(*args, **options))
            )
            return asked

        self.locks.questions.ask = watched  # type: ignore[method-assign]

    # The members of `LockLink` that locks use.

    @property
    def process(self) -> ProcessId:
        """See `LockLink.process`."""
        return self.identity

    @property
    def reaches_leader(self) -> bool:
        """See `LockLink.reaches_leader`."""
        return self.connection is not None

    def is_in_flight(self, number: int) -> bool:
        """See `LockLink.is_in_flight`."""
        return any(each.table is not None and each.number <= number for each in self.operations)

    def after_writes(self, number: int, callback: Action) -> None:
        """See `LockLink.after_writes`."""
        write = next((x for x in self.operations if x.table is not None and x.number <= number), None)
        if write is None:
            callback()
        else:
            self.model.counted["surrender_after_write"] += 1
            write.done.add_done_callback(lambda _: self.after_writes(number, callback))

    def flush_locks(self) -> None:
        """See `LockLink.flush_locks`. Every turn ends with that."""

    def hand_over(self, work: Callable[[], object]) -> None:
        """See `LockLink.hand_over`."""
        work()

    def call_later(self, seconds: float, callback: Action) -> None:
        """See `LockLink.call_later`."""
        self.threads.later(seconds, callback)

    @property
    def catalog(self) -> SimpleNamespace:
        """See `LockLink.catalog`."""
        return SimpleNamespace(refresh=self._refresh_catalog)

    def _refresh_catalog(self) -> Promise[dict[str, TableSchema]]:
        catalog = Promise[dict[str, TableSchema]]()
        self.threads.later(self.cluster.delay_s(), partial(catalog.set_result, {}))
        return catalog

    # Turns.

    def _end_turn(self) -> None:
        if (connection := self.connection) is None:
            return
        for _, message in self._session.take_messages(self.identity) if self.kind == "locking" else ():
            self._account_for(message)
            self._send(connection, partial(Leader.on_message, message=message))
        if self.operations and not self.queues.is_in_doubt and self.identity in self.cluster.config.clients:
            for each in self.operations:
                if each.sender is None:
                    each.sender = self.identity
                    connection.send(partial(self._propose, connection.leader, each))

    def _account_for(self, message: LockReport | LockRequests) -> None:
        if isinstance(message, LockRequests):
            count_requests(self.model.counted, message)
        if seconds := cost_s(message, is_worker=self.threads.is_worker):
            self.threads.work(seconds)
        for owner, locks in holds_in(message):
            holder = self.queues.known.get(owner.holder)
            for each in locks:
                if each.key == MARKER_KEY and isinstance(holder, ModelLocker):
                    self.model.hold_implicit(holder.actor, each.table)

    def _send(self, connection: Connection, deliver: Callable[[Leader, ProcessId], None]) -> None:
        connection.send(partial(deliver, connection.leader, connection.client), self.threads.busy_until_s)

    # Connections.

    def disconnect(self) -> None:
        """Break the connection. The client then tries to reach the current leader."""
        if self.connection is not None:
            self.connection.close()
            self.connection = None
            self.threads.later(0.01 + 5 * self.cluster.delay_s(), self.connect)

    def connect(self) -> None:
        """Follow the current leader, under a new identity if the cluster has expelled this one."""
        if self.model.now_s < self.cut_until_s:
            self.threads.later(self.cut_until_s - self.model.now_s + 0.001, self.connect)
            return
        leader = self.cluster.leader
        if self.identity in leader.config.departed:
            self._rejoin()
        self.connection = Connection(leader, self.identity, self._receive)
        leader.connections[self.identity], self._session.is_new = self.connection, True
        in_flight = [each for each in self.operations if each.sender is not None]
        self._end_turn()
        self._send(self.connection, Leader.on_resume)
        for each in in_flight:
            self.connection.send(partial(self._propose, leader, each))
        self.threads.later(0.005 + 5 * self.cluster.delay_s(), partial(self._join, self.connection))

    def _join(self, connection: Connection) -> None:
        cluster = self.cluster
        if not connection.is_open or connection.leader is not cluster.leader:
            return
        if not cluster.leader.is_current:
            self.threads.later(0.05, partial(self._join, connection))
        elif self.identity in cluster.config.departed:
            self.disconnect()
        elif self.identity not in cluster.config.clients:
            cluster.join(self.identity)

    def _rejoin(self) -> None:
        self.model.counted["rejoin"] += 1
        self.identity = self.identity._replace(incarnation=self.identity.incarnation + 1)
        self._expose_unlocked_writes()
        for each in list(self.operations):
            if each.sender is not None and not each.is_logged:
                self._finish(each)
        self.locks.on_rejoined()
        for holder in self.holders:
            if holder.is_lasting:
                holder.actor.claims.clear()
            holder.actor.is_exposed |= bool(holder.actor.implicit)
            if not (holder.held or holder.tables):
                holder.actor.identity = self.identity

    def crash(self) -> None:
        """End the process."""
        self.threads.is_crashed = True
        self.model.reachable_s[self.identity.node] = inf
        self.model.questions = [each for each in self.model.questions if each[0] != self.identity.node]
        self.disconnect()
        for holder in self.holders:
            self.model.remove(holder.actor)
            self.model.pending.pop(holder.party, None)

    # The log.

    def submit(self, actor: Actor, apply: Action, table: int | None = None) -> Promise[bool]:
        """Propose an entry. The result is whether the log has it."""
        self.last_number += 1
        operation = Operation(actor, apply, self.last_number, table)
        self.operations[operation] = None
        return operation.done

    def refuse_held(self, actor: Actor) -> None:
        """Fail the entries of a holder that have not been sent."""
        for each in list(self.operations):
            if each.actor is actor and each.sender is None:
                self._finish(each)

    def _propose(self, leader: Leader, operation: Operation) -> None:
        cluster = self.cluster
        if leader is not cluster.leader or operation.is_logged or self.threads.is_crashed:
            return
        if not leader.is_current:
            cluster.after(0.05, partial(self._propose, leader, operation))
        else:
            cluster.after(cluster.delay_s(), partial(self._decide, operation))

    def _decide(self, operation: Operation) -> None:
        if not operation.is_logged and operation.sender in self.cluster.config.clients:
            operation.is_logged = True
            operation.apply()
            self.threads.later(self.cluster.delay_s(), partial(self._finish, operation))

    def _finish(self, operation: Operation) -> None:
        del self.operations[operation]
        operation.done.set_result(operation.is_logged)

    # The manager's messages.

    def _receive(self, replies: LockReplies) -> None:
        self.threads.call(partial(self._on_replies, replies))

    def _on_replies(self, replies: LockReplies) -> None:
        is_current = replies.epoch == self.queues.epoch and not self.queues.needs_report
        if is_current:
            count_replies(self.model.counted, replies, self.queues)
        self.locks.on_replies(replies)
        for item in replies.items if is_current else ():
            if isinstance(item, Accepted):
                self._on_accepted()
            elif isinstance(item, Rejected):
                self._expose_unlocked_writes()

    def _expose_unlocked_writes(self) -> None:
        """Record that the right of some writes has ended, so that they count as writes without locks."""
        for each in self.operations:
            each.actor.is_exposed |= each.table is not None

    def _on_accepted(self) -> None:
        for actor in (each.actor for each in self.holders):
            if actor.identity != self.identity:
                actor.identity = self.identity
                self.model.on_reclaimed(actor)
