"""Joins whose rows are on several storage processes.

One table stays where it is. Each part of the tree that cannot be joined in place becomes a *step*: a join of
its own, whose result the client sends to the next step as a *copy*.

`steps` divides a tree, `edges` finds the keys by which one step can restrict another, and `schedule` orders
the steps and estimates the bytes that they move. `planner` chooses the cheapest of the `arrangements` of a
join. `execution` performs the reads that `shapes` builds, in passes if a copy would be too large.
"""
