"""Build a cluster's process cores, in the same way for embedded stores, nodes and the simulator.

`Assembly` combines a `ClusterSpec` with the selected plug-ins and the initial Config. It starts nothing;
`hosting` runs the cores.
"""

import random
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from crescando.composition.components import Components, MulticastFactory, make_client
from crescando.consensus.base import AtomicBroadcast
from crescando.consensus.plugin import ConsensusContext
from crescando.consensus.quorum import Membership
from crescando.roles.client.core import Client
from crescando.roles.limits import ClientLimits
from crescando.roles.membership import submit_config
from crescando.roles.storage.core import Storage
from crescando.roles.storage.persistence import Journal
from crescando.roles.supervisor.core import Supervisor
from crescando.routing.ecast.application import Application
from crescando.routing.ecast.limits import RouterLimits
from crescando.routing.ecast.messages import InstanceBatch
from crescando.routing.ecast.router import Router
from crescando.routing.rubberband.balancing import RingBalancer
from crescando.routing.rubberband.config import Rubberband
from crescando.routing.rubberband.healing import RingHealer
from crescando.routing.rubberband.history import ring_events_of
from crescando.routing.store import StoreConfig, unsupported
from crescando.spec import ClusterSpec
from crescando.types import ProcessId

RouterFactory = Callable[..., Router[Any]]
BroadcastFactory = Callable[[ProcessId, Membership, random.Random], AtomicBroadcast[InstanceBatch]]


@dataclass(frozen=True, slots=True)
class InitialProcesses:
    """The identities of a cluster's initial processes."""

    routers: tuple[ProcessId, ...]
    storages: tuple[ProcessId, ...]
    supers: tuple[ProcessId, ...]
    standby_routers: tuple[ProcessId, ...] = ()

    @classmethod
    def of(cls, spec: ClusterSpec) -> InitialProcesses:
        """Name the processes of a spec: r1 (router), s1 (storage), u1 (supervisor), and so on."""

        def numbered(role: str, letter: str, first: int, n: int) -> tuple[ProcessId, ...]:
            return tuple(ProcessId(role, f"{letter}{i}", 1) for i in range(first, first + n))

        return cls(
            routers=numbered("router", "r", 1, spec.routers),
            storages=numbered("storage", "s", 1, spec.storages),
            supers=numbered("super", "u", 1, spec.supers),
            standby_routers=numbered("router", "r", spec.routers + 1, spec.standby_routers),
        )


class Assembly:
    """Builds the cores of one cluster.

    The methods' `routers` argument lists the current routers, if they differ from the initial ones.

    Parameters
    ----------
    config : StoreConfig, optional
        The initial configuration. By default the routing plug-in creates one.
    multicast, broadcast : callable, optional
        Replacements for these layers, for example to record their traffic.
    epoch : int
        The cluster epoch, incremented when a cluster restarts after losing a majority of its routers.
    learned : int
        The last consensus instance of recovered data.
    """

    def __init__(
        self,
        spec: ClusterSpec,
        *,
        config: StoreConfig | None = None,
        multicast: MulticastFactory | None = None,
        broadcast: BroadcastFactory | None = None,
        epoch: int = 0,
        learned: int = 0,
    ) -> None:
        self.spec = spec
        self.names = InitialProcesses.of(spec)
        self.epoch = epoch
        self.learned = learned
        self.components = Components.of(spec)
        self.config = config or self.components.make_config(spec, self.names.storages, self.names.supers)
        if spec.balancing.is_on and not isinstance(self.config, Rubberband):
            raise unsupported(self.config, "balancing")
        self._multicast = multicast or partial(Application, epoch=epoch)
        self._broadcast = broadcast or self._make_broadcast

    def router(
        self,
        me: ProcessId,
        rng: random.Random,
        make: RouterFactory = Router,
        *,
        routers: tuple[ProcessId, ...] = (),
    ) -> Router[Any]:
        """Return the core of a router."""
        membership = Membership(0, routers or self.names.routers)
        broadcast = self._broadcast(me, membership, rng)
        return make(
            me,
            config=self.config,
            broadcast=broadcast,
            limits=self._router_limits,
        )

    @property
    def _router_limits(self) -> RouterLimits:
        # A slow election must not be mistaken for the loss of a majority.
        leaderless_s = max(self.spec.router.leaderless_s, 2 * self.spec.paxos.election_s)
        return replace(self.spec.router, leaderless_s=leaderless_s)

    def storage(
        self, me: ProcessId, routers: tuple[ProcessId, ...] = (), journal: Journal | None = None
    ) -> Storage:
        """Return the core of a storage process: an initial ring member, or a standby that joins later."""
        return Storage(
            me,
            multicast=self._multicast(me, routers or self.names.routers),
            config=self._initial_config(me),
            config_type=type(self.config),
            limits=replace(self.spec.storage, lease_s=self.spec.super_.suspicion_s / 2),
            journal=journal,
            labels=self.spec.labels.get(me.node, {}),
        )

    def supervisor(self, me: ProcessId, routers: tuple[ProcessId, ...] = ()) -> Supervisor[Any]:
        """Return the core of a supervisor."""
        ring: dict[str, Any] = {}
        if isinstance(self.config, Rubberband):
            ring = {"observe": ring_events_of, "healer": RingHealer(), "balancer": RingBalancer()}
        return Supervisor(
            me,
            multicast=self._multicast(me, routers or self.names.routers),
            config=self._initial_config(me),
            config_type=type(self.config),
            healing=self.spec.healing,
            balancing=self.spec.balancing,
            timing=self.spec.super_,
            **ring,
        )

    def node_supervisor(
        self, me: ProcessId, routers: tuple[ProcessId, ...], *, is_durable: bool
    ) -> Supervisor[Any]:
        """Return the core of a supervisor whose peers are nodes, which can be slow and can return."""
        from crescando.roles.supervisor.oversight import Oversight

        core, healing = self.supervisor(me, routers), self.spec.healing
        core.healing.awaits_returns = is_durable
        core.oversight = Oversight(
            me,
            self.spec.super_,
            healing,
            partial(submit_config, core.multicast, me),
            pulse_s=self.spec.router.pulse_s,
            dismisses=isinstance(self.config, Rubberband) and healing.action != "wait",
            has_recovered=bool(self.config.tables) and self.config.is_member(me),
        )
        return core

    def _initial_config(self, me: ProcessId) -> StoreConfig | None:
        """Return the initial configuration, or None for a process that receives one when it joins."""
        return self.config if self.config.is_member(me) else None

    def client(
        self, me: ProcessId, routers: tuple[ProcessId, ...] = (), *, is_embedded: bool = False
    ) -> Client:
        """Return the core of a client, which joins with its first message."""
        limits = self.spec.client
        if is_embedded and limits.alone_s == ClientLimits().alone_s:
            # No partition can explain the silence of all storage processes, so it is no reason to wait.
            limits = replace(limits, alone_s=min(limits.alone_s, limits.give_up_s))
        return make_client(Client, me, self.config, routers or self.names.routers, limits, self._multicast)

    def _make_broadcast(
        self, me: ProcessId, membership: Membership, rng: random.Random
    ) -> AtomicBroadcast[InstanceBatch]:
        learned = self.learned if me in membership.members else 0
        context = ConsensusContext(
            me, membership, rng, self.spec.paxos, self.epoch, learned, self.spec.labels
        )
        return self.components.make_broadcast(context)
