"""All-or-nothing writes outside a transaction: those on tables with constraints, and atomic SQL statements.

Read `order` first, which keeps them in the session's order, and then `write`, which runs one. It prefers a
`guarded` write, whose guards come from `inserts` or `update_guards`, and otherwise uses a transaction.
`infallible` finds the writes that need neither, and `returned_size` measures their RETURNING lists.
"""
