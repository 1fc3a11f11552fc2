"""Compare the Python objects that a transaction is about to create with the free memory.

The steps of a statement also run in the store's thread, which has no guard and must not wait.
"""

from crescando.client.memory.pool import POOL

LOCKS_PER_CLAIM = 1 << 14

_ROW_BYTES, _VALUE_BYTES = 300, 64
"""The approximate memory of a changed row, and of each of its values."""

_LOCK_BYTES, _RELEASE_BYTES = 500, 100
"""The approximate memory of a lock, and what its release needs in addition."""

_UNCLAIMED_BYTES = 4 << 20
"""Smaller writes use the pool's margin."""


def claim_rows(n_rows: int, n_columns: int, n_locks: int = 0) -> None:
    """Raise `QueryMemoryError` unless there is room for some more rows and locks."""
    n_bytes = n_rows * (_ROW_BYTES + _VALUE_BYTES * n_columns) + n_locks * _LOCK_BYTES
    if n_bytes > _UNCLAIMED_BYTES:
        _claim(n_bytes)


def claim_locks(n_held: int) -> None:
    """Like `claim_rows`, for the next `LOCKS_PER_CLAIM` locks of a holder that already has many."""
    if n_held * _LOCK_BYTES > _UNCLAIMED_BYTES:
        _claim(LOCKS_PER_CLAIM * _LOCK_BYTES + n_held * _RELEASE_BYTES)


def _claim(n_bytes: int) -> None:
    with POOL.reservation(is_revocable=False) as reservation:
        reservation.claim(n_bytes, may_wait=False)
