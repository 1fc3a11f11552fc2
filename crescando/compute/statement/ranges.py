"""Partition pruning: the ring ranges that a predicate or a set of rows can touch.

Clients attach these ranges to each operation for routing; engines still evaluate the full predicate.

The result may be too wide but never too narrow. For a row outside it, the predicate must be FALSE or UNKNOWN,
so that the row neither matches nor raises an error. An unrecognised predicate yields the whole ring.
So does a key that a partitioner rejects: it then matches no row, and a failing plug-in hides none.
"""

import math
from collections.abc import Collection
from fractions import Fraction
from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.compute import guard
from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.statement.partition import bound_position, position_function, positions_of
from crescando.compute.statement.partitioner import RejectedKeyError, partitioner_of
from crescando.compute.statement.shape import Apply, ColumnRef, Parameter, Scalar, Term
from crescando.schema import CustomPartition, DataType, RangePartition, TableSchema
from crescando.types import FULL_RING, REFERENCE_RANGE, RING_MAX, KeyRange

RANGES_MAX = 64
"""Maximum ranges per operation, which keeps message headers small. The closest ones are merged."""

Ranges = tuple[KeyRange, ...]

_FULL: Ranges = (FULL_RING,)
_ORDERINGS = ("<", "<=", ">", ">=")
_FLIPPED = {"=": "=", "<": ">", "<=": ">=", ">": "<", ">=": "<="}

_SCALAR_KEYS_MAX = 4
"""Up to this many keys are hashed faster without NumPy."""


def key_ranges(schema: TableSchema, where: Term | None, parameters: tuple[Any, ...]) -> Ranges:
    """Return at most `RANGES_MAX` disjoint, ascending ranges that cover the rows a predicate can match.

    The result is never empty: an unsatisfiable predicate yields position 0, so that one process replies.
    """
    if schema.is_reference:
        return (REFERENCE_RANGE,)
    if where is None or not schema.partition_key:
        return _FULL
    try:
        found = _term_ranges(schema, where, parameters)
    except RejectedKeyError:
        return _FULL
    return merge_neighbours(found) if found else (KeyRange(0, 0),)


def ranges_of_table(schema: TableSchema) -> Ranges:
    """Return the ranges that can have rows of a table."""
    return (REFERENCE_RANGE,) if schema.is_reference else _FULL


def ranges_of_positions(positions: NDArray[np.uint64]) -> Ranges:
    """Return at most `RANGES_MAX` ranges that cover the ring positions of inserted rows."""
    if len(positions) == 0:
        return (KeyRange(0, 0),)
    if len(positions) <= RANGES_MAX:
        points = sorted(set(positions.tolist()))
        return tuple(map(KeyRange, points, points))
    ordered = np.sort(positions)
    unique = ordered[np.append(True, ordered[1:] != ordered[:-1])]
    if len(unique) > RANGES_MAX:
        gaps = np.diff(unique)
        cuts = np.sort(np.argpartition(gaps, -(RANGES_MAX - 1))[-(RANGES_MAX - 1) :])
    else:
        cuts = np.arange(len(unique) - 1)
    lows = unique[np.concatenate(([0], cuts + 1))]
    highs = unique[np.concatenate((cuts, [len(unique) - 1]))]
    return tuple(KeyRange(low, high) for low, high in zip(lows.tolist(), highs.tolist(), strict=True))


def union(left: Ranges, right: Ranges) -> Ranges:
    """Return the union as disjoint, ascending ranges."""
    merged: list[KeyRange] = []
    for low, high in sorted((*left, *right)):
        if merged and low <= merged[-1].high + 1:
            merged[-1] = KeyRange(merged[-1].low, max(high, merged[-1].high))
        else:
            merged.append(KeyRange(low, high))
    return tuple(merged)


def intersect(left: Ranges, right: Ranges) -> Ranges:
    """Return the intersection of two lists of disjoint, ascending ranges."""
    shared: list[KeyRange] = []
    i = j = 0
    while i < len(left) and j < len(right):
        low, high = max(left[i].low, right[j].low), min(left[i].high, right[j].high)
        if low <= high:
            shared.append(KeyRange(low, high))
        if left[i].high < right[j].high:
            i += 1
        else:
            j += 1
    return tuple(shared)


def merge_neighbours(ranges: Ranges) -> Ranges:
    """Reduce disjoint, ascending ranges to `RANGES_MAX` by closing the smallest gaps."""
    surplus = len(ranges) - RANGES_MAX
    if surplus <= 0:
        return ranges
    lows = np.fromiter((key_range.low for key_range in ranges), np.uint64, len(ranges))
    highs = np.fromiter((key_range.high for key_range in ranges), np.uint64, len(ranges))
    gaps = lows[1:] - highs[:-1]
    kept = np.sort(np.argsort(gaps, kind="stable")[surplus:])
    starts = lows[np.concatenate(([0], kept + 1))].tolist()
    return tuple(map(KeyRange, starts, highs[np.concatenate((kept, [-1]))].tolist()))


def number_of(kind: DataType, value: Any) -> Any:
    """Convert a decimal's scaled integer to a `Fraction`; return other values unchanged."""
    return value if value is None or not kind.is_decimal else Fraction(value, 10**kind.scale)


def key_constant(kind: DataType, value: Scalar | Fraction) -> Scalar:
    """Convert a result of `number_of` to the equal physical value of type `kind`; None if there is none."""
    if value is None or kind.is_textual or kind is DataType.BOOL:
        return value  # type: ignore[return-value]
    if kind.is_float:
        return _float_constant(kind, value)
    if isinstance(value, int) and not kind.is_decimal:
        limit = 1 << (8 * PHYSICAL[kind].itemsize - 1)
        return value if -limit <= value < limit else None
    if isinstance(value, (str, bytes)) or not math.isfinite(value):
        return None
    units = Fraction(value) * 10**kind.scale
    if units.denominator != 1:
        return None
    if kind.is_decimal:
        return int(units) if abs(units) < 10**kind.precision else None
    return key_constant(kind, int(units))


