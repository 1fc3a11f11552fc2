"""Deterministic simulation and conformance suites.

Entry point: `simulation.run_seed` and `conformance`.
Reading order: harness, checks, ordering, simulation.
"""

from crescando._moved import old_names

__getattr__ = old_names(__name__)
