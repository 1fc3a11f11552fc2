"""Messages and cores by which nodes report their status and the addresses of the others.

Every node answers out of band at its process's address, even after that process has stopped, so any one
address leads to the whole cluster. A status reply is informational and may be stale on arrival. Router
changes, start-up and recovery use the same connections.
"""

from collections import deque
from collections.abc import Callable
from enum import IntEnum, StrEnum
from typing import Annotated, Any

import msgspec

from crescando.levels import FIRST_LEVEL
from crescando.process import Output
from crescando.registry import Plugin
from crescando.roles.protocol.branches import PreparationProgress
from crescando.roles.protocol.findings import Findings, LogEnd
from crescando.routing.comparison import Difference
from crescando.routing.roster import Applicant, FoundingSettings, NodeRecord, Roster, Standing
from crescando.types import Number, ProcessId

NODE = "node"
"""The role under which a node answers these requests."""


def node_of(process: str) -> ProcessId:
    """Return the id of the node that hosts the named process, in any incarnation."""
    return ProcessId(NODE, process)


class NodeState(StrEnum):
    """The states of a node's life cycle; see `crescando.cluster.nodes.states`."""

    STARTING = "starting"
    RECOVERING = "recovering"
    STANDBY = "standby"
    CATCHING_UP = "catching up"
    SERVING = "serving"
    DRAINING = "draining"
    OUT = "out"


class Phase(IntEnum):
    """How far a node has come in a recovery of the whole cluster, from disk or from memory."""

    WAITING = 0
    AGREED = 1
    """Its old rows can no longer change."""
    RECOVERED = 2
    """It has its new rows."""
    COMMITTED = 3
    """It has released the old ones."""
    RUNNING = 4


class Vitals(msgspec.Struct, frozen=True, array_like=True):
    """What a node observes of its host and its links. A number is None if it does not apply."""

    certificate_expires_s: float | None = None
    disk_fault: str = ""
    disk_free_bytes: int | None = None
    disk_total_bytes: int | None = None
    append_s: float | None = None
    unreachable: dict[str, str] = {}
    """The nodes to which its last connection has failed, with the reasons."""
    repair_fault: str = ""
    """Why it has aborted its last incoming transfer."""
    denied: frozenset[str] = frozenset()
    """Its deny-list."""
    differences: tuple[Difference, ...] = ()
    """What the last comparison of replicas has found, if that ran during an upgrade."""


class Describe(msgspec.Struct, frozen=True, array_like=True, tag="describe"):
    """Requests a node's `NodeStatus`."""


class ProcessAddress(msgspec.Struct, frozen=True, array_like=True):
    """The address on which a process listens, in any incarnation."""

    role: str
    node: str
    host: str
    port: int


class ProcessState(msgspec.Struct, frozen=True, array_like=True):
    """The status of one process on a node.

    `reason` is why it is not running, `lead` the router that it believes to be the leader, and `position` the
    last log position that it has learned or delivered. A standby router waits to join the consensus group and
    does not follow the log.
    """

    process: ProcessId
    is_running: bool
    is_ready: bool
    reason: str
    lead: ProcessId | None
    position: int
    counters: dict[str, int]
    is_standby: bool = False
    preparing: tuple[PreparationProgress, ...] = ()


class ClientVersion(msgspec.Struct, frozen=True, array_like=True, order=True):
    """The number of sessions that the clients with one name and version have open at a router."""

    version: str
    name: str
    sessions: int


