"""Executes the operators of `logical.writes`.

Most writes are one request (`insert`, `change`), sent after their uncorrelated `subqueries` have run.
A large `insert` is a bulk load, which stages its `query_rows` page by page.
Any other is `joined`: a query selects its rows, and one request writes them, in a transaction.
"""
