"""The locks that statements take, through `crescando.client.locks`.

Reading order: table_locks, locking_reads, moves, advisory; for large writes, claims, implicit and load_locks.
"""
