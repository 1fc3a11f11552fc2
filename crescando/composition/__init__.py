"""The composition root: selects implementations, builds process cores and hosts them on an event loop.

- `runtime` has the event loop, and the driver that performs the I/O of every core.
- `backend` passes requests from the caller's thread to the client core on that loop.
- `durability` has the write-ahead log, checkpoints and recovery.

Reading order: components, assembly, hosting, restart_ring, durable.
"""
