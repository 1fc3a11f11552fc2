"""The locks of a client's transactions, which wait instead of conflicting; see `crescando.locking`.

A commit still validates what its locks protect, and lists them for `roles.storage.lock_history`.
``docs/developers/internals/locks.md`` defines the terms.

Reading order: state, table, requester, locker, implicit, questions, foreign, fence_holders; then catalog and
turns for the locks on definitions, and `statements` for the locks that each statement needs.
"""
