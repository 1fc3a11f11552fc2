"""Detect when a client should stop waiting, and maintain its connections.

`QuorumWatch` monitors the routers and `StorageWatch` the storage processes. Both discount pauses of the
client's own process when they measure silence. `Reconnector` decides which storage processes and supervisors
to connect to.
"""

from collections import deque
from collections.abc import Iterable
from math import inf
from typing import Literal

from crescando.common.timers import CheckTimer
from crescando.errors import NoQuorumError
from crescando.roles.protocol.messages import Ping
from crescando.types import ProcessId


class QuorumWatch:
    """Decide whether the routers can still order this client's operations.

    The quorum counts as lost (`is_lost`, as of the last `poll`) in three cases, until a sign to the contrary:

    - Every connected router reports that it has long known no leader with a majority.
    - No router has been connected for `unreachable_s`.
    - No router that may know a leader has sent anything for `silence_s`. A leader sends continually, whereas
      a router that hangs keeps its connection and reports nothing.
    """

    def __init__(self, unreachable_s: float, silence_s: float) -> None:
        self.unreachable_s = unreachable_s
        self.silence_s = silence_s
        self.is_lost = False
        self._poll_interval_s = silence_s / 4  # While requests are pending.
        self._has_quorum: dict[ProcessId, bool] = {}
        self._alone_since_s: float | None = None
        self._silent_s = 0.0
        self._polled_s = 0.0
        self._has_pending = False

    def on_connected(self, router: ProcessId) -> None:
        """Assume that the router has a quorum until it reports otherwise."""
        self._has_quorum[router] = True
        self._silent_s = 0.0

    def on_disconnected(self, router: ProcessId) -> None:
        """Discard the router's report."""
        self._has_quorum.pop(router, None)

    def on_quorum(self, router: ProcessId, *, is_there: bool) -> None:
        """Record whether a router knows a leader with a majority."""
        if router in self._has_quorum:
            self._has_quorum[router] = is_there
            self.on_message(router)

    def on_message(self, router: ProcessId) -> None:
        """Treat any message from a router that may know a leader as evidence of one."""
        if self._has_quorum.get(router):
            self._silent_s = 0.0

    def poll(self, now_s: float, *, has_pending: bool = True, is_member: bool = True) -> bool:
        """Update and return `is_lost`.

        Polls are scheduled only while requests are pending (`has_pending`). Silence counts only while
        `is_member`, since a leader sends nothing to an expelled client, and for at most one poll interval per
        call.
        """
        self._has_pending = has_pending
        if is_member:
            elapsed_s = now_s - self._polled_s
            self._silent_s += elapsed_s if elapsed_s < self._poll_interval_s else self._poll_interval_s
        self._polled_s = now_s
        if self._has_quorum:
            self._alone_since_s = None
            self.is_lost = True not in self._has_quorum.values() or self._silent_s >= self.silence_s
        elif self._alone_since_s is None:
            self._alone_since_s = now_s
        elif now_s >= self._alone_since_s + self.unreachable_s:
            self.is_lost = True
        return self.is_lost

    @property
    def is_connected(self) -> bool:
        """Whether any router is connected."""
        return bool(self._has_quorum)

    @property
    def wake_at_s(self) -> float | None:
        """The time of the next poll, if one is needed."""
        if self.is_lost:
            return None
        if self._alone_since_s is None:
            return self._polled_s + self._poll_interval_s if self._has_pending else None
        return self._alone_since_s + self.unreachable_s

    @property
    def quorum_error(self) -> NoQuorumError | None:
        """The error for new requests while the quorum is lost, else None."""
        return self.error("no") if self.is_lost else None

    def error(self, applied: Literal["no", "unknown"]) -> NoQuorumError:
        """Return the error for a lost quorum; `applied` says whether the operation took effect."""
        if any(self._has_quorum.values()):
            reason = f"no router that may know the leader has responded for {self.silence_s:g} s"
        elif self._has_quorum:
            routers = ", ".join(map(str, sorted(self._has_quorum)))
            reason = f"no reachable router knows a leader backed by a majority of the routers ({routers})"
        else:
            reason = f"no router has been reachable for {self.unreachable_s:g} s"
        return NoQuorumError(reason, applied)


POLLS_PER_TIMEOUT = 4
"""The number of polls per timeout period of `StorageWatch`."""


