"""Validate a transaction's reads at one log position, and apply its writes there.

A read is valid if its check (see `reads`) still returns the recorded digest. A commit carries all checks,
the sum of their digests and the writes, and the storage processes decide. A read-only transaction is
normally validated by the client.
"""

from collections.abc import Callable, Container, Iterable, Sequence
from contextlib import suppress
from itertools import chain

from msgspec.structs import replace

from crescando.client.execution.dispatcher import RESENDS_MAX
from crescando.client.execution.together import are_consecutive
from crescando.client.futures.pending import Pending
from crescando.client.futures.waiting import Steps
from crescando.client.locks.catalog import await_change
from crescando.client.locks.fence_holders import are_unwritten, await_statement
from crescando.client.locks.locker import Locker
from crescando.client.transactions.buffer.layout import FEW
from crescando.client.transactions.buffer.overlay import Overlay
from crescando.client.transactions.buffer.reads import TRIES, RecordedRead, digest_of
from crescando.client.transactions.commit.passage import Passage, passage_for, steps_of
from crescando.client.transactions.sender import Sender
from crescando.client.transactions.versions import bound_to, is_equivalent
from crescando.common.scopes import merged
from crescando.compute.expressions.row_hash import WORD
from crescando.compute.statement.shape import Kind
from crescando.errors import (
    LOCKED,
    SEALED,
    ConflictError,
    CountUnknownError,
    InvariantError,
    OperationError,
    ReadFailedError,
    TransactionTooLargeError,
)
from crescando.expressions.binder.sizes import bytes_of_parameters
from crescando.locking.messages import TableState
from crescando.roles.protocol.commits import (
    CONFLICT_MESSAGE,
    CommitCertificate,
    HeldLock,
    encode_certificate,
)
from crescando.roles.protocol.requests import BatchStep, Request, SchemaChanged, WriteOutcome
from crescando.schema import TableSchema
from crescando.types import Position

STEP_BYTES = 256
"""What each check or write counts towards the size limit, in addition to its statement and constants."""


def leave_snapshot(sender: Sender, overlays: Sequence[Overlay]) -> Steps[None]:
    """Compute the digests of what was read from the snapshot, if there is one, and release it."""
    if sender.snapshot is not None:
        for overlay in overlays:
            yield from overlay.reads.compute_digests()
        sender.release_snapshot()


def _reads_to_check(sender: Sender, overlays: Sequence[Overlay]) -> Steps[list[RecordedRead]]:
    yield from leave_snapshot(sender, overlays)
    for overlay in overlays:
        for each in (overlay, *overlay.probes.values()):
            yield from each.compact_reads()
    return [read for overlay in overlays for read in overlay.reads.completed]


def validate_read_only(sender: Sender, overlays: Sequence[Overlay]) -> Steps[bool]:
    """Validate a read-only transaction in the client, raising `ConflictError` if a read has changed.

    Return False if the checks never got consecutive log positions; the caller must then use `commit`.
    """
    positions = [at for overlay in overlays for read in overlay.reads.completed for at in read.positions]
    if not positions or are_consecutive(positions):
        return True
    reads = yield from _reads_to_check(sender, overlays)
    for _ in range(TRIES):
        sent = sender.send([read.check for read in reads])
        yield from sent
        try:
            outcomes = [each.result() for each in sent]
        except ReadFailedError:
            raise ConflictError(CONFLICT_MESSAGE) from None
        if list(map(digest_of, outcomes)) != [read.digest for read in reads]:
            raise ConflictError(CONFLICT_MESSAGE)
        if are_consecutive([each.position for each in outcomes]):
            return True
    return False


def commit(
    sender: Sender, overlays: Sequence[Overlay], writes: list[Request], on_sent: Callable[[], None]
) -> Steps[int]:
    """Submit the commit and return its position. Without writes, it only validates."""
    if writes and sender.snapshot is not None and are_temporary(each.schema for each in writes):
        # For other sessions the transaction is read-only, so it holds as of its snapshot.
        overlays = [each for each in overlays if each.log]
    reads = yield from _reads_to_check(sender, overlays)
    writes = writes or [overlays[0].layout.noop_write()]
    locker = overlays[0].locker
    locks = locker.listed() if locker else ()
    request = commit_request(reads, writes, locks, sender.home.backend.request_bytes_max)
    if not any(each.layout.schema.fence for each in overlays):
        pending = sender.send_commit(request)
        on_sent()
        yield pending
        if not (_is_outdated(pending) or (yield from _await_load(pending, request, locker))):
            return position_of(pending)
    return (yield from resend(sender, request, overlays, on_sent, locker))


def are_temporary(tables: Iterable[TableSchema | None]) -> bool:
    """Return whether no other session can use these tables."""
    return all(each is not None and each.namespace.is_temporary for each in tables)


def _is_outdated(commit: Pending) -> bool:
    error = commit.exception()
    return isinstance(error, SchemaChanged) or (isinstance(error, ConflictError) and LOCKED in str(error))


