"""Decode the messages delivered to a storage process and queue them for a scan cycle.

Invariants:

- Operations are queued in delivery order.
- A malformed operation fails at its log position without affecting the others.
- Outside a commit, no write that could violate a constraint is queued.
- Reads that bypass the log get negated numbers, which cannot collide with those of logged messages.
"""

from collections.abc import Callable, Iterable, Sequence
from itertools import pairwise
from typing import Any

import msgspec
import numpy as np

from crescando.compute.statement.relations import Lack
from crescando.compute.statement.shape import (
    CallPayload,
    JoinShape,
    Kind,
    Operation,
    Shape,
    decode_call,
    decode_parameters,
    decode_row,
    decode_shapes,
)
from crescando.engine.base import Failed
from crescando.roles.limits import StorageLimits
from crescando.roles.protocol.commits import (
    CERTIFIED,
    CommitCertificate,
    decode_certificate,
    needs_commit,
    unwritable,
)
from crescando.roles.protocol.feeds import CUT, decode_cut
from crescando.roles.protocol.loads import ORDERED_CHUNK, ChunkEntry, decode_chunk
from crescando.roles.storage.bulk.migration_worker import Barrier
from crescando.roles.storage.bulk.pin_worker import TakePin
from crescando.roles.storage.certification import is_commit
from crescando.roles.storage.digests import DigestJob
from crescando.roles.storage.feeds import FeedStep, ReadCut
from crescando.roles.storage.outcome_cache import OutcomeCache
from crescando.roles.storage.persistence import JournalStep
from crescando.roles.storage.scheduler.admission import Admission
from crescando.roles.storage.scheduler.batches import OperationBatch
from crescando.roles.storage.scheduler.decoding import (
    OPERATION_BYTES,
    DecodedShape,
    ShapeCache,
    decode_runs,
)
from crescando.routing.batch import Delivery, is_spanning, spanning
from crescando.schema import TableSchema
from crescando.types import MessageKind, ProcessId, Scope

_CONFIG, _READ, _WRITE = int(MessageKind.CONFIG), int(MessageKind.READ), int(MessageKind.WRITE)
_READ_KIND, _WITH_ROWS = Kind.READ, (Kind.INSERT, Kind.UPSERT)
_UNDECODABLE = msgspec.MsgspecError, ValueError, IndexError, TypeError, RecursionError

LARGE_BYTES = 4096
"""A larger operation is queued separately, because a batch knows only the mean size of its operations."""

RECENT_MAX = 64
"""The number of shape lists that stay decoded."""

ALLOWED_MAX = 256
"""The number of shapes for which the verdict of their table's rules is kept."""

StageChunk = Callable[[ChunkEntry, ProcessId, int, int, Scope], None]

MALFORMED = "the operation's payload is malformed"
"""The error for an operation that cannot be decoded or contradicts its header."""


