"""The table API, and what it shares with SQL: data conversion, dispatch, bulk loads and feeds.

Entry point: `table.Table`.
Reading order: table, prepared, write_batch. A call then passes through `crescando.expressions`
and execution.
"""
