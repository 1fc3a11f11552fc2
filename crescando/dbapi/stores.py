"""Shares one store between a process's connections to a database, and closes it after the last one.

`dbapi.connect` looks the store up by the directory's real path, the in-memory name, or the URL with its
options. A plain ``:memory:`` database is never shared, and a forked child opens its own stores.
"""

import os
from collections.abc import Callable
from inspect import signature
from typing import Any
from uuid import uuid4
from weakref import WeakValueDictionary

import crescando
from crescando.client.futures.promise import fork_safe_lock
from crescando.cluster.session.store import Session
from crescando.common.paths import is_url
from crescando.common.threads import Mutex
from crescando.dbapi.errors import ProgrammingError

MEMORY = ":memory:"


class SharedStore:
    """A store and the number of connections that use it."""

    def __init__(self, database: str) -> None:
        self._database = database
        # Held while closing too, so that the next connection waits for the directory's lock.
        self._lock = Mutex()
        self._store: Session | None = None
        self._options: dict[str, Any] = {}
        self._n_users = 0
        self._pid = os.getpid()

    def acquire(self, options: dict[str, Any]) -> Session:
        """Return the store, opening it if necessary."""
        with self._lock:
            if self._store is None or self._store.is_closed:
                self._store, self._options = _open(self._database, options), options
            elif options and options != self._options:
                raise ProgrammingError(
                    f"{self._database} is already open with the options {self._options}; "
                    "pass the same options or none"
                )
            self._n_users += 1
            return self._store

    def release(self) -> None:
        """Undo one `acquire`."""
        if self._pid != os.getpid():
            return  # The store is the parent's, and the lock may have been held during the fork.
        with self._lock:
            self._n_users -= 1
            if self._n_users == 0 and self._store is not None:
                self._store.close()
                self._store = None


_shared: WeakValueDictionary[tuple[int, str, str], SharedStore] = WeakValueDictionary()
_lock = fork_safe_lock()


def private_memory() -> str:
    """Return the name of an in-memory database that no connection uses yet."""
    return MEMORY + uuid4().hex


def find(database: object, options: dict[str, Any]) -> SharedStore:
    """Return the entry for a directory, in-memory database or URL."""
    if not isinstance(database, str | os.PathLike) or database == "":
        raise ProgrammingError(
            f"database must be a directory, {MEMORY!r}, a crescando:// URL or a store, not {database!r}"
        )
    name, identity = os.fsdecode(database), ""
    if name.startswith(MEMORY):
        name = private_memory() if name == MEMORY else name
    elif is_url(name):
        # Connections with different credentials must not share a client.
        identity = repr((os.getcwd(), sorted(options.items())))
    else:
        name = os.path.realpath(name)
    with _lock:
        return _shared.setdefault((os.getpid(), name, identity), SharedStore(name))


def _open(database: str, options: dict[str, Any]) -> Session:
    target = MEMORY if database.startswith(MEMORY) else database
    function: Callable[..., Session] = crescando.connect if is_url(target) else crescando.open
    try:
        signature(function).bind(target, **options)
    except TypeError as error:
        raise ProgrammingError(
            f"cannot connect to {target}: {error}; the options are those of crescando.{function.__name__}()"
        ) from None
    return function(target, **options)
