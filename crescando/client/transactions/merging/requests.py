"""Merge an update or delete that storage could evaluate, but not verify or not report.

Such a write changes keys or constrained columns, removes referenced rows, or returns more than a message can
hold. The client reads the matching rows in pages, and computes their new values.
"""

from collections.abc import Collection, Iterator
from contextlib import closing

from crescando.client.bulk.rows import Rows
from crescando.client.bulk.snapshot import take_snapshot
from crescando.client.bulk.snapshot_pages import SnapshotPages
from crescando.client.data.column_rows import ColumnRows
from crescando.client.execution.generated import nulls
from crescando.client.integrity.key_changes import Columns
from crescando.client.locks.statements.fences import fenced_rows
from crescando.client.locks.statements.selections import selection_by_predicate
from crescando.client.memory.guard import ClientGuard
from crescando.client.transactions.merging.changes import rejection
from crescando.client.transactions.merging.effects import Effects
from crescando.client.transactions.merging.errors import UnmergeableError
from crescando.client.transactions.merging.merge import LargeChange, Merge, MergedStatement, run_merge
from crescando.compute.expressions.casts import domain_errors
from crescando.compute.expressions.values import merge_errors, to_column
from crescando.compute.statement.functions import Cause
from crescando.compute.statement.row_keys import with_row_key
from crescando.compute.statement.shape import Apply, Column, ColumnRef, Kind, Projection, Shape
from crescando.engine.validate import columns_of, terms_of
from crescando.engine.write_results import Count
from crescando.expressions.values.columns import concatenate
from crescando.roles.protocol.requests import Request, WriteOutcome
from crescando.schema import TableSchema
from crescando.types import FULL_RING, Position


def merge_request(change: LargeChange, write: Request) -> WriteOutcome:
    """Run a bound update or delete as a merge."""
    table, shape = write.schema, write.shape
    assert table is not None
    read = _names(table, frozenset[int]().union(*map(columns_of, terms_of(shape))))
    assigned = _names(table, [each.column for each in shape.assignments])
    effects = Effects(assigned, deletes=shape.kind is Kind.DELETE, read=read, rows=fenced_rows(write))
    effects.selecting = _names(table, () if shape.where is None else columns_of(shape.where))

    def stage(merge: Merge) -> Count:
        n_rows, returned, merge.selected_keys = 0, list[list[Column]](), selection_by_predicate(write)
        needed = [*(each.term for each in shape.assignments), *(each.column for each in shape.returning)]
        names = _names(table, frozenset[int]().union(*map(columns_of, needed))).union(
            merge.target.old_columns
        )
        for old in _matching_rows(merge, write, names):
            new: Columns | None = None
            if effects.deletes:
                merge.target.delete(old)
            else:
                new = merge.target.update(old, assigned_values(write, old, assigned))
            n_rows += len(Rows(old))
            returned.append(_returned(write, old, new))
        return Count(FULL_RING, n_rows, 0, None, tuple(map(concatenate, zip(*returned, strict=True))))

    position, count = run_merge(change, MergedStatement(table, effects), stage)
    return WriteOutcome(Position(position), (count,))


def _names(table: TableSchema, column_ids: Collection[int]) -> set[str]:
    return {each.name for each in table.columns if each.id in column_ids}


def _matching_rows(merge: Merge, write: Request, names: Collection[str]) -> Iterator[Columns]:
    change, table = merge.change, with_row_key(merge.target.table)
    outputs = tuple(Projection(x.name, ColumnRef(x.id, x.type)) for x in table.columns if x.name in names)
    shape = Shape(Kind.READ, table.id, table.version, write.shape.where, outputs)
    if (snapshot := change.wait(take_snapshot(change.dispatcher))) is None:
        raise UnmergeableError
    request, guard = Request(shape, write.parameters, write.ranges, schema=table), ClientGuard(merge.check)
    with closing(SnapshotPages(change.dispatcher, snapshot, request, change.left_s)) as pages:
        while (page := guard.run(next, pages, None)) is not None:
            if len(page):
                yield dict(zip((each.name for each in outputs), page._columns, strict=True))


def assigned_values(write: Request, old: Columns, names: Collection[str]) -> dict[str, Column]:
    """Return what an update assigns to some columns, other than generated ones, or raise a row's error."""
    table = write.schema
    assert table is not None
    n_rows, keyed, values = len(Rows(old)), with_row_key(table), {}
    rows = ColumnRows({keyed.column(name).id: each for name, each in old.items()}, n_rows)
    for assignment in write.shape.assignments:
        column, term = table.column_by_id(assignment.column), assignment.term
        if column is None or column.generated or column.name not in names:
            continue
        term = term if term.type is column.type else Apply("cast", (term,), column.type)
        value = rows.evaluated(term, write.parameters).broadcast(n_rows)
        outside = domain_errors(column.type, value.data)
        errors = merge_errors(value.error, None if outside is None else outside * value.known())
        if errors is not None and errors.any():
            cause = errors[errors > 0].min()
            raise rejection(table, write.shape, old, errors == cause, Cause(int(cause)))
        values[column.name] = to_column(value)
    return values


def _returned(write: Request, old: Columns, new: Columns | None) -> list[Column]:
    table, found = write.schema, []
    assert table is not None
    for each in write.shape.returning:
        column, rows = table.column_by_id(each.column.column), old if each.is_before else new
        assert column is not None
        found.append(nulls(column, len(old[column.name])) if rows is None else rows[column.name])
    return found
