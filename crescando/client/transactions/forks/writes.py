"""Execute a transaction's large requests on its forks. The functions block."""

from collections.abc import Sequence
from contextlib import ExitStack, closing, nullcontext

from crescando.client.alteration.copies import begin_insertion
from crescando.client.bulk.tickets import LoadRuleName, LoadWriteName
from crescando.client.data.intake import TypedRows
from crescando.client.execution.batches import rows_of
from crescando.client.execution.preparation import Preparation
from crescando.client.locks.statements.claims import RowClaim
from crescando.client.locks.statements.fences import everything
from crescando.client.transactions.atomic.guarded import guarded_write
from crescando.client.transactions.atomic.infallible import may_reject
from crescando.client.transactions.atomic.update_guards import UpdateGuard, satisfies_checks
from crescando.client.transactions.buffer import growth
from crescando.client.transactions.buffer.layout import coalesced, layout_of
from crescando.client.transactions.commit.certification import position_of
from crescando.client.transactions.forks.statement import ForkedChange
from crescando.client.transactions.merging.errors import UnmergeableError, declining
from crescando.client.transactions.merging.requests import merge_request
from crescando.client.transactions.write_paths import count_rows
from crescando.compute.statement.shape import Kind
from crescando.engine.write_results import Count
from crescando.errors import (
    ConflictError,
    MemoryFullError,
)
from crescando.roles.protocol.commits import require_writable
from crescando.roles.protocol.requests import Request, WriteOutcome
from crescando.schema import TableSchema
from crescando.types import FULL_RING, Position


def write_large(
    change: ForkedChange, parts: Sequence[Sequence[Request]], *, skips_duplicates: bool, is_brief: bool
) -> list[WriteOutcome]:
    """Execute one update or delete, or inserts; return the outcome of each part.

    For `is_brief`, see `write_paths`. Raises `UnmergeableError` if the statement must be buffered.
    """
    write = parts[0][0]
    assert write.schema is not None
    require_writable(write.schema)
    if write.shape.columns:
        inserts = [each for writes in parts for each in writes]
        whole = _load(change, inserts, skips_duplicates=skips_duplicates)
        if skips_duplicates:  # Only the total is known.
            return [whole, *(WriteOutcome(whole.position, ()) for _ in parts[1:])]
        return [WriteOutcome(whole.position, (Count(FULL_RING, count_rows([each]), 0),)) for each in parts]
    if not (write.shape.returning or layout_of(change.session, write.schema).changes_keys(write.shape)):
        with change.forks.draft.pipeline.running():
            return [_in_storage(change, write, is_brief=is_brief)]
    # A buffered delete needs no room for staged rows.
    with declining(MemoryFullError) if write.shape.kind is Kind.DELETE else nullcontext():
        return [merge_request(change, write)]


def _in_storage(change: ForkedChange, write: Request, *, is_brief: bool) -> WriteOutcome:
    """Execute a write that depends only on each row's own values."""
    assert write.schema is not None
    (fork,) = change.forked([write.schema])
    write, layout = change.forks.redirected(write), layout_of(change.session, fork)
    change.lock_rows(write)
    can_fail = may_reject(change.session, write) or not satisfies_checks(layout, write)
    guard = UpdateGuard(layout, write) if can_fail else None
    commit = guarded_write([] if guard is None else [guard.guard], [write])
    is_prepared = not is_brief or growth.may_lengthen(change.session, write)
    with closing(Preparation(change.dispatcher)) as preparation:
        while True:
            if is_prepared:
                change.forks.draft.pipeline.drain()  # A preparation bypasses the log.
                change.wait(preparation.steps([write], commit, None, change.check))
            sent = change.submit(commit, on_sent=change.forks.narrow_behind_write)
            if guard is None or not isinstance(sent.exception(), ConflictError):
                break
            change.forks.widen()
            change.wait(guard.raise_cause(change.dispatcher))
    return WriteOutcome(position_of(sent), sent.result().counts)


def _load(change: ForkedChange, inserts: Sequence[Request], *, skips_duplicates: bool) -> WriteOutcome:
    table, shape = inserts[0].schema, inserts[0].shape
    assert table is not None
    write: LoadWriteName = "upsert" if shape.kind is Kind.UPSERT else "insert"
    rule: LoadRuleName = "keep" if skips_duplicates and write == "insert" else "fail"
    omits_required = any(not x.nullable and x.id not in shape.columns for x in table.columns)
    if write == "upsert" and (omits_required or table.referenced_by):
        raise UnmergeableError  # A load rejects single rows, and runs no referential actions.
    with change.loading(table) as (fork, locks):
        by_id = {each.id: each for each in fork.columns}
        definitions = tuple(by_id[each] for each in shape.columns)
        names, n_rows = [each.name for each in definitions], sum(map(rows_of, inserts))
        load, part = begin_insertion(change.dispatcher, fork, names, change.left_s, write=write, rule=rule)
        with load, part:
            locks.watch(part)
            for each in inserts if n_rows > len(inserts) else coalesced(list(inserts)):
                change.check()
                columns = tuple(each.parameters)[: len(definitions)]
                part._write_converted(TypedRows(rows_of(each), definitions, columns), change.left_s)
            receipt = part.finish(change.left_s)
            locks.lock_rows()
            change.mark_sent()
            done = load.commit([receipt], change.left_s)
    return WriteOutcome(Position(done.position), (Count(FULL_RING, n_rows - done.kept, 0),))


def truncate_large(change: ForkedChange, tables: Sequence[TableSchema]) -> None:
    """Empty tables, and keep other sessions from inserting rows."""
    for table in tables:
        require_writable(table)
    forks = change.forked(tables)
    deletes = [layout_of(change.session, each).delete(None, ()) for each in forks]
    change.block(change.locks.acquire([RowClaim.of_write(change.session, each) for each in deletes]))
    change.forks.protect({each.name: everything(each) for each in forks}, is_lasting=True)
    with ExitStack() as stack:
        for each in deletes:
            preparation = stack.enter_context(closing(Preparation(change.dispatcher)))
            change.wait(preparation.steps([each], each, None, change.check))
        position_of(change.submit(guarded_write((), deletes)))
