"""Point local views at the table that replaces a renamed one.

A migration on the source often replaces a table in two steps::

    ALTER TABLE orders RENAME TO orders_old;
    ALTER TABLE orders_new RENAME TO orders;

The first step looks like an ordinary rename, so a local view of ``orders`` then reads ``orders_old``, and
records the former name (`after_rename`). After the second step, that name belongs to another table, the
*successor*, and the view reads ``orders`` again (`reunited`).
"""

import msgspec
from msgspec.structs import replace

from crescando.catalog.names import FORMER_SOURCES, SOURCE_VIEW
from crescando.catalog.sources import with_option
from crescando.client.execution.dispatcher import Catalog
from crescando.schema import ColumnDef, TableSchema
from crescando_postgres.mirror.link import Link


def meaning_of(column: ColumnDef) -> object:
    """Return the properties of a column that must not change while a view reads it."""
    return column.name, column.type, column.enum and column.enum.oid


def former_sources(view: TableSchema) -> dict[str, int]:
    """Return the stable id of each renamed relation that a view reads, by the relation's former name."""
    return msgspec.json.decode(dict(view.options).get(FORMER_SOURCES, "{}"), type=dict[str, int])


def _with_former(view: TableSchema, former: dict[str, int]) -> TableSchema:
    return with_option(view, FORMER_SOURCES, msgspec.json.encode(former).decode() if former else None)


def after_rename(view: TableSchema, old: TableSchema, name: str) -> TableSchema:
    """Record the former name of `old` in a local view that now reads that relation as `name`."""
    is_reader = any(each.table == name for each in view.view_sources)
    if name == old.name or not is_reader or SOURCE_VIEW in dict(view.options):
        return view
    former = former_sources(view) | {old.name: old.stable_id}
    return _with_former(view, {x: key for x, key in former.items() if (x, key) != (name, old.stable_id)})


def reunited(link: Link, catalog: Catalog, view: TableSchema, name: str) -> TableSchema | None:
    """Return the view, rewritten to read the successor called `name`.

    Return None if the view no longer reads the renamed relation, already reads the successor, or needs a
    column that the successor lacks.
    """
    former, successor = former_sources(view), catalog[name]
    source = next((x for x in view.view_sources if catalog[x.table].stable_id == former[name]), None)
    if source is None or any(each.table == name for each in view.view_sources):
        return None
    renamed = catalog[source.table]
    if not {meaning_of(renamed.column(each)) for each in source.columns} <= set(
        map(meaning_of, successor.columns)
    ):
        return None
    others = {x: entry for x, entry in catalog.items() if x != name}
    followers = link.dispatcher.root.view_planner.following_views(
        others, renamed, replace(renamed, name=name)
    )
    new = next(each for each in followers if each.name == view.name)
    return _with_former(new, {x: key for x, key in former.items() if key != renamed.stable_id})
