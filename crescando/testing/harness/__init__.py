"""Simulated nodes, faults and verdicts.

Entry point: `world.World`.
Reading order: node, faults, world, verdict, shrink.
"""
