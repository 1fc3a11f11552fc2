"""Name the faults of single hosts, and what an operator can do about them.

`faults` have cost a replica or make results unreliable, so the cluster is unhealthy. It still works in full
despite the `warnings`.
"""

from collections.abc import Iterator, Mapping

from crescando.cluster.administration.verification import verification_of
from crescando.cluster.nodes.monitor.problems import Problem
from crescando.roles.protocol.discovery import NodeState, NodeStatus
from crescando.routing.rubberband.config import Rubberband
from crescando.routing.store import StoreConfig
from crescando.transport.identity import EXPIRY_S

FREE_SHARE_MIN = 0.1
"""A disk with less free space counts as nearly full."""

_SLOW_PARTS = {"response": "processor or link", "disk": "disk"}


class Causes:
    """Interprets the nodes' replies and the newest Config. `hosts` has the host of each node, if known."""

    def __init__(
        self, hosts: Mapping[str, str], replies: Mapping[str, NodeStatus], config: StoreConfig | None
    ) -> None:
        self._hosts, self._replies, self._config = hosts, replies, config

    def faults(self) -> Iterator[Problem]:
        for node, reply in self._replies.items():
            if reply.vitals.disk_fault:
                yield Problem(
                    "disk_failing",
                    f"DISK FAILING under {self._located(node)}: {reply.vitals.disk_fault}",
                    f"the node rejoins once its disk works; {self._replacing(node)}",
                )
        if self._config is not None:
            yield from self._refused_writes(self._config)
            yield from self._differences(self._config)

    def warnings(self) -> Iterator[Problem]:
        for loss in sorted({each.possible_loss for each in self._replies.values()} - {""}):
            hint = "check and repeat those writes; this warning remains until the whole cluster restarts"
            yield Problem("possible_loss", f"the cluster has started although {loss}", hint)
        if self._config is not None:
            yield from self._dismissals(self._config)
            yield from self._placement(self._config)
        for node, reply in self._replies.items():
            yield from self._of_node(node, reply)
        yield from self._certificates()
        yield from self._deny_lists()

    def _refused_writes(self, config: StoreConfig) -> Iterator[Problem]:
        for process in config.membership.stalled():
            yield Problem(
                "read_only",
                f"WRITES REFUSED: {self._located(process.node)} responds but confirms no writes, and too few "
                "replicas would remain without it",
                "check its disk and its link to the lead router; if it hangs, restart it",
            )
        n_required = config.membership.min_replicas
        counts = [
            len(x.owners) for x in config.replica_sets() if len(x.owners) < min(n_required, x.replication)
        ]
        if counts:
            yield Problem(
                "read_only",
                f"WRITES REFUSED: some rows have {min(counts)} of the {n_required} replicas that "
                "cluster.min_replicas requires",
                "start the missing storage nodes, or accept fewer copies: "
                f"crescando min-replicas {min(counts)}",
            )

    def _differences(self, config: StoreConfig) -> Iterator[Problem]:
        withheld = {each for reply in self._replies.values() for each in reply.vitals.differences}
        for each in verification_of(config, withheld).differences:
            if not each.is_decided:
                yield Problem(
                    "replicas_differ",
                    f"REPLICAS DIFFER: {each}",
                    "restart the node that you trust least, which then takes the others' rows, and run: "
                    "crescando verify",
                )

    def _dismissals(self, config: StoreConfig) -> Iterator[Problem]:
        for process, cause in sorted(config.membership.dismissals):
            node = process.node
            if node not in self._hosts:
                continue
            if cause == "rows":
                message = (
                    f"{self._located(node)} was expelled, because the other replicas contradict its rows"
                )
                yield Problem(
                    "wrong_rows", message, f"check its memory and its disk; {self._replacing(node)}"
                )
            else:
                message = f"{self._located(node)} was dismissed, because its {_SLOW_PARTS[cause]} is slow"
                yield Problem("slow_host", message, f"it returns after a probation; {self._replacing(node)}")
        for process, slowness in config.membership.slow().items():
            yield Problem(
                "slow_host",
                f"the {_SLOW_PARTS[slowness]} of {self._located(process.node)} is slow, and delays writes",
                f"the cluster cannot set it aside; {self._replacing(process.node)}",
            )

    def _placement(self, config: StoreConfig) -> Iterator[Problem]:
        if isinstance(config, Rubberband) and (n_confined := config.crowding().n_confined):
            message = (
                f"{n_confined} of {len(config.target.processes)} partitions have all replicas on one host"
            )
            yield Problem("shared_host", message, "run: crescando rebalance")

    def _of_node(self, node: str, reply: NodeStatus) -> Iterator[Problem]:
        vitals = reply.vitals
        free_bytes, total_bytes = vitals.disk_free_bytes, vitals.disk_total_bytes
        if free_bytes is not None and total_bytes and free_bytes < FREE_SHARE_MIN * total_bytes:
            yield Problem(
                "disk_short",
                f"the disk of {self._located(node)} is nearly full: {free_bytes / 2**20:,.0f} of "
                f"{total_bytes / 2**20:,.0f} MiB are free",
                "free space or enlarge it, or divide the rows: crescando hosts add HOST --as partition",
            )
        for peer, reason in vitals.unreachable.items():
            other = self._replies.get(peer)
            if other and other.record and other.state in (NodeState.SERVING, NodeState.CATCHING_UP):
                yield Problem(
                    "link_blocked",
                    f"{self._located(node)} cannot reach {peer}, although that is running: {reason}",
                    f"open the route to {other.record.location}, and check it on that host: crescando doctor",
                )
        if vitals.repair_fault and self._config is not None and self._config.failed:
            yield Problem("repair_failing", vitals.repair_fault, "it is retried; see: crescando events")

    def _certificates(self) -> Iterator[Problem]:
        left_s = {
            node: expires_s - reply.now_s
            for node, reply in self._replies.items()
            if (expires_s := reply.vitals.certificate_expires_s) is not None
        }
        if expiring := [node for node, seconds in left_s.items() if seconds < EXPIRY_S]:
            hours = min(left_s.values()) / 3600
            when = f"{hours / 24:.0f} days" if hours >= 48 else f"{hours:.1f} hours"
            yield Problem(
                "certificates_expiring",
                f"the certificates of {', '.join(expiring)} expire, the first in {when}",
                "where the authority's key is, run 'crescando certs rotate', which also tells whether the "
                "authority is expiring; for host folders, run 'crescando hosts renew' and copy their certs",
            )

    def _deny_lists(self) -> Iterator[Problem]:
        """Report the nodes that have missed a revocation."""
        lists = {node: each.vitals.denied for node, each in self._replies.items()}
        serials = {entry for denied in lists.values() for entry in denied if "/" not in entry}
        if lagging := [node for node, denied in lists.items() if not serials <= denied]:
            yield Problem(
                "revocation_incomplete",
                f"{', '.join(map(self._located, lagging))} would accept certificates that other nodes deny",
                "copy certs/denied.txt from the operator's directory into the certs folders of these hosts",
            )

    def _located(self, node: str) -> str:
        return f"{node} on {host}" if (host := self._hosts.get(node)) else node

    def _replacing(self, node: str) -> str:
        return f"if the fault lasts, run: crescando hosts replace {self._hosts.get(node) or 'HOST'} NEW_HOST"
