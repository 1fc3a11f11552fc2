"""Predicate indexes: which rows match which operations.

Entry point: `matcher`.
Reading order: group, index, join, matcher, sampling, domains, query_sets.
"""
