"""All-or-nothing writes outside a transaction: those on tables with constraints, and atomic SQL statements.

Read `order` first, which keeps them in the session's order, and then `write`, which runs one. It prefers a
guarded write (`serializable.guarded`), whose guards come from `inserts` or `serializable.update_guards`, and
otherwise uses a transaction. `serializable.infallible` finds the writes that need neither.
"""
