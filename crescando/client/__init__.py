"""The table API, and what it shares with SQL. Most of it runs in the caller's thread.

- `execution` submits requests and merges their results, `futures` waits for them, and `data` converts them.
- `transactions` buffers writes and commits them, `locks` holds their locks, and `integrity` checks
  constraints.
- `bulk` has loads and pins, `feeds` change feeds, and `alteration` the schema changes that depend on rows.
- `memory` enforces the memory limit of the process.

Entry point: `table.Table`.
Reading order: table, prepared, write_batch. A call then passes through `crescando.expressions`
and execution.
"""
