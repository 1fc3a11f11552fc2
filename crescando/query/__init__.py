"""Plans and executes SQL statements.

`executor.Executor`, behind ``Session.sql``, parses a statement and caches the plan that
`select`, `writes`, `insert` or `ddl` makes of it. `logical` binds a query to the plan on which `merging`
(one scan), `joins` and `analytic` match. `views` defines views, and `describe` derives the columns of a
result. The expression syntax is in `crescando.client.expressions`.
"""
