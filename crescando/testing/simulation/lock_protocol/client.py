"""Drive a `LockDelegate` as `client.locks.table` and `backend.reconnecting` do, without threads."""

from __future__ import annotations

from collections.abc import Callable, Generator
from dataclasses import dataclass
from functools import partial
from math import inf

from crescando.locking.delegate import Events, LockDelegate, Trial
from crescando.locking.messages import (
    Accepted,
    Delegate,
    Granted,
    LockReplies,
    LockRequests,
    Recall,
    Rejected,
    Space,
    Surrender,
)
from crescando.locking.queues import ADVISORY, Holder, Party, Wait
from crescando.testing.simulation.lock_protocol.cluster import Action, Connection, Leader, LockCluster
from crescando.testing.simulation.lock_protocol.model import Actor
from crescando.types import ProcessId

TICK_S = 0.05

Resume = Callable[[str], None]
"""Continues a program with the outcome of what it has waited for."""

Program = Generator[Callable[[Resume], None], str]
"""Yields functions that begin a wait."""


class ModelHolder(Holder):
    """A holder together with its record in the model."""

    is_lost = False

    def __init__(self, party: Party, actor: Actor) -> None:
        super().__init__(party)
        self.actor, self.is_weak, self.is_lasting = actor, actor.is_weak, actor.is_lasting


@dataclass(slots=True, eq=False)
class Operation:
    """An entry for the log. `sender` is None while it is held, and `table` is set for an unlocked write."""

    holder: ModelHolder
    apply: Action
    resume: Resume
    table: int | None = None
    sender: ProcessId | None = None
    is_logged: bool = False


