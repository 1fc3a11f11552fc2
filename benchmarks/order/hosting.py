"""Assembles the ordering layer and runs its cores in an event loop."""

import asyncio
from dataclasses import dataclass, field

from benchmarks.order.cores import Sender
from crescando.composition.assembly import Assembly, InitialProcesses
from crescando.composition.runtime.loop import LoopScheduler
from crescando.composition.runtime.pump import Pump
from crescando.process import ProcessCore
from crescando.routing.rubberband.config import Rubberband
from crescando.spec import ClusterSpec
from crescando.transport.base import Transport
from crescando.types import ProcessId

READY_S = 20.0


def assembly_of(*, routers: int, storages: int, replication: int) -> Assembly:
    """Give the parts list of the ordering path: no supers, since nobody here answers for them."""
    spec = ClusterSpec(routers=routers, storages=storages, replication=replication)
    config = Rubberband.genesis(storages=InitialProcesses.of(spec).storages, replication=replication)
    return Assembly(spec, config=config)


@dataclass
class Processes:
    """The pumps that run in this process."""

    transport: Transport
    agenda: LoopScheduler
    pumps: dict[ProcessId, Pump] = field(default_factory=dict)
    faults: list[str] = field(default_factory=list)

    def run(self, core: ProcessCore) -> Pump:
        """Start a core."""

        def stopped(why: str) -> None:
            self.faults.append(f"{core.me}: {why}")

        pump = self.pumps[core.me] = Pump(core, self.transport, self.agenda, stopped=stopped)
        if isinstance(core, Sender):
            core.wake = pump.schedule_turn
        pump.start()
        return pump

    def stop(self) -> None:
        """Stop them all; raises if one had stopped by itself."""
        for pump in self.pumps.values():
            pump.stop()
        if self.faults:
            raise RuntimeError("; ".join(self.faults))


async def until_ready(sender: Sender) -> None:
    """Wait until a sender has joined and its table exists."""
    async with asyncio.timeout(READY_S):
        while not sender.is_ready:
            await asyncio.sleep(0.005)
