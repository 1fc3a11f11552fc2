"""Run a large write that joins a short table by its key without moving the written rows to the client.

The client reads the short table, and sends its values as lists. Storage then evaluates the write on each row
by itself, on a branch. Guards make the commit depend on the short table alone, so no other write waits.
"""

from collections.abc import Sequence
from contextlib import closing
from typing import Any, NamedTuple, cast

from crescando.client.data.answer import Answer
from crescando.client.execution.dispatcher import Rebindable
from crescando.client.execution.handles import WriteHandle
from crescando.client.execution.outcome import WriteResult
from crescando.client.execution.preparation import Preparation, SizeEstimate
from crescando.client.futures.waiting import Steps
from crescando.client.locks.statements.claims import RowClaim
from crescando.client.locks.statements.implicit import StatementLocks
from crescando.client.transactions import write_paths
from crescando.client.transactions.atomic.guarded import Guard, guarded_write
from crescando.client.transactions.atomic.infallible import may_reject
from crescando.client.transactions.atomic.write import is_plain
from crescando.client.transactions.buffer.layout import condition, layout_of
from crescando.client.transactions.commit.certification import position_of
from crescando.client.transactions.dispatcher import TransactionDispatcher
from crescando.client.transactions.merging.merge import LargeChange
from crescando.compute.expressions.casts import domain_errors
from crescando.compute.statement.ranges import ranges_of_table
from crescando.compute.statement.shape import Apply, Column, ColumnRef, Parameter
from crescando.errors import (
    ConflictError,
    ReadFailedError,
    RefusedError,
    RowsRejectedError,
    StatementError,
)
from crescando.expressions.binder.template import Template
from crescando.expressions.draws import has_draws
from crescando.expressions.expression import Call, Expr, Literal
from crescando.expressions.plugin_calls import called_plugin
from crescando.query.cut import plan_part
from crescando.query.execute.plans import RequestBuilder
from crescando.query.execute.running import StatementRun
from crescando.query.logical import plan, walk
from crescando.query.logical.building import selecting, with_limit
from crescando.query.logical.writes import Change
from crescando.query.writes.joined_input import as_stored
from crescando.query.writes.listed_rows import ListedRows, row_hashes
from crescando.query.writes.staged import QueriedWrite, large_change, other_tables
from crescando.query.writes.terms import RequestTerms
from crescando.roles.protocol.requests import Request, SchemaChanged
from crescando.schema import ColumnDef, DataType, TableSchema


class LookupJoin(NamedTuple):
    """A write whose `source` has the key that equals the target's `column`.

    `tests` are the conditions on the target alone. `values` are the assigned expressions of the source.
    """

    source: plan.Scan
    column: str
    tests: Sequence[Expr]
    values: Sequence[Expr]


def lookup_join(write: QueriedWrite) -> LookupJoin | None:
    """Return the join of a write, if it is known to have this form."""
    change, steps = write.change, walk.join_steps(write.change.source) or []
    if len(steps) != 2 or steps[0].item is not change.target or steps[1].is_left or change.returning.outputs:
        return None
    source, own = steps[1].item, set(change.target.fields)
    if not isinstance(source, plan.Scan) or other_tables(write) != [source.schema]:
        return None
    tests = [*steps[1].conditions, *walk.conditions(change.condition)]
    joining = [each for each in tests if not own.issuperset(plan.operands([each]))]
    if (
        len(joining) != 1
        or called_plugin(change.terms())
        or any(map(has_draws, tests))
        or source.schema.id == write.schema.id
    ):
        return None
    if (column := _joined_column(change, source, joining[0])) is None:
        return None
    values = [x.value for x in change.assignments if x.columns[0].name in write.input.assigned_names]
    selected = [each for each in values if each is not None]
    if len(selected) != len(write.input.assigned_names) or not set(source.fields).issuperset(
        plan.operands(selected)
    ):
        return None
    if any(column.identity for each in change.assignments for column in each.columns):
        return None  # Its counter would have to follow.
    return LookupJoin(source, column, [each for each in tests if each is not joining[0]], selected)


def _joined_column(change: Change, source: plan.Scan, test: Expr) -> str | None:
    """Return the column of the target that a test equates with the key of the source."""
    if not (isinstance(test, Call) and test.op == "="):
        return None
    for own, other in (map(walk.as_field, test.args), map(walk.as_field, test.args[::-1])):
        if own and other and own in change.target.fields and other in source.fields:
            columns = change.target.schema.column(own.name), source.schema.column(other.name)
            is_key = source.schema.declared_key == (other.name,)
            return own.name if is_key and _are_compared_as_stored(*columns) else None
    return None


def _are_compared_as_stored(first: ColumnDef, second: ColumnDef) -> bool:
    if first.type.is_integer and second.type.is_integer:
        return True
    if first.type is not second.type or first.type not in (DataType.STRING, DataType.DATE):
        return False
    has_rules = any(x.collation or x.is_normalised or x.enum for x in (first, second))
    return not has_rules and (first.type is DataType.DATE or first.string_type == second.string_type)


