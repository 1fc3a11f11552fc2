"""Simulation of whole clusters from one seed, in virtual time.

Entry point: `run.run_seed`.
Reading order: run, cluster, elastic, stages, transactions.
"""

from crescando.testing.simulation.run import run_seed

__all__ = ["run_seed"]
