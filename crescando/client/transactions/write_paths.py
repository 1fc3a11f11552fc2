"""Choose the route of a write, and run it. This module has all sizes at which a client changes routes.

`choose_route` is a pure function of what is known about a statement. A route that turns out not to fit has no
effect, and reports what it has learned; `follow_routes` then chooses again. For example, an UPDATE of 20,000
rows in a transaction is buffered until it has found row 10,001, and is then staged.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from enum import Enum
from typing import NamedTuple, cast

from crescando.catalog.constraints import ForeignKey
from crescando.client.execution.batches import rows_of
from crescando.client.execution.dispatcher import Catalog, Dispatcher
from crescando.client.execution.preparation import SizeEstimate
from crescando.client.futures.waiting import Steps
from crescando.client.transactions.merging.errors import BusyTableError, UnmergeableError
from crescando.engine import preparing
from crescando.errors import CrescandoError, TableChangedError, TransactionTooLargeError
from crescando.expressions.binder.sizes import bytes_of_all
from crescando.roles.protocol.requests import Request
from crescando.schema import TableSchema

OWN_ROWS = 256
"""A transaction loads a larger query result into a table that it has created, since that needs no fork."""

CLAIMED_ROWS = 256
"""A larger request claims its rows if its tables have locks. A smaller one locks them in a transaction."""

LARGE_ROWS = 10_000
"""A statement is staged if the client would have to handle more rows."""

INSERTED_ROWS = 10_000
"""The same for an insert of rows that the client already has."""

LISTED_ROWS = 10_000
"""A write that finds more rows, but cannot be staged, is validated by its predicate instead of its keys."""

BUFFERED_ROWS = 1 << 15
"""A transaction moves its buffered writes to a table's fork once they have so many rows."""

LOOKUP_ROWS = 1 << 15
"""A join sends a source of this size as lists. Longer lists take more time to bind than a merge takes."""

REQUEST_ROWS = 1 << 16
"""Outside a transaction, a larger INSERT is a load, and fails as a whole instead of rejecting single rows."""

BUSY_ROWS = 1 << 18
"""Up to this size, a statement is buffered if another transaction has forked its table."""

CHANGED_MAX = 1 << 20
"""The rows that a statement can buffer if it cannot be staged."""

COPIED_ROWS = 1 << 20
"""A write to a fork is always prepared if a storage process has more rows, since it copies their columns."""


class Route(Enum):
    """The three ways to write."""

    REQUEST = "request"
    BUFFERED = "buffered transaction"
    STAGED = "staged change"


class Form(Enum):
    """What a statement's size counts."""

    MATCHED = "the stored rows that it changes or compares"
    BOUND = "the rows of an insert that is bound already"
    PLAIN = "the rows of an INSERT that one request can write as well as a load"
    NUMBERED = "the equal rows to which a transaction gives their own random values"
    LISTED = "the values of a subquery, which a request has as a list"


@dataclass(frozen=True, slots=True)
class WriteFacts:
    """What is known about a statement.

    Attributes
    ----------
    needs_transaction : bool
        Whether it is part of one, or cannot be a single request.
    n_rows : int or None
        A lower bound of its size.
    fits_message : bool
        False if it is known to exceed a request or a commit.
    is_table_busy : bool
        Whether another transaction has forked a table that it would have to fence.
    is_table_own : bool
        Whether its transaction has created the table.
    """

    form: Form
    needs_transaction: bool
    n_rows: int | None = None
    fits_message: bool = True
    can_stage: bool = True
    is_table_busy: bool = False
    is_table_own: bool = False


class Choice(NamedTuple):
    """A route, with its terms.

    Attributes
    ----------
    rows_max : int
        Beyond this size, a request or a buffered write raises `LargeWriteError`.
    is_last : bool
        Whether no other route remains. A staged change then waits for the transaction that has forked its
        table; otherwise it raises `BusyTableError`.
    """

    route: Route
    rows_max: int = 0
    is_last: bool = False


