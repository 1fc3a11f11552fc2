"""Detect when a client should stop waiting, and maintain its connections.

`QuorumWatch` monitors the routers and `StorageWatch` the storage processes. Both discount pauses of the
client's own process when they measure silence. `Reconnector` decides which storage processes and supervisors
to connect to.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from typing import Literal

from crescando.errors import NoQuorumError
from crescando.protocol.messages import Ping
from crescando.types import ProcessId


class QuorumWatch:
    """Decide whether the routers can still order this client's operations.

    The quorum counts as lost (`is_lost`, as of the last `poll`) in three cases, until a sign to the contrary:

    - Every connected router reports that it has long known no leader with a majority.
    - No router has been connected for `unreachable_s`.
    - No router that may know a leader has sent anything for `silence_s`. A leader sends continually, whereas
      a router that hangs keeps its connection and reports nothing.
    """

    def __init__(self, patience_s: float, silence_s: float) -> None:
        self.patience_s = patience_s
        self.silence_s = silence_s
        self.is_lost = False
        self._says_there: dict[ProcessId, bool] = {}
        self._alone_since_s: float | None = None
        self._silent_s = 0.0
        self._looked_s = 0.0
        self._is_asked = False

    def on_connected(self, router: ProcessId) -> None:
        """Assume that the router has a quorum until it reports otherwise."""
        self._says_there[router] = True
        self._silent_s = 0.0

    def on_disconnected(self, router: ProcessId) -> None:
        """Discard the router's report."""
        self._says_there.pop(router, None)

    def on_quorum(self, router: ProcessId, *, is_there: bool) -> None:
        """Record whether a router knows a leader with a majority."""
        if router in self._says_there:
            self._says_there[router] = is_there
            self.hear(router)

    def hear(self, router: ProcessId) -> None:
        """Treat any message from a router that may know a leader as evidence of one."""
        if self._says_there.get(router):
            self._silent_s = 0.0

    def look(self, now_s: float, *, is_asked: bool = True, is_member: bool = True) -> bool:
        """Update and return `is_lost`.

        Polls are scheduled only while requests are pending (`has_pending`). Silence counts only while
        `is_member`, since a leader sends nothing to an expelled client, and for at most one poll interval per
        call.
        """
        self._is_asked = is_asked
        if is_member:
            self._silent_s += min(now_s - self._looked_s, self._look_s)
        self._looked_s = now_s
        if self._says_there:
            self._alone_since_s = None
            self.is_lost = not any(self._says_there.values()) or self._silent_s >= self.silence_s
        elif self._alone_since_s is None:
            self._alone_since_s = now_s
        elif now_s >= self._alone_since_s + self.patience_s:
            self.is_lost = True
        return self.is_lost

    @property
    def is_connected(self) -> bool:
        """Whether any router is connected."""
        return bool(self._says_there)

    @property
    def _look_s(self) -> float:
        """The interval between polls while requests are pending."""
        return self.silence_s / 4

    @property
    def wake_at_s(self) -> float | None:
        """The time of the next poll, if one is needed."""
        if self.is_lost:
            return None
        if self._alone_since_s is None:
            return self._looked_s + self._look_s if self._is_asked else None
        return self._alone_since_s + self.patience_s

    @property
    def hopeless(self) -> NoQuorumError | None:
        """The error for new requests while the quorum is lost, else None."""
        return self.error("no") if self.is_lost else None

    def error(self, applied: Literal["no", "unknown"]) -> NoQuorumError:
        """Return the error for a lost quorum; `applied` says whether the operation took effect."""
        if any(self._says_there.values()):
            reason = f"no router that may know the leader has responded for {self.silence_s:g} s"
        elif self._says_there:
            routers = ", ".join(map(str, sorted(self._says_there)))
            reason = f"no reachable router knows a leader backed by a majority of the routers ({routers})"
        else:
            reason = f"no router has been reachable for {self.patience_s:g} s"
        return NoQuorumError(reason, applied)


