"""The parts of an `executor.Executor`. Each uses only those before it.

- `planner` turns a parsed statement into a plan.
- `plan_cache` keeps plans, and plans a statement again after a schema change.
- `queue` keeps a session's statements in order, and has the worker threads.
- `control` begins and ends transactions, and so chooses the dispatcher of the next statement.
- `blocking` takes the steps of a plan (see `execute.steps`) in the calling thread.
- `suspended` has the handle of a query between two steps.
- `submitting` takes the steps without blocking, and returns a handle.
"""
