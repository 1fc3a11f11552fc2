"""Coordinate ``crescando recover --from-storages`` from the administrator's host.

It revives a cluster without a data directory that has lost its router majority, from the rows that the
storage nodes hold in memory. Every node of the old cluster is stopped before any node of the new one starts,
so the two never serve at the same time. `participant` performs the steps on each node.
"""

import asyncio
import os
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

import msgspec

from crescando.cluster.nodes.clusterfile import ClusterFile
from crescando.cluster.nodes.discovery import NodeClient, as_client, survey
from crescando.cluster.nodes.recovery.evidence import Evidence, Running
from crescando.cluster.nodes.recovery.genesis import founding_genesis, renewed, resumed_genesis
from crescando.cluster.nodes.recovery.participant import RecoveryPlan, StorageHolding
from crescando.cluster.nodes.recovery.verdict import Action, decide
from crescando.common.scopes import merged, subtract
from crescando.composition.assembly import Assembly
from crescando.composition.durability.catalog import state_of
from crescando.composition.durability.findings import parts_of, replica_of
from crescando.errors import CrescandoError, SpecError
from crescando.levels import node_refusal
from crescando.roles.protocol.discovery import NodeStatus, Phase, Recover, Recovering, node_of
from crescando.roles.protocol.findings import Findings
from crescando.routing.roster import Roster
from crescando.routing.rubberband.config import Rubberband
from crescando.routing.store import unsupported
from crescando.transport.credentials import FileCredentials
from crescando.types import FULL_RING, KeyRange

POLL_S = 0.1
TRIES = 5
"""A node that fails to reply this many times in a row ends the attempt."""


@dataclass(frozen=True, slots=True)
class RecoveryReport:
    """The log position from which the cluster continues, and what is uncertain or lost."""

    position: int | None
    uncertain: tuple[str, ...] = ()
    lost: tuple[str, ...] = ()


def recover(file: ClusterFile, credentials: FileCredentials, *, force: bool = False) -> RecoveryReport:
    """Start a new router group over the rows that the storage nodes hold; `force` accepts lost ranges."""
    found = survey(file, credentials)
    if found.file.data_dir is not None:
        raise SpecError(
            f"the cluster of {file.path} has a data directory; start every node, and it recovers from disk"
        )
    config = Assembly(file.spec).config
    if not isinstance(config, Rubberband):
        raise unsupported(config, "recovery without data_dir")
    roster = found.roster or founding_genesis(file).roster
    return as_client(
        found.file, credentials, lambda rpc, _: _Coordinator(found.file, roster, rpc).run(force=force)
    )


def assess(holdings: Mapping[str, StorageHolding]) -> RecoveryReport:
    """Return what a recovery from these nodes cannot guarantee."""
    newest = max(holdings.values(), key=lambda each: each.position)
    replicas: dict[KeyRange, list[tuple[str, int, bytes]]] = {}
    uncertain = []
    for node, holding in sorted(holdings.items(), key=lambda item: -item[1].position):
        for key_range, n_rows, digest in holding.arcs:
            replicas.setdefault(key_range, []).append((node, n_rows, digest))
        if holding.state.ring != newest.state.ring:
            uncertain.append(f"{node} missed a ring change, so not all of its ranges were compared")
        for _, job, _ in sorted(set(newest.state.jobs) - set(holding.state.jobs)):
            uncertain.append(
                f"{node} missed the commit of load job {job!r}; check that its rows are complete"
            )
    for key_range, found in sorted(replicas.items()):
        if len({digest for _, _, digest in found}) > 1:
            counts = ", ".join(f"{node} had {n_rows:,} rows" for node, n_rows, _ in found)
            uncertain.append(
                f"the replicas of {_format_range(key_range)} differed ({counts}); the newest was kept"
            )
    held = merged(each for holding in holdings.values() for each in holding.held)
    return RecoveryReport(
        newest.position, tuple(uncertain), tuple(map(_format_range, subtract([FULL_RING], held)))
    )


def _format_range(key_range: KeyRange) -> str:
    return f"key range {key_range.low:#x}..{key_range.high:#x}"


