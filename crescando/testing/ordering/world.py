"""The ordering simulation: an `OrderSystem` that injects scheduled faults."""

import random

from crescando.testing.harness.faults import Fault
from crescando.testing.ordering.faults import FAULTS, INJECTIONS
from crescando.testing.ordering.spec import OrderSpec, with_small_slices
from crescando.testing.ordering.system import BURSTS_PER_S, OrderSystem

__all__ = ["BURSTS_PER_S", "OrderSpec", "OrderWorld", "with_small_slices"]


class OrderWorld(OrderSystem):
    """An `OrderSystem` that injects and counts the faults in `INJECTIONS`."""

    def inject(self, fault: Fault) -> None:
        if self.alive("router"):
            INJECTIONS[fault.kind](self, random.Random(fault.choice), fault)

    def count(self, kind: str) -> None:
        super().count(kind)
        if kind in FAULTS and self.group.is_changing():
            super().count("fault_during_change")
