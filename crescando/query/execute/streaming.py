"""Streams the result of a read or a shared join that has exceeded its cap.

A query is first sent *capped*, as an ordinary read that storage gives up once it has more than a page of
rows. A small result thus costs nothing extra. A large one is read again, page by page from a snapshot.
"""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from crescando.client.bulk.queries import PinnedDispatcher
from crescando.client.bulk.snapshot import Snapshot, take_snapshot
from crescando.client.bulk.snapshot_pages import SnapshotPages
from crescando.client.data.answer import Answer
from crescando.client.execution.answer_stream import AnswerStream
from crescando.client.execution.dispatcher import Catalog
from crescando.client.execution.handles import read_together
from crescando.client.execution.merge import Finish
from crescando.client.futures.waiting import wait
from crescando.errors import (
    PluginError,
    QueryMemoryError,
    ReadFailedError,
    ReadLostError,
    RefusedError,
    SnapshotExpiredError,
    StatementError,
    TableChangedError,
)
from crescando.query.execute.running import StatementRun
from crescando.roles.protocol.requests import MultiPartRead, Request, SchemaChanged
from crescando.schema import TableSchema

if TYPE_CHECKING:
    from crescando.client.transactions.dispatcher import TransactionDispatcher

_WHAT = "the statement"

_SECURING_SHARE = 0.8
"""The part of a statement's remaining time in which it may read its result ahead."""

_DECLINED = (
    StatementError,
    SchemaChanged,
    PluginError,
    ReadFailedError,
    ReadLostError,
    RefusedError,
    SnapshotExpiredError,
)


def open_stream(
    run: StatementRun,
    catalog: Catalog,
    schemas: Sequence[TableSchema],
    make_request: Callable[[Snapshot], Request],
    inputs: Callable[[], Sequence[Request]],
    *,
    needs_all: bool,
    assumed: Sequence[int] = (),
) -> AnswerStream | None:
    """Return the pages of a read of `schemas`, or None to leave it and its errors to an ordinary read.

    A transaction validates the reads in `inputs`, which must depend on all that the result depends on. The
    caller reads all pages at once if it `needs_all`. The read checks the definitions of the `assumed` tables.
    """
    try:
        snapshot, validator = _snapshot_for(run, schemas, [*(each.id for each in schemas), *assumed])
    except SnapshotExpiredError:
        return None
    if snapshot is None:
        return None
    try:
        pages = SnapshotPages(run.dispatcher.home.unordered, snapshot, make_request(snapshot), run.timeout_s)
        first = next(pages)
        if validator is not None:
            validator.record_reads(snapshot, inputs())
        if run.may_stream and not needs_all:
            pages.secure(_SECURING_SHARE * run.left_s)
        pages.restrict()
        secure = pages.secure_cursor if run.dispatcher.home.backend.is_remote else None
        return AnswerStream(first, pages, pages.close, secure)
    except BaseException as error:
        snapshot.release()
        if (
            isinstance(error, StatementError)
            and run.dispatcher.home is run.dispatcher
            and run.catalog() != catalog
        ):
            raise TableChangedError from None
        if isinstance(error, QueryMemoryError) or not isinstance(error, _DECLINED):
            raise
        return None


def stream_groups(
    run: StatementRun, schemas: Sequence[TableSchema], request: Request, finish: Finish[Answer]
) -> AnswerStream | None:
    """Like `open_stream`, for a read whose partial groups are too many; see `group_passes`."""
    from crescando.query.execute.group_passes import merge_in_passes

    try:
        snapshot, validator = _snapshot_for(run, schemas)
    except SnapshotExpiredError:
        return None
    if snapshot is None:
        return None
    try:
        pinned = PinnedDispatcher(run.dispatcher.home, snapshot)
        outcome = merge_in_passes(
            request, lambda each: run.track(read_together(pinned, [each])).only_result(run.left_s)[0]
        )
        if validator is not None:
            validator.record_reads(snapshot, [request])
    except QueryMemoryError:
        raise
    except _DECLINED:
        return None
    finally:
        snapshot.release()
    return AnswerStream.of(finish(outcome))


def _snapshot_for(
    run: StatementRun, schemas: Sequence[TableSchema], pinned: Sequence[int] = ()
) -> tuple[Snapshot | None, TransactionDispatcher | None]:
    """Return a snapshot for the caller to release, if any, and the transaction that validates it.

    A new snapshot has only the `pinned` tables, if they are given; see `take_snapshot`.
    """
    dispatcher, validator = run.dispatcher, None
    own = dispatcher.snapshot if isinstance(dispatcher, PinnedDispatcher) else None
    if dispatcher.is_transaction:
        transaction: Any = dispatcher
        if (basis := wait(transaction.begin_stream(schemas), run.left_s, what=_WHAT)) is None:
            return None, None
        own, validator = basis[0], transaction if basis[1] else None
    if own is not None:
        return own.shared(dispatcher), validator
    try:
        return wait(take_snapshot(dispatcher.home, pinned), run.left_s, what=_WHAT), validator
    except StatementError, SchemaChanged, RefusedError:  # One of the tables has been dropped.
        return None, None


def finished(stream: AnswerStream | None, finish: Finish[Answer], *, needs_all: bool) -> AnswerStream | None:
    """Return the result of a query, given the pages of its read. A sort or an offset `needs_all` of them."""
    if stream is None or not needs_all:
        return stream
    try:
        rows = stream.read_all()
    except ReadLostError:
        return None
    return AnswerStream.of(finish(MultiPartRead(rows.position, (rows._page,))))
