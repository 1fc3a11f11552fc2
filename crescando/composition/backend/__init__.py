"""The `Backend` that connects the client API to a client core running on a store's event loop.

Begin with `loop_backend.LoopBackend`. It is a `driver.ClientDriver`, which submits data operations through a
`queue` and keeps all requests in the session's order, together with a part for each kind of control request:

- `config`: configuration messages and lookups, including feeds and named locks.
- `catalog`: the cached catalog, and `ddl`, which changes it.
- `drafts`: the DDL of transactions.
- `out_of_band`: requests to individual processes, which bypass the log.
- `loads`: the control messages of atomic loads.
- `snapshots`: the pins of transactions, statements and tickets.
- `partitioners`: the checks of partitioner plug-ins, on rows that a `samples.Sampler` fetches.
- `sequences`: the values of sequences and identity columns.

A part uses only the public members of the driver, and the earlier parts that its constructor receives.

Two subclasses change when the driver sends: `reconnecting` holds work while a remote session has no leader,
and `pausing` also holds it while a shared directory is handed over.
"""
