"""Build the `NodeStatus` of an event loop's processes, for discovery replies and metrics; call it there."""

import os
import re
import time
from collections import Counter
from collections.abc import Iterable
from typing import Any

from crescando.composition.hosting import HostedProcess, Processes
from crescando.consensus.base import ReadRounds, Reconfiguration
from crescando.levels import FIRST_LEVEL, LEVEL, VERSION, level_of, release_of
from crescando.process import ProcessCore
from crescando.roles.protocol.branches import PreparationProgress
from crescando.roles.protocol.discovery import ClientVersion, NodeStatus, ProcessAddress, ProcessState
from crescando.roles.storage.core import Storage
from crescando.routing.ecast.router import Router
from crescando.types import NO_POSITION, ProcessId

_VERSION = re.compile(r"[0-9A-Za-z.+!-]{1,40}")


def lead_of(core: ProcessCore | None) -> ProcessId | None:
    """Return the leader according to a process."""
    if isinstance(core, Router):
        lead: ProcessId | None = core.broadcast.leader
        return lead
    multicast = getattr(core, "multicast", None)
    lead, ballot = getattr(multicast, "lead", None), getattr(multicast, "ballot", None)
    # A process that cannot reach the leader is served through a follower.
    return lead if lead is None or ballot is None else ballot.node


def position_of(core: ProcessCore | None) -> int:
    """Return the last log position that a process has learned or delivered."""
    if isinstance(core, Router):
        return int(core.mseq.position)
    return int(getattr(getattr(core, "multicast", None), "delivered", NO_POSITION))


def is_standby_router(core: ProcessCore | None) -> bool:
    """Return whether a process is a router of which no incarnation is in the router group."""
    if not isinstance(core, Router):
        return False
    return all(member.node != core.me.node for member in core.broadcast.membership.members)


def _preparing(core: object) -> tuple[PreparationProgress, ...]:
    if isinstance(core, Storage) and core.preparations.is_active:
        return core.preparations.progress(core.tables)
    return ()


def describe_process(process: ProcessId, hosted: HostedProcess, counters: dict[str, int]) -> ProcessState:
    lead = lead_of(hosted.core)
    return ProcessState(
        process=process,
        is_running=hosted.is_running,
        is_ready=hosted.is_running and lead is not None,
        reason=hosted.reason,
        lead=lead,
        position=position_of(hosted.core),
        counters=counters,
        is_standby=hosted.is_running and is_standby_router(hosted.core),
        preparing=_preparing(hosted.core) if hosted.is_running else (),
    )


def describe_processes(
    processes: Processes | None,
    routers: tuple[ProcessId, ...],
    places: Iterable[ProcessAddress],
    request_bytes: int,
) -> NodeStatus:
    """Describe the local processes; `processes` is None before any has started.

    `routers` is the router group to report if no local process knows it. `request_bytes` is the size limit
    for client requests.
    """
    hosts: list[ProcessState] = []
    config, problem = b"", None
    cluster_level = FIRST_LEVEL
    clients: tuple[ClientVersion, ...] = ()
    if processes is not None:
        counters = processes.counters()
        latest = [me for role in ("router", "storage", "super") for me in processes.of_role(role)]
        hosts = [describe_process(me, processes[me], counters.get(me, {})) for me in latest]
        reported = (getattr(router.broadcast, "problem", None) for router in processes.running_routers())
        problem = next(filter(None, reported), None)
        newest = max(processes.running_routers(), key=_recency, default=None)
        if newest is not None:
            config = newest.mseq.config.encode()
            routers = newest.broadcast.membership.members
            cluster_level, clients = level_of(newest.mseq.config), _clients_of(newest)
        else:
            known = (getattr(processes[me].core, "multicast", None) for me in latest)
            routers = next((each.routers for each in known if each is not None), routers)
    return NodeStatus(
        version=VERSION,
        pid=os.getpid(),
        now_s=time.time(),
        hosts=tuple(hosts),
        routers=routers,
        config=config,
        places=tuple(places),
        request_bytes=request_bytes,
        read_refusal=processes.refusal(ReadRounds) if processes else "",
        change_refusal=processes.refusal(Reconfiguration) if processes else "",
        consensus_problem=problem,
        level=LEVEL,
        cluster_level=cluster_level,
        clients=clients,
    )


def _clients_of(router: Router[Any]) -> tuple[ClientVersion, ...]:
    sessions = Counter[tuple[str, str]]()
    for client, stated in router.client_versions.items():
        version = stated or release_of(FIRST_LEVEL)
        sessions[version if _VERSION.fullmatch(version) else "unknown", client.node] += 1
    return tuple(ClientVersion(version, name, n) for (version, name), n in sorted(sessions.items()))


def _recency(router: Router[Any]) -> tuple[int, int]:
    return router.broadcast.membership.number, int(router.mseq.position)
