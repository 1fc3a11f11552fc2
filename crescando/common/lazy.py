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
"""

import sys
from importlib import import_module
from itertools import accumulate
from typing import Any


def lazy_import(namespace: dict[str, Any], module: str, *names: str) -> None:
    """Defer ``from module import names`` in the module whose globals are `namespace`."""
    for name in names:
        namespace[name] = Placeholder(namespace, module, name)


class Placeholder:
    """A function, class or module that has not been imported yet."""

    __slots__ = ("__module", "__name", "__namespace")

    def __init__(self, namespace: dict[str, Any], module: str, name: str) -> None:
        self.__namespace, self.__module, self.__name = namespace, module, name

    def __resolve(self) -> Any:
        # Packages come first: a thread that locked a module before its package could deadlock with another.
        for each in accumulate(self.__module.split("."), "{}.{}".format):
            import_module(each)
        found = getattr(__import__(self.__module, fromlist=[self.__name]), self.__name)
        if self.__namespace.get(self.__name) is self:
            self.__namespace[self.__name] = found
        return found

    def __call__(self, /, *arguments: Any, **options: Any) -> Any:
        return self.__resolve()(*arguments, **options)

    def __getattr__(self, attribute: str) -> Any:
        return getattr(self.__resolve(), attribute)

    def __instancecheck__(self, instance: object) -> bool:
        # A class has no instances before its module is imported.
        return self.__module in sys.modules and isinstance(instance, self.__resolve())

    def __repr__(self) -> str:
        return f"<lazy import of {self.__name} from {self.__module}>"
