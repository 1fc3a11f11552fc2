"""The cores that grant every lock and hold every wait. They have no I/O, clock or threads.

Validation keeps the data right, and locks only decide who waits. They are therefore not in the log.

- `queues` has the holders, the queues and the wait-for graph. Both of the following use it.
- `lock_manager` runs beside the lead router, and grants the locks for which clients compete.
- `delegate` runs in each client, and grants the locks that the manager has delegated to it.

`crescando.client.locks` connects a delegate to transactions and threads.
Reading order: modes, queues, messages, delegate, lock_manager. The other modules are parts of the manager.
"""
