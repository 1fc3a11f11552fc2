"""The rules of a catalog that clients share: constraint names, foreign key links and storage layouts.

Every DDL message ends in `linked`, so a referenced table always lists the foreign keys that point to it.
Clients call the same functions to check a change before they read any rows for it.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import count

from msgspec.structs import replace

from crescando.constraints import Check, Constraint, ForeignKey, Reference, Unique
from crescando.errors import Refused, RefusedError
from crescando.schema import DIGITS_MAX, DataType, TableSchema

_SUFFIXES = {Unique: "key", Check: "check", ForeignKey: "fkey"}


def with_names(table: TableSchema) -> TableSchema:
    """Name the constraints that have no name, as PostgreSQL does."""
    taken, constraints = set(table.constraint_names), []
    for each in table.constraints:
        if not each.name:
            columns = () if isinstance(each, Check) and len(each.columns) > 1 else each.columns
            stem = "_".join((table.name, *columns, _SUFFIXES[type(each)]))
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

    return [replace(each, constraints=tuple(map(followed, each.constraints))) for each in tables]


def linked(tables: Sequence[TableSchema], before: Sequence[TableSchema]) -> list[TableSchema]:
    """Resolve all foreign keys, and set the fields that follow from them.

    Raises `RefusedError` if an enforced one has no unique target, or its target in `before` is gone.
    """
    by_name, existed = {each.name: each for each in tables}, {each.name for each in before}
    references: dict[str, list[Reference]] = {}
    resolved = []
    for table in tables:
        constraints = list(table.constraints)
        for index, key in enumerate(constraints):
            if not isinstance(key, ForeignKey):
                continue
            if (target := by_name.get(key.table)) is not None:
                constraints[index] = key = replace(key, references=key.references or target.primary_key)
                if key.is_enforced:
                    _check_target(table, key, target)
                    references.setdefault(target.name, []).append(Reference(table.name, key))
            elif key.is_enforced and key.table in existed:
                raise RefusedError(Refused.TABLE_REFERENCED(target=key.table, key=key.name, table=table.name))
        resolved.append(replace(table, constraints=tuple(constraints)))
    return [each.with_references(tuple(references.get(each.name, ()))) for each in resolved]


def is_unique_key(table: TableSchema, columns: Sequence[str]) -> bool:
    """Return whether a foreign key can reference these columns."""
    keys = [table.primary_key, *(each.columns for each in table.enforced if isinstance(each, Unique))]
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
    are_alike = (
        all(x.is_exact for x in (first, second)) or min(first.precision, second.precision) > DIGITS_MAX
    )
    return first is second or (are_alike and first.scale == second.scale)
