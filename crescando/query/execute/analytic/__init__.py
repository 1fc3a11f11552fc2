"""Queries that scans cannot answer: general joins, subqueries, windows and set operations, run in DuckDB.

Start with `query`. `compiler`, `scalars` and `terms` turn a logical plan into DuckDB's SQL, and
`tables` selects the columns and rows for it. `extracts` reads those and `database` runs the
query, in `threads`. The generated SQL contains none of the user's names or strings.
"""
