"""The ON COMMIT actions of temporary tables. They follow the commit, since no other session sees the rows."""

from typing import Any

import crescando
from crescando.catalog.namespaces import ON_COMMIT
from crescando.sql.bound import Bound
from crescando.sql.search_path import SearchPath
from crescando.sql.tree import Node, Parsed


async def after_commit(store: crescando.Session, path: SearchPath) -> None:
    """Drop or empty the tables of a session. Newer ones come first, since they can reference older ones."""
    own = (x for x in store.schemas().values() if x.options and x.namespace.schema == path.temporary)
    for table in sorted(own, key=lambda each: -each.stable_id):
        if (ON_COMMIT, "drop") in table.options:
            dropping: Any = store.sql_runner().run_or_submit(_drop_statement(table.name), (), {})
            await dropping
        elif (ON_COMMIT, "delete rows") in table.options:
            await crescando.Table(store._dispatcher, table.name).delete(None)


def _drop_statement(stored_name: str) -> Bound:
    """Return DROP TABLE ... CASCADE as a tree, so that neither the role nor the search path applies."""

    def build() -> Parsed:
        name = Node("identifier", -1, this=stored_name, quoted=True)
        return Parsed("drop table", Node("drop table", -1, expressions=[name], cascades=True), ())

    return Bound("drop table", ("drop on commit", stored_name), build)
