"""Exhaustive state exploration of small clusters.

Entry point: `exhaustive`.
Reading order: scope, state, turns, exhaustive, liveness.
"""