class _Coordinator:
    """Drives one recovery attempt: freeze all nodes, choose the newest state, restore, start."""

    def __init__(self, file: ClusterFile, roster: Roster, rpc: NodeClient) -> None:
        self._file, self._roster, self._rpc = file, roster, rpc
        self._attempt = os.urandom(16).hex()
        self._present: dict[str, NodeStatus] = {}

    async def run(self, *, force: bool) -> RecoveryReport:
        nodes = [entry.node for entry in self._file.entries]
        replies = await asyncio.gather(*(self._rpc.ask(node_of(node)) for node in nodes))
        self._present = {node: reply for node, reply in zip(nodes, replies, strict=True) if reply}
        if await self._resume():
            return RecoveryReport(
                None, ("an interrupted recovery was completed; its comparison of replicas is not available",)
            )
        routers = [each for each in self._present.values() if each.config]
        router = max(routers, key=lambda each: each.hosts[0].position, default=None)
        self._check_majority_is_lost(router)

        await self._step(Phase.AGREED, self._nodes_of("router") + self._nodes_of("super"))
        frozen = await self._step(Phase.AGREED, self._nodes_of("storage"))
        holdings = {
            n: msgspec.msgpack.decode(x.holding, type=StorageHolding) for n, x in frozen.items() if x.holding
        }
        # A process that was expelled without learning of it has missed writes.
        views = [(each.position, each.state.members) for each in holdings.values()]
        if router is not None:
            views.append((router.hosts[0].position, state_of(Rubberband.decode(router.config)).members))
        position, members = max(views, default=(-1, ()))
        holdings = {node: each for node, each in holdings.items() if each.name in members}
        if not holdings:
            raise CrescandoError("no storage node holds any rows; start a new cluster and restore a backup")
        state = max(holdings.values(), key=lambda each: each.position).state
        scopes = {replica_of(each.name, each.position): each.held for each in holdings.values()}
        parts = tuple(parts_of(state, scopes))
        findings = Findings(position, members, state.ring, state.replication, tuple(scopes), parts)
        self._check((node for node, _ in state.ring if node in nodes), findings=findings, force=force)
        report = assess(holdings)
        level = max(each.level for each in holdings.values())
        for node, status in self._present.items():
            if reason := node_refusal(node, status.level, level):
                raise CrescandoError(reason)
        roster = renewed(self._roster, (x.record for x in self._present.values() if x.record), self._attempt)
        group = {each.node for each in router.routers} if router else set()
        genesis = resumed_genesis(
            self._file.spec,
            roster,
            state,
            position,
            group,
            level=level,
            is_min_replicas_unset=self._file.spec.min_replicas is None,
        )
        plan = RecoveryPlan(position, genesis, tuple(holdings))
        await self._step(Phase.RECOVERED, self._present, msgspec.msgpack.encode(plan))
        await self._start(self._present)
        return report

    async def _resume(self) -> bool:
        """Complete an interrupted attempt whose started nodes have released their checkpoints, if any."""
        states = await self._step(Phase.WAITING, self._present)
        for attempt in {
            each.attempt for each in states.values() if each.step == Phase.COMMITTED and not each.fault
        }:
            waiting = [
                n for n, each in states.items() if (each.attempt, each.step) == (attempt, Phase.RECOVERED)
            ]
            if waiting:
                self._attempt = attempt
                await self._start(waiting)
                return True
        return False

    def _check_majority_is_lost(self, router: NodeStatus | None) -> None:
        running = {host.process for each in self._present.values() for host in each.hosts if host.is_running}
        group = router.routers if router else ()
        # An unreachable router may still be serving.
        members = [each for each in self._roster.nodes if each.standing == "member"]
        founders = {entry.node for entry in self._file.entries if entry.role == "super" and entry.is_founding}
        needed = [each.node for each in members if each.role == "router" or each.node in founders]
        self._check(needed, running=Running(group, len(group) // 2 + 1, set(group) - running))

    def _nodes_of(self, role: str) -> tuple[str, ...]:
        return tuple(
            entry.node for entry in self._file.entries if entry.role == role and entry.node in self._present
        )

    def _check(
        self,
        needed: Iterable[str],
        *,
        running: Running | None = None,
        findings: Findings | None = None,
        force: bool = False,
    ) -> None:
        """Raise an error unless the verdict permits the next step."""
        evidence = Evidence(
            is_durable=False,
            roster=self._roster,
            required=[node for node in needed if node not in self._present],
            accepts_loss=force,
            running=running,
            findings=findings,
        )
        verdict = decide(evidence)
        if verdict.action is Action.JOIN:
            raise SpecError(
                "a majority of the routers is running, so there is nothing to recover; see 'crescando status'"
            )
        if verdict.action is Action.WAIT:
            absent = ", ".join(verdict.absent)
            raise CrescandoError(
                f"cannot reach {absent}; start each with 'crescando up --node NAME' and retry"
            )
        if verdict.action is Action.REFUSE:
            raise CrescandoError(str(verdict))

    async def _start(self, nodes: Iterable[str]) -> None:
        # Routers start last, so that nothing is ordered while a storage node is still frozen.
        for role in ("storage", "super", "router"):
            await self._step(Phase.COMMITTED, set(nodes).intersection(self._nodes_of(role)))

    async def _step(self, step: Phase, nodes: Iterable[str], plan: bytes = b"") -> dict[str, Recovering]:
        async def perform(node: str) -> tuple[str, Recovering]:
            misses = 0
            while misses < TRIES:
                reply = await self._rpc.request(node_of(node), Recover(self._attempt, step, plan))
                misses = 0 if isinstance(reply, Recovering) else misses + 1
                if isinstance(reply, Recovering):
                    is_done = (reply.attempt, reply.step) == (self._attempt, step)
                    if is_done and reply.fault:
                        raise CrescandoError(
                            f"recovery failed on {node}: {reply.fault}; correct this and repeat the command"
                        )
                    if is_done or step == Phase.WAITING:
                        return node, reply
                await asyncio.sleep(POLL_S)
            raise CrescandoError(
                f"{node} stopped responding during the recovery; start it and repeat the command"
            )

        return dict(await asyncio.gather(*map(perform, nodes)))
