"""The client side of serializable transactions, which use optimistic concurrency control.

A transaction records its reads and buffers its writes; the commit validates the reads and applies the
writes at one log position. See ``docs/internals/transactions.md``.

Reading order: mode, dispatcher, flights, workspace, runner, overlay, layout, sender, reads, limits,
completion, ending, commit, read_point, savepoints, retry; then guarded, infallible, update_guards and
blind_updates; for row locks, `crescando.client.locks`, lookups, effects, rounds, moves, locking_overlay,
keyless_locking, locking_reads, row_statements and versions.
"""
