"""Keeps tables of a store equal to those of a PostgreSQL publication."""

from importlib import import_module
from typing import TYPE_CHECKING, Any

from crescando_postgres.follow.preflight.report import Report
from crescando_postgres.follow.problems import FollowError
from crescando_postgres.follow.status import Omission, Status

if TYPE_CHECKING:
    from crescando_postgres.follow.follower import Follower, unfollow
    from crescando_postgres.follow.preflight.inspection import check
    from crescando_postgres.follow.verification import Comparison, verify

__all__ = [
    "Comparison",
    "FollowError",
    "Follower",
    "Omission",
    "Report",
    "Status",
    "check",
    "unfollow",
    "verify",
]

_MODULES = {"Comparison": "verification", "verify": "verification", "check": "preflight.inspection"}


def __getattr__(name: str) -> Any:
    # Imported lazily, since the driver is optional.
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    try:
        import_module("psycopg")
    except ImportError:
        raise FollowError("following needs psycopg; run pip install 'psycopg[binary]>=3.2'") from None
    module = _MODULES.get(name, "follower")
    return getattr(import_module(f"{__name__}.{module}"), name)
