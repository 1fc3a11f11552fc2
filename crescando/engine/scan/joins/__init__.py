"""Joins in the shared scan, after CJOIN (Candea et al., 2009) and MQJoin (Makreshanski et al., 2016).

One *pass* answers up to 64 joins of one shape, and each row carries the *set* of those that accept it, one
bit each. Every table but one is filtered, held in memory and indexed. The scan of the remaining *driving*
table looks up its keys in these indexes, and intersects the sets.

Reading order: `engine.join_plan`, `scan.pipeline`, sources, index, steps, holding, execution, reads.
"""
