"""Plans and executes SQL statements.

`executor.Executor`, behind ``Session.sql``, parses a statement and caches the plan that
`select`, `writes`, `locks` or `ddl` makes of it. A query passes four stages: `logical` binds it, `rewrite`
simplifies it, and `cut` divides it into parts, which `select` (one scan), `joins` and `analytic` (DuckDB)
execute. `views` defines views, and `describe` derives the columns of a
result. The expression syntax is in `crescando.client.expressions`.
"""
