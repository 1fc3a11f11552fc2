"""Prepare a node's orderly stop: hand over its last replicas, and then `drain` it.

A storage node without a data directory moves the rows that only it holds to other nodes.
The Config lags behind failures, so a replica counts only if its node responds and is not stopping. A node
marks itself as stopping before it polls the others. Of two replicas that stop together, at least one
therefore sees that it cannot rely on the other.

A standby replaces the process if possible; otherwise the ring contracts. If no move is possible within the
grace period, the node stops anyway and reports the loss (`lifecycle.EXIT_DATA_LOST`).
"""

import asyncio
import time
from collections import Counter
from collections.abc import Iterator, Set

from crescando.cluster.nodes.discovery import NodeClient
from crescando.common.logs import get_logger
from crescando.composition.hosting import HostedProcess
from crescando.roles import drain as draining
from crescando.roles.membership import submit_config
from crescando.roles.protocol.discovery import NodeState, node_of
from crescando.roles.storage.core import Storage
from crescando.roles.supervisor.core import Supervisor
from crescando.routing.rubberband.config import Rubberband
from crescando.routing.rubberband.healing import plan_change
from crescando.routing.rubberband.keyspace import Contract, Replace, Transformation
from crescando.routing.rubberband.messages import Reconfigure
from crescando.routing.rubberband.ring import Ring
from crescando.types import ProcessId

_log = get_logger(__name__)

POLL_S = 0.1

GRACE_S = 10.0
"""Time for a restarting node to join and become a receiver, in addition to failure detection."""

ATTEMPTS = 3
"""Attempts per move; a receiver that is short of memory aborts every one."""


async def drain(hosted: HostedProcess) -> None:
    """Take a storage process or supervisor out of service, in its event loop; see `roles.drain`."""
    if isinstance(hosted.core, Storage | Supervisor):
        drainer = draining.Drainer(hosted.core, time.monotonic())
        while hosted.pump is not None and not drainer.poll(time.monotonic()):
            hosted.pump.schedule_turn()
            await asyncio.sleep(draining.POLL_S)


def holds_last_copy(me: ProcessId, ring: Ring, staying: Set[ProcessId]) -> bool:
    """Return whether `me` owns a key range that none of the `staying` processes owns."""
    return any(
        me in owners and staying.isdisjoint(owners)
        for owners in map(ring.owners, range(len(ring.key_ranges)))
    )


def handover_moves(
    me: ProcessId, config: Rubberband, running: Set[ProcessId], staying: Set[ProcessId]
) -> Iterator[Reconfigure]:
    """Yield the feasible moves that take `me` off the ring, those that keep the ring's size first."""
    candidates: list[Transformation] = [Replace(me, by) for by in config.standbys]
    for candidate in (*candidates, Contract(me, force=True)):
        move = plan_change(config, candidate)
        if (
            move is not None
            and all({copy.sender, copy.receiver} <= running for copy in move.copies)
            and any(copy.receiver in staying for copy in move.copies)
        ):
            yield move


class Handover:
    """The handover of one storage process; runs in its event loop.

    `grace_s` is how long to wait while no move is possible. `is_last` records whether the process held the
    last replica of a range at the latest check.
    """

    def __init__(self, hosted: HostedProcess, rpc: NodeClient, grace_s: float) -> None:
        self._hosted, self._rpc, self._grace_s = hosted, rpc, grace_s
        self._attempts: Counter[Transformation] = Counter()
        self.is_last = False
        self._submitted = 0  # The message number of the last move submitted.
        self._activity = ""

    async def run(self) -> str:
        """Return an empty string once stopping loses no rows, or else the obstacle."""
        core = self._hosted.core
        if not isinstance(core, Storage) or not core.tables or not isinstance(core.config, Rubberband):
            return ""
        self.is_last = holds_last_copy(core.me, core.config.ring, core.config.storages - {core.me})
        progress_s = time.monotonic()
        while True:
            polled = core.config.storages
            running, staying = await self._poll({*polled, *core.multicast.routers} - {core.me})
            config = core.config
            assert isinstance(config, Rubberband)
            if config.storages != polled:
                continue
            self.is_last = is_last = holds_last_copy(core.me, config.ring, staying)
            # A move in progress can make this process the last holder.
            if core.follower.is_expelled or not (is_last or holds_last_copy(core.me, config.target, staying)):
                return ""
            if not self._hosted.is_running:
                return self._hosted.reason if is_last else ""
            routers = core.multicast.routers
            has_quorum = 2 * len(running.intersection(routers)) > len(routers)
            obstacle = (
                self._advance(core, config, running | {core.me}, staying)
                if has_quorum
                else "a majority of the routers is not responding"
            )
            if not obstacle:
                progress_s = time.monotonic()
            elif running.isdisjoint(routers) or time.monotonic() - progress_s >= self._grace_s:
                return obstacle if is_last else ""
            self._report(core.me, obstacle)
            await asyncio.sleep(POLL_S)

    async def _poll(self, processes: Set[ProcessId]) -> tuple[set[ProcessId], set[ProcessId]]:
        """Return which of the processes are running, and which of those are not stopping."""
        replies = await asyncio.gather(*(self._rpc.ask(node_of(each.node)) for each in processes))
        found = {
            host.process: reply.state is NodeState.DRAINING
            for reply in replies
            if reply is not None
            for host in reply.hosts
            if host.is_running and host.process in processes
        }
        return set(found), {process for process, is_stopping in found.items() if not is_stopping}

    def _advance(
        self, core: Storage, config: Rubberband, running: Set[ProcessId], staying: Set[ProcessId]
    ) -> str:
        """Start a move unless one is in progress; return the obstacle, if any."""
        if config.changes or core.multicast.acknowledged < self._submitted:
            parties = frozenset(process for change in config.changes for process in change.participants())
            silent = (parties or config.storages) - running
            return f"{min(silent)} is not responding and has not been expelled" if silent else ""
        for move in handover_moves(core.me, config, running, staying):
            if self._attempts[move.transformation] < ATTEMPTS:
                self._attempts[move.transformation] += 1
                self._submitted = submit_config(core.multicast, core.me, move)
                assert self._hosted.pump is not None
                self._hosted.pump.schedule_turn()
                if isinstance(move.transformation, Contract):
                    _log.warning(
                        "%s is contracting the ring; run 'crescando expand' after its restart", core.me
                    )
                return ""
        if self._attempts:
            return "its moves were refused or aborted (see 'crescando events')"
        if config.placement is not None:
            return f"no other storage node that {config.placement} allows can take its rows"
        return "no other storage node can take its rows"

    def _report(self, me: ProcessId, obstacle: str) -> None:
        activity = (
            f"{obstacle}; waiting up to {self._grace_s:.0f} s"
            if obstacle
            else "handing it over before stopping"
        )
        if activity != self._activity:
            self._activity = activity
            _log.warning("%s holds the last copy of a key range: %s", me, activity)
