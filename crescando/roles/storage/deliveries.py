"""Decode the messages delivered to a storage process and queue them for a scan cycle.

Invariants:

- Operations are queued in delivery order.
- A malformed operation fails at its log position without affecting the others.
- Reads that bypass the log get negated numbers, which cannot collide with those of logged messages.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import pairwise
from typing import Any

import msgspec

from crescando.engine.base import Failed
from crescando.engine.statement.shape import (
    Call,
    Kind,
    Operation,
    decode_call,
    decode_parameters,
    decode_row,
    decode_shapes,
)
from crescando.protocol.commits import CERTIFIED, Certificate, decode_certificate
from crescando.protocol.feeds import CUT, decode_cut
from crescando.protocol.loads import ORDERED_CHUNK, ChunkOrder, decode_chunk
from crescando.roles.limits import StorageLimits
from crescando.roles.storage.bulk.migration_worker import Barrier
from crescando.roles.storage.bulk.pin_worker import TakePin
from crescando.roles.storage.certification import is_commit
from crescando.roles.storage.feeds import FeedStep, ReadCut
from crescando.roles.storage.outcome_cache import Ledger
from crescando.roles.storage.persistence import JournalStep
from crescando.roles.storage.scheduler.admission import Admission
from crescando.roles.storage.scheduler.batches import Bunch
from crescando.roles.storage.scheduler.decoding import OPERATION_BYTES, KnownShape, Shapes, decode_runs
from crescando.routing.batch import Delivery
from crescando.types import MessageKind, ProcessId, Scope

_CONFIG, _READ, _WRITE = int(MessageKind.CONFIG), int(MessageKind.READ), int(MessageKind.WRITE)
_READ_KIND, _WITH_ROWS = Kind.READ, (Kind.INSERT, Kind.UPSERT)
_UNDECODABLE = msgspec.MsgspecError, ValueError, IndexError, TypeError, RecursionError

LARGE_BYTES = 4096
"""A larger operation is queued separately, because a batch knows only the mean size of its operations."""

Stage = Callable[[ChunkOrder, ProcessId, int, int, Scope], None]

MALFORMED = "the operation's payload is malformed"
"""The error for an operation that cannot be decoded or contradicts its header."""


class Arrivals:
    """Decodes deliveries into the queue `waiting`.

    Parameters
    ----------
    outcome_cache : callable
        Returns the outcome cache of a client.
    apply : callable
        Applies the configuration message at an index of a delivery.
    fail : callable
        Reports a failed operation to its client.
    stage : callable
        Takes the log entry of a load chunk, with its sender, number, position and scope.
    transaction_refusal : callable, optional
        Returns why a write batch or transaction on the given tables cannot run, or an empty string.
    certify : callable, optional
        Takes the certificate, steps and size of a transaction's commit.
    """

    def __init__(
        self,
        limits: StorageLimits,
        *,
        ledger: Callable[[ProcessId], Ledger],
        apply: Callable[[Delivery, int], None],
        fail: Callable[[ProcessId, Failed], None],
        stage: Stage,
        transaction_refusal: Callable[[list[int]], str] = lambda _: "",
        certify: Callable[[Certificate, list[Operation], int], None] | None = None,
    ) -> None:
        self.waiting: Admission[Barrier | TakePin | JournalStep | FeedStep] = Admission(
            limits.cycle_operations, limits.cycle_s
        )
        self.shapes = Shapes(limits.shapes, limits.shapes_bytes)
        self._last_shapes = _Shared(b"", self.shapes)
        self._records_max = limits.records
        self._ledger = ledger
        self._apply = apply
        self._fail = fail
        self._stage = stage
        self._certify = certify
        self._transaction_refusal = transaction_refusal

    def take(self, part: Delivery) -> None:
        """Queue messages from the log."""
        self._take(part, None)

    def take_reads(self, part: Delivery, at: int) -> None:
        """Queue one client's reads that bypass the log; `at` is the last delivered position."""
        self._take(msgspec.structs.replace(part, number=-part.number), at)

    def call_off(self, client: ProcessId, numbers: set[int]) -> set[int]:
        """Remove cancelled reads from the queue, and return the numbers that were not in it."""
        ledger = self._ledger(client)
        left = numbers - self.waiting.drop(client, numbers)
        for number in numbers:
            _, is_write = ledger.scopes.get(number, ((), False))
            if not is_write:
                ledger.scopes.pop(number, None)
        for number in left:
            ledger.call_off(number)
        return left

    def _take(self, part: Delivery, reads_at: int | None) -> None:
        shapes, done = self._last_shapes, 0
        if part.shared != shapes.encoded:
            shapes = _Shared(part.shared, self.shapes)
            if len(part.shared) <= LARGE_BYTES:
                self._last_shapes = shapes
        for start, run in decode_runs(part, shapes.__getitem__):
            if reads_at is None or run.is_read:
                self._take_each(part, done, start, shapes, reads_at)
                self._queue(run, reads_at)
                done = start + len(run)
        self._take_each(part, done, len(part.number), shapes, reads_at)

    def _take_each(
        self, part: Delivery, start: int, stop: int, shapes: _Shared, reads_at: int | None
    ) -> None:
        """Decode messages individually; consecutive plain operations become one batch."""
        sender, payload, scopes = part.sender, part.payload, part.scopes
        headers = [
            x[start:stop].tolist() for x in (part.kind, part.table, part.position, part.number, part.scope)
        ]
        spans = pairwise(part.payload_offsets[start : stop + 1].tolist())
        plain: list[Operation] = []
        n_bytes, is_read = 0, True
        for index, (low, high), kind, table, at, number, scope in zip(
            range(start, stop), spans, *headers, strict=True
        ):
            call = operation = None
            if kind == _READ or (kind == _WRITE and reads_at is None):
                try:
                    call = decode_call(payload[low:high])
                    if not call.then and (known := shapes[call.shape]) and known.shape.table == table:
                        parameters = _parameters(known, call, kind)
                        operation = Operation(at, sender, number, known.shape, parameters, scopes[scope])
                except _UNDECODABLE:
                    call = None
            if operation is not None and high - low <= LARGE_BYTES:
                plain.append(operation)
                n_bytes += high - low
                is_read = is_read and kind == _READ
                continue
            if plain:
                self._queue(Bunch(plain, n_bytes // len(plain) + OPERATION_BYTES, is_read), reads_at)
                plain, n_bytes, is_read = [], 0, True
            if operation is not None:
                self._queue(Bunch((operation,), high - low + OPERATION_BYTES, kind == _READ), reads_at)
            elif reads_at is not None:
                self._fail(sender, Failed(number, reads_at, scopes[scope], "invalid", (), MALFORMED))
            elif kind == _CONFIG:
                self._apply(part, index)
            elif refusal := self._take_compound(part, index, call, shapes, high - low):
                failed = Failed(number, at, scopes[scope], "invalid", (), refusal)
                self._ledger(sender).keep_failed(failed, self._records_max)
                self._fail(sender, failed)
        if plain:
            self._queue(Bunch(plain, n_bytes // len(plain) + OPERATION_BYTES, is_read), reads_at)

    def _queue(self, bunch: Bunch, reads_at: int | None) -> None:
        ledger = self._ledger(bunch.sender)
        if ledger.forgotten:
            bunch, cancelled = bunch.without_reads(ledger.forgotten)
            for number in cancelled:
                del ledger.forgotten[number]
            if not len(bunch):
                return
        if reads_at is None:
            ledger.enter(bunch)
        self.waiting.put_bunch(bunch)

    def _take_compound(
        self, part: Delivery, index: int, call: Call | None, shapes: _Shared, n_bytes: int
    ) -> str:
        """Queue a write batch, commit, load chunk or feed cut. Return the reason for a refusal, or ""."""
        if call is None or part.kind.item(index) != (_READ if call.shape == CUT else _WRITE):
            return MALFORMED
        at, number, scope = part.position.item(index), part.number.item(index), part.scope_of(index)
        table, steps = part.table.item(index), list[Operation]()
        try:
            cut = decode_cut(call.parameters) if call.shape == CUT else None
            chunk = decode_chunk(call.parameters) if call.shape == ORDERED_CHUNK else None
            certificate = decode_certificate(call.parameters) if call.shape == CERTIFIED else None
            for each in () if cut or chunk else call.then if certificate else call.steps:
                known = shapes[each.shape]
                # Routers see only the table of the first step.
                if known is None or (not steps and known.shape.table != table):
                    return MALFORMED
                is_check = certificate is not None and known.shape.kind is _READ_KIND
                parameters = _parameters(known, each, _READ if is_check else _WRITE)
                step = -1 if is_check else 1 + (steps[-1].step if steps else -1)
                steps.append(Operation(at, part.sender, number, known.shape, parameters, scope, step))
        except _UNDECODABLE:
            return MALFORMED
        if certificate and not (self._certify and is_commit(certificate, [each.shape for each in steps])):
            return MALFORMED
        if steps and (refusal := self._transaction_refusal([each.shape.table for each in steps])):
            return refusal
        self._ledger(part.sender).scopes[number] = scope, cut is None
        n_bytes += OPERATION_BYTES * len(steps)
        if cut:
            self.waiting.put(ReadCut(at, part.sender, number, table, scope, cut), at, 0)
        elif chunk:
            self._stage(chunk, part.sender, number, at, scope)
        elif certificate and self._certify:
            self._certify(certificate, steps, n_bytes)
        else:
            self.waiting.put(steps, at, n_bytes)
        return ""


class _Shared(dict[int, KnownShape | None]):
    """The shapes of one delivery by number, decoded on first use; None if malformed."""

    def __init__(self, shared: bytes, shapes: Shapes) -> None:
        self.encoded = shared
        self._shapes = shapes
        try:
            self._bodies = decode_shapes(shared)
        except _UNDECODABLE:
            self._bodies = ()

    def __missing__(self, code: int) -> KnownShape | None:
        if not 0 <= code < len(self._bodies):
            return None
        known = self[code] = self._shapes.of(self._bodies[code])
        return known


def _parameters(known: KnownShape, call: Call, kind: int) -> Any:
    shape = known.shape
    if (shape.kind is _READ_KIND) != (kind == _READ):
        # A write routed as a read would reach only one replica.
        raise ValueError(MALFORMED)
    row = decode_row(call.parameters) if shape.kind in _WITH_ROWS else None
    return row or decode_parameters(shape, call.parameters)