class NodeStatus(msgspec.Struct, frozen=True, array_like=True, tag="described"):
    """The reply to `Describe`.

    Attributes
    ----------
    now_s
        The wall-clock time.
    routers
        The consensus group, as far as the node knows.
    config
        The newest Config that a router on the node has learned; empty without one.
    request_bytes
        The size limit of a client's request; 0 if not reported.
    readiness
        Why the node is not ready; empty if it is.
    state
        None in an embedded store.
    read_refusal, change_refusal
        Set if the consensus plug-in lacks read rounds or reconfiguration.
    consensus_problem
        A message and a hint from the consensus plug-in.
    set_aside
        The paths of stored files that recovery did not use.
    roster
        The latest one that the node knows; None in an embedded store.
    record
        The node's own name, address and labels.
    client_limits
        The settings of `ClientLimits` that differ from their defaults.
    start_verdict
        Why the cluster does not start, and the remedy.
    possible_loss
        What the cluster's start may have lost, with an operator's consent.
    level, cluster_level
        The level of the node's release, and that of `config`.
    """

    version: str
    pid: int
    now_s: float
    hosts: tuple[ProcessState, ...]
    routers: tuple[ProcessId, ...]
    config: bytes
    places: tuple[ProcessAddress, ...]
    request_bytes: int = 0
    readiness: str = ""
    state: NodeState | None = None
    plugins: tuple[Plugin, ...] = ()
    read_refusal: str = ""
    change_refusal: str = ""
    consensus_problem: tuple[str, str] | None = None
    set_aside: tuple[str, ...] = ()
    roster: Roster | None = None
    record: NodeRecord | None = None
    client_limits: dict[str, int | float] = {}
    vitals: Vitals = Vitals()
    start_verdict: tuple[str, str] | None = None
    possible_loss: str = ""
    level: int = FIRST_LEVEL
    cluster_level: int = FIRST_LEVEL
    clients: tuple[ClientVersion, ...] = ()


NO_LEADER = "no router leads"

TRANSIENT_FAULTS = frozenset({NO_LEADER, "another change is in flight", "the window is full"})
"""Refusals of a router change that resolve without intervention."""


def is_transient(fault: str, add: ProcessId | None) -> bool:
    """Return whether a refused router change may succeed when retried."""
    # A router that has just started may not be reachable yet.
    return fault in TRANSIENT_FAULTS or (add is not None and fault.endswith("can be reached"))


class ChangeRouters(msgspec.Struct, frozen=True, array_like=True, tag="change-routers"):
    """An administrator's request to add a standby router to the consensus group, or to remove a member.

    A `command` is passed to the consensus plug-in instead. The receiver's decoder sets `denial` if the sender
    is not an administrator.
    """

    add: ProcessId | None = None
    remove: ProcessId | None = None
    denial: str = ""
    command: tuple[str, ...] = ()


class RoutersChanged(msgspec.Struct, frozen=True, array_like=True, tag="routers-changed"):
    """The reply to `ChangeRouters`. An empty `fault` means that the change was proposed, not yet decided."""

    fault: str


class ShareRoster(msgspec.Struct, frozen=True, array_like=True, tag="share-roster"):
    """A running node's roster, in exchange for that of the receiver."""

    roster: Roster


class Enrol(msgspec.Struct, frozen=True, array_like=True, tag="enrol"):
    """A node's request to the leader for its next incarnation in one start of the cluster."""

    applicant: Applicant
    start: str
    incarnation: int


class RemoveNode(msgspec.Struct, frozen=True, array_like=True, tag="remove-node"):
    """An administrator's request to the leader to record that a node has left, or is removed for good."""

    node: str
    standing: Standing
    denial: str = ""


class Revoke(msgspec.Struct, frozen=True, array_like=True, tag="revoke"):
    """An administrator's request to a node to add the serial numbers of certificates to its deny-list."""

    serials: tuple[Annotated[str, msgspec.Meta(pattern=r"^[0-9a-f]+\Z")], ...]
    denial: str = ""


class RosterReply(msgspec.Struct, frozen=True, array_like=True, tag="roster"):
    """A running node's roster, and why it has not proposed a requested change."""

    roster: Roster | None
    fault: str = ""
    log_end: LogEnd | None = None
    """How much of its log is durable, if it owns rows."""


