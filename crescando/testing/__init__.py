"""Deterministic simulation and conformance suites.

Entry point: `simulation.run_seed` and `conformance`.
Reading order: harness, checks, ordering, simulation.
"""
