"""Cache decoded shapes, and decode long runs of one shape into columns, for `deliveries`."""

from collections import OrderedDict
from collections.abc import Callable, Iterator
from contextlib import suppress

import msgspec
import numpy as np

from crescando.common.heavy_entries import HEAVY_ENTRIES, shape_bytes
from crescando.compute.statement.operations import Operations
from crescando.compute.statement.shape import Kind, Shape
from crescando.engine.decoding import parameter_types, read_calls, read_columns
from crescando.roles.storage.scheduler.batches import OperationBatch
from crescando.routing.batch import Delivery
from crescando.schema import DataType
from crescando.types import MessageKind


class DecodedShape(msgspec.Struct, frozen=True):
    """A decoded shape; `layout` has its parameter types if they can be decoded into columns, else None."""

    shape: Shape
    layout: tuple[DataType, ...] | None


class ShapeCache:
    """Decoded shapes by their encoding. The oldest are evicted above `n_max` entries or `bytes_max` bytes."""

    def __init__(self, n_max: int, bytes_max: int) -> None:
        self._n_max = n_max
        self._bytes_max = bytes_max
        self._bytes = 0
        self._known: OrderedDict[bytes, DecodedShape | None] = OrderedDict()

    def __len__(self) -> int:
        return len(self._known)

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._known)

    def of(self, body: bytes) -> DecodedShape | None:
        """Return the decoded shape, or None if it is malformed."""
        try:
            return self._known[body]
        except KeyError:
            self._bytes += len(body)
        with suppress(KeyError):  # None is left.
            while len(self._known) >= self._n_max or self._bytes > self._bytes_max:
                oldest, _ = self._known.popitem(last=False)
                self._bytes -= len(oldest)
        try:
            shape = Shape.decode(body)
            decoded = DecodedShape(shape, parameter_types(shape))
        except msgspec.MsgspecError, ValueError, RecursionError:
            decoded = None
        self._known[body] = decoded
        HEAVY_ENTRIES.add(self, body, shape_bytes(body))
        return decoded

    def pop(self, key: bytes, default: None) -> None:
        """Evict a shape, in any thread; see `heavy_entries`."""
        with suppress(KeyError):
            del self._known[key]
            self._bytes -= len(key)


RUN_MIN = 64
"""Below this length, columns cost more than they save."""

OPERATION_BYTES, RUN_BYTES = 1024, 256
"""Approximate memory of a decoded operation without its payload, alone and in a run."""


def decode_runs(
    delivery: Delivery, shape_of: Callable[[int], DecodedShape | None]
) -> Iterator[tuple[int, OperationBatch]]:
    """Yield the long runs of one shape in a delivery, each with the index of its first message.

    A run with anything irregular is skipped, so that its messages are decoded and fail individually.
    """
    calls = (
        read_calls(delivery.payload, delivery.payload_offsets) if len(delivery.number) >= RUN_MIN else None
    )
    if calls is None:
        return
    bounds = np.concatenate(([0], (calls.shape[1:] != calls.shape[:-1]).nonzero()[0] + 1, [len(delivery)]))
    for index in (np.diff(bounds) >= RUN_MIN).nonzero()[0].tolist():
        at = slice(*bounds[index : index + 2].tolist())
        known = shape_of(calls.shape.item(at.start))
        if known is None or known.layout is None:
            continue
        shape, is_read = known.shape, known.shape.kind is Kind.READ
        kind = int(MessageKind.READ if is_read else MessageKind.WRITE)
        if (delivery.kind[at] != kind).any() or (delivery.table[at] != shape.table).any():
            continue
        columns = read_columns(calls, np.arange(at.start, at.stop), known.layout)
        if columns is not None:
            run = Operations(
                delivery.position[at],
                delivery.number[at],
                delivery.sender,
                shape,
                delivery.scope[at],
                delivery.scopes,
                columns,
            )
            n_bytes = int((calls.stop[at] - calls.start[at]).sum()) // len(run)
            yield at.start, OperationBatch(run, n_bytes + RUN_BYTES, is_read)
