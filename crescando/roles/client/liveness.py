"""Whether what a client has submitted can still become stable, judged by which storage processes it hears.

Rules of the file: the last owner of a range is never declared failed, so what
was ordered for it before it died is told neither stable nor lost. What the
client can know is who keeps silent. An answer is owed from the moment a process
is asked for a sign of life, or from the end of its session; who owes it for long
is *silent* until it is heard again. A session alone is no sign of life: one that
begins is given as long as any other, but not again and again. Messages that were submitted as long ago and
are not stable while somebody is silent are *hopeless*, whoever it is: the client
does not know who owns what, and nobody waits for the dead where there is another
owner. A client that hears nobody is cut off itself, most likely, and is more
patient; once it is back, everybody else has as long to come back too.

Peers with which a client wants sessions: who they are, whom to try again, and when.

Rules of the file: a client is told by the pings of supers which supers and storage
processes there are. Supers follow the order, some later than others: a storage process is
wanted as long as any super that has spoken names it.

Whether a client may still hope that its operations are ordered.

Rules of the file: hope ends when every router with a session says that it has
long known no leader with a majority, or when no router has been reached for as
long; it returns with the first sign to the contrary. A router that has not said
so is hoped for as long as its session lasts and *some* such router speaks, as a
leader does all the time: one that hangs keeps its session and says nothing.
Silence is counted from look to look, and no more of it than lies between two
looks that come when they should, so that a pause of this very process is none.
Nothing is guessed: of what was sent before, nobody knows.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from typing import Literal

from crescando.errors import NoQuorumError
from crescando.protocol.messages import Ping
from crescando.types import ProcessId


class QuorumWatch:
    """What the routers say about their majority.

    Parameters
    ----------
    patience_s : float
        Time without any session after which there is no hope.
    silence_s : float
        Time without a word of any router of which there is hope.

    Attributes
    ----------
    is_lost : bool
        As of the last `look`.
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
        """Take a router for hopeful until it says otherwise."""
        self._says_there[router] = True
        self._silent_s = 0.0

    def on_disconnected(self, router: ProcessId) -> None:
        """Forget what a router has said."""
        self._says_there.pop(router, None)

    def on_quorum(self, router: ProcessId, *, is_there: bool) -> None:
        """Hear whether a router knows of a leader with a majority."""
        if router in self._says_there:
            self._says_there[router] = is_there
            self.hear(router)

    def hear(self, router: ProcessId) -> None:
        """Take any word of a router that may know a leader for a sign of one."""
        if self._says_there.get(router):
            self._silent_s = 0.0

    def look(self, now_s: float, *, is_asked: bool = True, is_member: bool = True) -> bool:
        """Give whether there is no hope any more.

        Parameters
        ----------
        now_s : float
        is_asked : bool
            Whether anybody waits: else nothing need be known before the next look.
        is_member : bool
            Whether a leader keeps speaking to this client.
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
        """How often to look while silence is counted."""
        return self.silence_s / 4

    @property
    def wake_at_s(self) -> float | None:
        """When to look again if nothing happens before, and anybody waits."""
        if self.is_lost:
            return None
        if self._alone_since_s is None:
            return self._looked_s + self._look_s if self._is_asked else None
        return self._alone_since_s + self.patience_s

    @property
    def hopeless(self) -> NoQuorumError | None:
        """Why nothing can be ordered now, if there is no hope."""
        return self.error("no") if self.is_lost else None

    def error(self, applied: Literal["no", "unknown"]) -> NoQuorumError:
        """Give the error that says so, for an operation that had this effect."""
        if any(self._says_there.values()):
            reason = f"no router that may know the leader has responded for {self.silence_s:g} s"
        elif self._says_there:
            routers = ", ".join(map(str, sorted(self._says_there)))
            reason = f"no reachable router knows a leader backed by a majority of the routers ({routers})"
        else:
            reason = f"no router has been reachable for {self.patience_s:g} s"
        return NoQuorumError(reason, applied)


LOOKS = 4
"""How often the processes are looked after while one may become silent."""


class Contact:
    """What a client hears of the storage processes.

    Parameters
    ----------
    processes : iterable of ProcessId
    patience_s : float
        How long an answer may be owed while others can be heard.
    alone_s : float
        How long, if nobody is heard, whatever sessions there seem to be.

    Attributes
    ----------
    silent : frozenset of ProcessId
        As of the last look, less those that were heard since.
    hopeless : int
        Messages below this number will not become stable, it seems.
    wake_at_s : float or None
        When to look next; None while nothing waits.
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
        """Those with a session since they were heard last."""
        self._is_alone = False
        self._marks: deque[tuple[float, int]] = deque()
        """When a look found which number to be the next."""

    def meet(self, process: ProcessId) -> None:
        """Learn that there is one more."""
        self._owed_s.setdefault(process, None)

    def forget(self, process: ProcessId) -> None:
        """Learn that there is one no more: nobody waits for it."""
        self._owed_s.pop(process, None)
        self._open.discard(process)
        self._mute.discard(process)
        self.silent -= {process}

    def on_connected(self, process: ProcessId, now_s: float) -> None:
        """Learn that a session has begun."""
        if process not in self._owed_s:
            return
        self._open.add(process)
        if process not in self._mute:
            self._mute.add(process)
            self._owed_s[process] = now_s
            self.silent -= {process}

    def on_disconnected(self, process: ProcessId, now_s: float) -> None:
        """Learn that a session has ended."""
        self._open.discard(process)
        if process in self._owed_s and self._owed_s[process] is None:
            self._owed_s[process] = now_s

    def hear(self, process: ProcessId, now_s: float) -> None:
        """Take any message for a sign of life."""
        if self._owed_s.get(process) is not None:
            if self._is_alone or self._hears_nobody:
                self._restart(now_s)
            self._mute.discard(process)
            self._owed_s[process] = None
            self.silent -= {process}

    def rest(self) -> None:
        """Look after nobody, since nothing waits."""
        if self.wake_at_s is not None:
            self._marks.clear()
            self.wake_at_s, self.hopeless = None, 0

    def look(self, now_s: float, next_number: int) -> list[ProcessId]:
        """Judge, if it is time; gives the processes to ask for a sign of life."""
        pause_s = self.patience_s / LOOKS
        if self.wake_at_s is not None and now_s < self.wake_at_s:
            return []
        if self.wake_at_s is None or now_s > self.wake_at_s + pause_s:
            # Nobody was asked, or this very process stood still; nobody else is to blame for that.
            self._restart(now_s)
        self.wake_at_s = now_s + pause_s
        self._is_alone = all(
            owed_s is not None and now_s >= owed_s + self.patience_s for owed_s in self._owed_s.values()
        )
        patience_s = self.alone_s if self._is_alone or self._hears_nobody else self.patience_s
        self._marks.append((now_s, next_number))
        # As many as the longer patience may ask for.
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
        """Count from now on."""
        self._is_alone = False
        self.silent, self.hopeless = frozenset(), 0
        self._marks.clear()
        for process, owed_s in self._owed_s.items():
            if owed_s is not None:
                self._owed_s[process] = now_s


