"""Vectorized evaluation of expressions and aggregates.

Entry point: `evaluate`.
Reading order: values, frame, evaluate, fused, states, aggregate, grouping.
"""