LOOKS = 4
"""The number of polls per timeout period of `StorageWatch`."""


class Contact:
    """Detect unresponsive storage processes, and time out the messages that may be waiting for them.

    The last replica of a range is never declared failed, so if it dies, the routers report its messages
    neither stable nor lost. The client does not know which messages those are. It therefore expires all
    messages that have been unstable for a timeout period while any storage process is unresponsive.

    A process owes a reply from the moment it is pinged or disconnects. A new connection restarts its timeout,
    but only once until it sends a message.

    Parameters
    ----------
    timeout_s : float
        How long a reply may be owed while other processes respond.
    alone_s : float
        The longer timeout while none responds, since the client itself is probably partitioned. When one
        responds again, the timeouts of all others restart.

    Attributes
    ----------
    unresponsive : frozenset of ProcessId
        The processes that were overdue at the last poll and have not responded since.
    expired_below : int
        Unstable messages with lower numbers have timed out.
    wake_at_s : float or None
        The time of the next poll; None while stopped.
    """

    def __init__(self, processes: Iterable[ProcessId], patience_s: float, alone_s: float) -> None:
        self.patience_s = patience_s
        self.alone_s = alone_s
        self.silent: frozenset[ProcessId] = frozenset()
        self.hopeless = 0
        self.wake_at_s: float | None = None
        self._owed_s: dict[ProcessId, float | None] = dict.fromkeys(processes)
        self._open: set[ProcessId] = set()
        self._mute: set[ProcessId] = set()
        """The processes that have connected but sent nothing since."""
        self._is_alone = False
        self._marks: deque[tuple[float, int]] = deque()
        """The time and the next message number at each recent poll, from which a message's age follows."""

    def meet(self, process: ProcessId) -> None:
        """Start monitoring a process."""
        self._owed_s.setdefault(process, None)

    def forget(self, process: ProcessId) -> None:
        """Stop monitoring a process that has left the cluster."""
        self._owed_s.pop(process, None)
        self._open.discard(process)
        self._mute.discard(process)
        self.silent -= {process}

    def on_connected(self, process: ProcessId, now_s: float) -> None:
        """Restart the process's timeout, unless an earlier connection already did and it has sent nothing."""
        if process not in self._owed_s:
            return
        self._open.add(process)
        if process not in self._mute:
            self._mute.add(process)
            self._owed_s[process] = now_s
            self.silent -= {process}

    def on_disconnected(self, process: ProcessId, now_s: float) -> None:
        """Start the process's timeout, unless it is running."""
        self._open.discard(process)
        if process in self._owed_s and self._owed_s[process] is None:
            self._owed_s[process] = now_s

    def hear(self, process: ProcessId, now_s: float) -> None:
        """Treat any message as proof that the process is alive."""
        if self._owed_s.get(process) is not None:
            if self._is_alone or self._hears_nobody:
                self._restart(now_s)
            self._mute.discard(process)
            self._owed_s[process] = None
            self.silent -= {process}

    def rest(self) -> None:
        """Stop polling, because nothing is pending."""
        if self.wake_at_s is not None:
            self._marks.clear()
            self.wake_at_s, self.hopeless = None, 0

    def look(self, now_s: float, next_number: int) -> list[ProcessId]:
        """Check the timeouts if a poll is due, and return the processes to ping."""
        pause_s = self.patience_s / LOOKS
        if self.wake_at_s is not None and now_s < self.wake_at_s:
            return []
        if self.wake_at_s is None or now_s > self.wake_at_s + pause_s:
            # Polling was stopped or this process was paused, so the silence is not the peers' fault.
            self._restart(now_s)
        self.wake_at_s = now_s + pause_s
        self._is_alone = all(
            owed_s is not None and now_s >= owed_s + self.patience_s for owed_s in self._owed_s.values()
        )
        patience_s = self.alone_s if self._is_alone or self._hears_nobody else self.patience_s
        self._marks.append((now_s, next_number))
        # Keep enough history for the longer timeout.
        while len(self._marks) > 1 and self._marks[1][0] <= now_s - self.alone_s:
            self._marks.popleft()
        self.silent = frozenset(
            process
            for process, owed_s in self._owed_s.items()
            if owed_s is not None and now_s >= owed_s + patience_s
        )
        old = [number for since_s, number in self._marks if since_s <= now_s - patience_s]
        self.hopeless = old[-1] if self.silent and old else 0
        for process, owed_s in self._owed_s.items():
            if owed_s is None:
                self._owed_s[process] = now_s
        return sorted(self._open)

    @property
    def _hears_nobody(self) -> bool:
        return self._open <= self._mute

    def _restart(self, now_s: float) -> None:
        """Restart all running timeouts."""
        self._is_alone = False
        self.silent, self.hopeless = frozenset(), 0
        self._marks.clear()
        for process, owed_s in self._owed_s.items():
            if owed_s is not None:
                self._owed_s[process] = now_s


