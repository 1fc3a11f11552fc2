"""Relay the sessions of application processes that reach a follower, but not the leader.

A *session* is a virtual connection between a process and the leader. The process treats the follower as its
lead router, and the leader treats the process as connected. `Forwarder` is the follower's part, and
`RelayedPeers` the leader's. `path` decides when a process requests a relay.

Invariants:

- A session is FIFO and lossless while open. It ends with either of its two connections or with the leader's
  term, and both ends then see a disconnection.
- The leader has one path to each process, that of its latest hello, and drops messages from any other.
- The follower forwards messages as its decoder authorized them, under the authenticated name of their sender.
"""

from typing import Any, NamedTuple

import msgspec

from crescando.process import Output
from crescando.routing.ecast.messages import (
    Deliver,
    DeliverRead,
    FromLeader,
    PathReply,
    Pulse,
    RouterHello,
    ToLeader,
)
from crescando.types import ProcessId


class _Session(msgspec.Struct):
    leader: ProcessId
    number: int
    is_established: bool = False  # Whether the leader has replied.


class Forwarder:
    """The sessions that a follower relays. Its methods add their actions to `out`."""

    def __init__(self) -> None:
        self.sessions: dict[ProcessId, _Session] = {}
        self._last_number = 0

    def open(self, process: ProcessId, leader: ProcessId, hello: RouterHello, out: Output) -> None:
        """Start a session. A process that asks again although it was welcomed must reconnect."""
        if (session := self.sessions.get(process)) is not None:
            if session.is_established:
                self.close(process, out)
            return
        self._last_number += 1
        self.sessions[process] = _Session(leader, self._last_number)
        out.send.append((leader, ToLeader(process, self._last_number, hello)))

    def forward(self, process: ProcessId, message: Any, out: Output) -> bool:
        """Send a message to the leader; return False if the process has no established session."""
        session = self.sessions.get(process)
        if session is None or not session.is_established:
            return False
        out.send.append((session.leader, ToLeader(process, session.number, message)))
        return True

    def on_reply(self, leader: ProcessId, envelope: FromLeader[Any], out: Output) -> None:
        """Pass a message of the leader on to its process, unless the session has ended."""
        process, message = envelope.process, envelope.message
        session = self.sessions.get(process)
        if session is None or (session.leader, session.number) != (leader, envelope.session):
            return
        if message is None:
            self.close(process, out)
            return
        session.is_established = True
        # Without an envelope, a decoder accepts these only from the owner of their ballot.
        names_leader = isinstance(message, Deliver | DeliverRead | Pulse)
        out.send.append((process, envelope if names_leader else message))

    def close(self, process: ProcessId, out: Output) -> None:
        """End a session, and close the process's connection so that it notices."""
        session = self.sessions.get(process)
        if session is not None and session.is_established:
            out.reset.append(process)
        self._end(process, out)

    def retain(self, leader: ProcessId | None, out: Output) -> None:
        """End the sessions with all other leaders."""
        for process in [each for each, session in self.sessions.items() if session.leader != leader]:
            self.close(process, out)

    def on_disconnected(self, peer: ProcessId, out: Output) -> None:
        """End the sessions that used the connection to a process or a leader."""
        self._end(peer, out)
        for process in [each for each, session in self.sessions.items() if session.leader == peer]:
            self.close(process, out)

    def _end(self, process: ProcessId, out: Output) -> None:
        if (session := self.sessions.pop(process, None)) is not None:
            out.send.append((session.leader, ToLeader(process, session.number, None)))


class RelayPath(NamedTuple):
    """A follower, and its number for a session."""

    follower: ProcessId
    session: int


class RelayedPeers:
    """The processes that are connected to this router through a follower."""

    def __init__(self) -> None:
        self.paths: dict[ProcessId, RelayPath] = {}
        self._superseded: list[ProcessId] = []  # Direct connections to close.

    def open(self, process: ProcessId, path: RelayPath) -> None:
        """Record a new session. The direct connection is closed, since its messages are dropped."""
        self.paths[process] = path
        self._superseded.append(process)

    def close(self, process: ProcessId, out: Output) -> None:
        """End a process's session, if it has one."""
        if (path := self.paths.pop(process, None)) is not None:
            out.send.append((path.follower, FromLeader(process, path.session, None)))
        if process in self._superseded:
            self._superseded = [each for each in self._superseded if each != process]
            out.reset.append(process)

    def behind(self, follower: ProcessId) -> list[ProcessId]:
        """Return the processes that a follower relays."""
        return [process for process, path in self.paths.items() if path.follower == follower]

    def redirect(self, out: Output) -> None:
        """Address a turn's messages for relayed processes to their followers."""
        out.reset += self._superseded
        self._superseded = []
        for index, (peer, message) in enumerate(out.send):
            path = self.paths.get(peer)
            # These two belong to the direct connection, not to the session.
            if path is not None and not isinstance(message, PathReply | FromLeader):
                out.send[index] = path.follower, FromLeader(peer, path.session, message)
