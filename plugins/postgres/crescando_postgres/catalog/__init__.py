"""PostgreSQL's system catalogs and system functions, derived from a store's schemas.

`CATALOG` declares them to the binder, and a `Session` supplies their values to one statement.
"""

from crescando.sql.postgres.system import SystemCatalog, SystemRelation, type_named
from crescando_postgres.catalog import functions, introspection, rows  # noqa: F401
from crescando_postgres.catalog.overloads import FUNCTIONS
from crescando_postgres.catalog.relations import RELATIONS
from crescando_postgres.catalog.session import Session
from crescando_postgres.catalog.snapshot import Snapshots

CATALOG = SystemCatalog(
    {
        (name := f"{each.namespace}.{each.name}"): SystemRelation.of(
            name, each.oid, {column: type_named(kind) for column, kind in each.columns.items()}
        )
        for each in RELATIONS.values()
    },
    FUNCTIONS,
)

__all__ = ["CATALOG", "Session", "Snapshots"]
