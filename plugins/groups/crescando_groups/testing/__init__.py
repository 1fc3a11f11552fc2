"""A deterministic simulator and checkers for multicast protocols."""

from crescando_groups.testing.check import check_group, run_seed
from crescando_groups.testing.simulation import Network, Simulation

__all__ = ["Network", "Simulation", "check_group", "run_seed"]
