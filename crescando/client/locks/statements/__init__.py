"""The locks that statements take, through `crescando.client.locks`.

``docs/developers/internals/locks.md`` defines the terms.

Reading order: table_locks, locking_reads, moves, advisory; for large writes, claims, implicit, fences and
load_locks.
"""
