"""Measure the rows that a write would return, before it is sent.

Storage applies a write before it sends the returned rows, in one message. Rows that did not fit would be
lost, so a write that may return more than `Backend.returned_bytes_max` runs as a transaction instead. That
reads the rows first, and changes nothing if they exceed a limit. By default, a message can have twice that
size, which leaves room for the rows that other writes add after the measurement.
"""

import math
from bisect import bisect_right
from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import accumulate, chain

from crescando.client.execution.batches import rows_of, writes_of
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.merge import merged_groups
from crescando.client.futures.pending import Pending
from crescando.client.futures.waiting import Steps
from crescando.client.transactions.atomic.guarded import Guard
from crescando.client.transactions.atomic.infallible import conjuncts, is_total, rows_named
from crescando.compute.statement.functions import can_cast
from crescando.compute.statement.ranges import ranges_of_table
from crescando.compute.statement.shape import Aggregate, Apply, Kind, Parameter, Shape, Term
from crescando.engine.validate import columns_of
from crescando.errors import ReadFailedError
from crescando.expressions.binder.sizes import bytes_of_all
from crescando.roles.protocol.requests import Request
from crescando.schema import DataType

UNMEASURED_ROWS = 64
"""A request that names at most this many rows by their keys is sent without the round trip."""

_VALUE_BYTES = 9
"""The size of a number or of a string's code, with its validity."""

_OPAQUE_BYTES = 256
"""The assumed size of a value whose length storage cannot compute."""

_ADDED_SHARE = 64
"""Requests that are measured at once may together add this fraction of the limit, which no read has seen."""

_FREQUENT = 8

_Target = tuple[Guard, Shape]
"""The stored rows that a write may return, and its shape."""


def needs_measuring(dispatcher: Dispatcher, writes: Sequence[Request]) -> bool:
    """Return whether the writes of a request may return much more than it contains."""
    if dispatcher.backend.returned_bytes_max is None:
        return False
    n_rows = 0
    for write in writes:
        shape = write.shape
        if not shape.returning or shape.kind is Kind.INSERT:
            continue
        n_named = rows_of(write) if shape.columns else rows_named(dispatcher, write)
        if n_named is None:
            return True
        if (n_named > 1 or len(writes) > 1) and _stored_strings(shape):
            n_rows += n_named
    return n_rows > UNMEASURED_ROWS


def fits(dispatcher: Dispatcher, writes: Sequence[Request]) -> Steps[bool]:
    """Return whether storage can send the rows that the writes of a request return."""
    sizes = yield from _sizes(dispatcher, list(_targets(dispatcher, writes, {})))
    return sum(sizes) <= _limit(dispatcher)


def count_fitting(dispatcher: Dispatcher, requests: Sequence[Request]) -> Steps[int]:
    """Measure consecutive requests at once; return how many of the first fit into one message."""
    bytes_max, added_bytes = _limit(dispatcher), 0
    changed: dict[int, set[int]] = {}
    targets: list[list[_Target]] = []
    for request in requests:
        writes = [] if request.shape.kind is Kind.READ else writes_of(request)
        found = list(_targets(dispatcher, writes, changed))
        targets.append(found if needs_measuring(dispatcher, writes) else [])
        added_bytes += sum(bytes_of_all(each.parameters) for each in writes)
        if added_bytes > bytes_max // _ADDED_SHARE or any(map(_copies_strings, writes)):
            break
    # One read bounds all writes of a frequent shape, if the table is small.
    counts = Counter(id(shape) for _, shape in chain(*targets))
    frequent = {id(x): (rows, x) for rows, x in chain(*targets) if counts[id(x)] >= _FREQUENT}
    tables = [
        (Guard(rows.layout, None, rows.parameters, ranges_of_table(rows.layout.schema)), shape)
        for rows, shape in frequent.values()
        if not shape.computes_strings
    ]
    totals = zip(tables, (yield from _sizes(dispatcher, tables)), strict=True)
    bounds = {id(x): n_bytes for (_, x), n_bytes in totals if n_bytes * counts.total() <= bytes_max}
    sizes = iter((yield from _sizes(dispatcher, [x for x in chain(*targets) if id(x[1]) not in bounds])))
    of_requests = (
        sum(bounds[id(x)] if id(x) in bounds else next(sizes) for _, x in each) for each in targets
    )
    return bisect_right(list(accumulate(of_requests)), bytes_max)


