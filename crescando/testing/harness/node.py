"""One simulated process: a core, the `Pump` that drives it, and its clock.

Invariants:

- A paused process receives no input. Everything that became due is delivered when it resumes.
- A core sees only its own monotonic clock, which may drift and jump ahead.
"""

import random
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Protocol

from crescando.composition.runtime.pump import Pump
from crescando.engine.atomic_writes import can_speculate
from crescando.process import ProcessCore
from crescando.roles.storage.core import Storage
from crescando.transport.base import Channel, Endpoint, Transport
from crescando.transport.simulated import SimulatedNetwork, VirtualTime, VirtualTimer
from crescando.types import ProcessId

ROUNDING_S = 1e-6
"""Exceeds the rounding error of converting between two clocks."""


class NodeHost(Protocol):
    """The part of a `World` that a node uses.

    Attributes
    ----------
    turn_s : float
        The maximum delay of a turn, during which inputs accumulate into a batch.
    cycle_s : tuple of float
        The minimum and maximum duration of work that a real node runs in its scan thread.
    """

    time: VirtualTime
    rng: random.Random
    network: SimulatedNetwork
    turn_s: float
    cycle_s: tuple[float, float]

    def after_turn(self, core: ProcessCore) -> None:
        """Called after each turn of a core."""
        ...

    def after_stop(self, node: SimulatedNode) -> None:
        """Called when a process has stopped itself or raised."""
        ...


class SimulatedNode:
    """One simulated process. `engine` runs the work in `Output.execute`; only storage processes have one."""

    def __init__(self, world: NodeHost, core: ProcessCore, engine: Any = None) -> None:
        self.world = world
        self.core = core
        self.engine = engine
        if isinstance(core, Storage):
            core.certifier.can_speculate = can_speculate(engine)
        self.is_alive = True
        self.stopped = ""
        self.pump = Pump(
            core,
            _Gate(self),
            self,
            execute=self._execute,
            after_turn=lambda: world.after_turn(core),
            stopped=self._stopped,
        )
        self._paused: list[Callable[[], None]] | None = None  # The held-back callbacks; None while running.
        self._ahead_s = 0.0  # The offset from virtual time at `_rate_since_s`.
        self._rate = 1.0
        self._rate_since_s = 0.0

    # The pump's scheduler interface.

    def now_s(self) -> float:
        """Return this process's monotonic time."""
        now_s = self.world.time.now_s()
        if self._rate == 1.0:
            return now_s + self._ahead_s
        return now_s + self._ahead_s + (now_s - self._rate_since_s) * (self._rate - 1.0)

    def call_soon(self, callback: Callable[[], None]) -> VirtualTimer:
        # Delay the turn, so that inputs accumulate into batches.
        world = self.world
        return self._call_at(world.time.now_s() + world.rng.uniform(0.0, world.turn_s), callback)

    def call_at(self, when_s: float, callback: Callable[[], None]) -> VirtualTimer:
        if self._rate == 1.0 and self._ahead_s == 0.0:
            return self._call_at(when_s, callback)
        # Round up: a timer that fired early would be set for the same time again, forever.
        due_s = self.world.time.now_s() + (when_s - self.now_s()) / self._rate
        return self._call_at(due_s + ROUNDING_S, callback)

    def _call_at(self, when_s: float, callback: Callable[[], None]) -> VirtualTimer:
        event = self.world.time.call_at(when_s, callback)

        def due() -> None:
            if self._paused is None:
                callback()
            else:
                self._paused.append(lambda: None if event.is_cancelled else callback())

        event.callback = due
        return event

    def when_running(self, callback: Callable[[], None]) -> None:
        """Call now, or when the process resumes."""
        if self._paused is None:
            callback()
        else:
            self._paused.append(callback)

    # Faults.

    @property
    def is_paused(self) -> bool:
        return self._paused is not None

    def pause(self) -> None:
        """Hold back all messages and timers."""
        if self._paused is None:
            self._paused = []
            self.world.network.stall(self.core.me)

    def resume(self) -> None:
        """Deliver everything that became due during the pause."""
        waiting, self._paused = self._paused, None
        self.world.network.wake(self.core.me)
        for callback in waiting or ():
            self.when_running(callback)

    def crash(self) -> None:
        """Stop the process permanently, without letting it send anything."""
        if self.is_alive:
            self.is_alive = False
            self._paused = None
            self.pump.stop()

    def set_clock_rate(self, rate: float) -> None:
        """Make the clock run at `rate` times the speed of virtual time."""
        self._ahead_s = self.now_s() - self.world.time.now_s()
        self._rate, self._rate_since_s = rate, self.world.time.now_s()

    def jump_clock(self, ahead_s: float) -> None:
        """Advance the clock. Timers that are already set do not fire earlier."""
        self._ahead_s += ahead_s

    def _stopped(self, reason: str) -> None:
        self.is_alive = False
        self.stopped = reason
        self.world.after_stop(self)

    def _execute(self, work: Any) -> None:
        def complete() -> None:
            if not self.is_alive or self.engine is None:
                return
            try:
                result = work.run(self.engine)
            except Exception as error:  # noqa: BLE001  # As in a scan thread, the process stops.
                self.pump.fail(error)
            else:
                self.pump.executed(result)

        world = self.world
        self._call_at(world.time.now_s() + world.rng.uniform(*world.cycle_s), complete)


class _Gate(Transport):
    """One node's view of the network, which holds back callbacks while the node is paused."""

    def __init__(self, node: SimulatedNode) -> None:
        self.node = node

    def attach(self, process: ProcessId, endpoint: Endpoint) -> None:
        self.node.world.network.attach(process, _GatedEndpoint(self.node, endpoint))

    def detach(self, process: ProcessId) -> None:
        self.node.world.network.detach(process)

    def connect(self, process: ProcessId, peer: ProcessId) -> None:
        self.node.world.network.connect(process, peer)


@dataclass(slots=True)
class _GatedEndpoint(Endpoint):
    node: SimulatedNode
    inner: Endpoint

    def opened(self, channel: Channel) -> None:
        self.node.when_running(lambda: self.inner.opened(channel))

    def received(self, channel: Channel, message: Any) -> None:
        if self.node.is_paused:
            self.node.when_running(lambda: self.inner.received(channel, message))
        else:
            self.inner.received(channel, message)

    def closed(self, channel: Channel) -> None:
        self.node.when_running(lambda: self.inner.closed(channel))

    def refused(self, peer: ProcessId) -> None:
        self.node.when_running(lambda: self.inner.refused(peer))
