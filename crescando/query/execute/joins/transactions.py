"""Runs a shared join for a transaction that has not written its tables.

Storage executes the join as it does any other. If the commit must validate it, the transaction also records
one read of each table, with the join's filter and columns.
"""

from collections.abc import Callable, Sequence

from crescando.client.data.answer import Answer
from crescando.client.execution.handles import read_together
from crescando.client.execution.stamps import Stamps, stamp_request, stamps_of
from crescando.client.futures.waiting import wait
from crescando.client.transactions.dispatcher import TransactionDispatcher
from crescando.compute.statement.ranges import key_ranges
from crescando.compute.statement.relations import Stored, on_table
from crescando.compute.statement.shape import Aggregate, ColumnRef, Kind, Shape
from crescando.query.execute.joins.binding import JoinTemplate
from crescando.query.execute.joins.reader import Reader
from crescando.query.execute.plans import ParamValues
from crescando.query.execute.running import StatementRun
from crescando.roles.protocol.requests import Request
from crescando.schema import TableSchema

_WHAT = "the statement"


def run_in_transaction(
    transaction: TransactionDispatcher,
    run: StatementRun,
    template: JoinTemplate,
    values: ParamValues,
    execute: Callable[[Reader], Answer | None],
) -> Answer | None:
    """Return the result of `execute`, or None if the query must read its tables through the transaction."""
    schemas, home = list(template.schemas.values()), transaction.home.unordered
    basis = wait(transaction.begin_join(schemas), run.left_s, what=_WHAT)
    if basis is None:
        return None
    snapshot, is_validated = basis
    if not is_validated:
        return execute(Reader(home, snapshot))
    # Without a snapshot, the recorded reads and the join must still see one state.
    unsettled = [] if snapshot else schemas
    before = _stamps(Reader(home), unsettled, run)
    run.track(read_together(transaction, inputs := inputs_of(template, values))).only_result(run.left_s)
    answer = execute(Reader(home, snapshot))
    if answer is not None and before == _stamps(Reader(home), unsettled, run):
        return answer
    transaction.withdraw_reads(inputs)  # The next attempt records its own, of a later state.
    return None


def _stamps(reader: Reader, schemas: Sequence[TableSchema], run: StatementRun) -> list[Stamps]:
    reading = reader.read([stamp_request(each, reader.nonce()) for each in schemas])
    return [stamps_of(each.result()) for each in wait(reading, run.left_s, what=_WHAT)]


def inputs_of(template: JoinTemplate, values: ParamValues) -> list[Request]:
    """Return small reads that depend on everything that the join reads."""
    bound, parameters, _ = template.bind(values, dict.fromkeys(template.schemas, 0))
    requests = []
    for relation in (each for each in bound.plan.root.walk() if isinstance(each.source, Stored)):
        schema = template.schemas[relation.table]
        used = [ColumnRef(x.id, x.type) for x in schema.columns if x.id in bound.plan.stored[schema.id]]
        counts = tuple(Aggregate("count", term, "") for term in used) or (Aggregate("count", None, ""),)
        where = None if relation.where is None else on_table(relation.where)
        shape = Shape(Kind.READ, schema.id, schema.version, where, aggregates=counts, names=-1)
        requests.append(Request(shape, parameters, key_ranges(schema, where, parameters), schema=schema))
    return requests
