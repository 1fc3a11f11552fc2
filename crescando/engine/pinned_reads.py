"""Validation and sub-ranges of pinned reads, shared by both engines."""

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
    """Give the plan of a read that can be given strip by strip.

    Raises
    ------
    StatementError
        If it cannot.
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
    """Give in which strip of a range a position lies."""
    width = -(-(key_range.high - key_range.low + 1) // n_strips)
    return (position - key_range.low) // width
