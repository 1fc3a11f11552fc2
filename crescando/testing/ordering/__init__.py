"""Simulation of the ordering layer alone.

Entry point: `run.run_order_seed`.
Reading order: run, world, system, spec, member, routers, faults.
"""
