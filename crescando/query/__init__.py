"""Plans and executes SQL statements.

`executor.Executor`, behind ``Session.sql``, parses a statement (`tokens`, `parsing`) and caches the plan that
`select`, `writes`, `insert` or `ddl` makes of it. Queries that one scan cannot answer go to `joins` or
`analytic`. `views` defines views, `expansion` opens them for the planners, and `describe` derives the columns
of a result. The expression syntax is in `crescando.client.expressions`.
"""
