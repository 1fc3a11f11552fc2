"""The parts of a catalog that span tables: constraint names, and the links that foreign keys make.

Every DDL message ends in `linked`, so a referenced table always lists the foreign keys that point to it.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import count

from msgspec.structs import replace

from crescando.constraints import Check, ForeignKey, Reference, Unique
from crescando.routing.base import Refusal
from crescando.schema import DataType, TableSchema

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


def retargeted(table: TableSchema, old: str, new: str, columns: Mapping[str, str]) -> TableSchema:
    """Return a table after the table `old`, which it may reference, or some of its columns were renamed."""
    constraints = tuple(
        replace(each, table=new, references=tuple(columns.get(name, name) for name in each.references))
        if isinstance(each, ForeignKey) and each.table == old
        else each
        for each in table.constraints
    )
    return replace(table, constraints=constraints)


def linked(tables: Sequence[TableSchema], before: Sequence[TableSchema]) -> list[TableSchema]:
    """Resolve all foreign keys, and set the fields that follow from them.

    Raises `Refusal` if an enforced one has no unique target, or its target was among `before` and is gone.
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
                raise Refusal(
                    f"table {key.table!r} cannot be dropped, because foreign key {key.name!r} of table "
                    f"{table.name!r} references it; drop that first, or use DROP TABLE ... CASCADE"
                )
        resolved.append(replace(table, constraints=tuple(constraints)))
    return [each.with_references(tuple(references.get(each.name, ()))) for each in resolved]


def _check_target(table: TableSchema, key: ForeignKey, target: TableSchema) -> None:
    subject = f"foreign key {key.name!r} of table {table.name!r}"
    keys = [target.primary_key, *(each.columns for each in target.enforced if isinstance(each, Unique))]
    if not key.references or sorted(key.references) not in map(sorted, keys):
        columns = ", ".join(key.references) or "the referenced columns"
        raise Refusal(
            f"{subject} needs a primary key or an enforced unique constraint on ({columns}) of table "
            f"{target.name!r}; declare one, or drop the foreign key first"
        )
    if len(key.references) != len(key.columns):
        raise Refusal(f"{subject} must have as many columns as it references: ({', '.join(key.references)})")
    for own, other in zip(map(table.column, key.columns), map(target.column, key.references), strict=True):
        if not _are_stored_alike(own.type, other.type):
            raise Refusal(
                f"{subject} cannot link column {own.name!r} ({own.type.value}) to {other.name!r} "
                f"({other.type.value}) of table {target.name!r}; use the same type for both"
            )


def _are_stored_alike(first: DataType, second: DataType) -> bool:
    """Return whether equal values of two types have equal physical values."""
    return first is second or (first.is_exact and second.is_exact and first.scale == second.scale)
