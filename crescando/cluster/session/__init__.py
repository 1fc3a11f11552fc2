"""The objects that applications hold: stores, sessions, transactions and pinned snapshots.

Entry point: `store.Store`. SQL passes on to `crescando.query`, and the table API to `crescando.client`.
"""
