"""The E-Cast endpoint of a client, storage process or supervisor (RB13 Alg. 1).

It submits the process's messages to the lead router, and receives and confirms the log messages addressed to
the process.

Invariants:

- Each message is numbered once, and a number is never withdrawn.
- Messages are sent in order to the presumed leader, within its credit. After a reconnection or a change of
  leader, sending resumes at the number that the leader reports.
- Incoming messages are delivered in log order, and duplicates are discarded.
- A message with an outdated ballot is answered with `Fenced`, not delivered, so a deposed leader is harmless.
"""

from collections.abc import Sequence
from typing import Any

import msgspec

from crescando.consensus.base import NO_BALLOT, Ballot
from crescando.levels import VERSION
from crescando.process import Output, earliest
from crescando.routing.base import ExpelledEvent, MulticastEvent, ReadsEvent, StableEvent
from crescando.routing.batch import Submission
from crescando.routing.ecast.messages import (
    Confirm,
    Deliver,
    DeliverRead,
    Expelled,
    Fenced,
    FromLeader,
    Outdated,
    PathReply,
    Pulse,
    Resume,
    RouteRequest,
    RouterHello,
    Routers,
    RouterWelcome,
    Stable,
)
from crescando.routing.ecast.outgoing import SendQueue
from crescando.routing.ecast.path import CHECK_S, PathMonitor
from crescando.types import NO_POSITION, ProcessId

ROUTER = "router"

RECONNECT_S = 0.05
"""Delay before reconnecting to a router; doubled after each failed attempt."""

RECONNECT_S_MAX = 1.0


