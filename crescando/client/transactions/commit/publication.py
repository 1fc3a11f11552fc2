"""Commit a transaction that has a draft (`routing.drafts`): its DDL and its writes, at one log position.

Routers apply a catalog change before storage processes could certify it, so the commit must be unconditional.
The draft therefore locks the remaining tables of the transaction first, and the reads are validated then.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress

from msgspec.structs import replace

from crescando.client.futures.waiting import Steps
from crescando.client.locks.catalog import locked_table
from crescando.client.locks.statements.table_locks import TableLocks
from crescando.client.transactions.buffer.reads import RecordedRead
from crescando.client.transactions.commit.certification import (
    are_temporary,
    check_size,
    commit_request,
    current_tables,
    for_versions,
    passing_fences,
    position_of,
)
from crescando.client.transactions.sender import Sender
from crescando.compute.statement.shape import Kind, Parameter, Shape
from crescando.engine.validate import StaleShape, validate_shape
from crescando.errors import (
    ClosedError,
    CountUnknownError,
    InvariantError,
    RefusedError,
    is_contention,
)
from crescando.roles.protocol.commits import HeldLock
from crescando.roles.protocol.requests import Request
from crescando.schema import DataType, TableSchema
from crescando.types import KeyRange


def publish_steps(
    sender: Sender,
    owner: int,
    table_locks: TableLocks,
    tables: Sequence[TableSchema],
    dropped: Sequence[int],
    reads: Sequence[RecordedRead],
    writes: Sequence[Request],
    locks: Sequence[HeldLock],
    on_sent: Callable[[], None],
) -> Steps[int | None]:
    """Publish a draft with writes for its new definitions; return their position, if it is known.

    Raises `ConflictError` if a read has changed. After any error, the caller must roll the draft back.
    """
    backend, position = sender.home.backend, None
    writes = [each for each in writes if each.shape.table not in dropped]
    catalog = backend.catalog.stored
    held = set(catalog.draft(backend.process, owner).held)
    others = [x for x in (*(read.check for read in reads), *writes) if x.shape.table not in held]
    is_temporary = are_temporary((*tables, *map(catalog.by_id, dropped)))
    is_temporary &= not any(x.view_sources or x.used_types for x in tables)  # These can be refused.
    if writes and is_temporary and held.isdisjoint(each.shape.table for each in writes) and held:
        # Temporary objects do not outlive a crash, so an ordinary commit suffices, and stops no other writer.
        current_tables(sender, others)
        position = yield from _certify(sender, reads, writes, locks, on_sent)
    elif writes:
        check_size(writes, backend.request_bytes_max)
        _check_shapes(writes, tables)
        yield from _lock(sender, owner, table_locks, others)
        yield from _validate(sender, reads, locks)
        request = backend.drafts.publication(owner, tables, dropped, writes)
        return (yield from _send(sender, request, tables, on_sent))
    else:
        current_tables(sender, others)
        yield from _validate(sender, reads, locks)
        sender.check_running()
    done = backend.drafts.publish(owner, tables, dropped)
    on_sent()
    yield done
    done.result()
    return position


def _check_shapes(writes: Sequence[Request], tables: Sequence[TableSchema]) -> None:
    """Storage processes would find an invalid write only after the catalog has changed."""
    final = {each.id: each for each in tables}
    for shape in {id(each.shape): each.shape for each in writes if each.shape.table in final}.values():
        try:
            validate_shape(replace(shape, names=0), final[shape.table])
        except StaleShape as error:
            raise InvariantError(f"a write does not fit the new definition of its table: {error}") from None


def _lock(sender: Sender, owner: int, locks: TableLocks, requests: Sequence[Request]) -> Steps[None]:
    backend = sender.home.backend
    while tables := current_tables(sender, requests):
        sender.check_running()
        yield from sender.turn.await_others(tables)
        done = backend.drafts.stage(owner, [(each.id, each.version) for each in tables])
        yield done
        try:
            done.result()
            return sender.turn.finish()
        except RefusedError as error:
            if not is_contention(error):
                raise
            refusal = error.reason
        yield backend.catalog.refresh()
        sender.turn.take(each.name for each in tables)
        if (obstacle := locked_table(backend.catalog.tables, refusal)) is not None:
            yield from locks.await_change(obstacle)
            yield backend.catalog.refresh()


def _validate(sender: Sender, reads: Sequence[RecordedRead], locks: Sequence[HeldLock]) -> Steps[None]:
    if reads:
        never = Shape(Kind.DELETE, reads[0].check.shape.table, 0, Parameter(0, DataType.BOOL))
        yield from _certify(sender, reads, [Request(never, (False,), (KeyRange(0, 0),))], locks, lambda: None)


def _certify(
    sender: Sender,
    reads: Sequence[RecordedRead],
    writes: Sequence[Request],
    locks: Sequence[HeldLock],
    on_sent: Callable[[], None],
) -> Steps[int]:
    """Submit an ordinary commit for the current versions of its tables."""
    backend = sender.home.backend
    request = commit_request(reads, writes, locks, backend.request_bytes_max)
    request = for_versions(request, backend.catalog.tables.values())
    (pending,) = sender.send([passing_fences(sender, request)[0] or request])
    on_sent()
    yield pending
    return position_of(pending)


def _send(
    sender: Sender, request: Request, tables: Sequence[TableSchema], on_sent: Callable[[], None]
) -> Steps[int | None]:
    backend = sender.home.backend
    process = backend.process
    (pending,) = sender.send([request])
    on_sent()
    yield pending
    # Unlike a certified commit, this one has taken effect once it is in the log.
    position = None if isinstance(pending.exception(), CountUnknownError) else position_of(pending)
    with suppress(ClosedError):
        if process is not None:
            backend.catalog.note_published(tables, process)
        yield backend.catalog.refresh()
    return position
