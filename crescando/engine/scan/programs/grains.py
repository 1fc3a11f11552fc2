"""Find how coarsely an expression depends on its columns.

An expression has the *grain* g in a number x if it depends only on ``x // g``. A month has the grain of a day
in its timestamp, so a table with a row per day replaces whatever is computed from it.
"""

from collections.abc import Callable
from contextlib import suppress
from math import gcd

from crescando.catalog.datatypes.registry import DataError
from crescando.catalog.datatypes.temporal.to_char import resolution
from crescando.catalog.datatypes.temporal.units import DAY, MICROS, unit_named
from crescando.catalog.datatypes.temporal.zones import zone_of
from crescando.catalog.datatypes.vardecimal import VARDECIMAL
from crescando.compute.expressions.unpacked import unpacked
from crescando.compute.expressions.values import Value
from crescando.compute.expressions.wide_scalars import QUOTIENT_DIGITS
from crescando.compute.functions.time_vectors import spans
from crescando.compute.statement.functions import EXTRACT_FIELDS, TRUNC_UNITS
from crescando.compute.statement.shape import Apply, ColumnRef, Term
from crescando.schema import DataType

_UNITS = {f"trunc_{each}": MICROS.get(each, DAY) for each in TRUNC_UNITS}
_UNITS |= {f"extract_{each}": MICROS.get(each, DAY) for each in EXTRACT_FIELDS if each != "epoch"}

_CYCLES = {"extract_hour": 24, "extract_minute": 60, "extract_second": 60}

_ZONED_DAYS_MAX = 40_000
"""The changes of a time zone are not listed for a longer period."""


class _UnknownError(Exception):
    """An argument is not the constant or the column that a rule needs."""


class Grains:
    """The rules, given the bounds of the columns, and the value of an expression if it is a constant."""

    def __init__(
        self, bounds: Callable[[ColumnRef], tuple[int, int]], constant: Callable[[Term], Value | None]
    ) -> None:
        self._column_bounds, self._evaluate = bounds, constant

    def arguments(self, term: Apply, grain: int) -> list[tuple[Term, int]]:
        """Return what an expression depends on, with its grains, if its result is needed at `grain`."""
        with suppress(_UnknownError, DataError):
            if found := self._of_time(term, grain) or self._of_number(term, grain):
                return [found]
        return [(each, 1) for each in term.args]

    def _of_time(self, term: Apply, grain: int) -> tuple[Term, int] | None:
        op, args = term.op, term.args
        if op in ("truncate_instant", "truncate_timestamp"):
            unit = unit_named(self._string(args[0]))
            size = MICROS.get(unit, DAY) if unit in TRUNC_UNITS else 1
            return args[1], self._in_zone(size, args[1], *args[2:])
        if op in ("bin_instant", "bin_timestamp"):
            _, days, micros = (int(each[0]) for each in spans(self._constant(args[0])))
            return args[1], gcd(days * DAY + micros, int(self._constant(args[2]).data[0])) or 1
        if not (args and args[0].type.is_timestamp):
            return None
        if op in _UNITS:
            return args[0], _UNITS[op] * gcd(grain, _CYCLES.get(op, 1))
        if op == "cast" and term.type is DataType.DATE:
            return args[0], DAY
        if op == "add_micros":
            return args[0], gcd(grain, int(self._constant(args[1]).data[0]))
        if op == "to_local":
            return args[0], self._in_zone(grain, *args)
        if op in ("format_instant", "format_timestamp"):
            return args[0], self._in_zone(resolution(self._string(args[1])) or 1, args[0], *args[2:])
        return None

    def _in_zone(self, grain: int, instants: Term, name: Term | None = None) -> int:
        """Return the grain in an instant that a grain in its local time has."""
        if name is None:
            return grain
        zone = zone_of(self._string(name))
        if zone.is_fixed:
            return gcd(grain, zone.first.offset)
        low, high = self._bounds(instants)
        if high - low > _ZONED_DAYS_MAX * DAY:
            raise _UnknownError
        changes = zone.changes(low, high)
        return gcd(grain, *changes.instants, *(each.offset for each in changes.periods))

    def _of_number(self, term: Apply, grain: int) -> tuple[Term, int] | None:
        if _keeps_units(term):
            return term.args[0], grain
        match term:
            case Apply("numeric_floor", (Apply("div" | "truediv", (number, divisor), kind),)) if (
                kind.is_wide_decimal
            ):
                # A quotient is rounded, but never up to an integer while the dividend is this short.
                if max(map(abs, self._bounds(number))) < 10**QUOTIENT_DIGITS:
                    return number, self._units(divisor, number.type.scale)
            case Apply("numeric_bucket", (Apply("cast" | "widen", (number,), kind), first, last, count)) if (
                kind is VARDECIMAL
            ):
                return self._of_buckets(number, first, last, count)
            case Apply("div" | "floordiv", (number, divisor), kind) if kind.is_integer:
                if self._bounds(number)[0] >= 0:
                    return number, self._units(divisor, 0)
        return None

    def _of_buckets(self, number: Term, first: Term, last: Term, count: Term) -> tuple[Term, int] | None:
        """Return the grain of ascending buckets whose bounds are all whole units of a number."""
        if not number.type.is_exact:
            return None
        low, high = (self._signed_units(each, number.type.scale) for each in (first, last))
        width, rest = divmod(high - low, self._units(count, 0))
        return (number, gcd(low, width)) if width > 0 and not rest else None

    def _units(self, divisor: Term, scale: int) -> int:
        """Return a positive constant in units of a scale."""
        if (units := self._signed_units(divisor, scale)) <= 0:
            raise _UnknownError
        return units

    def _signed_units(self, term: Term, scale: int) -> int:
        number = unpacked(self._constant(term))
        if number is None or len(number.units) > 1:
            raise _UnknownError
        units, rest = divmod(int(number.units[0][0]) * 10**scale, 10**number.scale)
        if rest or abs(units) >= 1 << 62:
            raise _UnknownError
        return int(units)

    def _bounds(self, term: Term) -> tuple[int, int]:
        while isinstance(term, Apply) and _keeps_units(term):
            term = term.args[0]
        if isinstance(term, Apply) and term.op in _CYCLES:
            return 0, _CYCLES[term.op] - 1
        if not isinstance(term, ColumnRef) or term.type.is_textual:
            raise _UnknownError
        return self._column_bounds(term)

    def _constant(self, term: Term) -> Value:
        value = self._evaluate(term)
        if value is None or not value.known()[0]:
            raise _UnknownError
        return value

    def _string(self, term: Term) -> str:
        value = self._constant(term)
        return str(value.get_dictionary().decode(value.data)[0])


def _keeps_units(term: Apply) -> bool:
    """Return whether an operator leaves the number of its argument as it is, unless that is out of range."""
    if term.op not in ("cast", "widen", "extract_epoch"):
        return False
    source, target = term.args[0].type, term.type
    if source.is_timestamp:
        return target.is_timestamp or (term.op == "extract_epoch" and target.is_decimal and target.scale == 6)
    return source.is_exact and bool(target.is_exact or target.precision) and source.scale == target.scale
