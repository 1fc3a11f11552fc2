"""The messages of E-Cast between application processes and routers (RB13 §5.3–5.5).

A *number* is a sender's sequence number, and a *position* is a log position. `credit` is the number of
unstable bytes that the receiver may have in flight.
"""

from typing import ClassVar

import msgspec

from crescando.consensus.base import Ballot
from crescando.process import NO_USAGE, Usage
from crescando.routing.base import NotStable
from crescando.routing.batch import Delivery, Submission
from crescando.routing.ecast.limits import SENDER_BYTES
from crescando.routing.roster import Roster
from crescando.types import ProcessId


class InstanceBatch(msgspec.Struct, frozen=True, array_like=True, tag="batch"):
    """The value of one consensus instance: submissions in log order, or a new roster."""

    submissions: tuple[Submission, ...]
    roster: Roster | None = None

    @property
    def n_bytes(self) -> int:
        n_bytes = 0
        for submission in self.submissions:
            n_bytes += submission.n_bytes
        return n_bytes


class RouterHello(msgspec.Struct, frozen=True, array_like=True, tag="hello"):
    """The first message on a connection to a router, with the cluster epoch that the sender knows."""

    epoch: int = 0
    version: str = ""
    """That of the sender's release. A client that states none is of 0.7.0, and is refused."""


class RouterWelcome(msgspec.Struct, frozen=True, array_like=True, tag="welcome"):
    """A router's reply to `RouterHello`, repeated when the leader changes or messages must be resent.

    If the router is the leader, the process sends its messages from number ``learned + 1``.
    """

    ballot: Ballot
    is_leader: bool
    leader: ProcessId | None
    learned: int
    credit: int = SENDER_BYTES


class Resume(msgspec.Struct, frozen=True, array_like=True, tag="resume"):
    """An application process's reply to the leader's welcome, with its log positions.

    The leader delivers nothing before this message, and then continues after `delivered`. `confirmed` is
    lower if the process is withholding confirmations.
    """

    ballot: Ballot
    delivered: int
    confirmed: int


class Routers(msgspec.Struct, frozen=True, array_like=True, tag="routers"):
    """The current routers. The list with the highest (epoch, membership number) applies."""

    epoch: int
    number: int
    routers: tuple[ProcessId, ...]


class RouteRequest(msgspec.Struct, frozen=True, array_like=True, tag="route"):
    """Submits consecutive messages to the leader, to be appended to the log."""

    submission: Submission

    @property
    def n_bytes(self) -> int:
        return self.submission.n_bytes


class Deliver(msgspec.Struct, frozen=True, array_like=True, tag="deliver"):
    """The messages of one instance for one destination, up to position `last`.

    `previous` is the last position sent on this connection, or the one from `Resume`. A destination that has
    not reached it has missed a message.
    """

    ballot: Ballot
    instance: int
    previous: int
    last: int
    parts: tuple[Delivery, ...]

    @property
    def n_bytes(self) -> int:
        return sum(part.n_bytes for part in self.parts)


class Confirm(msgspec.Struct, frozen=True, array_like=True, tag="confirm"):
    """Everything up to this position has been delivered.

    With `is_starved`, the sender can confirm no more until it receives a later message, so its credit
    does not apply until the next confirmation.
    """

    position: int
    is_starved: bool = False


class Fenced(msgspec.Struct, frozen=True, array_like=True, tag="fenced"):
    """Reports a higher ballot to a deposed leader, whose message the destination has rejected.

    Routers ignore it from clients, which must not be able to depose a leader.
    """

    ballot: Ballot


class Stable(msgspec.Struct, frozen=True, array_like=True, tag="stable"):
    """Reports the outcome of a sender's numbers up to `upto`: stable, apart from `exceptions`."""

    upto: int
    exceptions: tuple[NotStable, ...]
    credit: int = SENDER_BYTES


class Pulse(msgspec.Struct, frozen=True, array_like=True, tag="pulse"):
    """The leader's heartbeat to an application process. It has nothing more to send up to position `idle`."""

    ballot: Ballot
    idle: int
    credit: int = SENDER_BYTES


class Expelled(msgspec.Struct, frozen=True, array_like=True, tag="expelled"):
    """Reports that the process was expelled at `position`. Its numbers above `learned` are void."""

    position: int
    learned: int


class ConfigRequest(msgspec.Struct, frozen=True, array_like=True, tag="config-request"):
    """Requests a `ConfigState`. A process that follows the log already has the Config and can omit it."""

    wants_config: bool = True
    sent_s: float = 0.0
    successor: ProcessId | None = None
    """The router that should lead instead, if the sender is a supervisor that finds the leader slow."""
    after: int = 0
    """The number of a message of the sender. If set, the leader replies once that message is in the log."""
    known: bytes = b""
    """The digest of a Config that the sender has; see `config_history`."""


class Outdated(msgspec.Struct, frozen=True, array_like=True, tag="outdated"):
    """Reports that the process has lost deliveries that it confirmed, up to `position`, and must stop.

    They cannot be sent again. It remains a member until the supervisors vote it out, so its own messages are
    not void.
    """

    position: int