class Reconnects:
    """Track the storage processes and supervisors to stay connected to, and schedule reconnection.

    Supervisors list both in their pings. Since some supervisors lag behind the log, a storage process is
    wanted as long as the last ping of any supervisor lists it.
    """

    def __init__(self, wanted: Iterable[ProcessId]) -> None:
        self.wanted = dict.fromkeys(wanted)
        self._due_s: dict[ProcessId, float] = {}
        self._named: dict[ProcessId, tuple[ProcessId, ...]] = {}
        """The storage processes that each supervisor last listed."""

    def hear(
        self, super_: ProcessId, ping: Ping, storages: dict[ProcessId, None], contact: Contact
    ) -> list[ProcessId]:
        """Update the wanted peers, `storages` and `watch` from a ping; return the new peers to connect to."""
        new = self.want(super_.role, ping.supers)
        if not ping.storages:
            return new
        self._named[super_] = ping.storages
        for gone in [known for known in self._named if known not in self.wanted]:
            del self._named[gone]
        named = dict.fromkeys(storage for some in self._named.values() for storage in some)
        for gone in [known for known in storages if known not in named]:
            del storages[gone]
            self.wanted.pop(gone, None)
            self.drop(gone)
            contact.forget(gone)
        return new + self.meet(tuple(named), storages, contact)

    def meet(
        self, named: tuple[ProcessId, ...], storages: dict[ProcessId, None], contact: Contact
    ) -> list[ProcessId]:
        """Add the storage processes that are not yet known, and return them."""
        met = [process for process in named if process not in storages]
        for process in met:
            storages[process] = self.wanted[process] = None
            contact.meet(process)
        return met

    def want(self, role: str, processes: tuple[ProcessId, ...]) -> list[ProcessId]:
        """Replace the wanted peers of a role, unless `processes` is empty; return the new ones."""
        if not processes:
            return []
        for gone in [peer for peer in self.wanted if peer.role == role and peer not in processes]:
            del self.wanted[gone]
            self.drop(gone)
        new = [process for process in processes if process not in self.wanted]
        self.wanted.update(dict.fromkeys(new))
        return new

    def lost(self, peer: ProcessId, due_s: float) -> None:
        """Schedule a reconnection if the peer is wanted."""
        if peer in self.wanted:
            self._due_s[peer] = due_s

    def is_planned(self, peer: ProcessId) -> bool:
        """Return whether a reconnection is scheduled."""
        return peer in self._due_s

    def drop(self, peer: ProcessId) -> None:
        """Cancel a scheduled reconnection."""
        self._due_s.pop(peer, None)

    def take_due(self, now_s: float) -> list[ProcessId]:
        """Remove and return the peers whose reconnection is due."""
        if not self._due_s:
            return []
        due = [peer for peer, due_s in self._due_s.items() if now_s >= due_s]
        for peer in due:
            del self._due_s[peer]
        return due

    @property
    def wake_at_s(self) -> float | None:
        """The time of the next reconnection."""
        return min(self._due_s.values()) if self._due_s else None
