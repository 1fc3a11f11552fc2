"""Worlds with something wrong in them, for the tests of the simulator's tools.

At the top of a module, so that the worker processes of a soak find them by name.
"""

import os
from collections.abc import Sequence
from dataclasses import replace

import pytest

from crescando.testing.harness.faults import Fault
from crescando.testing.harness.verdict import Verdict
from crescando.testing.ordering.run import draw_order_faults, run_order_seed
from crescando.testing.runs import WORLDS, WorldSpec
from tests.testing.simulation.plants import never_ask_a_router_again


def run_shy(seed: int, *, faults: Sequence[Fault] | None = None) -> Verdict:
    """Run a seed of the order whose routers leave it at the first refusal."""
    with pytest.MonkeyPatch.context() as patch:
        return run_order_seed(seed, factories=never_ask_a_router_again(patch), faults=faults)


def run_breaking(seed: int, *, faults: Sequence[Fault] | None = None) -> Verdict:
    """Run nothing: every third seed raises, if its schedule has any faults."""
    schedule = draw_order_faults(seed) if faults is None else list(faults)
    if seed % 3 == 0 and schedule:
        raise KeyError("planted")
    return Verdict(seed, [], schedule, {"pause": 1 + seed % 2, "lost": seed}, virtual_s=1800.0)


def run_dying(seed: int, *, faults: Sequence[Fault] | None = None) -> Verdict:
    """Take the whole worker process down."""
    os._exit(3)


SHY: WorldSpec = replace(WORLDS["ecast"], run=run_shy)
BREAKING: WorldSpec = replace(WORLDS["ecast"], run=run_breaking)
DYING: WorldSpec = replace(WORLDS["ecast"], run=run_dying)