def _float_constant(kind: DataType, value: Scalar | Fraction) -> float | None:
    try:
        wide = float(value)  # type: ignore[arg-type]
    except OverflowError:
        return None
    if isinstance(value, (int, Fraction)) and wide != value:
        return None
    with np.errstate(over="ignore"):
        narrow = float(PHYSICAL[kind].type(wide))
    return wide if narrow == wide or wide != wide else None


def _term_ranges(schema: TableSchema, term: Term, parameters: tuple[Any, ...]) -> Ranges:
    """Unite the ranges of an OR and intersect those of an AND; only partition key comparisons narrow them."""
    if not isinstance(term, Apply):
        return _FULL
    if term.op == "or":
        found: Ranges = ()
        for argument in term.args:
            guard.check()
            found = union(found, _term_ranges(schema, argument, parameters))
            if found == _FULL:
                break
        return found
    if term.op != "and":
        comparison = _comparison(schema, term, parameters)
        return _FULL if comparison is None else _comparison_ranges(schema, *comparison)
    found, bounds = _FULL, []
    for argument in term.args:
        # A partitioner need not preserve order, so it receives both ends of an interval together.
        comparison = _comparison(schema, argument, parameters)
        if comparison is None:
            found = intersect(found, _term_ranges(schema, argument, parameters))
        elif comparison[0] in _ORDERINGS and comparison[1] is not None:
            bounds.append(comparison)
        else:
            found = intersect(found, _comparison_ranges(schema, *comparison))
    return intersect(found, key_interval(schema, bounds)) if bounds else found


def _comparison(schema: TableSchema, term: Term, parameters: tuple[Any, ...]) -> tuple[str, Any] | None:
    """Return the operator and constant of ``partition_key op constant``; None for any other expression."""
    if not isinstance(term, Apply) or len(term.args) != 2:
        return None
    left, right, op = term.args[0], term.args[1], term.op
    if isinstance(left, Parameter) and isinstance(right, ColumnRef) and op in _FLIPPED:
        left, right, op = right, left, _FLIPPED[op]
    if not (isinstance(left, ColumnRef) and isinstance(right, Parameter)):
        return None
    if left.column != schema.column(schema.partition_key).id:
        return None
    constant = parameters[right.index]
    if right.many:
        return op, tuple(number_of(right.type, x) for x in constant) if right.type.is_decimal else constant
    return op, number_of(right.type, constant)


def _comparison_ranges(schema: TableSchema, op: str, constant: Any) -> Ranges:
    """Return the ranges that ``partition_key op constant`` can touch."""
    if op == "in":
        return _point_ranges(schema, constant)
    if op not in _FLIPPED:
        return _FULL
    if constant is None:
        return ()
    if op == "=":
        return _point_ranges(schema, (constant,))
    return key_interval(schema, [(op, constant)])


def key_interval(schema: TableSchema, bounds: list[tuple[str, Any]]) -> Ranges:
    """Return the ranges of the keys that satisfy all `bounds`, such as ``(">=", 3)``."""
    partition = schema.partition
    if isinstance(partition, RangePartition):
        first = max((bound_position(partition, x) for op, x in bounds if op[0] == ">"), default=0)
        last = min((bound_position(partition, x) for op, x in bounds if op[0] == "<"), default=RING_MAX)
        return (KeyRange(first, last),) if first <= last else ()
    if not isinstance(partition, CustomPartition):
        return _FULL
    kind = schema.column(schema.partition_key).type
    closed = [(op[0], x) for op, constant in bounds if (x := _closed_bound(kind, op, constant)) is not None]
    low = max((x for side, x in closed if side == ">"), default=None)
    high = min((x for side, x in closed if side == "<"), default=None)
    if low is not None and high is not None and low > high:
        return ()
    return union(partitioner_of(schema).ranges(low, high), ())


def _closed_bound(kind: DataType, op: str, constant: Any) -> Any:
    """Return an inclusive bound as a physical value of the key's type; None if the type has none."""
    if kind.is_textual or kind is DataType.BOOL:
        return constant
    if not math.isfinite(constant):
        return None
    if kind.is_float:
        return float(constant)
    units = Fraction(constant) * 10**kind.scale
    down, up = math.floor(units), math.ceil(units)
    bound = {"<": up - 1, "<=": down, ">": down + 1, ">=": up}[op]
    if not kind.is_number and (bounds := kind.descriptor.bounds):
        return bound if bounds[0] <= bound <= bounds[1] else None
    return key_constant(kind, number_of(kind, bound))


def _point_ranges(schema: TableSchema, constants: Collection[Any]) -> Ranges:
    """Return ranges that cover the position of each constant that the partition key can equal."""
    keys = _key_constants(schema.column(schema.partition_key).type, constants)
    if len(keys) > _SCALAR_KEYS_MAX:
        return ranges_of_positions(positions_of(schema, keys))
    points = sorted(set(map(position_function(schema), keys)))
    return tuple(map(KeyRange, points, points))


def _key_constants(kind: DataType, constants: Collection[Any]) -> list[Any]:
    """Return the results of `key_constant` other than None. A join can supply millions of integers."""
    are_integers = kind.is_integer and set(map(type, constants)) == {int}
    if are_integers and None not in (key_constant(kind, min(constants)), key_constant(kind, max(constants))):
        return list(constants)
    return list({key_constant(kind, constant) for constant in constants} - {None})
