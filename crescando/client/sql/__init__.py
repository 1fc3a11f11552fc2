"""SQL statements.

Entry point: `executor.Executor`, behind ``Session.sql``.
Reading order: tokens, parsing, translate, plans; the planners select, writes, insert and ddl; executor.
Queries that are more than one scan go to `analytic`.
"""
