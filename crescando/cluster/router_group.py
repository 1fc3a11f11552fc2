"""Add, remove and restart the routers of an embedded cluster.

A change is proposed to the leader and decided by consensus (`consensus.membership`). The calling thread polls
until it has taken effect.
"""

import itertools
import random
from collections.abc import Callable
from typing import TYPE_CHECKING

from crescando.common.clock import time
from crescando.common.lazy import lazy_import
from crescando.composition.assembly import Assembly
from crescando.composition.hosting import Processes
from crescando.composition.runtime.loop import LoopThread
from crescando.consensus.base import Reconfiguration
from crescando.consensus.quorum import Membership
from crescando.errors import CrescandoError, DeadlineError, PluginError, SpecError
from crescando.routing.ecast.router import Router
from crescando.routing.store import StoreConfig
from crescando.types import ProcessId

if TYPE_CHECKING:
    from crescando.roles.protocol.discovery import is_transient
else:
    lazy_import(globals(), "crescando.roles.protocol.discovery", "is_transient")

ROUTERS_POLL_S = 0.01
"""Polling interval during a membership change."""


class RouterGroup:
    """The routers of one embedded cluster. `seed` fixes their election jitter; None leaves it random."""

    def __init__(self, processes: Processes, assembly: Assembly, loop: LoopThread, seed: int | None) -> None:
        self._processes = processes
        self._assembly = assembly
        self._loop = loop
        self._seed = seed
        self._removed: set[ProcessId] = set()  # Removed on request, and so not restarted.
        self._started: list[ProcessId] = []

    def start(self, me: ProcessId) -> None:
        """Start a router; called in the loop's thread."""
        rng = random.Random(None if self._seed is None else f"{self._seed}/{me}")
        core = self._assembly.router(me, rng, routers=self.members())

        def ended() -> None:
            if core.broadcast.is_dismissed and me not in self._removed:
                # Removed because it was presumed dead, not on request: restart it with empty state.
                self.start(self._processes.next_incarnation(me))

        self._processes.run(core, ended=ended)
        self._started.append(me)

    def sole_config(self) -> tuple[int, StoreConfig] | None:
        """Return the position and configuration if one router runs and no other ever has; for any thread."""
        if len(self._started) != 1:
            return None
        process = self._processes[self._started[0]]
        core = process.core
        return (
            (core.mseq.position, core.mseq.config)
            if process.is_running and isinstance(core, Router)
            else None
        )

    def members(self) -> tuple[ProcessId, ...]:
        """Return the members after the latest change; called in the loop's thread."""
        newest = max(
            (router.broadcast.membership for router in self._processes.running_routers()),
            key=lambda membership: membership.number,
            default=None,
        )
        return self._assembly.names.routers if newest is None else newest.members

    def add(self, *, timeout_s: float = 10.0) -> ProcessId:
        """Start a new router and wait until it is a member.

        Raises `CrescandoError` if the routers refuse. After a `DeadlineError` it keeps running as a standby.
        """

        def start() -> ProcessId:
            known = {process.node for process in self._processes if process.role == "router"}
            number = next(n for n in itertools.count(1) if f"r{n}" not in known)
            me = ProcessId("router", f"r{number}", 1)
            self.start(me)
            return me

        router = self._loop.call(start)
        try:
            self._change(timeout_s, add=router)
        except DeadlineError:
            raise
        except CrescandoError:
            self._loop.call(lambda: self._processes.stop(router, "refused by the routers"))
            raise
        return router

    def remove(self, process: ProcessId | str, *, timeout_s: float = 10.0) -> None:
        """Remove a running or failed router, and wait until it has left and stopped.

        Raises `CrescandoError` if it is the last router, or too few running ones would remain.
        """
        router = self._processes.identify(process)
        if router.role != "router":
            raise SpecError(f"{router} is not a router; remove_router requires a router")
        self._require_reconfiguration()
        deadline_s = time.monotonic() + timeout_s
        self._removed.add(router)
        try:
            self._change(timeout_s, remove=router)
        except DeadlineError:
            # The removal may still happen, so it must not trigger a restart.
            raise
        except CrescandoError:
            self._removed.discard(router)
            raise
        # A removed router keeps responding until it is no longer needed, and then stops by itself.
        while self._processes[router].is_running and time.monotonic() < deadline_s:
            time.sleep(ROUTERS_POLL_S)

    def restart(self, process: ProcessId | str, *, timeout_s: float = 10.0) -> ProcessId:
        """Restart a router as a new incarnation and wait until that has replaced the old one.

        The old incarnation's promises and log are lost, so the new one joins as a different member. Raises
        `CrescandoError` if stopping the old one would leave no majority.
        """
        former = self._processes.identify(process)
        if former.role != "router":
            raise SpecError(f"{former} is not a router; restart_router requires a router")
        self._require_reconfiguration()

        def start() -> ProcessId:
            if self._processes[former].is_running:
                members = self.members()
                remaining = [p for p in members if p != former and self._processes[p].is_running]
                if former in members and not Membership(0, members).is_quorum(remaining):
                    raise CrescandoError(
                        f"cannot restart {former}: it would leave no majority of the {len(members)} "
                        "routers, and their state would be lost; add a router, then remove this one"
                    )
                self._processes.stop(former, "restarted")
            me = self._processes.next_incarnation(former)
            self.start(me)
            return me

        router = self._loop.call(start)
        self._await(timeout_s, lambda members: router in members)
        return router

    def _require_reconfiguration(self) -> None:
        if reason := self._loop.call(lambda: self._processes.refusal(Reconfiguration)):
            raise PluginError(reason)

    def _change(
        self, timeout_s: float, *, add: ProcessId | None = None, remove: ProcessId | None = None
    ) -> None:
        deadline_s = time.monotonic() + timeout_s

        def propose() -> str:
            return self._processes.change_routers(add=add, remove=remove)

        problem = self._loop.call(propose)
        while problem and is_transient(problem, add) and time.monotonic() < deadline_s:
            time.sleep(ROUTERS_POLL_S)
            problem = self._loop.call(propose)
        if problem:
            raise CrescandoError(f"cannot change the router group: {problem}")
        is_done = (lambda members: add in members) if add is not None else (lambda m: remove not in m)
        self._await(deadline_s - time.monotonic(), is_done)

    def _await(self, timeout_s: float, is_done: Callable[[tuple[ProcessId, ...]], bool]) -> None:
        """Wait until the membership satisfies `is_done` and no longer depends on the previous one.

        The previous membership decided the earlier instances, so its members must not be stopped until a
        majority of the new one has learned them.
        """
        deadline_s = time.monotonic() + timeout_s

        def has_changed() -> bool:
            leader = self._processes.leader()
            if leader is None:
                return False
            membership = leader.broadcast.membership
            caught_up = [me for me in membership.members if self._has_learned(me, membership.start - 1)]
            return is_done(membership.members) and membership.is_quorum(caught_up)

        while not self._loop.call(has_changed):
            if time.monotonic() > deadline_s:
                raise DeadlineError(f"the router group did not change within {timeout_s:.1f} s")
            time.sleep(ROUTERS_POLL_S)

    def _has_learned(self, me: ProcessId, instance: int) -> bool:
        process = self._processes[me]
        core = process.core
        return process.is_running and isinstance(core, Router) and core.broadcast.learned >= instance