class Application:
    """Implements `Multicast`, which documents the methods.

    It keeps a connection to every router, starting with `routers`; the routers announce later changes.
    `delivered` and `confirmed` are log positions, while `acknowledged` is the sequence number up to which all
    outcomes have arrived. `lead` is the leader, or the follower that relays to it. Routers of an earlier
    cluster epoch than `epoch` refuse this process.
    """

    def __init__(self, me: ProcessId, routers: Sequence[ProcessId], *, epoch: int = 0) -> None:
        self.me = me
        self.routers = tuple(routers)
        self._membership = (epoch, -1)  # The (epoch, number) of the router list in `routers`.
        self.ballot: Ballot = NO_BALLOT
        self.lead: ProcessId | None = None
        self.delivered: int = NO_POSITION
        self.next_number = 1
        self.acknowledged = 0
        self._holds_confirms = False
        self._confirm_limit = 1 << 63
        self._is_starved = self._reported_starved = False  # The `lift_credit` request, and as last sent.
        self.is_expelled = False
        self.fenced = 0  # The number of deliveries rejected for an outdated ballot.
        self.confirmed: int = NO_POSITION
        self._outgoing = SendQueue()
        self._path = PathMonitor()
        self._reconnect_at_s: dict[ProcessId, float] = {}
        self._backoff_s: dict[ProcessId, float] = {}
        self._confirm_to: ProcessId | None = None  # The router that is owed a confirmation.
        self._events: list[MulticastEvent] = []
        self._out = Output()

    # The interface to the process's role.

    @property
    def n_unstable(self) -> int:
        return len(self._outgoing)

    def submit(self, submission: Submission) -> None:
        """Queue the next messages (Alg. 1, line 6); raises `ValueError` if they are out of sequence."""
        if submission.sender != self.me or submission.first != self.next_number:
            raise ValueError("messages must be submitted once, in order, by their sender")
        self.next_number = submission.last + 1
        self._outgoing.add(submission)

    def hold_confirms(self, hold: bool) -> None:
        """Withhold or resume confirmations. Without them, deliveries stop when the credit is used up."""
        self._holds_confirms = hold

    def limit_confirms(self, position: int) -> None:
        self._confirm_limit = position

    def lift_credit(self, lift: bool) -> None:
        """Request deliveries beyond the credit."""
        self._is_starved = lift

    def take_events(self) -> list[MulticastEvent]:
        events, self._events = self._events, []
        return events

    # Inputs.

    def on_start(self, now_s: float) -> None:
        self._out.connect.extend(self.routers)

    def on_connected(self, peer: ProcessId, now_s: float) -> None:
        """Send `RouterHello`, to which the router replies with `RouterWelcome`."""
        if peer.role == ROUTER:
            self._reconnect_at_s.pop(peer, None)
            self._backoff_s.pop(peer, None)
            self._path.on_connected(peer)
            self._out.send.append((peer, RouterHello(self._membership[0], VERSION)))

    def on_disconnected(self, peer: ProcessId, now_s: float) -> None:
        """Schedule a reconnection. The next leader's welcome says where to resume."""
        if peer.role != ROUTER:
            return
        if self.lead == peer:
            self.lead = None
        if self._confirm_to == peer:
            self._confirm_to = None
        if peer in self.routers:
            self._reconnect_at_s[peer] = now_s + RECONNECT_S

    def on_refused(self, peer: ProcessId, now_s: float) -> None:
        """Retry with exponential backoff."""
        if peer in self.routers:
            backoff_s = self._backoff_s.get(peer, RECONNECT_S)
            self._backoff_s[peer] = min(2 * backoff_s, RECONNECT_S_MAX)
            self._reconnect_at_s[peer] = now_s + backoff_s

    def on_progress(self, peer: ProcessId, now_s: float) -> None:
        """Count the progress of a long message as a sign of life."""
        if peer == self.lead:
            self._path.silent_checks = 0

    def on_message(self, peer: ProcessId, message: Any, now_s: float) -> None:
        if peer == self.lead:
            self._path.silent_checks = 0
        elif peer.role != ROUTER:
            return
        match message:
            case Deliver():
                self._on_deliver(peer, message)
            case Stable():
                self._on_stable(peer, message)
            case DeliverRead():
                self._on_deliver_read(peer, message)
            case Pulse():
                self._on_pulse(peer, message)
            case RouterWelcome():
                self._on_welcome(peer, message)
            case Routers():
                self._on_routers(message)
            case Expelled():
                self._on_expelled(message)
            case Outdated():
                self._on_outdated(message)
            case FromLeader():
                self.on_message(peer, message.message, now_s)
            case PathReply():
                self._path.on_reply(peer, message)

    def _on_welcome(self, peer: ProcessId, message: RouterWelcome) -> None:
        if message.is_leader and message.ballot >= self.ballot:
            self.ballot = message.ballot
            if peer not in (message.ballot.node, self.lead):
                # A relay begins. The leader has closed the direct connection, but this end may never notice.
                self._out.reset.append(message.ballot.node)
            self.lead = peer
            self._path.silent_checks = 0
            self._outgoing.restart(message.learned, message.credit)
            if not self._holds_confirms:
                self.confirmed = min(self.delivered, self._confirm_limit)
            # Withheld confirmations will go to the new leader.
            self._confirm_to = peer if self.confirmed < self.delivered else None
            self._reported_starved = False
            self._out.send.append((peer, Resume(message.ballot, self.delivered, self.confirmed)))
        elif self.lead == peer and not message.is_leader:
            self.lead = None

    def _on_routers(self, message: Routers) -> None:
        """Adopt a newer router list. Connections to removed routers stay open but are not re-established."""
        membership = (message.epoch, message.number)
        if membership <= self._membership:
            return
        self._membership = membership
        self._out.connect.extend(router for router in message.routers if router not in self.routers)
        for router in [known for known in self._reconnect_at_s if known not in message.routers]:
            del self._reconnect_at_s[router]
        self.routers = message.routers

    def _on_deliver(self, peer: ProcessId, message: Deliver) -> None:
        """Queue the messages not yet delivered; reject an outdated ballot, and reconnect after a gap."""
        if message.ballot is not self.ballot:
            if message.ballot < self.ballot:
                self.fenced += 1
                self._out.send.append((peer, Fenced(self.ballot)))
                return
            self.ballot = message.ballot
        if message.previous > self.delivered:
            # A delivery is missing, so the connection is broken.
            self._out.reset.append(peer)
            return
        for part in message.parts:
            # Positions ascend, so any duplicates form a prefix.
            if part.position.item(0) > self.delivered:
                self._events.append(part)
                continue
            n_seen = int((part.position <= self.delivered).sum())
            if n_seen < len(part):
                self._events.append(part.after(n_seen))
        if message.last > self.delivered:
            self.delivered = message.last
        self._confirm_to = peer

    def _on_deliver_read(self, peer: ProcessId, message: DeliverRead) -> None:
        """Queue snapshot reads directly after the messages delivered so far, or refuse them.

        A read with an outdated ballot may come from a deposed leader. A read below the delivered position
        would see later writes.
        """
        refusal = ""
        if message.ballot < self.ballot:
            self.fenced += 1
            self._out.send.append((peer, Fenced(self.ballot)))
            refusal = "the router that sent the read is no longer the leader"
        else:
            self.ballot = message.ballot
            if self.delivered > message.position:
                refusal = "the read arrived after a later log position was delivered"
            elif message.previous > self.delivered:
                self._out.reset.append(peer)
                refusal = "messages that precede the read are missing"
            else:
                self.delivered = message.position
        self._events.append(ReadsEvent(message.position, message.parts, refusal))

    def _on_pulse(self, peer: ProcessId, message: Pulse) -> None:
        if message.ballot < self.ballot:
            self._out.send.append((peer, Fenced(self.ballot)))
            return
        self.ballot = message.ballot
        self.delivered = max(self.delivered, message.idle)
        if peer == self.lead:
            self._outgoing.credit = message.credit

    def _on_stable(self, peer: ProcessId, message: Stable) -> None:
        if peer == self.lead:
            self._outgoing.credit = message.credit
        exceptions = message.exceptions and tuple(
            e for e in message.exceptions if e.number > self.acknowledged
        )
        if message.upto <= self.acknowledged and not exceptions:
            return
        if message.upto > self.acknowledged:
            self.acknowledged = message.upto
        self._outgoing.drop_stable(self.acknowledged)
        self._events.append(StableEvent(self.acknowledged, exceptions))

    def _on_expelled(self, message: Expelled) -> None:
        if self.is_expelled:
            return
        self.is_expelled = True
        self._outgoing.drop_above(message.learned)
        self._events.append(ExpelledEvent(message.position, message.learned))

    def _on_outdated(self, message: Outdated) -> None:
        if self.is_expelled:
            return
        self.is_expelled = True
        # None of its messages is void, because it remains a member until it is voted out.
        self._events.append(ExpelledEvent(message.position, self.next_number - 1, is_outdated=True))

    # Output.

    def flush(self, now_s: float) -> Output:
        """Return the submissions, confirmations and connection attempts that are due."""
        if self._reconnect_at_s:
            self._reconnect_due(now_s)
        if self._outgoing.waiting and self.lead is not None and not self.is_expelled:
            for submission in self._outgoing.take():
                if submission.acknowledged != self.acknowledged:
                    submission = msgspec.structs.replace(submission, acknowledged=self.acknowledged)
                self._out.send.append((self.lead, RouteRequest(submission)))
        if self._confirm_to is not None and not self._holds_confirms:
            upto = self.delivered if self.delivered < self._confirm_limit else self._confirm_limit
            if upto > self.confirmed or upto == self.delivered:
                self._out.send.append((self._confirm_to, Confirm(upto)))
                self.confirmed, self._reported_starved = upto, False
            if upto == self.delivered:
                self._confirm_to = None
        is_starved = self._is_starved and self.confirmed < self.delivered
        if is_starved != self._reported_starved and self.lead is not None:
            self._out.send.append((self.lead, Confirm(self.confirmed, is_starved)))
            self._reported_starved = is_starved
        out, self._out = self._out, Output()
        if len(self.routers) > 1 and not self.is_expelled:
            path = self._path
            if path.check_at_s is None:
                path.check_at_s = now_s + CHECK_S
            elif now_s >= path.check_at_s:
                out.send += path.check(self.routers, now_s, has_lead=self.lead is not None)
            out.wake_at_s = path.check_at_s
        if self._reconnect_at_s:
            out.wake_at_s = earliest(out.wake_at_s, *self._reconnect_at_s.values())
        return out

    def _reconnect_due(self, now_s: float) -> None:
        for peer in [known for known, due_s in self._reconnect_at_s.items() if now_s >= due_s]:
            del self._reconnect_at_s[peer]
            self._out.connect.append(peer)