class DeliveryDecoder:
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
        Returns why a write batch or transaction with the given steps cannot run, or an empty string.
    certify : callable, optional
        Takes the certificate, steps and size of a transaction's commit, and whether it is spanning.
    """

    def __init__(
        self,
        limits: StorageLimits,
        *,
        outcome_cache: Callable[[ProcessId], OutcomeCache],
        apply: Callable[[Delivery, int], None],
        fail: Callable[[ProcessId, Failed], None],
        stage: StageChunk,
        transaction_refusal: Callable[[list[Shape]], str] = lambda _: "",
        certify: Callable[[CommitCertificate, list[Operation], int, bool], None] | None = None,
    ) -> None:
        self.waiting: Admission[Barrier | TakePin | JournalStep | FeedStep | DigestJob] = Admission(
            limits.cycle_operations, limits.cycle_s
        )
        self.shapes = ShapeCache(limits.shapes, limits.shapes_bytes)
        self._recent_shapes: dict[bytes, _DeliveryShapes] = {}
        self._records_max = limits.records
        self._outcome_cache = outcome_cache
        self._apply = apply
        self._fail = fail
        self._stage = stage
        self._certify = certify
        self._transaction_refusal = transaction_refusal
        self._with_rules: dict[int, TableSchema] = {}
        self._absent: set[int] = set()
        self._allowed: dict[int, Shape] = {}
        """By id, the shapes of writes that the current rules allow even outside a commit."""

    def set_tables(
        self, tables: Sequence[TableSchema], stores: Callable[[int], bool], dropped: Iterable[int] = ()
    ) -> None:
        """Record new definitions, and which of those tables this process `stores`."""
        self._allowed.clear()
        for table in (*dropped, *(each.id for each in tables)):
            self._with_rules.pop(table, None)
            self._absent.discard(table)
        self._with_rules |= {each.id: each for each in tables if each.has_rules}
        self._absent |= {each.id for each in tables if not (each.view or stores(each.id))}

    def _lacks_tables(self, shape: Shape) -> bool:
        """Return whether a join would read a table that is empty here, because other processes store it."""
        return type(shape) is JoinShape and not self._absent.isdisjoint(shape.tables)

    def _broken_rule(self, shape: Shape, *, in_commit: bool = False) -> tuple[str, str] | None:
        """Return the kind and message of the failure if the rules of its table forbid a write."""
        schema = self._with_rules.get(shape.table)
        if schema is None or shape.kind is _READ_KIND or id(shape) in self._allowed:
            return None
        if shape.schema_version != schema.version:
            return "schema", f"table {schema.name!r} was altered"
        if reason := unwritable(schema, shape):
            return "invalid" if schema.view or schema.followed else "schema", reason
        if in_commit:
            return None
        if needs_commit(shape, schema):
            return "invalid", f"a write to table {schema.name!r} must verify its constraints in a commit"
        if len(self._allowed) >= ALLOWED_MAX:
            self._allowed.clear()
        self._allowed[id(shape)] = shape
        return None

    def _refuse(self, sender: ProcessId, number: int, at: int, scope: Scope, kind: str, reason: str) -> None:
        failed = Failed(number, at, scope, kind, (), reason)
        self._outcome_cache(sender).keep_failed(failed, self._records_max)
        self._fail(sender, failed)

    def take_reads(self, delivery: Delivery, at: int) -> None:
        """Queue one client's reads that bypass the log; `at` is the last delivered position."""
        self.take(msgspec.structs.replace(delivery, number=-delivery.number), at)

    def cancel(self, client: ProcessId, numbers: set[int]) -> set[int]:
        """Remove cancelled reads from the queue, and return the numbers that were not in it."""
        cache = self._outcome_cache(client)
        not_queued = numbers - self.waiting.drop(client, numbers)
        for number in numbers:
            _, is_write = cache.scopes.get(number, ((), False))
            if not is_write:
                cache.scopes.pop(number, None)
        for number in not_queued:
            cache.cancel(number)
        return not_queued

    def take(self, delivery: Delivery, reads_at: int | None = None) -> None:
        """Queue messages from the log, or with `reads_at`, reads that bypass it."""
        shapes, done, n = self._recent_shapes.get(delivery.shared), 0, delivery.number.size
        if shapes is None:
            shapes = _DeliveryShapes(delivery.shared, self.shapes)
            if len(delivery.shared) <= LARGE_BYTES:
                if len(self._recent_shapes) >= RECENT_MAX:
                    self._recent_shapes.clear()
                self._recent_shapes[delivery.shared] = shapes
        for start, run in decode_runs(delivery, shapes.__getitem__):
            if reads_at is None or run.is_read:
                self._take_each(delivery, done, start, shapes, reads_at)
                done = start
                if run.is_read or not self._broken_rule(run.shape):
                    self._queue(run, reads_at)
                    done += len(run)
        self._take_each(delivery, done, n, shapes, reads_at)

    def _take_each(
        self, delivery: Delivery, start: int, stop: int, shapes: _DeliveryShapes, reads_at: int | None
    ) -> None:
        """Decode messages individually; consecutive plain operations become one batch."""
        sender, payload, scopes = delivery.sender, delivery.payload, delivery.scopes
        columns: list[Any] = [
            delivery.kind,
            delivery.table,
            delivery.position,
            delivery.number,
            delivery.scope,
        ]
        ends = delivery.payload_offsets
        if stop - start < delivery.number.size:
            columns, ends = [x[start:stop] for x in columns], ends[start : stop + 1]
        headers, spans = map(np.ndarray.tolist, columns), pairwise(ends.tolist())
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
            if self._with_rules and operation is not None and self._broken_rule(operation.shape):
                operation = None
            if self._absent and operation is not None and self._lacks_tables(operation.shape):
                position = at if reads_at is None else reads_at
                lack = Lack.NOT_STORED
                self._fail(sender, Failed(number, position, scopes[scope], lack.name, (), lack.value))
                continue
            if operation is not None and high - low <= LARGE_BYTES:
                plain.append(operation)
                n_bytes += high - low
                is_read = is_read and kind == _READ
                continue
            if plain:
                self._queue(OperationBatch(plain, n_bytes // len(plain) + OPERATION_BYTES, is_read), reads_at)
                plain, n_bytes, is_read = [], 0, True
            if operation is not None:
                self._queue(
                    OperationBatch((operation,), high - low + OPERATION_BYTES, kind == _READ), reads_at
                )
            elif reads_at is not None:
                self._fail(sender, Failed(number, reads_at, scopes[scope], "invalid", (), MALFORMED))
            elif kind == _CONFIG:
                self._apply(delivery, index)
            elif refusal := self._take_compound(delivery, index, call, shapes, high - low):
                self._refuse(sender, number, at, scopes[scope], "invalid", refusal)
        if plain:
            self._queue(OperationBatch(plain, n_bytes // len(plain) + OPERATION_BYTES, is_read), reads_at)

    def _queue(self, batch: OperationBatch, reads_at: int | None) -> None:
        cache = self._outcome_cache(batch.sender)
        if cache.cancelled:
            batch, cancelled = batch.without_reads(cache.cancelled)
            for number in cancelled:
                del cache.cancelled[number]
            if not len(batch):
                return
        if reads_at is None:
            cache.add_pending(batch)
        self.waiting.put_batch(batch)

    def _take_compound(
        self, delivery: Delivery, index: int, call: CallPayload | None, shapes: _DeliveryShapes, n_bytes: int
    ) -> str:
        """Queue or refuse any message but a valid single operation. Return why it is invalid, or ""."""
        if call is None or delivery.kind.item(index) != (_READ if call.shape == CUT else _WRITE):
            return MALFORMED
        at, number, scope = (
            delivery.position.item(index),
            delivery.number.item(index),
            delivery.scope_of(index),
        )
        table, steps = delivery.table.item(index), list[Operation]()
        if spans := call.shape == CERTIFIED and is_spanning(table):
            table = spanning(table)
        try:
            cut = decode_cut(call.parameters) if call.shape == CUT else None
            chunk = decode_chunk(call.parameters) if call.shape == ORDERED_CHUNK else None
            certificate = decode_certificate(call.parameters) if call.shape == CERTIFIED else None
            for each in () if cut or chunk else call.then if certificate else call.steps:
                known = shapes[each.shape]
                # Routers see only the table of the first step.
                if (
                    known is None
                    or type(known.shape) is JoinShape
                    or (not steps and known.shape.table != table)
                ):
                    return MALFORMED
                is_check = certificate is not None and known.shape.kind is _READ_KIND
                parameters = _parameters(known, each, _READ if is_check else _WRITE)
                step = -1 if is_check else 1 + (steps[-1].step if steps else -1)
                steps.append(Operation(at, delivery.sender, number, known.shape, parameters, scope, step))
        except _UNDECODABLE:
            return MALFORMED
        if certificate and not (self._certify and is_commit(certificate, [each.shape for each in steps])):
            return MALFORMED
        colocated = [each.shape for each in steps if not (spans and each.shape.kind is _READ_KIND)]
        if (certificate or len(steps) > 1) and (refusal := self._transaction_refusal(colocated)):
            return refusal
        for each_step in steps if certificate is None or certificate.is_speculative else ():
            if broken := self._broken_rule(each_step.shape, in_commit=certificate is not None):
                self._refuse(delivery.sender, number, at, scope, *broken)
                return ""
        self._outcome_cache(delivery.sender).scopes[number] = scope, cut is None
        n_bytes += OPERATION_BYTES * len(steps)
        if cut:
            self.waiting.put(ReadCut(at, delivery.sender, number, table, scope, cut), at, 0)
        elif chunk:
            self._stage(chunk, delivery.sender, number, at, scope)
        elif certificate and self._certify:
            self._certify(certificate, steps, n_bytes, spans)
        else:
            self.waiting.put(steps, at, n_bytes)
        return ""


class _DeliveryShapes(dict[int, DecodedShape | None]):
    """The shapes of one delivery by number, decoded on first use; None if malformed."""

    def __init__(self, shared: bytes, shapes: ShapeCache) -> None:
        self._shapes = shapes
        try:
            self._bodies = decode_shapes(shared)
        except _UNDECODABLE:
            self._bodies = ()

    def __missing__(self, code: int) -> DecodedShape | None:
        if not 0 <= code < len(self._bodies):
            return None
        known = self[code] = self._shapes.of(self._bodies[code])
        return known


def _parameters(known: DecodedShape, call: CallPayload, kind: int) -> Any:
    shape = known.shape
    if (shape.kind is _READ_KIND) != (kind == _READ):
        # A write routed as a read would reach only one replica.
        raise ValueError(MALFORMED)
    row = decode_row(call.parameters) if shape.kind in _WITH_ROWS else None
    return row or decode_parameters(shape, call.parameters)
