"""Runs a query, or a fragment of one.

`merging` matches operators with one read, which `select` sends. `joins` runs shared joins, and `analytic`
compiles any other plan for DuckDB. `plans` has their base classes, and `running` the state of an execution.
"""
