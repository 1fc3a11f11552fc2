"""The foreign keys and views that depend on what a schema change removes."""

from collections.abc import Collection
from dataclasses import replace as with_fields

from msgspec.structs import replace

from crescando.catalog.constraints import Constraint, ForeignKey
from crescando.catalog.references import is_unique_key
from crescando.catalog.sequences import owned_by, used_sequences, without_defaults
from crescando.client.alteration.definitions import Alteration
from crescando.client.execution.dispatcher import Catalog, Dispatcher
from crescando.errors import RefusedError
from crescando.schema import TableSchema, dependent_views


def dependents(
    catalog: Catalog, old: TableSchema, new: TableSchema | None
) -> tuple[list[TableSchema], list[TableSchema]]:
    """Return what CASCADE does when a table changes or is dropped: redefined tables, and dropped views.

    The redefined tables, which may include `new`, lack the foreign keys that have lost their target.
    """
    names = {x.name: after.name for x in old.columns if new and (after := new.column_by_id(x.id))}

    def is_lost(key: Constraint) -> bool:
        if not isinstance(key, ForeignKey) or key.table != old.name:
            return False
        if new is None or not set(key.references) <= names.keys():
            return new is None or set(key.references) <= set(old.column_names)
        columns = [names[each] for each in key.references]
        return is_unique_key(old, key.references) and not is_unique_key(new, columns)

    tables = [each for each in catalog.values() if each.id != old.id] + ([new] if new else [])
    changed = [
        replace(table, constraints=tuple(each for each in table.constraints if not is_lost(each)))
        for table in tables
        if any(map(is_lost, table.constraints))
    ]
    gone = None if new is None else set(old.column_names) - names.keys()
    by_id = {each.id: each for each in (*tables, *changed)}
    sequences = {name for x in old.columns if x.name not in names for name in owned_by(old, x)}
    users, views = sequence_dependents(by_id.values(), sequences)
    views = dependent_views(catalog.values(), old.name, gone) + views
    return list({x.id: x for x in (*changed, *users)}.values()), list({x.id: x for x in views}.values())


def sequence_dependents(
    entries: Collection[TableSchema], names: set[str]
) -> tuple[list[TableSchema], list[TableSchema]]:
    """Like `dependents`, for dropped sequences. The redefined entries lack the defaults that use them."""
    users = [each for each in entries if names and names & used_sequences(each)]
    views = {
        x.id: x for each in users if each.kind == "view" for x in (each, *dependent_views(entries, each.name))
    }
    return [without_defaults(each, names) for each in users if each.id not in views], list(views.values())


def cascaded(dispatcher: Dispatcher, catalog: Catalog, old: TableSchema, change: Alteration) -> Alteration:
    """Return an alteration that also drops whatever depends on the columns and keys that it removes."""
    catalog = change.remaining(catalog)
    tables, views = dependents(catalog, old, change.table)
    for view in _grouping_views(dispatcher, catalog, old, change.table):
        views += [view, *dependent_views(catalog.values(), view.name)]
    changed = {each.id: each for each in (change.table, *change.referrers, *tables)}
    return with_fields(
        change,
        table=changed.pop(old.id),
        referrers=tuple(changed.values()),
        views=tuple({each.id: each for each in (*change.views, *views)}.values()),
    )


def require_readable_views(
    dispatcher: Dispatcher, catalog: Catalog, old: TableSchema, new: TableSchema
) -> None:
    """Raise `RefusedError` if a change would break a view in a way that the catalog cannot detect.

    The catalog compares only the names and types of a view's columns.
    """
    for column in old.columns:
        if column.name in new.column_names and not new.column_by_id(column.id):
            for view in dependent_views(catalog.values(), old.name, [column.name])[:1]:
                raise in_use(f"column {column.name!r}", old, f"view {view.name!r}")
    for view in _grouping_views(dispatcher, catalog, old, new)[:1]:
        raise in_use("the primary key", old, f"view {view.name!r}")


def in_use(part: str, table: TableSchema, user: str) -> RefusedError:
    """Return the error for the removal of a column or constraint on which another object depends."""
    return RefusedError(
        f"{part} of table {table.name!r} cannot be dropped, because {user} uses it; "
        "drop that first, or use CASCADE",
        sqlstate="2BP01",
    )


def _grouping_views(
    dispatcher: Dispatcher, catalog: Catalog, old: TableSchema, new: TableSchema
) -> list[TableSchema]:
    """Return the views that group by the old primary key, and select columns that only it determines."""
    names = {each.id: each.name for each in old.columns}
    key = tuple(names.get(new.column(name).id, "") for name in new.declared_key)
    if not old.declared_key or key == old.declared_key:
        return []
    views = [each for each in dependent_views(catalog.values(), old.name) if "group" in each.view.lower()]
    if not views:
        return []
    is_readable = dispatcher.root.view_planner.is_readable
    after = {**catalog, old.name: old.keyed_by(key if all(key) else ())}
    return [x for x in views if not is_readable(dispatcher, after, x) and is_readable(dispatcher, catalog, x)]
