"""Plans and executes SQL statements.

`executor.Executor`, behind ``Session.sql``, runs translations with the parts in `runner`. A query passes four
stages: `bind`, `rewrite`, `cut` and `execute`. They share the operators of `logical`, whose types come from
`typer`. `writes` and `for_update` build on queries, and `ddl` and `views` change the catalog. `describe`
reports the types of results, and `usage` the objects that a statement uses.

Avoid reference cycles in plans, because full garbage collections are rare. To add a clause:

1. Parse it in `sql.parser`.
2. Give it an operator in `logical.plan`, with its ``terms``, a role in ``Pipeline`` and a case in
   ``walk.with_terms``.
3. Bind it in `bind`, type it in `typer`, and compile it in `execute.analytic`. Implement it in
   `execute.merging`, or list it in `logical.obstacles`.
4. Name it in `logical.features`, and add it to the lists of the rules that are correct for it.
5. Translate or refuse it in `sql.postgres`, which drops the arguments that it does not read. If a view can
   contain it, print it in `sql.printer` and `sql.postgres.deparse`.
6. Add statements to ``plugins/postgres/tests/postgres_cases.py``.
"""
