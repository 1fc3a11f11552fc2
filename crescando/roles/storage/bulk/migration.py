"""Coordinate the range transfers that one storage process sends and receives (RB13 §6.4).

This is the event loop's side; `migration_worker` is the scan thread's. The Config determines which transfers
exist (`routing.rubberband.changes`).

Invariants:

- A change to the engine is queued at the log position of the configuration message that causes it.
- Of two peers, the one with the lower id connects. The connection lasts while a transfer needs it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any

from crescando.process import earliest
from crescando.protocol.migration import (
    AskCopies,
    CopiesTold,
    CopyHead,
    CopyId,
    CopyUnknown,
    FetchParcels,
    Outcomes,
    Parcel,
)
from crescando.roles.limits import StorageLimits
from crescando.roles.storage.bulk.migration_receiver import Incoming
from crescando.roles.storage.bulk.migration_sender import Outgoing
from crescando.roles.storage.bulk.migration_worker import (
    AreaState,
    Barrier,
    EndCopy,
    Hand,
    Make,
    Moved,
    OpenArea,
    Recut,
    TakeImage,
)
from crescando.roles.storage.bulk.staging import Late
from crescando.routing.control import DropChange, Ready
from crescando.routing.store import StoreConfig, Transfer
from crescando.scopes import common
from crescando.types import ProcessId, Scope

RECONNECT_S = 0.1
"""Delay before reconnecting after a connection was lost or refused."""

ANSWER_S = 3.0
"""Delay before repeating a connection attempt that got no response."""

CopyMessage = FetchParcels | CopyHead | Parcel | CopyUnknown


class Copies:
    """The incoming and outgoing range transfers of one storage process.

    Parameters
    ----------
    put : callable
        Queues an engine step, with its log position, after everything delivered.
    outcomes : callable
        Returns the cached outcomes of the writes to a scope before a log position.
    keep : callable
        Caches outcomes received from a sender.
    late : callable
        Returns the load chunks that a range snapshot taken now would lack.

    Attributes
    ----------
    extra_peers : frozenset of ProcessId
        The peers to which load staging needs a connection.
    """

    def __init__(
        self,
        me: ProcessId,
        limits: StorageLimits,
        *,
        put: Callable[[Barrier, int], None],
        outcomes: Callable[[Scope, int], Sequence[Outcomes]],
        keep: Callable[[Outcomes, float], None],
        late: Callable[[Scope], Sequence[Late]],
    ) -> None:
        self.me = me
        self._limits = limits
        self._put = put
        self._outcomes = outcomes
        self._keep = keep
        self._late = late
        self.also: frozenset[ProcessId] = frozenset()
        self._layout: tuple[Scope, Scope, tuple[int, ...]] | None = None
        self._incoming: dict[CopyId, Incoming] = {}
        self._outgoing: dict[CopyId, Outgoing] = {}
        self._ended: set[CopyId] = set()
        """Completed outgoing transfers whose ring change is still in progress."""
        self._sessions: set[ProcessId] = set()
        self._asked: set[ProcessId] = set()
        """The peers to which this process has tried to connect."""
        self._try_at_s: dict[ProcessId, float] = {}
        """The time of the next connection attempt to each required peer."""
        self._is_behind = False
        self._to_say: list[Ready | DropChange] = []
        self._to_send: list[tuple[ProcessId, Any]] = []
        self._reset: list[ProcessId] = []
        self._now_s = 0.0

    # Configuration changes.

    def begin(self, layout: StoreConfig) -> None:
        """Queue the initial key ranges, which are empty. A process that joins later skips this."""
        self._layout = layout.owned_arcs(self.me), layout.wanted(self.me), layout.borders()
        self._put(Recut(*self._layout, is_first=True), -1)

    def follow(self, layout: StoreConfig, at: int, now_s: float) -> None:
        """Start and end transfers according to the Config at log position `at`."""
        peers = self._peers()
        under_way = {CopyId(each.change, each.number): each for each in layout.transfers(self.me)}
        self._end(under_way, at)
        present = layout.owned_arcs(self.me), layout.wanted(self.me), layout.borders()
        before, self._layout = self._layout, present
        # A standby has no ranges to update.
        if present != before and (present[1] or (before is not None and before[1])):
            self._put(Recut(*present), at)
        for copy, transfer in under_way.items():
            if transfer.receiver == self.me:
                self._follow_incoming(copy, transfer, at, now_s)
            elif copy not in self._ended:
                self._follow_outgoing(copy, transfer, at, now_s)
        for peer in sorted(peers - self._peers()):
            self._try_at_s.pop(peer, None)
            if peer in self._sessions:
                self._reset.append(peer)

    def _end(self, under_way: dict[CopyId, Transfer], at: int) -> None:
        """Release the transfers that have completed or were dropped."""
        for copy in [known for known in self._incoming if known not in under_way]:
            del self._incoming[copy]
            self._put(EndCopy(copy), at)
        for copy in list(self._outgoing):
            transfer = under_way.get(copy)
            if transfer is None or transfer.is_ready:
                if self._outgoing.pop(copy).has_begun:
                    self._put(EndCopy(copy), at)
                self._ended.add(copy)
        self._ended.intersection_update(under_way)

    def _follow_incoming(self, copy: CopyId, transfer: Transfer, at: int, now_s: float) -> None:
        known = self._incoming.get(copy)
        if known is None:
            known = self._incoming[copy] = Incoming(
                copy, transfer.sender, self.me, transfer.scope, transfer.missing, self._limits
            )
        known.is_ready = transfer.is_ready
        if not known.has_begun and not common(known.missing, transfer.awaited):
            known.begin(now_s)
            borders = () if self._layout is None else self._layout[2]
            self._put(OpenArea(copy, known.scope, known.missing, borders, at), at)
            if known.needs_session and known.sender in self._sessions:
                self._to_send.append((known.sender, known.on_connected()))

    def _follow_outgoing(self, copy: CopyId, transfer: Transfer, at: int, now_s: float) -> None:
        known = self._outgoing.get(copy)
        if known is None:
            known = self._outgoing[copy] = Outgoing(
                copy, self.me, transfer.receiver, transfer.scope, transfer.missing
            )
        if known.missing and not known.has_begun and not common(known.missing, transfer.awaited):
            known.begin(now_s)
            known.late = self._late(known.missing)
            self._put(TakeImage(copy, known.missing, at), at)

    # Connections to other storage processes.

    def _peers(self) -> set[ProcessId]:
        """Return the peers to which a connection is required."""
        peers = {each.sender for each in self._incoming.values() if each.needs_session}
        return peers | {each.receiver for each in self._outgoing.values() if each.needs_session} | self.also

    def on_connected(self, peer: ProcessId) -> None:
        """Start or resume the transfers from a peer."""
        self._sessions.add(peer)
        self._try_at_s.pop(peer, None)
        if peer in self._asked and peer not in self._peers():
            # Our attempt succeeded too late to be of use. The peer reconnects if it needs to.
            self._asked.discard(peer)
            self._reset.append(peer)
        for each in self._from(peer):
            self._to_send.append((peer, each.on_connected()))

    def on_disconnected(self, peer: ProcessId, now_s: float) -> None:
        """Discard the state of chunks in flight, and reconnect if necessary."""
        self._sessions.discard(peer)
        for outgoing in self._outgoing.values():
            if outgoing.receiver == peer:
                outgoing.end_session()
        self.on_refused(peer, now_s)

    def on_refused(self, peer: ProcessId, now_s: float) -> None:
        """Schedule another connection attempt if the peer is still required."""
        for each in self._from(peer):
            each.on_disconnected(now_s)
        if self._dials(peer) and peer in self._peers():
            self._try_at_s[peer] = now_s + RECONNECT_S

    def _dials(self, peer: ProcessId) -> bool:
        """Return whether this side connects. A peer does not know that load staging needs it."""
        return peer > self.me or peer in self.also

    def _from(self, peer: ProcessId) -> Iterator[Incoming]:
        """Yield the transfers that are being fetched from a peer."""
        for each in self._incoming.values():
            if each.sender == peer and each.needs_session:
                yield each

    def on_message(self, peer: ProcessId, message: CopyMessage, now_s: float) -> None:
        try:
            if isinstance(message, FetchParcels):
                self._on_fetch(peer, message)
            else:
                self._on_sent(peer, message, now_s)
        except ValueError:
            # The chunk sequence is broken; a new connection resumes it.
            self._reset.append(peer)

    def _on_fetch(self, peer: ProcessId, message: FetchParcels) -> None:
        outgoing = self._outgoing.get(message.copy)
        if outgoing is None or outgoing.receiver != peer or not outgoing.has_begun:
            self._to_send.append((peer, CopyUnknown(message.copy)))
            return
        outgoing.on_fetch(message)
        self._send(outgoing)

    def _send(self, outgoing: Outgoing) -> None:
        self._to_send.extend((outgoing.receiver, each) for each in outgoing.messages())

    def _on_sent(self, peer: ProcessId, message: CopyHead | Parcel | CopyUnknown, now_s: float) -> None:
        incoming = self._incoming.get(message.copy)
        if incoming is None or incoming.sender != peer or not incoming.needs_session:
            return
        match message:
            case CopyHead():
                incoming.on_head(message)
            case CopyUnknown():
                incoming.on_unknown(now_s)
            case Parcel():
                outcomes = incoming.on_parcel(message)
                if outcomes is not None:
                    self._keep(outcomes, now_s)
                if incoming.wants_more:
                    self._to_send.append((peer, incoming.fetch()))

    def ask(self, peer: ProcessId, message: AskCopies) -> None:
        """Answer a client's request for the progress of all transfers."""
        told = CopiesTold(
            message.request,
            tuple(each.progress(self._now_s) for each in self._incoming.values()),
            tuple(each.progress(self._now_s) for each in self._outgoing.values()),
        )
        self._to_send.append((peer, told))

    # Exchange with the scan thread.

    @property
    def is_idle(self) -> bool:
        """Whether there is no transfer, no connection to manage and nothing to send."""
        has_output = self._to_say or self._to_send or self._reset
        return not (
            self._incoming or self._outgoing or self._is_behind or self.also or self._try_at_s or has_output
        )

    @property
    def has_work(self) -> bool:
        """Whether the transfers need a cycle."""
        return (
            self._is_behind
            or any(each.has_to_hand for each in self._incoming.values())
            or any(each.wants_make for each in self._outgoing.values())
        )

    def take_work(self) -> tuple[tuple[Make, ...], tuple[Hand, ...]]:
        """Return the chunks that the next cycle should export and import."""
        makes = tuple(each.make() for each in self._outgoing.values() if each.wants_make)
        hands = tuple(each.hand() for each in self._incoming.values() if each.has_to_hand)
        return makes, hands

    def on_executed(self, moved: Moved) -> None:
        """Process a cycle's transfer results. The outcomes of its writes must be cached already."""
        self._is_behind = moved.is_behind
        for image in moved.images:
            outgoing = self._outgoing.get(image.copy)
            if outgoing is not None:
                outgoing.on_image(image, self._outcomes(outgoing.missing, image.at))
                self._send(outgoing)
        for made in moved.made:
            outgoing = self._outgoing.get(made.copy)
            if outgoing is not None:
                self._to_send.extend((outgoing.receiver, each) for each in outgoing.on_made(made))
        for state in moved.states:
            self._on_state(state)

    def _on_state(self, state: AreaState) -> None:
        incoming = self._incoming.get(state.copy)
        if incoming is not None and incoming.on_state(state) and incoming.sender in self._sessions:
            self._to_send.append((incoming.sender, incoming.fetch()))

    # Output at the end of an event loop turn.

    def flush(self, now_s: float, *, is_full: bool) -> None:
        """Send late chunks, repeat fetches, and report transfers as ready or aborted."""
        self._now_s = now_s
        for outgoing in self._outgoing.values():
            if outgoing.late:
                self._send(outgoing)
        for each in self._incoming.values():
            verdict = each.verdict(now_s, is_full=is_full)
            if verdict is not None:
                self._to_say.append(verdict)
            if each.ask_at_s is not None and now_s >= each.ask_at_s and not each.is_over:
                self._to_send.append((each.sender, each.fetch()))

    def take_to_say(self) -> list[Ready | DropChange]:
        """Return and clear the messages to submit to the log."""
        to_say, self._to_say = self._to_say, []
        return to_say

    def take_to_send(self) -> list[tuple[ProcessId, Any]]:
        to_send, self._to_send = self._to_send, []
        return to_send

    def take_to_reset(self) -> list[ProcessId]:
        """Return and clear the peers to disconnect."""
        to_reset, self._reset = self._reset, []
        return to_reset

    def take_to_connect(self, now_s: float) -> list[ProcessId]:
        """Return the peers for which a connection attempt is due."""
        peers = self._peers()
        for peer in sorted(peers - self._sessions):
            if self._dials(peer):
                self._try_at_s.setdefault(peer, now_s)
        for peer in [each for each in self._try_at_s if each not in peers]:
            del self._try_at_s[peer]
        due = [peer for peer, try_at_s in self._try_at_s.items() if now_s >= try_at_s]
        # The peer may fail without responding.
        self._try_at_s.update(dict.fromkeys(due, now_s + ANSWER_S))
        self._asked.update(due)
        return due

    def need(self, also: frozenset[ProcessId]) -> None:
        """Set the peers that load staging needs, and close the connections that become unused."""
        gone = self.also - also
        self.also = also
        if gone:
            peers = self._peers()
            self._reset += [peer for peer in sorted(gone) if peer in self._sessions and peer not in peers]

    @property
    def wake_at_s(self) -> float | None:
        """The time of the next connection attempt, retry or timeout."""
        copies_s = (each.wake_at_s for each in self._incoming.values())
        return earliest(*self._try_at_s.values(), *copies_s)