class StorageWatch:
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
    timer : CheckTimer
        The time of the next poll; None while stopped.
    """

    def __init__(self, processes: Iterable[ProcessId], timeout_s: float, alone_s: float) -> None:
        self.timeout_s = timeout_s
        self.alone_s = alone_s
        self.unresponsive: frozenset[ProcessId] = frozenset()
        self.expired_below = 0
        self.timer = CheckTimer(timeout_s / POLLS_PER_TIMEOUT)
        self._owed_since_s: dict[ProcessId, float | None] = dict.fromkeys(processes)
        self._connected: set[ProcessId] = set()
        self._unproven: set[ProcessId] = set()
        """The processes that have connected but sent nothing since."""
        self._is_alone = False
        self._history: deque[tuple[float, int]] = deque()
        """The time and the next message number at each recent poll, from which a message's age follows."""

    def add(self, process: ProcessId) -> None:
        """Start monitoring a process."""
        self._owed_since_s.setdefault(process, None)

    def remove(self, process: ProcessId) -> None:
        """Stop monitoring a process that has left the cluster."""
        self._owed_since_s.pop(process, None)
        self._connected.discard(process)
        self._unproven.discard(process)
        self.unresponsive -= {process}

    def on_connected(self, process: ProcessId, now_s: float) -> None:
        """Restart the process's timeout, unless an earlier connection already did and it has sent nothing."""
        if process not in self._owed_since_s:
            return
        self._connected.add(process)
        if process not in self._unproven:
            self._unproven.add(process)
            self._owed_since_s[process] = now_s
            self.unresponsive -= {process}

    def on_disconnected(self, process: ProcessId, now_s: float) -> None:
        """Start the process's timeout, unless it is running."""
        self._connected.discard(process)
        if process in self._owed_since_s and self._owed_since_s[process] is None:
            self._owed_since_s[process] = now_s

    def on_message(self, process: ProcessId, now_s: float) -> None:
        """Treat any message as proof that the process is alive."""
        if self._owed_since_s.get(process) is not None:
            if self._is_alone or self._none_responding:
                self._restart(now_s)
            self._unproven.discard(process)
            self._owed_since_s[process] = None
            self.unresponsive -= {process}

    def stop(self) -> None:
        """Stop polling, because nothing is pending."""
        if self.timer.due_s is not None:
            self._history.clear()
            self.timer.due_s, self.expired_below = None, 0

    def poll(self, now_s: float, next_number: int) -> list[ProcessId]:
        """Check the timeouts if a poll is due, and return the processes to ping."""
        interval_s = self.timeout_s / POLLS_PER_TIMEOUT
        if not self.timer.is_due(now_s):
            return []
        if self.timer.due_s is None or self.timer.pause_s(now_s):
            # Polling was stopped or this process was paused, so the silence is not the peers' fault.
            self._restart(now_s)
        self.timer.due_s = now_s + interval_s
        self._is_alone = all(
            since_s is not None and now_s >= since_s + self.timeout_s
            for since_s in self._owed_since_s.values()
        )
        timeout_s = self.alone_s if self._is_alone or self._none_responding else self.timeout_s
        self._history.append((now_s, next_number))
        # Keep enough history for the longer timeout.
        while len(self._history) > 1 and self._history[1][0] <= now_s - self.alone_s:
            self._history.popleft()
        self.unresponsive = frozenset(
            process
            for process, since_s in self._owed_since_s.items()
            if since_s is not None and now_s >= since_s + timeout_s
        )
        old = [number for since_s, number in self._history if since_s <= now_s - timeout_s]
        self.expired_below = old[-1] if self.unresponsive and old else 0
        for process, since_s in self._owed_since_s.items():
            if since_s is None:
                self._owed_since_s[process] = now_s
        return sorted(self._connected)

    @property
    def silent_since_s(self) -> float:
        """The time since which the slowest process has owed a reply, or infinity. Any thread may read it."""
        return min((each for each in self._owed_since_s.copy().values() if each is not None), default=inf)

    @property
    def _none_responding(self) -> bool:
        return self._connected <= self._unproven

    def _restart(self, now_s: float) -> None:
        """Restart all running timeouts."""
        self._is_alone = False
        self.unresponsive, self.expired_below = frozenset(), 0
        self._history.clear()
        for process, since_s in self._owed_since_s.items():
            if since_s is not None:
                self._owed_since_s[process] = now_s


class Reconnector:
    """Track the storage processes and supervisors to stay connected to, and schedule reconnection.

    Supervisors list both in their pings. Since some supervisors lag behind the log, a storage process is
    wanted as long as the last ping of any supervisor lists it.
    """

    def __init__(self, wanted: Iterable[ProcessId]) -> None:
        self.wanted = dict.fromkeys(wanted)
        self._due_s: dict[ProcessId, float] = {}
        self._listed: dict[ProcessId, tuple[ProcessId, ...]] = {}
        """The storage processes that each supervisor last listed."""

    def on_ping(
        self, supervisor: ProcessId, ping: Ping, storages: dict[ProcessId, None], watch: StorageWatch
    ) -> list[ProcessId]:
        """Update the wanted peers, `storages` and `watch` from a ping; return the new peers to connect to."""
        new = self.set_wanted(supervisor.role, ping.supers)
        if not ping.storages:
            return new
        self._listed[supervisor] = ping.storages
        for gone in [known for known in self._listed if known not in self.wanted]:
            del self._listed[gone]
        listed = dict.fromkeys(storage for members in self._listed.values() for storage in members)
        for gone in [known for known in storages if known not in listed]:
            del storages[gone]
            self.wanted.pop(gone, None)
            self.cancel(gone)
            watch.remove(gone)
        return new + self.add_storages(tuple(listed), storages, watch)

    def add_storages(
        self, listed: tuple[ProcessId, ...], storages: dict[ProcessId, None], watch: StorageWatch
    ) -> list[ProcessId]:
        """Add the storage processes that are not yet known, and return them."""
        new = [process for process in listed if process not in storages]
        for process in new:
            storages[process] = self.wanted[process] = None
            watch.add(process)
        return new

    def set_wanted(self, role: str, processes: tuple[ProcessId, ...]) -> list[ProcessId]:
        """Replace the wanted peers of a role, unless `processes` is empty; return the new ones."""
        if not processes:
            return []
        for gone in [peer for peer in self.wanted if peer.role == role and peer not in processes]:
            del self.wanted[gone]
            self.cancel(gone)
        new = [process for process in processes if process not in self.wanted]
        self.wanted.update(dict.fromkeys(new))
        return new

    def schedule(self, peer: ProcessId, due_s: float) -> None:
        """Schedule a reconnection if the peer is wanted."""
        if peer in self.wanted:
            self._due_s[peer] = due_s

    def cancel(self, peer: ProcessId) -> None:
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
