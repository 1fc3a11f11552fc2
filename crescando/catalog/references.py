"""The rules of a catalog that clients share: constraint names, foreign key links and storage layouts.

Every DDL message ends in `linked`, so a referenced table always lists the foreign keys that point to it.
Clients call the same functions to check a change before they read any rows for it.
"""

from collections.abc import Iterable, Sequence
from itertools import count

from msgspec.structs import replace

from crescando.catalog.constraints import Check, Constraint, ForeignKey, Reference, Unique
from crescando.errors import Refused, RefusedError
from crescando.schema import DIGITS_MAX, DataType, TableSchema

_SUFFIXES = {Unique: "key", Check: "check", ForeignKey: "fkey"}


def with_names(table: TableSchema) -> TableSchema:
    """Name the constraints that have no name, as PostgreSQL does."""
    taken, constraints = set(table.constraint_names), []
    for each in table.constraints:
        if not each.name:
            columns = () if isinstance(each, Check) and len(each.columns) > 1 else each.columns
            stem = "_".join((table.local_name, *columns, _SUFFIXES[type(each)]))
            name = next(name for n in count() if (name := f"{stem}{n or ''}") not in taken)
            taken.add(name)
            each = replace(each, name=name)
        constraints.append(each)
    return replace(table, constraints=tuple(constraints))


def has_same_layout(old: TableSchema, new: TableSchema) -> bool:
    """Return whether rows stay as they are under a new definition, apart from added and dropped columns."""

    def layout(table: TableSchema) -> object:
        keys = [name and table.column(name).id for name in (table.partition_key, *table.primary_key)]
        return keys, table.partition, bool(table.view)

    types = {column.id: column.type for column in old.columns}
    return layout(old) == layout(new) and all(types.get(x.id, x.type) is x.type for x in new.columns)


def retargeted(tables: Iterable[TableSchema], old: TableSchema, new: TableSchema) -> list[TableSchema]:
    """Return tables whose foreign keys follow the names that changed between two definitions of a table."""
    names = {x.name: after.name for x in old.columns if (after := new.column_by_id(x.id))}

    def followed(key: Constraint) -> Constraint:
        if not isinstance(key, ForeignKey) or key.table != old.name:
            return key
        return replace(key, table=new.name, references=tuple(names.get(x, x) for x in key.references))

    if old.name == new.name and all(name == after for name, after in names.items()):
        return list(tables)
    return [
        x if (keys := tuple(map(followed, x.constraints))) == x.constraints else replace(x, constraints=keys)
        for x in tables
    ]


def linked(tables: Sequence[TableSchema], before: Sequence[TableSchema]) -> list[TableSchema]:
    """Resolve all foreign keys, and set the fields that follow from them.

    `before` is linked already; its objects are reused where the change does not affect them.
    Raises `RefusedError` if an enforced key has no unique target, or its target in `before` is gone.
    """
    by_name, old = {each.name: each for each in tables}, {each.name: each for each in before}
    references: dict[str, tuple[Reference, ...]] = {}
    resolved = []
    for table in tables:
        constraints, is_new = table.constraints, old.get(table.name) is not table
        for index, key in enumerate(table.constraints):
            if type(key) is not ForeignKey:
                continue
            if (target := by_name.get(key.table)) is not None:
                if not key.references:
                    key = replace(key, references=target.declared_key)
                    constraints = (*constraints[:index], key, *constraints[index + 1 :])
                if key.is_enforced:
                    if is_new or old.get(key.table) is not target:
                        _check_target(table, key, target)
                    references[key.table] = (*references.get(key.table, ()), Reference(table.name, key))
            elif key.is_enforced and key.table in old:
                raise RefusedError(Refused.TABLE_REFERENCED(target=key.table, key=key.name, table=table.name))
        for key in table.pending or ():
            if type(key) is ForeignKey:
                references[key.table] = (*references.get(key.table, ()), Reference(table.name, key))
        resolved.append(
            table if constraints is table.constraints else replace(table, constraints=constraints)
        )
    for index, table in enumerate(resolved):
        incoming = references.get(table.name, ())
        if incoming != table.referenced_by or old.get(table.name) is not table:
            resolved[index] = table.with_references(incoming)
    return resolved


def is_unique_key(table: TableSchema, columns: Sequence[str]) -> bool:
    """Return whether a foreign key can reference these columns."""
    keys = [
        table.declared_key,
        *(
            each.columns
            for each in table.established
            if isinstance(each, Unique) and each.is_on_columns and not each.is_deferred
        ),
    ]
    return bool(columns) and sorted(columns) in map(sorted, keys)


def _check_target(table: TableSchema, key: ForeignKey, target: TableSchema) -> None:
    names = {"key": key.name, "table": table.name, "target": target.name}
    columns = ", ".join(key.references) or "the referenced columns"
    if not is_unique_key(target, key.references):
        raise RefusedError(Refused.KEY_WITHOUT_TARGET(columns=columns, **names))
    if len(key.references) != len(key.columns):
        raise RefusedError(Refused.KEY_LENGTH(columns=columns, **names))
    for own, other in zip(map(table.column, key.columns), map(target.column, key.references), strict=True):
        enums = {each.enum.oid if each.enum else 0 for each in (own, other)}
        if len(enums) > 1 or not _are_comparable(own.type, other.type):
            raise RefusedError(
                Refused.KEY_TYPES(
                    column=own.name,
                    type=own.enum.name if own.enum else own.type.value,
                    other=other.name,
                    other_type=other.enum.name if other.enum else other.type.value,
                    **names,
                )
            )


def _are_comparable(first: DataType, second: DataType) -> bool:
    """Return whether equal values of two types have equal physical values."""
    are_compatible = (
        all(x.is_exact for x in (first, second)) or min(first.precision, second.precision) > DIGITS_MAX
    )
    return first is second or (are_compatible and first.scale == second.scale)