class LockClient:
    """One client process, whose `kind` is "locking", "plain" for one without locks, or "old"."""

    def __init__(self, cluster: LockCluster, node: str, kind: str) -> None:
        self.cluster, self.model, self.kind = cluster, cluster.model, kind
        self.identity = ProcessId("client", node)
        self.queues = LockDelegate()
        self.queues.owner_of = self._owner_of
        self.queues.written_tables = lambda: [x.table for x in self.operations if x.table is not None]
        self.holders: dict[ModelHolder, None] = {}
        self.operations: dict[Operation, None] = {}
        self.connection: Connection | None = None
        self.paused_until_s = self.cut_until_s = 0.0
        self.is_crashed = self._is_ticking = self._has_session = False
        self._backlog: list[Action] = []
        self._surrenders: dict[Space, list[Operation]] = {}
        self.model.reachable_s[node] = 0.0

    # Turns.

    def call(self, action: Action) -> None:
        """Run one turn, as soon as the process is not paused."""
        if self.is_crashed:
            return
        if self._backlog or self.model.now_s < self.paused_until_s:
            if not self._backlog:
                self.cluster.at(max(self.paused_until_s, self.model.now_s), self._continue)
            self._backlog.append(action)
            return
        action()
        self._end_turn()

    def later(self, seconds: float, action: Action) -> None:
        """Schedule a turn."""
        self.cluster.after(seconds, partial(self.call, action))

    def _continue(self) -> None:
        backlog, self._backlog = self._backlog, []
        for action in backlog:
            self.call(action)

    def step(self, program: Program, outcome: str | None = None) -> None:
        """Run a program until it waits."""
        try:
            begin = next(program) if outcome is None else program.send(outcome)
        except StopIteration:
            return
        begin(lambda outcome: self.later(0.0, partial(self.step, program, outcome)))

    def _end_turn(self) -> None:
        queues, connection = self.queues, self.connection
        self.resume_granted()
        if not self._is_ticking and queues.table_waits:
            self._is_ticking = True
            self.later(TICK_S, self._tick)
        for space, writes in list(self._surrenders.items()):
            if not any(each in self.operations for each in writes):
                del self._surrenders[space]
                queues.surrender(space, self.model.now_s)
        if connection is None:
            return
        if self.kind == "locking" and (queues.needs_report or not self._has_session):
            self._has_session = True
            self._send(connection, partial(Leader.on_message, message=queues.report(self.model.now_s)))
        if queues.outbox:
            requests, queues.outbox = LockRequests(tuple(queues.outbox)), []
            self._count_requests(requests)
            self._send(connection, partial(Leader.on_message, message=requests))
        if self.operations and not queues.is_in_doubt and self.identity in self.cluster.config.clients:
            for each in self.operations:
                if each.sender is None:
                    each.sender = self.identity
                    connection.send(partial(self._propose, connection.leader, each))

    def resume_granted(self) -> None:
        """Report the grants to their waiters."""
        granted, self.queues.granted = self.queues.granted, {}
        for wait in granted:
            wait.context("granted")

    def _tick(self) -> None:
        self._is_ticking = False
        self.queues.tick(self.model.now_s)

    @staticmethod
    def _send(connection: Connection, deliver: Callable[[Leader, ProcessId], None]) -> None:
        connection.send(partial(deliver, connection.leader, connection.client))

    # Connections.

    def disconnect(self) -> None:
        """Break the connection. The client then tries to reach the current leader."""
        if self.connection is not None:
            self.connection.close()
            self.connection = None
            self.later(0.01 + 5 * self.cluster.delay_s(), self.connect)

    def connect(self) -> None:
        """Follow the current leader, under a new identity if the cluster has expelled this one."""
        if self.model.now_s < self.cut_until_s:
            self.later(self.cut_until_s - self.model.now_s + 0.001, self.connect)
            return
        leader = self.cluster.leader
        if self.identity in leader.config.departed:
            self._rejoin()
        self.connection = Connection(leader, self.identity, self._receive)
        leader.connections[self.identity], self._has_session = self.connection, False
        in_flight = [each for each in self.operations if each.sender is not None]
        self._end_turn()
        self._send(self.connection, partial(Leader.on_resume, is_old=self.kind == "old"))
        for each in in_flight:
            self.connection.send(partial(self._propose, leader, each))
        self.later(0.005 + 5 * self.cluster.delay_s(), partial(self._join, self.connection))

    def _join(self, connection: Connection) -> None:
        cluster = self.cluster
        if not connection.is_open or connection.leader is not cluster.leader:
            return
        if not cluster.leader.is_current:
            self.later(0.05, partial(self._join, connection))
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
                self._finish(each, "failed")
        for holder in self.holders:
            if holder.is_lasting:
                self.queues.release(holder, [name for name in holder.held if name[0] == ADVISORY])
                holder.actor.claims.clear()
            if not holder.actor.claims:
                holder.actor.identity = self.identity
        self.queues.on_rejoined()
        self.queues.grant()

    def crash(self) -> None:
        """End the process."""
        self.is_crashed = True
        self.model.reachable_s[self.identity.node] = inf
        self.disconnect()
        for holder in self.holders:
            self.model.remove(holder.actor)
            self.model.pending.pop(holder.party, None)

    # The log.

    def _propose(self, leader: Leader, operation: Operation) -> None:
        cluster = self.cluster
        if leader is not cluster.leader or operation.is_logged or self.is_crashed:
            return
        if not leader.is_current:
            cluster.after(0.05, partial(self._propose, leader, operation))
        else:
            cluster.after(cluster.delay_s(), partial(self._decide, operation))

    def _decide(self, operation: Operation) -> None:
        if not operation.is_logged and operation.sender in self.cluster.config.clients:
            operation.is_logged = True
            operation.apply()
            self.later(self.cluster.delay_s(), partial(self._finish, operation, "logged"))

    def _finish(self, operation: Operation, outcome: str) -> None:
        del self.operations[operation]
        operation.resume(outcome)

    def _owner_of(self, table: int) -> Holder | None:
        owner = self.model.table_owners.get(table)
        return next((each for each in self.holders if each.actor is owner), None)

    # Holders.

    def open(self, party: Party, *, is_weak: bool = False, is_lasting: bool = False) -> ModelHolder:
        """Return a new holder."""
        holder = ModelHolder(party, Actor(self.identity, party, is_weak, is_lasting))
        self.holders[holder] = None
        self.model.add(holder.actor)
        return holder

    def close(self, holder: ModelHolder) -> None:
        """Release all locks of a holder that has no request."""
        queues, names = self.queues, list(holder.held)
        self.holders.pop(holder, None)
        self.model.remove(holder.actor)
        queues.release(holder, names)
        queues.release_tables(holder, list(holder.tables))
        queues.forget(holder)
        queues.grant(names)
        self.resume_granted()

    def withdraw(self, request: Wait | Trial, outcome: str) -> None:
        """End a request, unless it has ended."""
        if request.holder.wait is request or request.number in self.queues.requests:
            self.queues.withdraw(request)
            request.context(outcome)
            self.queues.grant()
            self.resume_granted()

    # The manager's messages.

    def _receive(self, replies: LockReplies) -> None:
        self.call(partial(self._on_replies, replies))

    def _on_replies(self, replies: LockReplies) -> None:
        is_current = replies.epoch == self.queues.epoch and not self.queues.needs_report
        if is_current:
            self._count_replies(replies)
        events = self.queues.on_replies(replies)
        for space in events.recalled:
            self._surrenders[space] = [each for each in self.operations if each.table == space.table]
            self.model.counted["surrender_after_write"] += bool(self._surrenders[space])
        self._resume_waiters(events)
        for item in replies.items if is_current else ():
            if isinstance(item, Accepted):
                self._on_accepted()
            elif isinstance(item, Rejected):
                self._expose_unlocked_writes()

    def _expose_unlocked_writes(self) -> None:
        """Record that the right of some writes has ended, so that they count as writes without locks."""
        for each in self.operations:
            each.holder.actor.is_exposed |= each.table is not None

    def _resume_waiters(self, events: Events) -> None:
        for holder in self.holders:
            if holder in events.lost:
                holder.is_lost = True
                holder.actor.claims.clear()
        for wait in events.victims:
            self.model.counted["deadlock_in_manager"] += 1
            wait.context("deadlock")
        for request, reply in events.replies.items():
            if isinstance(request, Trial):
                request.context("repeat" if reply is None else "granted")
        self.resume_granted()
        for holder in [each for each in self.holders if each in events.lost]:
            self._lose(holder)

    def _lose(self, holder: ModelHolder) -> None:
        self.model.counted["lost"] += 1
        for request in (*self.queues.requests.values(), holder.wait):
            if request is not None and request.holder is holder:
                self.withdraw(request, "lost")
        for each in list(self.operations):
            if each.holder is holder and each.sender is None:
                self._finish(each, "failed")
        if not holder.is_lasting:
            self.close(holder)

    def _on_accepted(self) -> None:
        for actor in (each.actor for each in self.holders):
            if actor.identity != self.identity:
                actor.identity, actor.reclaimed_at = self.identity, self.model.position
                self.model.counted["reclaimed"] += bool(actor.claims)

    def _count_requests(self, requests: LockRequests) -> None:
        for item in requests.items:
            self.model.counted[type(item).__name__.lower()] += 1
            if isinstance(item, Surrender):
                self.model.counted["surrender_voluntary"] += item.is_voluntary
                self.model.counted["surrender_with_waits"] += bool(item.waits)

    def _count_replies(self, replies: LockReplies) -> None:
        counted, queues = self.model.counted, self.queues
        for item in replies.items:
            counted[type(item).__name__.lower()] += 1
            match item:
                case Delegate(space=None):
                    counted["delegate_all"] += 1
                    counted["delegation_crosses_recall"] += bool(queues.recalled)
                case Delegate():
                    counted[f"delegate_{item.right.name.lower()}"] += 1
                    counted["delegation_crosses_requests"] += len(queues.requests) > 1
                case Recall(space=None):
                    counted["recall_all"] += 1
                case Recall():
                    is_crossed = item.space in queues.recalled or item.space not in queues.rights
                    counted["recall_crosses_surrender"] += is_crossed and not queues.owns_all
                case Granted():
                    counted["grant_crosses_withdrawal"] += item.number not in queues.requests
