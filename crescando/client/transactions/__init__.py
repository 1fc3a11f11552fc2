"""The client side of transactions, and of the writes that need more than one request.

A transaction records its reads and buffers its writes; the commit validates the reads and applies the
writes at one log position. See ``transactions.md`` and ``writes.md`` in ``docs/developers/internals``.

`dispatcher` queues the statements (`flights`), `runner` executes them, and `workspace` has their state.
`write_paths` chooses the route of each write:

- `atomic` sends a request, which may have guards.
- `buffer` evaluates a write in the client, and `commit` sends it.
- `merging` stages a change in storage, which a transaction applies to its `forks`.

`client.locks` decides who waits, and `drafts` holds uncommitted DDL.
"""
