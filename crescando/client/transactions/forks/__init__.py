"""The large writes of a transaction.

A *fork* is a hidden table of the transaction's draft that shares the arrays of a stored table, and takes its
place in the private catalog. Other sessions repeat their writes in it (`commit.passage`), so it stays
current, and the commit only gives its arrays to the table.

`tables` manages the forks and fences, `statement` surrounds one large statement, and `writes` executes bound
requests.
"""
