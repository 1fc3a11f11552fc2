"""Simulation of whole clusters from one seed, in virtual time.

Entry point: `run.run_seed`.
Reading order: run, cluster, elastic, stages, crash_matrix, transactions.
"""

from crescando._moved import old_names
from crescando.testing.simulation.run import run_seed

__all__ = ["run_seed"]

__getattr__ = old_names(__name__)
