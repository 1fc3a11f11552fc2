"""A model checker that explores every interleaving of a few real protocol cores.

Entry point: `exhaustive`.
Reading order: scope, state, turns, exhaustive, liveness.
"""
