"""Find the views and column names that a change of a table affects."""

from collections.abc import Iterable

from crescando.schema import TableSchema


def views_on(tables: Iterable[TableSchema], name: str) -> list[TableSchema]:
    """Return the views whose own query names a table."""
    return [view for view in tables if any(each.table == name for each in view.view_sources)]


def renamed_columns(old: TableSchema, new: TableSchema) -> dict[str, str]:
    """Return the new names of columns by their old names."""
    names = {each.id: each.name for each in new.columns}
    return {each.name: names[each.id] for each in old.columns if names.get(each.id, each.name) != each.name}