class LargeWriteError(TransactionTooLargeError):
    """A statement has found more rows than its route takes, and has had no effect."""


def choose_route(facts: WriteFacts) -> Choice:
    """Return how to write."""
    is_one_request = facts.form is Form.LISTED or (facts.n_rows or 0) <= REQUEST_ROWS
    small = Route.REQUEST if is_one_request and not facts.needs_transaction else Route.BUFFERED
    if not facts.can_stage:
        return Choice(small, CHANGED_MAX, is_last=True)
    if not facts.fits_message or (facts.n_rows or 0) > BUSY_ROWS:
        return Choice(Route.STAGED, is_last=True)
    if facts.is_table_busy:
        return Choice(small, BUSY_ROWS)
    rows_max = _rows_max(facts)
    if facts.n_rows is not None and facts.n_rows > rows_max:
        return Choice(Route.STAGED)
    return Choice(small, rows_max)


def _rows_max(facts: WriteFacts) -> int:
    match facts.form:
        case Form.MATCHED:
            return LARGE_ROWS
        case Form.BOUND:
            return INSERTED_ROWS
        case Form.PLAIN if facts.is_table_own:
            return OWN_ROWS
        case Form.PLAIN:
            return BUSY_ROWS if facts.needs_transaction else REQUEST_ROWS
        case Form.NUMBERED:
            return BUSY_ROWS
        case Form.LISTED:
            return preparing.LARGE_ROWS - 1


def follow_routes[T](facts: WriteFacts, attempt: Callable[[Choice], Steps[T]]) -> Steps[T]:
    """Run the `attempt` of each chosen route, until one takes the statement.

    If staging declines because of an error, that is reported unless the statement fits another route.
    """
    refusal, has_fenced = None, False
    while True:
        choice = choose_route(facts)
        has_fenced |= choice.route is Route.STAGED
        try:
            return (yield from attempt(choice))
        except BusyTableError:
            facts = replace(facts, is_table_busy=True)
        except UnmergeableError as error:
            facts, refusal = replace(facts, can_stage=False), error.__cause__
        except CrescandoError as error:
            if isinstance(error, TransactionTooLargeError):
                if choice.route is not Route.STAGED and not choice.is_last:
                    facts = _after_excess(facts, choice, error)
                    continue
                if isinstance(refusal, CrescandoError):
                    refusal._is_confirmed = True
                    raise refusal from None
            # Its own fences have changed the catalog, but have not caused the error.
            error._is_confirmed |= has_fenced and not isinstance(error, TableChangedError)
            raise


def _after_excess(facts: WriteFacts, choice: Choice, error: TransactionTooLargeError) -> WriteFacts:
    if isinstance(error, LargeWriteError):
        return replace(facts, n_rows=choice.rows_max + 1)
    return replace(facts, fits_message=False)


def run_routes[T](facts: WriteFacts, attempt: Callable[[Choice], T]) -> T:
    """Like `follow_routes`, for an `attempt` that blocks."""

    def steps(choice: Choice) -> Steps[T]:
        yield from ()
        return attempt(choice)

    try:
        next(follow_routes(facts, steps))
    except StopIteration as stop:
        return cast("T", stop.value)
    raise AssertionError("an attempt that blocks has nothing to yield")


def describe(facts: WriteFacts, *, is_transaction: bool, may_grow: bool) -> str:
    """Return the line of EXPLAIN. A statement `may_grow` if only its execution finds its rows."""
    route = choose_route(facts).route
    staged = "large, prepared in storage" + (" on the transaction's branch" if is_transaction else "")
    staged += f" ({Route.STAGED.value})"
    if route is Route.STAGED:
        return f"Write path: {staged}"
    small = "buffered in the client" if route is Route.BUFFERED else "in one message"
    later = f"; with many rows {staged}" if may_grow and facts.can_stage else ""
    return f"Write path: small, {small} ({route.value}){later}"


