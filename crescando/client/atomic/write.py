"""Run one all-or-nothing write: as a guarded write if its guards are known, and otherwise as a transaction.

A guarded write that aborts does not report why. Only then does the client look for the cause, and it sends
the write again if there is none any longer.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from itertools import count, groupby
from typing import cast

from msgspec.structs import replace

from crescando.client.atomic.inserts import insert_guards
from crescando.client.binder.sizes import checked_size
from crescando.client.execution.batches import writes_of
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.generation import Generation
from crescando.client.futures.pending import Pending
from crescando.client.futures.waiting import Steps
from crescando.client.serializable.conflicts import depends_on_rows
from crescando.client.serializable.dispatcher import TransactionDispatcher
from crescando.client.serializable.guarded import Guard, guarded_write
from crescando.client.serializable.infallible import is_all_or_nothing, may_reject
from crescando.client.serializable.layout import layout_of
from crescando.client.serializable.mode import Mode
from crescando.client.serializable.retry import BACKOFF_MAX_S, BACKOFF_S
from crescando.client.serializable.update_guards import UpdateGuard, satisfies_checks
from crescando.engine.statement.shape import Kind
from crescando.errors import (
    ConflictError,
    CountUnknownError,
    OperationError,
    ReadCancelledError,
    ReadLostError,
    RefusedError,
    StatementError,
)
from crescando.protocol.commits import CONFLICT_MESSAGE, needs_commit, unwritable
from crescando.protocol.requests import Request, SchemaChanged, WriteOutcome
from crescando.schema import TableSchema
from crescando.types import Position

WITHOUT_EFFECT = ConflictError, SchemaChanged, RefusedError
"""The failures of an attempt after which the write may run again."""

_MODE = Mode("read committed")
"""Validates only the reads of the write itself, and takes no snapshot."""


def is_plain(dispatcher: Dispatcher, request: Request) -> bool:
    """Return whether a write satisfies the rules of its tables, and is atomic enough, if sent as it is."""
    is_atomic = request.is_atomic
    for each in writes_of(request):
        schema = _schema(each)
        if unwritable(schema) or needs_commit(each.shape, schema) or depends_on_rows(each):
            return False
        is_atomic = is_atomic or schema.is_constrained
    if not is_atomic:
        return True
    return (request.is_atomic or not request.steps) and is_all_or_nothing(dispatcher, request)


class AtomicWrite:
    """A write and the promise of its outcome. `dispatcher` must bypass the session's order.

    Attributes
    ----------
    commit : Request or None
        Its form as a guarded write, if it has one.
    sent : Pending or None
        The first attempt, if the caller has sent `commit`.
    """

    def __init__(self, dispatcher: Dispatcher, request: Request, pending: Pending) -> None:
        self.pending = pending
        self.sent: Pending | None = None
        self._dispatcher, self._source, self._inputs = dispatcher, pending.source, pending.inputs
        self._plan(request)

    @property
    def is_withdrawn(self) -> bool:
        """Whether the caller has cancelled the write, so that no further attempt may begin."""
        return getattr(self.pending, "is_withdrawn", False)

    def _plan(self, request: Request) -> None:
        self._request, self._writes = request, writes_of(request)
        self._updates: list[UpdateGuard] = []
        self.commit: Request | None = None
        for schema in map(_schema, self._writes):
            if schema.view:
                raise StatementError(unwritable(schema))
        if (guards := self._guards()) is not None:
            bytes_max = self._dispatcher.backend.request_bytes_max
            self.commit = checked_size(guarded_write(guards, self._writes), bytes_max)

    def _guards(self) -> list[Guard] | None:
        """Return guards that fail exactly if the write would, or None if only a transaction can decide."""
        dispatcher, writes, schema = self._dispatcher, self._writes, _schema(self._request)
        inserts = [each for each in writes if each.shape.columns]
        skips_duplicates = getattr(self._source, "skips_duplicates", False)
        is_insert = not skips_duplicates and all(each.shape.kind is Kind.INSERT for each in writes)
        if (
            schema.locked_by
            or any(each.schema != schema for each in writes[1:])
            or any(map(depends_on_rows, writes))
        ):
            return None
        if len(writes) > 1 and not (is_insert or self._request.is_atomic):
            return None  # In a write batch, a write sees the earlier ones, but a guard does not.
        layout = layout_of(dispatcher, schema)
        for index, write in enumerate(writes):
            if write.shape.columns:
                if needs_commit(write.shape, schema) and not is_insert:
                    return None
            elif layout.changes_keys(write.shape):
                return None
            elif may_reject(dispatcher, write) or not satisfies_checks(layout, write):
                if any(each.shape.columns for each in writes[:index]):
                    return None
                self._updates.append(UpdateGuard(layout, write))
        guards = insert_guards(dispatcher, inserts, skips_duplicates) if inserts else []
        return None if guards is None else [*guards, *(each.guard for each in self._updates)]

    def steps(self, pause: Callable[[float], Steps[None]], *, is_overtaken: bool) -> Steps[WriteOutcome]:
        """Run the write, or continue after `sent`, until it takes effect, fails or times out.

        If `is_overtaken`, a later write of the session has taken effect, so this one no longer may.
        """
        dispatcher, sent = self._dispatcher, self.sent
        end_s, reason = time.monotonic() + dispatcher.timeout_s, ""
        for n_failures in count():
            try:
                if reason == CONFLICT_MESSAGE and self.commit is not None:
                    yield from self._raise_cause()
                if reason and (is_overtaken or time.monotonic() >= end_s):
                    break
                if sent is None and self.is_withdrawn:
                    raise ReadCancelledError("the statement was cancelled and had no effect")
                return (yield from self._attempt() if sent is None else _outcome(sent))
            except (ConflictError, ReadLostError) as error:
                reason = str(error)
                if reason != CONFLICT_MESSAGE or self.commit is None:
                    yield from self._follow_schema()
            except (SchemaChanged, RefusedError) as error:
                if not (yield from self._follow_schema()) and isinstance(error, RefusedError):
                    raise
                # As for any write, a schema change may cost it its place in the order.
                reason, is_overtaken = "a table that it uses was altered", False
            sent = None
            if n_failures:
                ceiling_s = min(BACKOFF_MAX_S, BACKOFF_S * 2 ** min(n_failures, 16))
                yield from pause(ceiling_s * dispatcher.nonce()[0] / 255)
        if reason == CONFLICT_MESSAGE:
            reason = "other writes changed the rows that it depends on; run it again"
        raise ConflictError(f"the write to table {_schema(self._request).name!r} had no effect: {reason}")

    def _attempt(self) -> Steps[WriteOutcome]:
        for schema in map(_schema, self._writes):
            if schema.locked_by:
                raise ConflictError(unwritable(schema))
        request = self._request if is_plain(self._dispatcher, self._request) else self.commit
        if request is None:
            return (yield from self._in_transaction(commits=True))
        sent = Pending()
        self._dispatcher.backend.submit_batch((request,), (sent,))
        self.pending.number = sent.number
        return (yield from _outcome(sent))

    def _follow_schema(self) -> Steps[bool]:
        """Refresh the catalog and plan again; return whether a table has changed."""
        before = self._dispatcher.catalog()
        yield (refreshed := self._dispatcher.backend.refresh_catalog())
        catalog = refreshed.result()
        if any(catalog.get(schema.name) != schema for schema in map(_schema, self._writes)):
            rebound, _ = self._source.rebind(self._inputs, catalog)
            self._plan((yield from Generation(self._dispatcher.backend, rebound).steps()))
            return True
        planned = [each.schema for each in self.commit.steps] if self.commit else list(before.values())
        if any(each is not None and catalog.get(each.name) != each for each in planned):
            self._plan(self._request)
            return True
        return False

    def _raise_cause(self) -> Steps[None]:
        """Raise the error that the write would cause now, if any."""
        if len(self._writes) == len(self._updates) == 1:
            yield from self._updates[0].raise_cause(self._dispatcher)
        else:
            yield from self._in_transaction(commits=False)

    def _in_transaction(self, *, commits: bool) -> Steps[WriteOutcome]:
        transaction = TransactionDispatcher(self._dispatcher, self._dispatcher.timeout_s, None, _MODE)
        try:
            outcomes: list[WriteOutcome] = []
            for _, group in groupby(self._writes, lambda each: each.shape.table):
                outcomes += yield from transaction.write_steps(list(group), self._source)
            position = yield from transaction.commit_steps() if commits else transaction.verify_deferred()
        finally:
            transaction.rollback()
        return _combined(outcomes, position)


def _combined(outcomes: Sequence[WriteOutcome], position: int | None) -> WriteOutcome:
    counts = tuple(replace(each.counts[0], step=step) for step, each in enumerate(outcomes))
    return WriteOutcome(outcomes[-1].position if position is None else Position(position), counts)


def _outcome(sent: Pending) -> Steps[WriteOutcome]:
    yield sent
    try:
        return cast("WriteOutcome", sent.result())
    except CountUnknownError as error:
        # An ordinary write has taken effect once it is in the log, but a commit may have been aborted.
        raise OperationError(f"it is unknown whether the statement took effect: {error}") from None


def _schema(request: Request) -> TableSchema:
    assert request.schema is not None
    return request.schema