def _await_load(commit: Pending, request: Request, locker: Locker | None) -> Steps[bool]:
    """If the commit of another client's load has aborted one with locks, wait for it and return True."""
    error = commit.exception()
    if locker is None or not (isinstance(error, ConflictError) and str(error).startswith(SEALED)):
        return False
    yield from locker.exclude_loads(
        {x.schema.shared_id for x in request.steps if x.shape.columns and x.schema}
    )
    return True


def resend(
    sender: Sender,
    request: Request,
    overlays: Sequence[Overlay],
    on_sent: Callable[[], None],
    locker: Locker | None,
    held: Container[int] = (),
) -> Steps[int]:
    """Send a commit whose tables have new but equivalent versions. The checks find any change of the rows.

    With a `locker` it waits for locks, since applications that take row locks do not expect to retry.
    Otherwise it waits only for the fences of a running statement. Its own are on the `held` tables.
    """
    with sender.turn:
        return (yield from _resend(sender, request, overlays, on_sent, locker, held))


def _resend(
    sender: Sender,
    request: Request,
    overlays: Sequence[Overlay],
    on_sent: Callable[[], None],
    locker: Locker | None,
    held: Container[int],
) -> Steps[int]:
    backend, n_resends = sender.home.backend, 0
    unexplained: Sequence[TableSchema] = ()
    tables: Sequence[TableSchema] = ()
    asks_holders = False
    used = {each.shape.table for each in request.steps}
    cached = (each for each in backend.catalog.tables.values() if each.id in used and each.id not in held)
    must_refresh = not held or any(each.locked_by for each in cached)
    while True:
        sender.check_running()
        if must_refresh:
            yield backend.catalog.refresh()
        must_refresh = True
        if locker is not None and locker.error is not None:
            raise locker.error
        earlier, tables = tables, current_tables(sender, request.steps)
        reserved = [x for x in tables if x.id not in held and x.fence and x.fence.reserved]
        unreserved = (yield from _unreserved(sender, reserved, overlays)) if asks_holders else []
        passing, passage = passing_fences(sender, for_versions(request, tables), held, unreserved)
        written = {each.shape.table for each in request.steps if each.shape.kind is not Kind.READ}
        is_blocked: bool | None = passing is None or any(
            each.blocks_writes and each.id in written for each in tables
        )
        if passing is not None and not is_blocked:
            pending = sender.send_commit(passing)
            on_sent()
            yield pending
            if not (_is_outdated(pending) or (yield from _await_load(pending, request, locker))):
                if passage is None or not isinstance(pending.exception(), ConflictError):
                    return position_of(pending)
                is_blocked = yield from _is_blocked(sender, passage, tables)
                if is_blocked is None:
                    if unexplained == tables or not passage.checks:
                        return position_of(pending)
                    unexplained = tables  # A fork is filled, and committed, without a new version.
        locked = [each for each in tables if each.locked_by and each.id not in held]
        sender.turn.take(each.name for each in tables if each.id not in held and not each.is_hidden)
        has_met_fence = tables != earlier and any(each.fence for each in (*tables, *earlier))
        n_resends = 0 if has_met_fence or (is_blocked and locked) else n_resends + 1
        if is_blocked and reserved and not asks_holders:
            asks_holders = True
        elif is_blocked and locked:
            obstacle = yield from _obstacle(sender, for_versions(request, tables), locked, unreserved)
            if locker is not None:
                yield from locker.await_logged(TableState.of(obstacle), obstacle)
            elif not (yield from _await_statement(sender, obstacle)):
                raise ConflictError(f"{locked_reason(obstacle)}; run the transaction again")
        elif n_resends > RESENDS_MAX or (is_blocked and locker is None):
            raise ConflictError(f"{locked_reason((locked or tables)[0])}; run the transaction again")


def _unreserved(
    sender: Sender, tables: Sequence[TableSchema], overlays: Sequence[Overlay]
) -> Steps[list[int]]:
    """Return the tables whose holders confirm that they have written none of the commit's rows."""
    found = []
    for table in tables:
        names = [name for x in overlays if x.layout.schema.id == table.id for name in x.written_names()]
        if (yield from are_unwritten(sender.home.backend.locks.questions, table, names)):
            found.append(table.id)
    return found


def _await_statement(sender: Sender, table: TableSchema) -> Steps[bool]:
    """If a table may be fenced only for a running statement, wait for that and return True."""
    backend = sender.home.backend
    if table.fence is None:
        return False
    if not table.fence.is_lasting:
        yield from await_change(sender.home.unordered, table)
    elif not (yield from await_statement(backend.locks.questions, table)):
        yield (refreshed := backend.catalog.refresh())
        return bool(refreshed.result().get(table.name) != table)
    return True


