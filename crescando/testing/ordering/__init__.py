"""Simulation of the ordering layer alone.

Entry point: `run.run_order_seed`.
Reading order: run, world, member, routers, faults.
"""
