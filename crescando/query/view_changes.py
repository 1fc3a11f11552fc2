"""The new definitions of the views on a table or view that changes. They take effect together with it."""

from msgspec.structs import replace

from crescando.client.execution.dispatcher import Catalog
from crescando.errors import Refused, RefusedError, StatementError
from crescando.schema import DataType, TableSchema


def following_views(catalog: Catalog, old: TableSchema, new: TableSchema) -> list[TableSchema]:
    """Return the views that must follow new names or declared types, in their new definitions.

    Raises `RefusedError` if a view cannot follow.
    """
    from crescando.client.alteration.views import renamed_columns, views_on

    views = views_on(catalog.values(), old.name)
    if not views:
        return []
    after = {name: each for name, each in catalog.items() if name != old.name} | {new.name: new}
    if old.name != new.name or renamed_columns(old, new):
        after |= {view.name: _renamed(view, catalog, old, new) for view in views}
    if any((new.column_by_id(each.id) or each).declared != each.declared for each in old.columns):
        for view in views:  # The list grows, and a view is revisited for each source that changes.
            if (changed := _redeclared(view, catalog, after)) != after[view.name]:
                after[view.name] = changed
                views += views_on(catalog.values(), view.name)
    return [after[name] for name in dict.fromkeys(x.name for x in views) if after[name] != catalog[name]]


def _renamed(view: TableSchema, catalog: Catalog, old: TableSchema, new: TableSchema) -> TableSchema:
    from crescando.client.alteration.views import renamed_columns
    from crescando.query.view_renaming import with_source_renamed

    # The catalog compares by name, so it cannot detect these under a new name.
    used = next(each.columns for each in view.view_sources if each.table == old.name)
    for column in (each for each in old.columns if each.name in used):
        if (after := new.column_by_id(column.id)) is None or after.type is not column.type:
            template = Refused.TYPE_IN_VIEW if after else Refused.COLUMN_OF_VIEW
            raise RefusedError(template(column=column.name, kind="table", table=old.name, view=view.name))
    names = renamed_columns(old, new)
    kept = replace(old, columns=tuple(each for each in old.columns if new.column_by_id(each.id)))
    renamed = replace(
        kept,
        name=new.name,
        columns=tuple(replace(each, name=names.get(each.name, each.name)) for each in kept.columns),
        primary_key=tuple(names.get(each, each) for each in old.primary_key),
        global_key=tuple(names.get(each, each) for each in old.global_key),
    )
    return with_source_renamed(view, catalog, kept, renamed)


def _redeclared(view: TableSchema, before: Catalog, after: Catalog) -> TableSchema:
    """Update the declared types that a view has taken from its sources."""
    from crescando.query.view_renaming import typed_columns

    try:
        fields = typed_columns(view, before), typed_columns(after[view.name], after)
    except StatementError:  # The catalog refuses a change that breaks the view.
        return after[view.name]
    columns = (
        replace(x, declared=new.declared) if x.type is DataType.STRING and x.declared == old.declared else x
        for x, old, new in zip(view.columns, *fields, strict=False)
    )
    return replace(after[view.name], columns=tuple(columns))
