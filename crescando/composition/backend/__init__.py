"""The `Backend` that connects the client API to a client core running on a store's event loop.

Entry point: `loop_backend.LoopBackend`. Its methods are grouped by job, one base class per module:

- `driver`: data operations and their results, and the scheduling that all other requests share.
- `config`: configuration messages and lookups, including feeds and pins.
- `catalog`: the cached catalog, and DDL.
- `drafts`: the DDL of transactions.
- `loads`: the control messages of atomic loads.
- `out_of_band`: requests to individual processes, which bypass the log.
- `snapshots`: the pins that transactions read.
- `partitioners`: the checks of partitioner plug-ins, on rows that a `samples.Sampler` fetches.

Its member `sequences` issues the values of sequences and identity columns.
`queue` passes submissions to the loop's thread, and `reconnecting` adds reconnection for remote sessions.
"""