class Layout(msgspec.Struct, frozen=True, array_like=True):
    """A router's record of the owners of the rows at a log position, as in `format.State`, and its group."""

    position: int
    members: tuple[str, ...]
    ring: tuple[tuple[str, int], ...]
    replication: int
    routers: tuple[str, ...]
    group_number: int
    min_replicas: int = 1
    """The fewest disks that any acknowledged write may be on."""
    written: int | None = None
    """The instance of the last write under earlier owners, or of the first under these."""
    has_moved: bool = True
    """Whether a move has affected the owners since every range was last writable."""
    contradicted: tuple[str, ...] = ()
    """The former members that were expelled for wrong rows."""


class StartupRequest(msgspec.Struct, frozen=True, array_like=True, tag="ask-startup"):
    """Request a node's `Startup`. A non-empty `restart` is the reason why a running node must stop."""

    applicant: Applicant
    restart: str = ""


class Startup(msgspec.Struct, frozen=True, array_like=True, tag="startup"):
    """How far a node has started; see `crescando.cluster.nodes.recovery.startup`.

    Attributes
    ----------
    settings, listed, without
        From its cluster file.
    given_up, accepts_loss
        Its options ``--without`` and ``--accept-loss``.
    boot
        The random name of its operating-system process.
    overdue
        The absent nodes for which it has waited long enough.
    findings, findings_source
        Why the logs did not permit the last attempt to start, and the `Census.source` of that attempt.
    roster, layout, log_ends
        As stored; a running node reports its present roster.
    store, generation, start, prepared, stored_level
        From its ``store.json``.
    routers
        The router group, if the node leads it.
    """

    applicant: Applicant
    settings: FoundingSettings
    listed: dict[str, NodeRecord] = {}
    without: tuple[str, ...] = ()
    given_up: tuple[str, ...] = ()
    accepts_loss: bool = False
    boot: str = ""
    overdue: tuple[str, ...] = ()
    findings: Findings | None = None
    findings_source: str = ""
    roster: Roster | None = None
    layout: Layout | None = None
    log_ends: dict[str, LogEnd] = {}
    phase: Phase = Phase.WAITING
    view: str = ""
    store: str = ""
    generation: int = 0
    start: str = ""
    prepared: str = ""
    genesis: bytes = b""
    routers: tuple[ProcessId, ...] = ()
    disk_fault: str = ""
    """Why it cannot write. It then only lets the others read its files."""
    stored_level: int = FIRST_LEVEL

    @property
    def token(self) -> str:
        """Changes whenever the node starts over."""
        return self.applicant.record.token

    @property
    def level(self) -> int:
        """The level of the node's release."""
        return self.applicant.record.level


class ReadFile(msgspec.Struct, frozen=True, array_like=True, tag="read-file"):
    """Request a chunk of a file during recovery, or a directory listing if `offset` is negative."""

    view: str
    path: str
    offset: Number
    size: Number = 0
    """The most bytes to return, or 0 for as many as one reply holds."""


class FileContent(msgspec.Struct, frozen=True, array_like=True, tag="file-content"):
    """The reply to `ReadFile`."""

    data: bytes = b""
    names: tuple[str, ...] = ()
    problem: str = ""
    is_refused: bool = False


class Recover(msgspec.Struct, frozen=True, array_like=True, tag="recover"):
    """A request for one step of a recovery from memory; see `cluster.nodes.recovery.participant`."""

    attempt: str
    step: Phase
    plan: bytes = b""
    denial: str = ""


class Recovering(msgspec.Struct, frozen=True, array_like=True, tag="recovering"):
    """The last recovery step that a node finished, and why it failed, if it did."""

    attempt: str = ""
    step: Phase = Phase.WAITING
    holding: bytes = b""
    fault: str = ""


NodeRequest = ShareRoster | Enrol | RemoveNode | Revoke | StartupRequest | ReadFile
DiscoveryRequest = Describe | ChangeRouters | NodeRequest | Recover
DiscoveryReply = NodeStatus | RoutersChanged | RosterReply | Startup | FileContent | Recovering

OnReply = Callable[[Any], None]
"""Receives a node's reply, or None if the node is unreachable."""

ProposeChange = Callable[[ChangeRouters], str]
"""Proposes a router change; returns why it was refused, or ""."""


