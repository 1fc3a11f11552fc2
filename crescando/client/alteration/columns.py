"""Change the columns of a long table in storage, beside its writers.

Storage computes the new columns on a branch before the table is locked. Under the lock, one logged write then
gives them to the hidden copy, which shares all other columns with the table.
"""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any

from msgspec.structs import replace

from crescando.catalog.constraints import columns_in
from crescando.client.alteration.attempts import SchemaChange
from crescando.client.alteration.copies import check_rows
from crescando.client.alteration.definitions import Alteration, is_converted
from crescando.client.execution.preparation import Preparation
from crescando.client.locks.catalog import current_waits
from crescando.compute.statement.ranges import ranges_of_table
from crescando.compute.statement.row_errors import read_failed
from crescando.compute.statement.shape import Apply, Assignment, ColumnRef, CopyShape, Kind, Term
from crescando.engine.validate import validated_copy
from crescando.errors import CrescandoError, StatementError
from crescando.expressions.binder.arguments import expression_of
from crescando.expressions.binder.bind import Binder
from crescando.expressions.binder.generated import on_new_row
from crescando.expressions.draws import has_draws
from crescando.expressions.expression import Expr, col
from crescando.expressions.parser import parse_where
from crescando.roles.protocol.requests import Request, SchemaChanged, WriteOutcome
from crescando.schema import TableSchema


@contextmanager
def prepared_columns(
    change: SchemaChange, old: TableSchema, alteration: Alteration
) -> Iterator[Request | None]:
    """Prepare the write for `fill_in_storage`, and yield it; None if the client must copy the rows."""
    request = _request(old, alteration) if old.id in change.backend.long_tables else None
    with closing(Preparation(change.dispatcher)) as preparation:
        if request is not None:
            with change.beside_writers():
                change.wait(preparation.steps([request], request, 0, current_waits().check))
        yield request


def fill_in_storage(
    change: SchemaChange, prepared: Request, old: TableSchema, alteration: Alteration, copy: TableSchema
) -> bool:
    """Fill the copy of a locked table, or raise a row's error. Return False if storage cannot do that."""
    if change.dispatcher.draft is not None:
        change.dispatcher.draft.require_stored(old.name)
    shape = replace(prepared.shape, table=copy.id, schema_version=copy.version)
    try:
        outcome: WriteOutcome = change.send(replace(prepared, shape=shape, schema=copy))
    except StatementError, SchemaChanged:
        return False  # A transaction's tables can have another layout in storage than in its own catalog.
    for count in outcome.counts:
        if count.rejection is not None:
            check_rows(change, old, alteration)  # Its errors name the column and the value.
            raise read_failed(count.rejection.cause, f" in a new value of table {old.name!r}")
    return True


def _request(old: TableSchema, alteration: Alteration) -> Request | None:
    new = alteration.table.with_references(())
    if _layout(old) != _layout(new):
        return None
    try:
        sources = _sources(old, new, alteration)
        if not sources or not sources.keys().isdisjoint((new.partition_key, *new.declared_key)):
            return None
        assignments, parameters = _assignments(old, new, sources)
        required = tuple(each.column for each in assignments if not new.columns[each.column].nullable)
        shape = CopyShape(Kind.UPDATE, old.id, 0, assignments=assignments, source=old.id, required=required)
        validated_copy(shape, old)
    except CrescandoError:
        return None  # The client draws from sequences, calls plug-ins, and reports invalid expressions.
    return Request(shape, parameters, ranges_of_table(old), schema=old)


def _assignments(
    old: TableSchema, new: TableSchema, sources: dict[str, Expr]
) -> tuple[tuple[Assignment, ...], tuple[Any, ...]]:
    """Return the terms on the old row, which are assigned by column index, and their parameters."""
    columns = tuple(replace(each, id=index, nullable=True) for index, each in enumerate(new.columns))
    computed = [each for each in columns if each.name in sources]
    on_old = Binder(old, {}, [old.column(name) for name in old.declared_key])
    on_new = Binder(replace(new, columns=columns), {})
    terms: dict[int, Term] = {index: ColumnRef(each.id, each.type) for index, each in enumerate(new.columns)}
    for column in sorted(computed, key=lambda each: bool(each.generated)):
        if column.generated:
            term = on_new_row(on_new.assignment(column, sources[column.name]), terms, len(on_old.slots))
        else:
            term = on_old.assignment(column, sources[column.name])
        terms[column.id] = term if term.type is column.type else Apply("cast", (term,), column.type)
    parameters = tuple(slot.stored for slot in (*on_old.slots, *on_new.slots))
    return tuple(Assignment(each.id, terms[each.id]) for each in computed), parameters


def _layout(table: TableSchema) -> tuple[object, ...]:
    names = table.partition_key, *table.declared_key
    return table.partition, *(table.column(name).id if name else None for name in names)


def _sources(old: TableSchema, new: TableSchema, alteration: Alteration) -> dict[str, Expr] | None:
    """Return the expression for each column to compute; None if one has none.

    That of a generated column is on the new row, and any other on the old one.
    """
    from crescando.client.execution.defaults import default_expression

    sources: dict[str, Expr] = {}
    kept: set[str] = set()
    for column in sorted(new.columns, key=lambda each: bool(each.generated)):
        stored = old.column_by_id(column.id)
        is_same = (
            stored is not None and not is_converted(stored, column) and column.name not in alteration.using
        )
        is_same &= kept.issuperset(columns_in(column.generated))
        if stored is not None and is_same and column.generated in ("", stored.generated):
            kept.add(column.name)
            if stored.nullable and not column.nullable:
                sources[column.name] = parse_where(column.generated) if column.generated else col(stored.name)
        elif column.generated:
            sources[column.name] = parse_where(column.generated)
        elif column.name in alteration.using:
            using = expression_of(alteration.using[column.name], 0, old.column_names)
            sources[column.name] = using.engine_cast(column.type)
        elif stored is not None:
            sources[column.name] = col(stored.name).engine_cast(column.type)
        elif (filler := alteration.filler(column)).type is column.type:
            sources[column.name] = default_expression(filler)
        else:
            return None
    # Random values are hashes of a row's key.
    return None if any(map(has_draws, sources.values())) and not old.declared_key else sources