class Reconnects:
    """Whom to keep sessions with, beside the routers.

    Parameters
    ----------
    wanted : iterable of ProcessId
    """

    def __init__(self, wanted: Iterable[ProcessId]) -> None:
        self.wanted = dict.fromkeys(wanted)
        self._due_s: dict[ProcessId, float] = {}
        self._named: dict[ProcessId, tuple[ProcessId, ...]] = {}
        """The storage processes that each super named last."""

    def hear(
        self, super_: ProcessId, ping: Ping, storages: dict[ProcessId, None], contact: Contact
    ) -> list[ProcessId]:
        """Learn of a super who there is; gives with whom a session is to be asked for.

        Parameters
        ----------
        super_ : ProcessId
        ping : Ping
        storages : dict of ProcessId to None
            The storage processes that are known; brought up to date.
        contact : Contact
            Told who is new and who is gone.
        """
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
        """Learn of storage processes, whoever names them; gives with whom a session is to be asked for."""
        met = [process for process in named if process not in storages]
        for process in met:
            storages[process] = self.wanted[process] = None
            contact.meet(process)
        return met

    def want(self, role: str, processes: tuple[ProcessId, ...]) -> list[ProcessId]:
        """Take what processes of a role there are, if any are named; give those that are new."""
        if not processes:
            return []
        for gone in [peer for peer in self.wanted if peer.role == role and peer not in processes]:
            del self.wanted[gone]
            self.drop(gone)
        new = [process for process in processes if process not in self.wanted]
        self.wanted.update(dict.fromkeys(new))
        return new

    def lost(self, peer: ProcessId, due_s: float) -> None:
        """Try a peer again at a time, if it is wanted."""
        if peer in self.wanted:
            self._due_s[peer] = due_s

    def is_planned(self, peer: ProcessId) -> bool:
        """Say whether a peer will be tried at some time."""
        return peer in self._due_s

    def drop(self, peer: ProcessId) -> None:
        """Try a peer no more: it is there."""
        self._due_s.pop(peer, None)

    def take_due(self, now_s: float) -> list[ProcessId]:
        """Give whom to try now."""
        if not self._due_s:
            return []
        due = [peer for peer, due_s in self._due_s.items() if now_s >= due_s]
        for peer in due:
            del self._due_s[peer]
        return due

    @property
    def wake_at_s(self) -> float | None:
        """When the next one is due."""
        return min(self._due_s.values()) if self._due_s else None
