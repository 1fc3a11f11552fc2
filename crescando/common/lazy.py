"""Imports that take place at the first use of a name, as with ``lazy from … import …`` of Python 3.15.

A module defers a feature that most programs do not need like this::

    if TYPE_CHECKING:
        from crescando.sql.postgres import arrays
        from crescando.sql.postgres.ddl import bind_definition
    else:
        lazy_import(globals(), "crescando.sql.postgres", "arrays")
        lazy_import(globals(), "crescando.sql.postgres.ddl", "bind_definition")

Each name is bound to a placeholder. Its first use imports the real object and binds the name to that, so
later uses cost nothing. Only a call, a read of an attribute and `isinstance` are such uses: a constant, a
base class or an exception must be read as an attribute of its module. ``tests/common/test_lazy.py`` checks
this for the whole package, and that both branches agree.

`LazyTable` does the same for modules that register something under a name, such as the functions of SQL.
"""

import errno
import os
import sys
import time
from collections.abc import Iterator, Mapping, MutableMapping
from contextlib import suppress
from importlib import import_module
from itertools import accumulate
from threading import current_thread, get_ident
from types import FrameType, ModuleType
from typing import Any

_WAIT_S = 5.0
"""The longest wait for another thread's import, which may be waiting for a module that this one runs."""

_RETRY_S = 60.0
"""How long an import is repeated after a deadlock, or for lack of a file descriptor."""

_importing: dict[object, int] = {}
"""The thread of each lazy import in progress, in the order of their turns."""


def lazy_import(namespace: dict[str, Any], module: str, *names: str) -> None:
    """Defer ``from module import names`` in the module whose globals are `namespace`."""
    for name in names:
        namespace[name] = Placeholder(namespace, module, name)


def resolve_all(module: ModuleType) -> None:
    """Carry out the lazy imports of a module."""
    for each in list(vars(module).values()):
        if type(each) is Placeholder:
            each._resolve()


def resolve_loaded() -> None:
    """Carry out all lazy imports of the loaded modules, and of those that they load.

    A process whose peers watch it calls this at its start, so that no heartbeat waits for an import.
    """
    done: set[str] = set()
    while names := {each for each in sys.modules.copy() if each.startswith("crescando.")} - done:
        for name in sorted(names):
            if (module := sys.modules.get(name)) is not None:
                with suppress(ImportError):  # It needs an optional library.
                    resolve_all(module)
        done |= names


def import_in_turn(name: str) -> ModuleType:
    """Import a module after the lazy imports that other threads have begun.

    Python locks a module before its package. A thread that imports ``a.b`` therefore deadlocks with one that
    runs ``a/__init__.py``, if that imports ``a.b`` too. An ``import`` statement does not wait for its turn,
    so a deadlock remains possible; the import is then repeated.
    """
    attempt, began_s = object(), time.monotonic()
    while True:
        try:
            _importing[attempt] = get_ident()
            if name not in sys.modules:
                _await_turn()
            for each in accumulate(name.split("."), "{}.{}".format):
                module = import_module(each)
        except (OSError, RuntimeError) as error:
            if time.monotonic() > began_s + _RETRY_S or not _is_transient(error):
                raise
        else:
            return module
        finally:
            _importing.pop(attempt, None)
        time.sleep(0.01)


def _await_turn() -> None:
    deadline_s = time.monotonic() + _WAIT_S
    while next(iter(_importing.copy().values()), get_ident()) != get_ident():
        if _holds_module_lock() or time.monotonic() > deadline_s:
            return
        time.sleep(0.001)


def _is_transient(error: Exception) -> bool:
    if isinstance(error, OSError):  # Only the store's threads wait, since an error there stops storage.
        return error.errno in (errno.EMFILE, errno.ENFILE) and current_thread().name.startswith("crescando")
    return type(error).__name__ == "_DeadlockError" and not _holds_module_lock()


def _holds_module_lock() -> bool:
    """Return whether this thread is importing one of the package's modules, which others may wait for."""
    frame: FrameType | None = sys._getframe()
    while frame is not None:
        if frame.f_code.co_name == "<module>" and frame.f_globals.get("__name__", "").startswith("crescando"):
            return True
        frame = frame.f_back
    return False


def _await_imports() -> None:
    """Let other threads finish their imports before a fork, since the child would inherit their locks."""
    deadline_s = time.monotonic() + _WAIT_S
    while set(_importing.copy().values()) - {get_ident()} and time.monotonic() < deadline_s:
        time.sleep(0.001)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_await_imports, after_in_child=_importing.clear)


class Placeholder:
    """A function, class or module that has not been imported yet."""

    __slots__ = ("__module", "__name", "__namespace")

    def __init__(self, namespace: dict[str, Any], module: str, name: str) -> None:
        self.__namespace, self.__module, self.__name = namespace, module, name

    def _resolve(self) -> Any:
        module = import_in_turn(self.__module)
        if hasattr(module, self.__name):
            found = getattr(module, self.__name)
        else:
            found = import_in_turn(f"{self.__module}.{self.__name}")
        if self.__namespace.get(self.__name) is self:
            self.__namespace[self.__name] = found
        return found

    def __call__(self, /, *arguments: Any, **options: Any) -> Any:
        return self._resolve()(*arguments, **options)

    def __getattr__(self, attribute: str) -> Any:
        return getattr(self._resolve(), attribute)

    def __instancecheck__(self, instance: object) -> bool:
        # A class has no instances before its module is imported.
        return self.__module in sys.modules and isinstance(instance, self._resolve())

    def __repr__(self) -> str:
        return f"<lazy import of {self.__name} from {self.__module}>"


class LazyTable[T](MutableMapping[str, T]):
    """A table that the modules of a package fill when they are imported. Readers always find it complete.

    Each of `indexes` maps a module to the keys that it may add, separated by white space. A key of several
    words is listed by its first. Reading a key imports its modules, and iterating imports all.
    """

    def __init__(
        self, package: str, *indexes: Mapping[str, str], entries: dict[str, T] | None = None
    ) -> None:
        self.entries = {} if entries is None else entries
        """What the modules have added so far. They use it themselves, since reading it imports nothing."""
        self._pending: dict[str, list[str]] = {}
        for index in indexes:
            for module, keys in index.items():
                for key in keys.split():
                    self._pending.setdefault(key, []).append(f"{package}.{module}")

    def _load(self, key: str) -> None:
        word = key.partition(" ")[0]
        for module in self._pending.get(word, ()):
            import_in_turn(module)
        self._pending.pop(word, None)  # Only now, in case an import is interrupted.

    def get(self, key: Any, default: Any = None) -> Any:
        if self._pending and isinstance(key, str):
            self._load(key)
        return self.entries.get(key, default)

    def __contains__(self, key: object) -> bool:
        return self.get(key) is not None

    def __getitem__(self, key: str) -> T:
        self._load(key)
        return self.entries[key]

    def __setitem__(self, key: str, value: T) -> None:
        self.entries[key] = value

    def __delitem__(self, key: str) -> None:
        del self.entries[key]

    def __iter__(self) -> Iterator[str]:
        for key in list(self._pending):
            self._load(key)
        return iter(list(self.entries))

    def __len__(self) -> int:
        return len(list(iter(self)))
