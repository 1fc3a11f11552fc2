"""Plans and executes SQL statements.

`executor.Executor`, behind ``Session.sql``, parses a statement and caches its plan. A query passes four
stages: `bind`, `rewrite`, `cut` and `execute`. They share the operators of `logical`, whose types come from
`typer`. `writes` and `locks` build on queries, and `ddl` and `views` change the catalog. `describe` and
`inference` report the types of results and parameters, and `usage` the objects that a statement uses.
"""

from crescando._moved import old_names

__getattr__ = old_names(__name__)
