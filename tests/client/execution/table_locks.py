"""Hold tables as a schema change does."""

from contextlib import contextmanager

from crescando.client.futures.waiting import wait
from crescando.client.locks.catalog import holding, lock_steps


@contextmanager
def locked(dispatcher, names, timeout_s):
    """Lock tables for a ``with`` block, which receives their schemas as locked."""
    dispatcher.home.order.drain(seconds := timeout_s or dispatcher.timeout_s)
    with holding(
        dispatcher, wait(lock_steps(dispatcher, lambda _: dict.fromkeys(names)), seconds, what="the lock")
    ) as schemas:
        yield schemas
