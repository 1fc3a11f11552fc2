"""Executes the operators of `logical.writes`.

Most writes are one request (`insert`, `change`), sent after their uncorrelated `subqueries` have run.
Any other is `joined`: a query selects its rows, and one request writes them, in a transaction.
"""
