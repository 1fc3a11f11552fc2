"""Finds the equal rows that a write with random values may match, and binds it to distinguish them.

The search reads one hash per row, so a table without equal rows needs no transaction. If there are some, the
write gets a `Request.numbered`, which only a transaction can execute; see `equal_rows`.
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple

import numpy as np
from msgspec.structs import replace

from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.merge import rows_answer
from crescando.client.execution.row_draws import draws_without_key
from crescando.client.futures.pending import Pending
from crescando.client.futures.waiting import Steps
from crescando.client.transactions import write_paths
from crescando.client.transactions.atomic.infallible import is_total
from crescando.client.transactions.buffer.equal_rows import OCCURRENCE, drawn_separately
from crescando.client.transactions.buffer.layout import TableLayout, condition, conjunction, layout_of
from crescando.client.transactions.buffer.overlay import Overlay
from crescando.compute.columns.sort_keys import I64
from crescando.compute.statement.shape import Apply, Assignment, Kind, Parameter, Projection, Shape, Term
from crescando.engine.write_results import Count
from crescando.errors import ReadFailedError, TransactionTooLargeError
from crescando.roles.protocol.requests import ReadOutcome, Request
from crescando.schema import DataType
from crescando.sql.constant import INT64_MAX

Read = Callable[[Request], Steps[ReadOutcome]]
"""Executes a read where the write will run: in its transaction, or else on the live table."""

_SLICE_MIN = 1 << 56
"""The narrowest range of hashes that is read by itself."""


class RepeatedRows(NamedTuple):
    """The rows that occur more than once among those that a write may match."""

    seed: int
    hashes: tuple[int, ...]
    n_rows: int
    is_few: bool
    """Whether a transaction should hold these rows, and the others that the write matches."""


def find_repeats(dispatcher: Dispatcher, write: Request, read: Read) -> Steps[RepeatedRows]:
    """Search the rows that satisfy the conditions of a write that use no random value."""
    seed, n_own = int.from_bytes(dispatcher.nonce()[:7]), len(write.parameters)
    layout = _layout(dispatcher, write)
    hashed = _hash(layout, n_own)
    bounds = (
        condition(">=", hashed, Parameter(n_own + 1, DataType.INT64)),
        condition("<=", hashed, Parameter(n_own + 2, DataType.INT64)),
    )
    where = conjunction([*filter(is_total, _stable_tests(write.shape.where)), *bounds])
    n_rows = n_repeated = 0
    repeated: list[int] = []
    slices = [(-INT64_MAX - 1, INT64_MAX)]
    while slices:
        low, high = slices.pop()
        try:
            found = yield from _hashes(layout, write, read, where, seed, low, high)
        except ReadFailedError:  # The result is too large.
            if high - low < _SLICE_MIN:
                raise
            middle = (low + high) // 2
            slices += (low, middle), (middle + 1, high)
        else:
            hashes, counts = np.unique(found, return_counts=True)
            n_rows += len(found)
            n_repeated += int(counts[counts > 1].sum())
            repeated += hashes[counts > 1].tolist()
    is_few = n_repeated <= write_paths.BUSY_ROWS
    if n_repeated and is_few and n_rows > write_paths.BUSY_ROWS:
        is_few = yield from _matches_few(layout, write, read, seed)
    return RepeatedRows(seed, tuple(repeated), n_repeated, is_few)


def numbered(dispatcher: Dispatcher, write: Request, repeats: RepeatedRows) -> Request:
    """Return a write that matches all the repeated rows, of which its `numbered` selects some."""
    n_own = len(write.parameters)
    write = replace(write, parameters=(*write.parameters, repeats.seed, repeats.hashes, 0))
    first = _with_number(write.shape, Parameter(n_own + 2, DataType.INT64))
    if first.where is not None:
        hashed = _hash(_layout(dispatcher, write), n_own)
        is_repeated = condition("in", hashed, Parameter(n_own + 1, DataType.INT64, True))
        tests = [*_stable_tests(first.where), condition("or", is_repeated, first.where)]
        first = replace(first, where=conjunction(tests))
    return replace(write, shape=first, numbered=replace(write, shape=_with_number(write.shape, OCCURRENCE)))


def needs_numbers(dispatcher: Dispatcher, writes: Sequence[Request], read: Read | None = None) -> Steps[bool]:
    """Return whether some consecutive writes may draw for equal rows. By default, search the live tables."""

    def read_live(request: Request) -> Steps[ReadOutcome]:
        sent = Pending(sessions=dispatcher.sessions)
        dispatcher.backend.submit_batch((request,), (sent,))
        yield sent
        outcome: ReadOutcome = sent.result()
        return outcome

    written = set[int]()
    for write in writes:
        if draws_without_key(write.shape, write.schema):
            if write.shape.table in written:  # An earlier write can make rows equal.
                return True
            if (yield from find_repeats(dispatcher, write, read or read_live)).n_rows:
                return True
        written.add(write.shape.table)
    return False


def write_numbering(
    overlay: Overlay, dispatcher: Dispatcher, read: Read, writes: Sequence[Request], skips_duplicates: bool
) -> Steps[list[Count]]:
    """Like `Overlay.write`, for writes that have not looked for equal rows."""
    mark, counts = overlay.mark(), list[Count]()
    try:
        for write in writes:
            counts += yield from overlay.write(
                [(yield from _bound(dispatcher, write, read))], skips_duplicates
            )
    except Exception:
        overlay.revert(mark)
        raise
    return counts


def _bound(dispatcher: Dispatcher, write: Request, read: Read) -> Steps[Request]:
    if not draws_without_key(write.shape, write.schema):
        return write
    repeats = yield from find_repeats(dispatcher, write, read)
    if not repeats.is_few:
        raise TransactionTooLargeError(
            f"table {_layout(dispatcher, write).schema.name!r} has equal rows, and the table API can give "
            f"them their own random values only in a write of at most {write_paths.BUSY_ROWS:,} rows; "
            "use SQL, add a primary key, or write in parts"
        )
    return numbered(dispatcher, write, repeats) if repeats.n_rows else write


def _layout(dispatcher: Dispatcher, write: Request) -> TableLayout:
    assert write.schema is not None
    return layout_of(dispatcher.home, write.schema)


def _hash(layout: TableLayout, seed_index: int) -> Term:
    return Apply("hash_row", (Parameter(seed_index, DataType.INT64), *layout.refs), DataType.INT64)


def _hashes(
    layout: TableLayout, write: Request, read: Read, where: Term | None, seed: int, *more: int
) -> Steps[I64]:
    """Read a hash of each matching row. `seed` and `more` follow the parameters of the write."""
    output = Projection("hash", _hash(layout, len(write.parameters)))
    shape = layout.shape(Kind.READ, where, projections=(output,))
    request = Request(shape, (*write.parameters, seed, *more), write.ranges, schema=layout.schema)
    return rows_answer()((yield from read(request)))._columns[0].values


def _matches_few(layout: TableLayout, write: Request, read: Read, seed: int) -> Steps[bool]:
    try:
        return (
            len((yield from _hashes(layout, write, read, write.shape.where, seed))) <= write_paths.BUSY_ROWS
        )
    except ReadFailedError:  # The result is too large, or has a row error that the write will report.
        return False


def _stable_tests(where: Term | None) -> Sequence[Term]:
    """Return the conjuncts that use no random value."""
    if isinstance(where, Apply) and where.op == "and":
        return [test for each in where.args for test in _stable_tests(each)]
    return [where] if where is not None and drawn_separately(where) == where else []


def _with_number(shape: Shape, number: Term) -> Shape:
    assignments = tuple(Assignment(x.column, drawn_separately(x.term, number)) for x in shape.assignments)
    where = None if shape.where is None else drawn_separately(shape.where, number)
    return replace(shape, where=where, assignments=assignments, names=-1)