# The sources of facts.


def is_busy(catalog: Catalog, table: TableSchema, *, inserts: bool = False) -> bool:
    """Return whether another transaction has fenced a table, or one that the rows it `inserts` reference."""
    parents = [x.table for x in table.enforced if isinstance(x, ForeignKey)] if inserts else []
    tables = map(catalog.get, (table.name, *parents))
    return any(each is not None and each.fence is not None and each.fence.is_lasting for each in tables)


def is_large(n_rows: int) -> bool:
    """Return whether a statement that matches so many rows is staged if it can be."""
    return n_rows > LARGE_ROWS


def is_large_insert(parts: Sequence[Sequence[Request]]) -> bool:
    """Return whether a statement only inserts or upserts many rows of one shape."""
    return bool(parts[0][0].shape.columns) and count_rows(parts) > INSERTED_ROWS and is_loadable(parts)


def is_loadable(parts: Sequence[Sequence[Request]]) -> bool:
    """Return whether a load can replace a statement, whatever its size."""
    shape = parts[0][0].shape
    is_uniform = all(each.shape == shape for writes in parts for each in writes)
    return bool(shape.columns) and is_uniform and not shape.returning


def fits_request(dispatcher: Dispatcher, n_rows: int, n_bytes: int) -> bool:
    """Return whether the rows of an INSERT can be sent as one request."""
    return n_rows <= REQUEST_ROWS and 2 * n_bytes <= dispatcher.backend.request_bytes_max


def fits_buffer(dispatcher: Dispatcher, buffered: Sequence[Request], n_rows: int, n_bytes: int) -> bool:
    """Return whether a transaction could buffer further rows, and leave most of its commit to later ones."""
    n_rows += count_rows([buffered])
    n_bytes += sum(bytes_of_all(getattr(each.parameters, "values", each.parameters)) for each in buffered)
    return n_rows <= BUSY_ROWS and 4 * n_bytes <= dispatcher.backend.request_bytes_max


def count_rows(parts: Sequence[Sequence[Request]]) -> int:
    """Return the number of rows that a statement supplies."""
    return sum([rows_of(each) for writes in parts for each in writes])


def may_be_long(dispatcher: Dispatcher, table: TableSchema) -> bool:
    """Return whether to estimate a statement's rows before it runs. Storage reports a new fork only later."""
    return table.id in dispatcher.backend.long_tables or table.origin >= 0


def estimated_rows(dispatcher: Dispatcher, write: Request) -> Steps[int | None]:
    """Return `WriteFacts.n_rows` if a sample shows that an update or delete is large."""
    backend, where = dispatcher.backend, write.shape.where
    assert write.schema is not None
    profile = backend.long_tables.get(write.schema.id) or backend.long_tables.get(write.schema.shared_id)
    if profile is None or not profile.may_match_many(where, write.parameters):
        return None
    if profile.matches_fewer(min(LARGE_ROWS, preparing.LARGE_ROWS), where, write.parameters):
        return None
    estimate = SizeEstimate(backend, write)
    yield estimate.done
    if estimate.turn is not None:
        return max(LARGE_ROWS + 1, preparing.LARGE_ROWS)
    return rows_if(is_large=is_large(profile.lower_bound(estimate.n_rows)))


def is_brief(dispatcher: Dispatcher, table: TableSchema, n_rows: int | None) -> bool:
    """Return whether a write of `estimated_rows` to a new fork of a table needs no preparation."""
    if table.origin >= 0 or (n_rows or 0) >= preparing.LARGE_ROWS:
        return False
    profile = dispatcher.backend.long_tables.get(table.id)
    return profile is None or profile.n_rows <= COPIED_ROWS


def rows_if(*, is_large: bool) -> int | None:
    """Return `WriteFacts.n_rows` of a statement of which only that is known."""
    return LARGE_ROWS + 1 if is_large else None
