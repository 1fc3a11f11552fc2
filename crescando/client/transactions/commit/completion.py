"""Choose how a transaction commits: with its DDL, in a round, on its own, or by validation alone."""

from functools import partial

from crescando.client.futures.waiting import Steps
from crescando.client.futures.workers import WorkerPool
from crescando.client.transactions.atomic.guarded import fork_write
from crescando.client.transactions.buffer.layout import layout_of
from crescando.client.transactions.commit.certification import (
    commit_request,
    leave_snapshot,
    resend,
    validate_read_only,
)
from crescando.client.transactions.commit.ending import Ending
from crescando.client.transactions.versions import bound_to
from crescando.client.transactions.workspace import Workspace, schema_conflict
from crescando.common.threads import Future
from crescando.errors import (
    ConflictError,
    ReadCancelledError,
    ReadLostError,
    RefusedError,
    is_contention,
)
from crescando.roles.protocol.requests import SchemaChanged


def complete(work: Workspace, *, has_writes: bool) -> Steps[int | None]:
    """Validate the reads and, if `has_writes`, apply the writes. Return the position of a sent commit."""
    overlays = list(work.overlays.values())
    ending = work.ending = Ending(work.sender, overlays, work.blind)
    locker, is_read_committed = work.locker, work.mode.is_read_committed
    if has_writes and locker is not None:
        yield from locker.begin_commit()
    if has_writes and locker is not None and work.rounds.trails.active:
        for overlay in overlays:
            work.rounds.trails.report(overlay.layout.shared_id, overlay.moves)
    # Other clients learn of locked rows only through a commit.
    must_send = has_writes and locker is not None and bool(locker.rows)
    may_share = is_read_committed and (must_send or (has_writes and any(x.log for x in overlays)))
    try:
        if has_writes and work.draft is not None and work.draft.is_used:
            yield from locker.await_lenders() if locker else ()
            if work.draft.has_only_forks:
                return (yield from _commit_forks(work, ending))
            yield from _exclude_writers(work)
            return (yield from work.draft.commit_steps(ending, locker.listed() if locker else ()))
        if may_share and locker is not None and (steps := ending.in_round(work.rounds, locker)):
            return (yield from steps)
        if locker is not None and locker.lenders:
            yield from locker.await_lenders()
        writes = [request for each in overlays for request in each.writes()] if has_writes else []
        if not (writes or must_send):
            if is_read_committed or work.read_point.is_found:
                return None
            if (yield from validate_read_only(work.sender, overlays)):
                return None
        return (yield from ending.alone(writes))
    except (SchemaChanged, RefusedError) as error:
        ending.is_sent = False
        yield (refreshed := work.backend.catalog.refresh())
        if isinstance(error, SchemaChanged) and work.follow_versions():
            return (yield from complete(work, has_writes=has_writes))
        catalog, used = refreshed.result(), [each.layout.schema for each in work.overlays.values()]
        has_schema_changes = work.draft is not None and work.draft.is_used
        is_same = not (has_schema_changes and is_contention(error)) and all(
            catalog.get(each.name) == each for each in used
        )
        raise (
            error if is_same and isinstance(error, RefusedError) else schema_conflict(used, catalog)
        ) from None
    except (ConflictError, ReadLostError, ReadCancelledError) as error:
        raise work.translated(error) from None


def _commit_forks(work: Workspace, ending: Ending) -> Steps[int]:
    """Commit without DDL. That can be certified, so it locks no further table."""
    draft, sender, locker = work.draft, work.sender, work.locker
    assert draft is not None
    overlays = list(work.overlays.values())
    yield from leave_snapshot(sender, overlays)
    reads = yield from draft.rows.recorded(overlays, is_complete=True)
    writes = [bound_to(write, each.layout.schema) for each in overlays for write in each.writes()]
    for fork in (each for each in draft.catalog.current().values() if each.origin >= 0):
        table = draft.catalog.stored[fork.origin]
        writes += layout_of(work.home, fork).noop_write(), fork_write(table, fork.id)  # The fork must exist.
    request = commit_request(reads, writes, locker.listed() if locker else (), work.backend.request_bytes_max)
    # Only another session's table, or its load, can make the commit wait and then need the forks again.
    is_final = all(x.shape.table in draft.catalog.stored and not x.shape.columns for x in request.steps)
    releases = []

    def on_sent() -> None:
        ending.mark_sent()
        if is_final:
            releases.append(draft.close())

    steps = resend(sender, request, overlays, on_sent, locker, held=draft.fenced_ids())
    position = yield from ending.claiming(steps)
    yield from filter(None, [*releases, draft.close()])  # The next statement must not meet the fences.
    return position


def _exclude_writers(work: Workspace) -> Steps[None]:
    """Lock the fenced tables entirely, and validate the reads of their forks."""
    draft = work.draft
    assert draft is not None
    forked = {each.layout.schema.origin for each in work.overlays.values() if each.layout.schema.origin >= 0}
    if keys := forked.union(draft.fenced_ids()):
        done = Future[None]()
        WorkerPool(1, "crescando-fork", is_daemon=True).submit(done, partial(draft.exclude_writers, keys))
        yield done
        done.result()
