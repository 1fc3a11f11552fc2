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
`verification` implements `verify`, and `command` has the command-line options. The changes are committed by
`crescando_postgres.mirror`.

These properties of a source shape the design:

- The source must not wait for the follower. A connection that reports a flush position can become a
  synchronous standby. Unless ``synchronous_standby_names`` names it, the follower therefore reports none, and
  advances the slot by SQL. It acknowledges only stored positions, so a slot that is ahead of the store
  reveals lost changes.
- The log contains no DDL. The follower polls a hash of ``xmin`` over each object's catalog rows, and reads
  the affected definitions in the same snapshot. A commit can reach the log before it becomes visible, so a
  batch is applied only once the catalog shows every migration in it. If the log lacks the data for a change,
  the table is copied again.
- Reconnecting is expensive, because the source decodes its open transactions again. The follower retains
  unstored messages, and replays them after DDL.
- One table must not stop the others. A stalled table records its last position. Plans that combine different
  positions are refused, since the source never had that state. The position is also part of a statement's
  shape, so that older plans become stale.
- Rows do not record their partition. Partitions share one stored table, and each is a view that applies its
  partition constraint. The same constraint selects the rows to delete when a partition is removed.
- The log can omit unchanged values. The follower omits them from its upsert too, and reads them only if the
  key changes. Storage cannot select one of several equal rows, so a delete in a table without a key removes
  them all and inserts the surplus again.
- Each change of the store's catalog takes time for all entries. Hidden tables, keys and independent views are
  therefore created in batches, and small tables are inserted instead of loaded.
- Verification must not stop writes. A temporary slot fills a scratch store and advances it to the position of
  the follower's pinned tables. Their row hashes are then compared.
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
