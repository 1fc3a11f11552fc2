"""What a new definition of a followed table means for the other entries of the catalog."""

import re
from collections.abc import Mapping, Sequence
from functools import partial

from msgspec.structs import replace

from crescando.catalog.names import SOURCE_VIEW
from crescando.catalog.originals import after_respelling, after_type_change
from crescando.catalog.references import retargeted
from crescando.catalog.user_types import EnumType
from crescando.client.execution.dispatcher import Catalog
from crescando.schema import ColumnDef, TableSchema, dependent_views
from crescando.sql.printer import quoted
from crescando_postgres.mirror.link import Link
from crescando_postgres.mirror.successors import after_rename, meaning_of


def broken_views(catalog: Catalog, name: str, new: TableSchema | None) -> list[TableSchema]:
    """Return the views that cannot be read once a table is replaced, or dropped if `new` is None."""
    if name not in catalog:
        return []
    if new is None:
        return dependent_views(catalog.values(), name)
    kept = set(map(meaning_of, new.columns))
    lost = [each.name for each in catalog[name].columns if meaning_of(each) not in kept]
    return dependent_views(catalog.values(), name, lost)


def is_expendable(view: TableSchema) -> bool:
    """Return whether a mirror may drop a broken view. Any reader can create a temporary one."""
    return view.temporary_of is not None or SOURCE_VIEW in dict(view.options)


def redefinition(
    link: Link,
    catalog: Catalog,
    old: TableSchema,
    name: str,
    columns: Sequence[ColumnDef],
    options: Mapping[str, str],
) -> list[TableSchema]:
    """Return a table or view with a new name, columns and options, and the entries that follow it."""
    renamed = replace(old, name=name, primary_key_name=old.key_name if old.declared_key else "")
    changed = [(x.name, y.name) for x, y in zip(old.columns, columns, strict=True) if x.name != y.name]
    # Two columns may exchange their names.
    for number, (before, _) in enumerate(changed):
        renamed = renamed.renamed(before, f"\x01{number}")
    for number, (_, after) in enumerate(changed):
        renamed = renamed.renamed(f"\x01{number}", after)
    # An enum may have gained labels since the caller has read the columns.
    columns = [replace(new, enum=own.enum) for own, new in zip(old.columns, columns, strict=True)]
    renamed = replace(
        renamed, columns=tuple(columns), options=tuple({**dict(old.options), **options}.items())
    )
    views = link.dispatcher.root.view_planner.following_views(catalog, old, renamed)
    views = [after_rename(each, old, name) for each in views]
    new, *followers = retargeted([renamed, *(x for x in catalog.values() if x is not old)], old, renamed)
    return [new, *views, *(each for each in followers if each is not catalog[each.name])]


def respelled_views(
    catalog: Catalog, changes: Sequence[tuple[EnumType, Mapping[str, str]]]
) -> list[TableSchema]:
    """Return the views that name one of these labels, with its new name."""
    found = []
    for old in catalog.values():
        view = old
        for enum, labels in changes if old.view else ():
            change = partial(_respelled, enum, labels)
            originals = after_type_change(
                after_respelling(view.originals, change), enum.oid, enum.oid, labels
            )
            view = replace(view, view=change(view.view), originals=originals)
        if view.view != old.view:
            found.append(view)
    return found


def _respelled(enum: EnumType, labels: Mapping[str, str], sql: str) -> str:
    def constant(label: str) -> str:
        return f"enum_value({quoted(label)}, '[{enum.oid},"

    # All are replaced at once, since two labels may exchange their names.
    constants = {constant(old): constant(new) for old, new in labels.items()}
    return re.sub("|".join(map(re.escape, constants)), lambda found: constants[found[0]], sql)
