"""Shared joins: a query on several tables becomes one read, which storage executes in its shared scan.

`query` resolves names, `tree` arranges the tables around the largest, and `binding` makes the request.
`scheduler` collects statements, and `rounds` sends them as one batch, with the `copies` of tables that
storage processes lack. A statement that does not fit, or that fails, is cut instead (`cut.shared_join`).
On the only replica, a repeated join of the few rows of one key needs no read of that kind (`by_key`).
"""
