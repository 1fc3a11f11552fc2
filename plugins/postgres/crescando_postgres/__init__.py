"""A server that lets PostgreSQL clients use a crescando store."""

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from crescando_postgres.endpoint import Endpoint
    from crescando_postgres.limits import Limits
    from crescando_postgres.server import Server, ServerThread

__all__ = ["Endpoint", "Limits", "Server", "ServerThread"]

_MODULES = {"Endpoint": "endpoint", "Limits": "limits", "Server": "server", "ServerThread": "server"}


def __getattr__(name: str) -> Any:
    # Imported lazily, so that the command can handle SIGHUP before it loads them.
    if name not in _MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(f"{__name__}.{_MODULES[name]}"), name)
