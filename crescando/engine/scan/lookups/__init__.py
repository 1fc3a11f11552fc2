"""Find the few rows that a predicate selects, through indexes that the engine builds when they pay.

All executors use a `search.Lookup`: a fast path reads its rows, a cycle takes them as its matches, and a
program scans only their zones. Reading order: conditions, search.
"""
