"""The parts of an `executor.Executor`. Each uses only those before it.

- `planner` turns a parsed statement into a plan.
- `plan_cache` keeps plans, and plans a statement again after a schema change.
- `queue` keeps a session's statements in order, and has the worker threads.
- `execution` runs a plan to completion in the calling thread.
- `control` begins and ends transactions, and so chooses the dispatcher of the next statement.
- `queries` starts the queries that need not wait in the queue.
"""
