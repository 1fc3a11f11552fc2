"""Turns a comparison such as ``date_trunc('day', at) = x`` into a range of the column.

For a function that never decreases, ``f(at) >= x`` holds from some least value of ``at`` onwards. Physical
values are integers, so ``f(at) > x`` is ``f(at) >= x + 1``, and the other comparisons follow from these two.
Calendar functions and time zones are inverted here, and the arithmetic on epochs below them in `epochs`.
"""

import math
from collections.abc import Sequence
from functools import partial
from itertools import pairwise
from typing import TYPE_CHECKING, Any

from crescando.catalog.datatypes.registry import DataError
from crescando.catalog.datatypes.temporal.units import DAY, MICROS, MONTHS, civil, day_number
from crescando.common.lazy import lazy_import
from crescando.compute.statement.functions import TEMPORAL, TRUNC_UNITS
from crescando.compute.statement.shape import Apply, ColumnRef, Parameter, Term
from crescando.expressions.binder.bounds import computed_slot, formula_of, is_constant
from crescando.expressions.parameters import Rebind, Slot, literal_type
from crescando.schema import DIGITS_MAX, DataType

if TYPE_CHECKING:
    from crescando.catalog.datatypes.temporal.fields import truncated
    from crescando.catalog.datatypes.temporal.zones import Zone, zone_of
    from crescando.expressions.binder.epochs import epoch_conversion
else:
    lazy_import(globals(), "crescando.catalog.datatypes.temporal.fields", "truncated")
    lazy_import(globals(), "crescando.catalog.datatypes.temporal.zones", "zone_of")
    lazy_import(globals(), "crescando.expressions.binder.epochs", "epoch_conversion")

_BOUNDS = {">=": {">=": 0}, ">": {">=": 1}, "<": {"<": 0}, "<=": {"<": 1}, "=": {">=": 0, "<": 1}}
"""For each comparison, those of the column, with what is added to the constant for each."""

_UNITS = {f"trunc_{unit}": unit for unit in TRUNC_UNITS}
_LENGTHS = {**MICROS, "day": DAY, "week": 7 * DAY}
_YEARS = (DataType.INT64, DataType.decimal(DIGITS_MAX))


def as_range(
    op: str, term: Term, constant: Term, slots: list[Slot], first: int, inverts_epochs: bool
) -> Term | None:
    """Return the range for ``term op constant``, and replace ``slots[first:]``; None if it has another form.

    Raises `Rebind` if no range is equivalent for the present values.
    """
    steps, column = [], term
    while isinstance(column, Apply) and (operand := _operand(column)) is not None:
        steps.append(column)
        column = operand
    conversion = epoch_conversion(column) if inverts_epochs else None
    if conversion is not None:
        column = conversion.column
    elif not (isinstance(column, ColumnRef) and column.type in TEMPORAL):
        return None
    if op not in _BOUNDS:
        return None
    is_plain = column is term and isinstance(constant, Parameter)
    if is_plain or not is_constant(constant) or constant.type is not literal_type(term.type):
        return None
    kind, evaluate = literal_type(column.type), formula_of(constant)

    def bound(added: int, parameters: Sequence[Any]) -> int | None:
        if (value := evaluate(parameters)) is None:
            return None
        least: Any = math.nextafter(value, math.inf) if added and term.type.is_float else value + added
        for step in steps:
            options = [parameters[each.index] for each in step.args if isinstance(each, Parameter)]
            if None in options:
                return None
            least = _least(step, options, least)
        if conversion is not None:
            return conversion.least(least, parameters)
        if not kind.descriptor.admits(least):
            raise Rebind
        return int(least)

    bounds = {op: 0} if column is term else _BOUNDS[op]
    slots[first:] = [computed_slot(kind, partial(bound, added), slots, first) for added in bounds.values()]
    tests = tuple(
        Apply(symbol, (column, Parameter(index, kind, False)), DataType.BOOL)
        for index, symbol in enumerate(bounds, first)
    )
    return tests[0] if len(tests) == 1 else Apply("and", tests, DataType.BOOL)


def _operand(term: Apply) -> Term | None:
    """Return the argument in which `_least` can invert a call, if any."""
    match term.op, term.args:
        case "cast", [Apply(op="extract_year") as year] if term.type in _YEARS:
            return year
        case "cast", [operand] if term.type in TEMPORAL and operand.type in TEMPORAL:
            return operand
        case op, [operand] if op in _UNITS or op == "extract_year":
            return operand
        case ("to_local", [operand, Parameter()]) | ("truncate_instant", [Parameter(), operand, Parameter()]):
            return operand if operand.type is DataType.TIMESTAMP else None
        case "from_local", [operand, Parameter()]:
            return operand
    return None


def _least(call: Apply, options: Sequence[str], result: int) -> int:
    """Return the least operand for which a call yields at least `result`."""
    if options:
        return _least_in_zone(call.op, options, result)
    if call.type is DataType.DATE:
        result *= DAY
    if call.op == "extract_year":
        result = day_number(result) * DAY
    elif call.op in _UNITS:
        result = _rounded_up(_UNITS[call.op], result)
    return -(-result // DAY) if call.args[0].type is DataType.DATE else result


def _least_in_zone(op: str, options: Sequence[str], result: int) -> int:
    try:
        zone = zone_of(options[-1])
    except DataError:
        raise Rebind from None
    if op == "from_local":
        return _least_local(zone, result)
    if op == "truncate_instant":
        # A unit below a day keeps the offset of each row.
        if (unit := options[0]) in MICROS or unit not in TRUNC_UNITS:
            raise Rebind
        result = _rounded_up(unit, zone.local(_unambiguous(zone, result)))
    return _unambiguous(zone, zone.instant(result))


def _least_local(zone: Zone, instant: int) -> int:
    """Return the local time from which `Zone.instant` yields at least an instant."""
    changes = zone.changes(instant, instant)
    for at, (before, after) in zip(changes.instants, pairwise(changes.periods), strict=True):
        jump = after.offset - before.offset
        if at < instant < at + jump:  # The skipped local times yield these instants too.
            raise Rebind
        if at + jump < instant <= at:  # A repeated local time yields only its later instant.
            return at + after.offset
    return zone.local(instant - 1) + 1


def _unambiguous(zone: Zone, instant: int) -> int:
    """Refuse an instant so near to a change of the offset that local times are out of order around it."""
    changes = zone.changes(instant, instant)
    for at, (before, after) in zip(changes.instants, pairwise(changes.periods), strict=True):
        if abs(instant - at) <= abs(after.offset - before.offset):
            raise Rebind
    return instant


def _rounded_up(unit: str, timestamp: int) -> int:
    previous = truncated(unit, timestamp - 1)
    if unit in _LENGTHS:
        return previous + _LENGTHS[unit]
    year, month, _ = civil(previous // DAY)
    return day_number(year, month + MONTHS[unit]) * DAY
