"""The catalog's rules for views, which refer to their tables and columns by name."""

from collections.abc import Sequence

from crescando.catalog.constraints import ViewSource
from crescando.errors import Refused
from crescando.routing.base import Refusal
from crescando.routing.definitions import declared
from crescando.schema import TableSchema, sources_of


def check_views(tables: Sequence[TableSchema], before: Sequence[TableSchema]) -> set[int]:
    """Check that a change leaves every view its sources; return the ids of tables to give a new version.

    Those are the tables below each view that is replaced or dropped. A plan that has merged the view is valid
    for one version of them, so its next read makes the session plan again.

    A source that was not among `before` may be missing, so that a restore can create views in any order.
    """
    new, old = {each.name: each for each in tables}, {each.name: each for each in before}
    for view in tables:
        for source in view.view_sources:
            if source.table in old and old[source.table] != new.get(source.table):
                _check_source(view, source, old[source.table], new.get(source.table))
    touched = (each for each in before if each.view and new.get(each.name) != each)
    changed = (x for x in touched if x.name not in new or declared(new[x.name]) != declared(x))
    return {old[name].id for name in sources_of(old, changed) if not old[name].view}


def _check_source(view: TableSchema, source: ViewSource, old: TableSchema, new: TableSchema | None) -> None:
    names = {"kind": "view" if old.view else "table", "table": old.name, "view": view.name}
    if new is None:
        raise Refusal(Refused.SOURCE_OF_VIEW(**names))
    types = {column.name: column.type.value for column in new.columns}
    for name, kind in zip(source.columns, source.types, strict=False):
        if name in old.column_names and types.get(name) != kind:
            template = Refused.TYPE_IN_VIEW if name in types else Refused.COLUMN_OF_VIEW
            raise Refusal(template(column=name, **names))
