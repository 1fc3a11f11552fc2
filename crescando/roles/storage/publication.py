"""Decode the writes that a transaction commits together with its DDL (`routing.control.Publish`).

They need no certification, because the client has validated its reads under table locks.

Invariants:

- They run directly after the catalog change and in the same cycle, so one log record holds both.
- Every process logs all of them, whatever it stores, because recovery may find the change in its log alone.
"""

from typing import Any

import msgspec

from crescando.compute.statement.shape import Kind, Operation, decode_parameters, decode_row, is_fork
from crescando.engine.validate import StaleShape, validate_fork, validate_parameters, validate_shape
from crescando.errors import StatementError
from crescando.roles.protocol.commits import decode_writes
from crescando.roles.storage.scheduler.decoding import ShapeCache
from crescando.routing.batch import Message
from crescando.routing.catalog import Catalog
from crescando.routing.control import Publish
from crescando.types import FULL_RING

_INVALID = (
    msgspec.MsgspecError,
    ValueError,
    LookupError,
    TypeError,
    RecursionError,
    StaleShape,
    StatementError,
)


def published_writes(
    body: Publish, message: Message, at: int, catalog: Catalog, shapes: ShapeCache
) -> list[Operation]:
    """Return the writes, bound to the catalog after the message; none if one of them is invalid."""
    operations: list[Operation] = []
    bound = {}
    try:
        for encoded, values in decode_writes(body.writes):
            if encoded not in bound:
                known = shapes.of(encoded)
                schema = catalog.by_id(known.shape.table) if known else None
                if (
                    known is None
                    or schema is None
                    or schema.id not in body.written
                    or known.shape.kind is Kind.READ
                ):
                    return []
                bound[encoded] = msgspec.structs.replace(known.shape, schema_version=schema.version), schema
                if is_fork(known.shape):
                    validate_fork(known.shape, schema, catalog.by_id(known.shape.source))
                else:
                    validate_shape(*bound[encoded])
            shape, schema = bound[encoded]
            row = decode_row(values) if shape.columns else None
            parameters: Any = row or decode_parameters(shape, values)
            validate_parameters(shape, schema, tuple(parameters))
            step = len(operations)
            operations.append(
                Operation(at, message.sender, message.number, shape, parameters, (FULL_RING,), step)
            )
    except _INVALID:
        return []
    return operations
