"""Read definitions from the source's catalog, and notice when they change.

Start with `publication`, which reads the published tables, and `contents`, which chooses the tables to store.
The log has no DDL, so `polling` looks for changes.
"""