def run_lookup_join(write: QueriedWrite, run: StatementRun, params: Any) -> WriteResult | None:
    """Run a write in this way, or return None if it needs a merge. It has then had no effect."""
    if (join := lookup_join(write)) is None:
        return None
    if run.dispatcher.is_transaction:
        return _in_transaction(write, join, run, params)
    with large_change(run, write.schema, takes_turn=False) as change:
        try:
            bound = _bound(write, join, run, params)
        except ReadFailedError, RowsRejectedError, StatementError, SchemaChanged:
            return None  # The rows that fail may have no partner.
        if bound is None:
            return None
        try:
            return _commit(change, *bound)
        except ConflictError, RefusedError, SchemaChanged:
            return None  # The source has changed, or a table is locked.


def _in_transaction(
    write: QueriedWrite, join: LookupJoin, run: StatementRun, params: Any
) -> WriteResult | None:
    """The transaction validates the read of the source as its level requires, so it needs no guards."""
    transaction = run.dispatcher
    assert isinstance(transaction, TransactionDispatcher)
    try:
        with transaction.not_writing():
            bound = _bound(write, join, run, params)
    except ReadFailedError, RowsRejectedError, StatementError:
        return None
    if bound is None:
        return None
    run.check()
    flight = transaction.send_one(bound[0], cast("Rebindable", write), params)
    handle = transaction.track(WriteHandle(transaction.home, write.schema, (), (flight,)))
    result: WriteResult = run.track(handle).result(run.left_s)
    return result


def _bound(
    write: QueriedWrite, join: LookupJoin, run: StatementRun, params: Any
) -> tuple[Request, list[Guard]] | None:
    """Read the source. Return the write, and the guards under which the source still has those rows."""
    source, table, location = join.source, write.schema, write.change.location
    (key,) = source.schema.declared_key
    used = walk.fields(join.values)
    fields = sorted((x for x in source.fields if x in used or x.name == key), key=lambda x: x.name != key)
    query = selecting(source, [*(plan.Reference(each, location) for each in fields), *join.values], location)
    rows: Answer = plan_part(write.context, with_limit(query, Literal(write_paths.LOOKUP_ROWS + 1))).run(
        run, params
    )
    if not 0 < len(rows) <= write_paths.LOOKUP_ROWS:
        return None
    read, values = rows._columns[: len(fields)], rows._columns[len(fields) :]
    columns = list(map(table.column, write.input.assigned_names))
    assigned = [as_stored(table, column, each) for column, each in zip(columns, values, strict=True)]
    where = RequestTerms(write.change, None).condition(walk.conjunction(join.tests))
    template = Template(write.change.kind, where, assignments=write.assignments)
    request = RequestBuilder(run.dispatcher, template, table).request(write.with_coerced(params))
    # No row may be rejected, since the commit could then not be undone.
    if any(each.generated for each in table.columns) or may_reject(run.dispatcher, request):
        return None
    if not (is_plain(run.dispatcher, request) and all(map(_is_storable, columns, assigned))):
        return None
    listed = ListedRows(run.dispatcher, table, [join.column], read[:1], False).restrict(request, assigned)
    return listed, _guards(run, source.schema, [each.name for each in fields], read)


def _is_storable(column: ColumnDef, values: Column) -> bool:
    outside = domain_errors(column.type, values.values)
    return (column.nullable or values.valid is None) and (outside is None or not outside.any())


def _guards(
    run: StatementRun, table: TableSchema, names: Sequence[str], rows: Sequence[Column]
) -> list[Guard]:
    """Return guards that hold while a table has exactly these rows, which include its key."""
    seed, int64 = int.from_bytes(run.dispatcher.nonce()[:7]), DataType.INT64
    refs = (ColumnRef(each.id, each.type) for each in map(table.column, names))
    hashed = Apply("hash_row", (Parameter(0, int64), *refs), int64)
    is_known = condition("in", hashed, Parameter(1, int64, True))
    parameters = seed, tuple(row_hashes(seed, rows).tolist())
    layout, ranges = layout_of(run.dispatcher, table), ranges_of_table(table)
    return [
        Guard(layout, is_known, parameters, ranges, len(rows[0])),
        Guard(layout, condition("not", is_known), parameters, ranges),
    ]


def _commit(change: LargeChange, write: Request, guards: Sequence[Guard]) -> WriteResult:
    with (
        closing(Preparation(change.dispatcher)) as preparation,
        closing(StatementLocks(change.session)) as locks,
    ):
        change.wait(_prepared(change, preparation, write))
        claims = [RowClaim.of_write(change.session, write)]
        if change.block(locks.lock_writes([write], claims, before_waiting=preparation.close)):
            change.wait(_prepared(change, preparation, write))
        change.check()
        sent = change.submit(guarded_write(guards, [write]))
    position = position_of(sent)
    return WriteResult(position, sum(x.affected for x in sent.result().counts), 0, None, (position,), None)


def _prepared(change: LargeChange, preparation: Preparation, write: Request) -> Steps[None]:
    estimate = SizeEstimate(change.backend, write)
    yield estimate.done
    yield from preparation.steps([write], write, estimate.turn, change.check)
