"""Checks of the computed arguments of a query's clauses."""

from functools import partial

from crescando.compute.functions.registry import define
from crescando.compute.statement.functions import Cause

_define = partial(define, "numbers")


@_define("limit_count", "_: int8 -> int8")
def _limit_count(count: int) -> int | Cause:
    """Checks that the argument of LIMIT is not negative."""
    return Cause.NEGATIVE_LIMIT if count < 0 else count


@_define("offset_count", "_: int8 -> int8")
def _offset_count(count: int) -> int | Cause:
    """Checks that the argument of OFFSET is not negative."""
    return Cause.NEGATIVE_SKIP if count < 0 else count


@_define("is_frame_size", "_: float8 -> bool", accepts_null=True)
def _is_frame_size(offset: float | None) -> bool | Cause:
    """Checks that the numeric offset of a window frame is neither NULL nor negative."""
    if offset is None:
        return Cause.NULL_ARGUMENT
    return True if offset >= 0 else Cause.NEGATIVE_OFFSET


@_define("percentile_fraction", "_: float8 -> float8")
def _fraction(fraction: float) -> float | Cause:
    """Checks that the argument of a percentile is between 0 and 1."""
    return fraction if 0 <= fraction <= 1 else Cause.INVALID_FRACTION
