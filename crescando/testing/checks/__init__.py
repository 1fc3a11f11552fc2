"""Traces, reference models and invariant checkers.

Entry point: `checkers`.
Reading order: trace, judge, checkers, workload, isolation.
"""