def _limit(dispatcher: Dispatcher) -> float:
    return dispatcher.backend.returned_bytes_max or math.inf


def _copies_strings(write: Request) -> bool:
    return any(each.term.type.is_textual and columns_of(each.term) for each in write.shape.assignments)


def _sizes(dispatcher: Dispatcher, targets: Sequence[_Target]) -> Steps[list[float]]:
    """Return the bytes that each target returns; infinity if they cannot be measured."""
    sizes: list[float] = []
    for (rows, shape), sent in zip(targets, _send(dispatcher, targets), strict=True):
        yield (reply := sent)
        if isinstance(sent.exception(), ReadFailedError):
            [reply] = _send(dispatcher, [(_without_failures(rows, shape), shape)])
            yield reply
            if isinstance(reply.exception(), ReadFailedError):
                sizes.append(math.inf)
                continue
        n_rows, *lengths = (int(each.to_list()[0] or 0) for each in merged_groups(reply.result()))
        n_opaque = len(_stored_strings(shape)) - len(lengths)
        sizes.append(n_rows * (_VALUE_BYTES * len(shape.returning) + _OPAQUE_BYTES * n_opaque) + sum(lengths))
    return sizes


def _targets(
    dispatcher: Dispatcher, writes: Sequence[Request], changed: dict[int, set[int]]
) -> Iterator[_Target]:
    """Yield the stored rows that each write may return, and add its columns to `changed`, by table."""
    from crescando.client.transactions.buffer.layout import conjunction, layout_of

    for write in writes:
        assert write.schema is not None
        shape, layout = write.shape, layout_of(dispatcher, write.schema)
        earlier = changed.setdefault(shape.table, set())
        if shape.returning and not shape.columns:
            # An earlier write of the batch can make further rows match.
            where = conjunction(x for x in conjuncts(shape.where) if earlier.isdisjoint(columns_of(x)))
            yield Guard(layout, where, write.parameters, write.ranges), shape
        elif shape.kind is Kind.UPSERT and _stored_strings(shape) and rows_of(write):
            keys = dict.fromkeys(map(layout.key_of, layout.inserted_rows(write)))
            yield Guard(layout, *layout.key_predicate(keys, 0), write.ranges), shape
        earlier.update(each.column for each in shape.assignments)
        if shape.kind is Kind.UPSERT:
            earlier.update(set(shape.columns) - {layout.ids[index] for index in layout.key_indices})


def _stored_strings(shape: Shape) -> list[Term]:
    """Return the outputs of variable size that the request does not contain, as terms over the old row."""
    assigned = {each.column: each.term for each in shape.assignments}
    terms = [
        each.column if each.is_before else assigned.get(each.column.column, each.column)
        for each in shape.returning
        if each.is_before or each.column.column not in shape.columns
    ]
    return [each for each in terms if each.type.is_textual and columns_of(each)]


def _without_failures(rows: Guard, shape: Shape) -> Guard:
    """Exclude the rows that the write will reject. ``ERROR OR NULL`` is NULL."""
    from crescando.client.transactions.buffer.layout import condition, conjunction

    null = Parameter(len(rows.parameters), DataType.BOOL)
    is_null = [condition("is_null", each) for each in _stored_strings(shape) if not is_total(each)]
    tests = *conjuncts(rows.where), *(condition("or", each, condition("not", each)) for each in is_null)
    where = conjunction(each if is_total(each) else condition("or", each, null) for each in tests)
    return Guard(rows.layout, where, (*rows.parameters, None), rows.ranges)


def _send(dispatcher: Dispatcher, targets: Sequence[_Target]) -> list[Pending]:
    """Start to count the rows of each target, and the bytes of each of their strings."""
    sent = [Pending(sessions=dispatcher.sessions) for _ in targets]
    if reads := [rows.read(aggregates=_aggregates(shape)) for rows, shape in targets]:
        dispatcher.backend.submit_batch(reads, sent)
    return sent


def _aggregates(shape: Shape) -> tuple[Aggregate, ...]:
    aggregates = [Aggregate("count", None, "n")]
    for index, term in enumerate(_stored_strings(shape)):
        is_plain = term.type in (DataType.BYTES, DataType.STRING)
        if is_plain or can_cast(term.type, DataType.STRING):
            string = term if is_plain else Apply("cast", (term,), DataType.STRING)
            aggregates.append(Aggregate("sum", Apply("octet_length", (string,), DataType.INT64), str(index)))
    return tuple(aggregates)