def _obstacle(
    sender: Sender, commit: Request, locked: Sequence[TableSchema], unreserved: Container[int]
) -> Steps[TableSchema]:
    """Return one of some locked tables whose lock stops a commit."""
    steps = steps_of(commit)
    for table in locked[:-1]:
        own = [each for each in steps if each.shape.table == table.id]
        if table.blocks_writes and any(each.shape.kind is not Kind.READ for each in own) and not table.fence:
            return table
        unfenced = [x for x in steps if not (x.schema and x.schema.fence)]
        passage = passage_for(sender.home, own + unfenced, unreserved=unreserved)
        with suppress(SchemaChanged):
            if passage is not None and (yield from passage.is_open(sender.home)):
                continue
        return table
    return locked[-1]


def _is_blocked(sender: Sender, passage: Passage, tables: Sequence[TableSchema]) -> Steps[bool | None]:
    """Return whether a fence stops a commit that has aborted; None if it has had no part in that."""
    with suppress(SchemaChanged):
        if not (yield from passage.is_open(sender.home)):
            return True
    yield (refreshed := sender.home.backend.catalog.refresh())
    return None if all(refreshed.result().get(each.name) == each for each in tables) else False


def locked_reason(table: TableSchema) -> str:
    """Return why a commit cannot write a table."""
    if table.fence is None:
        return f"{LOCKED}: {table.name!r}"
    return f"table {table.name!r} is locked by a large write of {table.locked_by}"


def passing_fences(
    sender: Sender, commit: Request, held: Container[int] = (), unreserved: Container[int] = ()
) -> tuple[Request | None, Passage | None]:
    """Return a commit as it must be sent, or None if it must wait, and what has been added to it."""
    if not any(each.schema and each.schema.fence for each in commit.steps):
        return commit, None
    passage = passage_for(sender.home, steps_of(commit), held=held, unreserved=unreserved)
    return None if passage is None else passage.added_to(commit), passage


def current_tables(sender: Sender, requests: Sequence[Request | BatchStep]) -> list[TableSchema]:
    """Return the tables of requests; raise `ConflictError` unless each `is_equivalent`."""
    by_id, found = {each.id: each for each in sender.home.backend.catalog.tables.values()}, {}
    for old in {id(each.schema): each.schema for each in requests if each.schema}.values():
        new = by_id.get(old.id)
        if new is None or (new.version != old.version and not is_equivalent(old, new)):
            raise ConflictError(
                f"table {old.name!r}, which the transaction uses, was altered or dropped; run it again"
            )
        found[new.id] = new
    return list(found.values())


def for_current_version(sender: Sender, read: Request) -> Steps[Request]:
    """Return a read for its table's latest version, which may have a fence; see `current_tables`."""
    yield sender.home.backend.catalog.refresh()
    return bound_to(read, *current_tables(sender, [read]))


def for_versions(commit: Request, tables: Iterable[TableSchema]) -> Request:
    """Return a commit for other versions of its tables, under which its steps mean the same."""
    by_id, shapes = {x.id: x for x in tables}, {id(x.shape): x.shape for x in commit.steps}
    versions = {key: each.version for key, each in by_id.items()}
    shapes = {key: replace(x, schema_version=versions.get(x.table, 0)) for key, x in shapes.items()}
    steps = (BatchStep(shapes[id(x.shape)], x.parameters, by_id.get(x.shape.table)) for x in commit.steps)
    return replace(commit, steps=tuple(steps))


def commit_request(
    reads: Sequence[RecordedRead], writes: Sequence[Request], locks: Sequence[HeldLock], bytes_max: int
) -> Request:
    """Return the commit that applies some writes if the reads and the locks are still valid."""
    steps = [*[read.check for read in reads], *writes]
    check_size(steps, bytes_max)
    ranges = tuple([each.ranges for each in steps])
    expected = sum([read.digest or 0 for read in reads]) & WORD
    return Request(
        writes[0].shape,
        (),
        merged(chain.from_iterable(ranges)),
        steps=tuple([BatchStep(each.shape, each.parameters, each.schema) for each in steps]),
        entry=encode_certificate(CommitCertificate(expected, ranges, tuple(locks))),
    )


def position_of(commit: Pending) -> Position:
    """Return the position of a completed commit, or raise its error."""
    try:
        outcome: WriteOutcome = commit.result()
    except CountUnknownError as error:
        # An ordinary write has taken effect once it is in the log, but a commit may have been aborted.
        raise OperationError(f"it is unknown whether the transaction committed: {error}") from None
    if any(count.rejected for count in outcome.counts):
        raise InvariantError(f"the transaction at position {outcome.position} committed but rejected rows")
    return outcome.position


def check_size(steps: Sequence[Request], bytes_max: int) -> None:
    """Raise `TransactionTooLargeError` unless these checks and writes fit into one message."""
    n_bytes = bytes_of_parameters([each.parameters for each in steps]) + STEP_BYTES * len(steps)
    if len(steps) > FEW:
        shapes = {id(each.shape): each.shape for each in steps}
        n_bytes += sum(len(each.encode()) for each in shapes.values())
    if n_bytes > bytes_max:
        raise TransactionTooLargeError(
            f"the transaction would be {n_bytes / 2**20:,.0f} MiB, above the limit of {bytes_max >> 20} MiB; "
            "nothing was written: split it, or use begin_load()"
        )
