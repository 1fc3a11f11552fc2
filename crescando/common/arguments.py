"""Keep the keyword arguments of earlier releases working; `_moved` does the same for modules and names."""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from typing import Any, TypeVar

C = TypeVar("C", bound=type[Any])


def former_arguments(**current_names: str) -> Callable[[C], C]:
    """Return a class decorator with which the constructor also accepts ``former=`` for ``"current"``.

    A former name takes precedence, because `dataclasses.replace` passes the current one as well.
    """

    def decorate(cls: C) -> C:
        initialise = cls.__init__

        @wraps(initialise)
        def translating(*args: Any, **keywords: Any) -> None:
            for former, current in current_names.items():
                if former in keywords:
                    keywords[current] = keywords.pop(former)
            initialise(*args, **keywords)

        cls.__init__ = translating
        return cls

    return decorate
