"""Keeps tables of a store equal to those of a PostgreSQL publication.

Read `follower` first, for the life cycle, and `replication`, for the main loop. Then read the subpackages in
this order, in which each imports only earlier ones:

1. `connection`: connections to the source, the slot and the replication protocol.
2. `definitions`: reading and polling the source's catalog.
3. `progress`: the lag and the problems of the followed tables.
4. `schema`: the store's tables and types for those of the source.
5. `changes`: applying the source's log.
6. `derived`: views, functions and generated columns.
7. `copying`: copying tables from a snapshot.

`problems` and `status` define the errors and reports that all of them use. `preflight` implements `check`,
`verification` implements `verify`, and `command` has the command-line options.
"""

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