_DESCRIBE = Describe()


class DiscoveryClient:
    """A core that sends requests to nodes and passes each reply to a callback. Replies arrive in request
    order.
    """

    def __init__(self, me: ProcessId) -> None:
        self.me = me
        self.progressed_s: dict[ProcessId, float] = {}
        """When a long message last made progress on each open connection."""
        self._waiting: dict[ProcessId, deque[tuple[DiscoveryRequest, OnReply]]] = {}
        self._connected: set[ProcessId] = set()
        self._out = Output()

    def ask(self, node: ProcessId, on_reply: OnReply, request: DiscoveryRequest = _DESCRIBE) -> None:
        """Send a request. `on_reply` is called once, with None if the connection fails or is lost."""
        self._waiting.setdefault(node, deque()).append((request, on_reply))
        if node in self._connected:
            self._out.send.append((node, request))
        else:
            self._out.connect.append(node)

    def disconnect(self, node: ProcessId) -> None:
        """Close the connection to a node that has moved."""
        self._out.reset.append(node)

    def on_start(self, now_s: float) -> None:
        """Do nothing; connections are opened on demand."""

    def on_connected(self, peer: ProcessId, now_s: float) -> None:
        """Send the requests that waited for the connection."""
        self._connected.add(peer)
        self._out.send += [(peer, request) for request, _ in self._waiting.get(peer, ())]

    def on_disconnected(self, peer: ProcessId, now_s: float) -> None:
        self._connected.discard(peer)
        self.progressed_s.pop(peer, None)
        self._fail_pending(peer)

    def on_progress(self, peer: ProcessId, now_s: float) -> None:
        self.progressed_s[peer] = now_s

    def on_refused(self, peer: ProcessId, now_s: float) -> None:
        self._fail_pending(peer)

    def on_executed(self, result: Any, now_s: float) -> None:
        """Do nothing; this core has no slow work."""

    def on_message(self, peer: ProcessId, message: Any, now_s: float) -> None:
        """Pass a reply to the callback of the oldest pending request."""
        waiting = self._waiting.get(peer)
        if isinstance(message, DiscoveryReply) and waiting:
            _, on_reply = waiting.popleft()
            on_reply(message)

    def flush(self, now_s: float) -> Output:
        out, self._out = self._out, Output()
        return out

    def _fail_pending(self, node: ProcessId) -> None:
        for _, on_reply in self._waiting.pop(node, ()):
            on_reply(None)


class DiscoveryServer(DiscoveryClient):
    """The core that answers requests to a node. It can also query other nodes.

    `describe` returns the node's current status, and `change` proposes a router change.
    """

    def __init__(self, me: ProcessId, describe: Callable[[], NodeStatus], change: ProposeChange) -> None:
        super().__init__(me)
        self._describe = describe
        self._change = change
        self.on_request: Callable[[ProcessId, NodeRequest], DiscoveryReply] | None = None
        self.on_recover: Callable[[Recover], Recovering] | None = None

    def on_message(self, peer: ProcessId, message: Any, now_s: float) -> None:
        """Answer a request, or pass on a reply."""
        match message:
            case Describe():
                self._out.send.append((peer, self._describe()))
            case ChangeRouters():
                fault = message.denial or self._change(message)
                self._out.send.append((peer, RoutersChanged(fault)))
            case Recover() if message.denial or self.on_recover is None:
                fault = message.denial or "only a cluster node without data_dir recovers from memory"
                self._out.send.append((peer, Recovering(message.attempt, message.step, fault=fault)))
            case Recover() if self.on_recover is not None:
                self._out.send.append((peer, self.on_recover(message)))
            case RemoveNode() | Revoke() if message.denial:
                self._out.send.append((peer, RosterReply(None, message.denial)))
            case _ if isinstance(message, NodeRequest):
                reply = self.on_request(peer, message) if self.on_request else FileContent(is_refused=True)
                self._out.send.append((peer, reply))
            case _:
                super().on_message(peer, message, now_s)
