"""Validation and sub-ranges of reads from a pinned snapshot, shared by both engines.

Such a read splits its key range into sub-ranges of equal width and returns its rows in sub-range order.
"""

from __future__ import annotations

from typing import Any

from crescando.engine.plan import Plan
from crescando.engine.statement.shape import Kind, Shape
from crescando.engine.validate import StaleShape, validate_parameters
from crescando.errors import StatementError
from crescando.schema import TableSchema
from crescando.types import KeyRange, ProcessId

NOBODY = ProcessId("", "")


def check_pinned_read(
    shape: Shape,
    parameters: tuple[Any, ...],
    schema: TableSchema,
    plan: Plan | Exception,
    key_range: KeyRange,
    n_strips: int,
) -> Plan:
    """Return `plan` if the read can be paged by sub-range; raise `StatementError` if not.

    `plan` is an exception if planning failed.
    """
    if isinstance(plan, Exception):
        raise StatementError(str(plan))
    try:
        validate_parameters(shape, schema, parameters)
    except StaleShape as fault:
        raise StatementError(str(fault)) from fault
    if shape.kind is not Kind.READ or shape.is_grouped or shape.limit is not None:
        raise StatementError("pinned reads do not support writes, GROUP BY, aggregates, ORDER BY or LIMIT")
    if not 0 <= key_range.low <= key_range.high or not 0 < n_strips <= key_range.high - key_range.low + 1:
        raise StatementError(f"cannot split {key_range} into {n_strips} sub-ranges")
    return plan


def strip_of(position: int, key_range: KeyRange, n_strips: int) -> int:
    """Return the index of the sub-range that contains a ring position."""
    width = -(-(key_range.high - key_range.low + 1) // n_strips)
    return (position - key_range.low) // width
