"""Change the columns of a long table in storage, beside its writers.

Storage computes the new columns on a branch before the table is locked. Under the lock, one logged write then
gives them to the hidden copy, which shares all other columns with the table.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager

from msgspec.structs import replace

from crescando.catalog.constraints import columns_in
from crescando.client.alteration.attempts import SchemaChange
from crescando.client.alteration.copies import check_rows
from crescando.client.alteration.definitions import Alteration, is_converted
from crescando.client.execution.locks import current_waits
from crescando.client.execution.preparation import Preparation
from crescando.engine.statement.row_errors import read_failed
from crescando.engine.statement.shape import Apply, Assignment, CopyShape, Kind
from crescando.engine.validate import validated_copy
from crescando.errors import CrescandoError, StatementError
from crescando.expressions.binder.arguments import expression_of
from crescando.expressions.binder.bind import Binder
from crescando.expressions.draws import has_draws
from crescando.expressions.expression import Expr, col
from crescando.expressions.parser import parse_where
from crescando.protocol.requests import Request, SchemaChanged, WriteOutcome
from crescando.schema import HashPartition, RangePartition, TableSchema
from crescando.types import FULL_RING


@contextmanager
def prepared_columns(
    change: SchemaChange, old: TableSchema, alteration: Alteration
) -> Iterator[Request | None]:
    """Prepare the write for `fill_in_storage`, and yield it; None if the client must copy the rows."""
    request = _request(old, alteration) if old.id in change.backend.long_tables else None
    with closing(Preparation(change.dispatcher)) as preparation:
        if request is not None:
            change.beside_writers(preparation.steps([request], request, 0, current_waits().check))
        yield request


def fill_in_storage(
    change: SchemaChange, prepared: Request, old: TableSchema, alteration: Alteration, copy: TableSchema
) -> bool:
    """Fill the copy of a locked table, or raise a row's error. Return False if storage cannot do that."""
    if change.dispatcher.draft is not None:
        change.dispatcher.draft.require_stored(old.name)
    if not change.result(change.backend.are_on_all_processes((old.id, copy.id))):
        return False
    shape = replace(prepared.shape, table=copy.id, schema_version=copy.version)
    try:
        outcome: WriteOutcome = change.send(replace(prepared, shape=shape, schema=copy))
    except (StatementError, SchemaChanged):
        return False  # A transaction's tables can have another layout in storage than in its own catalog.
    for count in outcome.counts:
        if count.rejection is not None:
            check_rows(change, old, alteration)  # Its errors name the column and the value.
            raise read_failed(count.rejection.cause, f" in a new value of table {old.name!r}")
    return True


def _request(old: TableSchema, alteration: Alteration) -> Request | None:
    new = alteration.table.with_references(())
    if _layout(old) != _layout(new) or not isinstance(old.partition, HashPartition | RangePartition):
        return None
    try:
        sources = _sources(old, new, alteration)
        if not sources or not sources.keys().isdisjoint((new.partition_key, *new.declared_key)):
            return None
        binder, assignments = Binder(old, {}), []
        for index, column in enumerate(new.columns):
            if column.name in sources:
                term = binder.assignment(replace(column, nullable=True), sources[column.name])
                exact = term if term.type is column.type else Apply("cast", (term,), column.type)
                assignments.append(Assignment(index, exact))
        required = tuple(each.column for each in assignments if not new.columns[each.column].nullable)
        shape = CopyShape(
            Kind.UPDATE, old.id, 0, assignments=tuple(assignments), source=old.id, required=required
        )
        validated_copy(shape, old)
    except CrescandoError:
        return None  # The client draws from sequences, calls plug-ins, and reports invalid expressions.
    return Request(shape, tuple(slot.stored for slot in binder.slots), (FULL_RING,), schema=old)


def _layout(table: TableSchema) -> tuple[object, ...]:
    names = table.partition_key, *table.declared_key
    return table.partition, *(table.column(name).id if name else None for name in names)


def _sources(old: TableSchema, new: TableSchema, alteration: Alteration) -> dict[str, Expr] | None:
    """Return the expression on the old row for each column to compute; None if one has no such expression."""
    from crescando.client.execution.defaults import default_expression

    sources: dict[str, Expr] = {}
    kept: set[str] = set()
    for column in sorted(new.columns, key=lambda each: bool(each.generated)):
        stored = old.column_by_id(column.id)
        is_same = (
            stored is not None and not is_converted(stored, column) and column.name not in alteration.using
        )
        if column.generated and not kept.issuperset(columns_in(column.generated)):
            return None
        if stored is not None and is_same and column.generated in ("", stored.generated):
            if stored.name == column.name:
                kept.add(column.name)
            if stored.nullable and not column.nullable:
                sources[column.name] = col(stored.name)
        elif column.generated:
            sources[column.name] = parse_where(column.generated)
        elif column.name in alteration.using:
            using = expression_of(alteration.using[column.name], 0, old.column_names)
            sources[column.name] = using.cast(column.type)
        elif stored is not None:
            sources[column.name] = col(stored.name).cast(column.type)
        elif (filler := alteration.filler(column)).type is column.type:
            sources[column.name] = default_expression(filler)
        else:
            return None
    return None if any(map(has_draws, sources.values())) else sources
