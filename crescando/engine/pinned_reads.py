"""Validation and sub-ranges of reads from a pinned snapshot, shared by both engines.

Such a read splits its key range into sub-ranges of equal width and returns its rows in sub-range order.
"""

from typing import Any

from crescando.compute.statement.shape import Kind, Shape
from crescando.engine.plan import ShapePlan
from crescando.engine.validate import StaleShape, validate_parameters
from crescando.errors import StatementError
from crescando.schema import TableSchema
from crescando.types import KeyRange, ProcessId

NO_SENDER = ProcessId("", "")


def check_pinned_read(
    shape: Shape,
    parameters: tuple[Any, ...],
    schema: TableSchema,
    plan: ShapePlan | Exception,
    key_range: KeyRange,
    n_subranges: int,
) -> ShapePlan:
    """Return `plan` if the read can be paged by sub-range; raise `StatementError` if not.

    `plan` is an exception if planning failed.
    """
    if isinstance(plan, Exception):
        raise StatementError(str(plan))
    try:
        validate_parameters(shape, schema, parameters)
    except StaleShape as error:
        raise StatementError(str(error)) from error
    if shape.kind is not Kind.READ or shape.is_grouped or shape.limit is not None:
        raise StatementError("pinned reads do not support writes, GROUP BY, aggregates, ORDER BY or LIMIT")
    if not 0 <= key_range.low <= key_range.high or not 0 < n_subranges <= key_range.high - key_range.low + 1:
        raise StatementError(f"cannot split {key_range} into {n_subranges} sub-ranges")
    return plan


def subrange_of(position: int, key_range: KeyRange, n_subranges: int) -> int:
    """Return the index of the sub-range that contains a ring position."""
    width = -(-(key_range.high - key_range.low + 1) // n_subranges)
    return (position - key_range.low) // width
