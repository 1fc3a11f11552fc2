"""Cluster-wide problems, diagnosed from the replies of the nodes.

Replicas are counted from the replies rather than from the configuration alone, which lags behind a
failure and cannot change without a router majority. A node that does not respond may still hold its rows, so
data is reported lost only if every replica is known to have ended, the routers have a majority and the
cluster is not durable. Otherwise, data without a running replica is reported unavailable.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Literal

from crescando.cluster.administration.status import changes_of, describe_data, healing_obstacle
from crescando.cluster.nodes.clusterfile import NodeEntry
from crescando.roles.protocol.discovery import NodeStatus
from crescando.routing.store import ReplicaSet, StoreConfig
from crescando.types import ProcessId

Kind = Literal[
    "unreachable",
    "data_lost",
    "data_unavailable",
    "no_router_majority",
    "not_started",
    "consensus",
    "under_replicated",
    "memory_short",
    "disk_failing",
    "read_only",
    "replicas_differ",
    # These are only warnings.
    "node_silent",
    "possible_loss",
    "slow_host",
    "wrong_rows",
    "shared_host",
    "disk_short",
    "link_blocked",
    "repair_failing",
    "certificates_expiring",
    "revocation_incomplete",
    "mixed_versions",
    "upgrade_pending",
]

_FROM_DISK = "start them to recover from data_dir; if that does not begin, restart every node"
_WAITING = "the cluster recovers from data_dir once its nodes run; each waiting node reports what it needs"
_FROM_STORAGES = "keep the storage nodes running and run: crescando recover --from-storages"
_FROM_BACKUP = "restart the cluster, which empties it, then restore a backup or reload the data"


@dataclass(frozen=True, slots=True)
class Problem:
    """A fault of a cluster, or a warning. Scripts may rely on `kind`, but not on the wording."""

    kind: Kind
    message: str
    hint: str


class Diagnosis:
    """Interprets the replies of the responding nodes, given by node name, and the newest configuration."""

    def __init__(
        self,
        entries: Sequence[NodeEntry],
        replies: Mapping[str, NodeStatus],
        config: StoreConfig | None,
        *,
        is_durable: bool,
    ) -> None:
        self._entries = entries
        self._is_durable = is_durable
        self._replies = replies
        self._config = config
        self._running = {x.process: x for reply in replies.values() for x in reply.hosts if x.is_running}

    def problems(self) -> tuple[Problem, ...]:
        """Return all problems, the most severe first."""
        if not self._replies:
            hint = "check the network and the certificates, or start the cluster with: crescando up"
            return (Problem("unreachable", "no node is responding", hint),)
        routers = tuple(self._routers())
        missing = self._missing_data(has_majority=not routers)
        return *missing, *routers, *self._start_verdict(), *self._replication(), *self._memory()

    def min_replicas(self) -> int | None:
        """Return the number of responding replicas of the least replicated range; None if unknown."""
        return min((self._n_running(owners) for owners in self._owners().values()), default=None)

    def _owners(self) -> dict[ReplicaSet, tuple[ProcessId, ...]]:
        config = self._config
        return {} if config is None else {each: each.owners for each in config.replica_sets()}

    def _n_running(self, processes: Iterable[ProcessId]) -> int:
        return sum(process in self._running for process in processes)

    def _has_ended(self, process: ProcessId) -> bool:
        """Return whether a process is known to be gone: its node responds and no longer runs it."""
        reply = self._replies.get(process.node)
        if reply is None or process in self._running:
            return False
        # `hosts` lists a node's processes. If it is empty, a founding node (an initial member) that is still
        # starting already lists the routers, whereas a restarted node does not.
        return bool(reply.hosts) or not reply.routers

    def _missing_data(self, *, has_majority: bool) -> Iterator[Problem]:
        is_durable = self._is_durable
        missing = {
            replica_set: owners
            for replica_set, owners in self._owners().items()
            if not self._n_running(owners)
        }
        # A minority may hold an outdated configuration, whose ranges have since moved elsewhere.
        can_be_lost = has_majority and not is_durable
        lost = {
            replica_set: x
            for replica_set, x in missing.items()
            if can_be_lost and all(map(self._has_ended, x))
        }
        if lost:
            yield Problem(
                "data_lost",
                f"DATA LOST: every replica of {describe_data(lost)} has stopped or restarted (last held by "
                f"{_names(*lost.values())}), and the cluster has no data directory",
                _FROM_BACKUP,
            )
        if silent := {
            replica_set: owners for replica_set, owners in missing.items() if replica_set not in lost
        }:
            outcome = _FROM_DISK if is_durable else f"these rows are lost: {_FROM_BACKUP}"
            if not has_majority and not is_durable:
                outcome = "these rows may be lost; restore the router majority first"
            yield Problem(
                "data_unavailable",
                f"DATA UNAVAILABLE: no replica of {describe_data(silent)} is responding",
                f"check {_names(*silent.values())}; if every replica has exited, {outcome}",
            )

    def _routers(self) -> Iterator[Problem]:
        if reported := {x.consensus_problem for x in self._replies.values() if x.consensus_problem}:
            # A consensus plug-in's own report replaces the count below, as its quorums need not be
            # majorities.
            yield from (Problem("consensus", *each) for each in sorted(reported))
            return
        # Prefer a router's view of the group, and among routers the one with the highest log position.
        views = [
            (bool(reply.config), max((host.position for host in reply.hosts), default=-2), reply.routers)
            for reply in self._replies.values()
            if reply.routers
        ]
        founders = tuple(x.process for x in self._entries if x.role == "router" and x.is_founding)
        members = max(views)[2] if views else founders
        n_running = self._n_running(members)
        if 2 * n_running > len(members):
            return
        if self._is_durable:
            is_starting = any(not reply.hosts and reply.readiness for reply in self._replies.values())
            hint = _WAITING if is_starting else _FROM_DISK
            if is_starting and (silent := [x.node for x in self._entries if x.node not in self._replies]):
                hint += f"; not running: {', '.join(silent)}"
        elif all(self._is_empty(entry.node) for entry in self._entries if entry.role == "storage"):
            hint = f"no storage node holds rows; {_FROM_BACKUP}"
        else:
            hint = _FROM_STORAGES
        if 2 * sum(map(self._has_ended, members)) < len(members):
            absent = _names(member for member in members if member not in self._running)
            hint = f"check {absent}; if they have exited or restarted, {hint}"
        yield Problem(
            "no_router_majority",
            f"NO ROUTER MAJORITY: {n_running} of {len(members)} member routers responding; the cluster "
            "cannot process requests",
            hint,
        )

    def _start_verdict(self) -> Iterator[Problem]:
        if verdicts := [each.start_verdict for each in self._replies.values() if each.start_verdict]:
            reason, remedy = verdicts[0]
            yield Problem("not_started", f"NOT STARTED: {reason}", remedy)

    def _is_empty(self, node: str) -> bool:
        """Return whether a node responds but runs no process, and so holds no rows in memory."""
        return node in self._replies and not any(host.is_running for host in self._replies[node].hosts)

    def _replication(self) -> Iterator[Problem]:
        config = self._config
        if config is None:
            return
        counts = {each: self._n_running(owners) for each, owners in self._owners().items()}
        short = {each: n for each, n in counts.items() if 0 < n < each.replication}
        if not short:
            return
        wanted = min(short, key=short.__getitem__).replication
        if changes_of(config):
            hint = "a ring change is in progress; follow it with: crescando moves"
        elif obstacle := healing_obstacle(config):
            hint = obstacle
        elif config.failed:
            hint = self._repair_hint(config)
        elif absent := _names(x for each in counts for x in each.owners if x not in self._running):
            hint = f"check {absent}, and stop no other storage node"
        else:
            hint = "start a standby and run: crescando expand"
        yield Problem(
            "under_replicated",
            f"UNDER-REPLICATED: {describe_data(short)} has as few as "
            f"{min(short.values())} of {wanted} replicas",
            hint,
        )

    def _repair_hint(self, config: StoreConfig) -> str:
        if config.standbys:
            return f"if no repair begins, run: crescando replace {min(config.failed).node}"
        down = sorted(each for each in config.failed if each.node not in self._replies)
        if not down:
            return f"the repair begins when {_names(config.failed)} can join again; see the states below"
        host = next((each.host for each in self._entries if each.node == down[0].node), "HOST")
        return (
            f"start {_names(down)} again (on its host: crescando up -d; kill it if it hangs) or a standby; "
            f"for a lost host, run: crescando hosts replace {host} NEW_HOST"
        )

    def _memory(self) -> Iterator[Problem]:
        if full := _names(x for x, host in self._running.items() if host.counters.get("is_full")):
            yield Problem(
                "memory_short",
                f"MEMORY SHORT on {full}: writes that add data are refused; reads and deletes continue",
                "delete rows, release pins, raise storage.memory_bytes, or add a node with: crescando expand",
            )


def _names(*groups: Iterable[ProcessId]) -> str:
    return ", ".join(sorted({process.node for group in groups for process in group}))
