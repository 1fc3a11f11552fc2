"""The `Backend` that connects the client API to a client core running on a store's event loop.

Entry point: `loop_backend.LoopBackend`. Its methods are grouped by job, one base class per module:

- `driver`: data operations and their results, and the scheduling that all other requests share.
- `config`: configuration messages and lookups, including feeds and pins.
- `catalog`: the cached catalog, and DDL.
- `sequences`: the values of identity columns.
- `loads`: the control messages of atomic loads.
- `out_of_band`: requests to individual processes, which bypass the log.
- `snapshots`: the pins that transactions read.

`queue` passes submissions to the loop's thread, and `reconnecting` adds reconnection for remote sessions.
"""
