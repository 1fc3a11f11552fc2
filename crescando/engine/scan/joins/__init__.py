"""Joins in the shared scan, after CJOIN (Candea et al., 2009) and MQJoin (Makreshanski et al., 2016).

One *pass* answers up to 64 joins of one shape, and each row carries the *set* of those that accept it, one
bit each. The scan of the *driving* table looks up the other tables, and intersects the sets. Passes of
different shapes share the kept indexes, and the scan that selects their rows.

Reading order: `engine.join_plan`, `scan.pipeline`, index, steps, filters, sources, narrow, holding, direct,
entries, translations, kept, in_place, estimates, scanner, sieve, execution, passes, reads.
"""
