"""The ON COMMIT actions of temporary tables. They follow the commit, since no other session sees the rows."""

from __future__ import annotations

import crescando
from crescando.catalog.constraints import quoted
from crescando.catalog.namespaces import ON_COMMIT
from crescando.sql.search_path import SearchPath


async def after_commit(store: crescando.Session, path: SearchPath) -> None:
    """Drop or empty the tables of a session. Newer ones come first, since they can reference older ones."""
    own = (x for x in store.schemas().values() if x.options and x.namespace.schema == path.temporary)
    for table in sorted(own, key=lambda each: -each.stable_id):
        if (ON_COMMIT, "drop") in table.options:
            await store.sql_nowait(f"DROP TABLE {quoted(table.name)} CASCADE")
        elif (ON_COMMIT, "delete rows") in table.options:
            await store.sql_nowait(f"DELETE FROM {quoted(table.name)}")