class ConfigState(msgspec.Struct, frozen=True, array_like=True, tag="config-state"):
    """The reply to a `ConfigRequest`.

    Attributes
    ----------
    config : bytes
        The encoded Config after `position`; empty if it was not requested.
    lagging : tuple of ProcessId
        Processes whose confirmations are overdue. Supervisors vote on them, unless they are working.
    storages : tuple of ProcessId
        The member storage processes, from which a client may receive results, sorted.
    lost : tuple of ProcessId
        Members on nodes that consensus has declared lost, which any supervisor expels.
    """

    position: int
    config: bytes
    lagging: tuple[ProcessId, ...] = ()
    storages: tuple[ProcessId, ...] = ()
    lost: tuple[ProcessId, ...] = ()
    sent_s: float = 0.0
    """That of the request."""
    usage: Usage = NO_USAGE
    after: int = 0
    """If the request had one, the last number of its sender that is in the log."""
    base: bytes = b""
    """If set, `config` is only the difference from the Config with this digest."""


class StableUpTo(msgspec.Struct, frozen=True, array_like=True, tag="stable-up-to"):
    """The leader's notice to followers that the instances up to `instance` are stable, except `unstable`.

    The remaining fields carry what a follower could not compute itself when it drops them.

    Attributes
    ----------
    lost : tuple of (ProcessId, int)
        The sender and number of each lost message that the sender has not acknowledged.
    refusing : tuple of int
        The instances from `refusing_since` on that contain a refused message.
    trimmed : tuple of (ProcessId, int)
        The last stable position addressed to each destination.
    """

    instance: int
    lost: tuple[tuple[ProcessId, int], ...]
    unstable: tuple[int, ...] = ()
    refusing: tuple[int, ...] = ()
    refusing_since: int = 1
    trimmed: tuple[tuple[ProcessId, int], ...] = ()


class SnapshotReadRequest(msgspec.Struct, frozen=True, array_like=True, tag="inject"):
    """A client's snapshot reads, which the leader routes without logging them (RB13 §6.7).

    Reads are numbered separately from logged messages. Each attempt has its own number, so the results of
    retries never mix. They run at or after position `seen`, the highest that the session has observed, and
    after the client's own messages up to number `written`.
    """

    reads: Submission
    seen: int
    written: int


class DeliverRead(msgspec.Struct, frozen=True, array_like=True, tag="deliver-read"):
    """Snapshot reads for one destination, at a position chosen by the leader. They are not confirmed.

    They follow all deliveries up to `position` and precede all later ones. `previous` is as in `Deliver`.
    """

    ballot: Ballot
    position: int
    previous: int
    parts: tuple[Delivery, ...]


class ReadRefused(msgspec.Struct, frozen=True, array_like=True, tag="read-refused"):
    """A router's or destination's notice that these read attempts will not be answered completely.

    Unless `is_final`, the client retries each read in full. If `pauses`, it first stops sending reads for a
    while.
    """

    numbers: tuple[int, ...]
    reason: str
    is_final: bool = False
    pauses: bool = False


class LeaseRequest(msgspec.Struct, frozen=True, array_like=True, tag="lease-request"):
    """A storage process's request for a read lease; `sent_s` is the time on its own clock."""

    sent_s: float


class Lease(msgspec.Struct, frozen=True, array_like=True, tag="lease"):
    """Certifies that the receiver was a member when it sent the request with this `sent_s`.

    No process had observed anything above `position` at that time.
    """

    sent_s: float
    position: int


class QuorumStatus(msgspec.Struct, frozen=True, array_like=True, tag="quorum"):
    """Reports that a router has long had no majority-backed leader, or has one again."""

    has_leader: bool


class PathProbe(msgspec.Struct, frozen=True, array_like=True, tag="path-probe"):
    """Requests a `PathReply`; sent by an application process whose lead router is silent or unknown."""

    is_urgent: ClassVar[bool] = True


class PathReply(msgspec.Struct, frozen=True, array_like=True, tag="path-reply"):
    """A router's sign of life, with the leader to which it can relay, if any."""

    leader: ProcessId | None
    is_urgent: ClassVar[bool] = True


class RelayRequest(msgspec.Struct, frozen=True, array_like=True, tag="relay-request"):
    """Asks a follower to relay this connection to `leader`. It is ignored if the leader has changed."""

    leader: ProcessId


class RelayProgress(msgspec.Struct, frozen=True, array_like=True, tag="relay-progress"):
    """A follower's report that a long message is moving between it and a relayed process."""


class ToLeader[M](msgspec.Struct, frozen=True, array_like=True, tag="to-leader"):
    """A relayed message from `process`. A `RouterHello` opens the session, and None closes it."""

    process: ProcessId
    session: int
    message: M | None


class FromLeader[M](msgspec.Struct, frozen=True, array_like=True, tag="from-leader"):
    """A relayed message for `process`. None closes the session."""

    process: ProcessId
    session: int
    message: M | None
