"""Start and restart the storage processes and supervisors of an embedded cluster.

A process that starts after the cluster joins with its first message, and receives the configuration at that
log position. A storage process is then a standby until a move assigns it key ranges.
"""

import itertools
from collections.abc import Callable
from typing import TYPE_CHECKING

from crescando.cluster.router_group import RouterGroup
from crescando.common.clock import time
from crescando.composition.assembly import Assembly
from crescando.composition.hosting import Processes
from crescando.composition.runtime.loop import LoopThread
from crescando.engine.base import Engine
from crescando.errors import CrescandoError, DeadlineError, SpecError
from crescando.roles.storage.core import Storage
from crescando.roles.supervisor.core import Supervisor
from crescando.routing.store import StoreConfig
from crescando.types import ProcessId

if TYPE_CHECKING:
    from crescando.composition.durable import LocalStore, ReadOnlyStore

NODE_PREFIXES = {"storage": "s", "super": "u"}
"""The prefix of generated node names, by role."""

JOIN_POLL_S = 0.01
"""Polling interval while a process joins."""


class Standbys:
    """Starts the storage processes and supervisors of one embedded cluster.

    `make_engine` returns an empty engine for a node name. If the store is durable, `stored` supplies the
    engines instead, together with their journals.
    """

    def __init__(
        self,
        processes: Processes,
        assembly: Assembly,
        loop: LoopThread,
        routers: RouterGroup,
        make_engine: Callable[[str], Engine],
        stored: LocalStore | ReadOnlyStore | None = None,
    ) -> None:
        self._processes = processes
        self._assembly = assembly
        self._loop = loop
        self._routers = routers
        self._make_engine = make_engine
        self._stored = stored

    def start(self, me: ProcessId) -> None:
        """Start an initial or joining process; called in the loop's thread."""
        routers = self._routers.members()
        core: Storage | Supervisor[StoreConfig]
        engine: Engine | None = None
        if me.role == "storage":
            engine, journal = self._stored.storage(me) if self._stored else (self._make_engine(me.node), None)
            core = self._assembly.storage(me, routers, journal)
            core.pins.store = self._stored.id if self._stored else ""
            core.is_restored = self._stored is not None
            # An initial ring member owns its ranges from the start; a joining process owns none.
            engine.set_ranges(self._assembly.config.owned_arcs(me))
        else:
            core = self._assembly.supervisor(me, routers)

        def ended() -> None:
            if core.follower.is_expelled and not core.follower.is_leaving:
                # Expelled because it was presumed dead, not on request: restart it with empty state.
                self.start(self._processes.next_incarnation(me))

        self._processes.run(core, engine, ended=ended)

    def add(self, role: str, node: str | None = None, *, timeout_s: float = 10.0) -> ProcessId:
        """Start a process of the role ``storage`` or ``super`` and wait until it has joined.

        See `Cluster.start_storage` for the arguments and errors.
        """

        def start() -> ProcessId:
            me = self._new_identity(role, node)
            self.start(me)
            return me

        me = self._loop.call(start)
        deadline_s = time.monotonic() + timeout_s
        while not self._loop.call(lambda: self._has_joined(me)):
            if time.monotonic() > deadline_s:
                raise DeadlineError(f"{me} did not join within {timeout_s:.1f} s")
            time.sleep(JOIN_POLL_S)
        return me

    def _new_identity(self, role: str, node: str | None) -> ProcessId:
        known = {process.node: process for process in self._processes.of_role(role)}
        if node is None:
            prefix = NODE_PREFIXES[role]
            node = next(name for n in itertools.count(1) if (name := f"{prefix}{n}") not in known)
        former = known.get(node)
        if former is None:
            return ProcessId(role, node, 1)
        if self._processes[former].is_running:
            raise SpecError(f"{former} is still running; stop it first, or use another node name")
        return self._processes.next_incarnation(former)

    def _has_joined(self, me: ProcessId) -> bool:
        hosted = self._processes[me]
        if not hosted.is_running:
            raise CrescandoError(f"{me} stopped before joining: {hosted.reason}")
        assert isinstance(hosted.core, Storage | Supervisor)
        return hosted.core.follower.is_joined
