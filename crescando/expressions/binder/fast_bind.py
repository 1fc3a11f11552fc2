"""Fast conversion of a call's values to the parameters of a plan that `template.Prepared` has cached.

The result always equals that of `crescando.expressions.parameters.fill`. Most values need only a range
check; values that fail it raise `Rebind` and take the general path, which also reports errors.

Binding two integers and a string takes 1 µs this way and 12 µs on the general path (AMD EPYC, Python 3.11).
"""

import re
import sys
from collections.abc import Callable, Sequence
from decimal import Decimal
from functools import partial
from types import NoneType
from typing import TYPE_CHECKING, Any

import numpy as np

from crescando.catalog.datatypes import TYPES
from crescando.catalog.datatypes.datetimes import days, microseconds
from crescando.common.dates import dt
from crescando.common.lazy import lazy_import
from crescando.expressions.binder.spelled import only_spelling
from crescando.expressions.draws import new_seed
from crescando.expressions.exact import compared
from crescando.expressions.parameters import NOW, Rebind, Slot, fill_slot, literal_type
from crescando.schema import DataType
from crescando.sql.clock import current_time
from crescando.sql.column_input import form_of
from crescando.sql.constant import INTEGER_RANGE, AssumedUtc, Numeral, UuidString, physical, units_of

if TYPE_CHECKING:
    from crescando.expressions.values import fitting
else:
    lazy_import(globals(), "crescando.expressions.values", "fitting")

Signature = tuple[type, ...]
"""The exact types of an operation's values, in order."""

_STABLE_TYPES = frozenset(
    {NoneType, bool, int, float, str, bytes, Decimal, dt.date, dt.datetime, tuple, list, np.int64, np.float64}
    | {Numeral, AssumedUtc, UuidString}
)
"""All values of one of these types normalise to the same type, so they can share a plan."""

PHYSICAL_TYPES = {kind: each.stored for kind, each in TYPES.items() if each.is_plain}
"""The Python type whose values are already physical values of a data type."""


class FastFill:
    """Fills the slots of a plan from tuples of one signature, whose values are in the order of `keys`."""

    def __init__(self, slots: Sequence[Slot], signature: Signature, keys: Sequence[int | str]) -> None:
        self._integers: list[tuple[int, int, int]] = []
        self._strings: list[int] = []
        self._sources: list[tuple[int, Callable[[Any], Any] | None]] = []
        self._reads_clock = any(slot.source is NOW for slot in slots)
        if self._reads_clock or not signature:  # The time is a further value. A constant may name any value.
            self._reads_clock, signature, keys = True, (*signature, AssumedUtc), (*keys, NOW.key)
        indexes = {key: index for index, key in enumerate(keys)}
        for slot in slots:
            index = 0 if slot.is_fixed else indexes[slot.source.key]
            value_type = signature[index]
            convert = _converter(slot, value_type)
            self._sources.append((index, convert))
            if convert is None and value_type is int:
                self._integers.append((index, *INTEGER_RANGE[slot.kind]))
            elif convert is None and value_type is str:
                self._strings.append(index)
        self.is_identity = self._sources == [(index, None) for index in range(len(signature))]

    def fill(self, values: tuple[Any, ...]) -> tuple[Any, ...]:
        """Return the parameters of one operation, or raise `Rebind` or `TypeMismatchError`."""
        if self._reads_clock:
            values += (current_time(),)
        for index, low, high in self._integers:
            if not low <= values[index] <= high:
                raise Rebind
        for index in self._strings:
            if not values[index].isascii():
                physical(values[index])  # Rejects lone surrogates.
        if self.is_identity:
            return values
        return tuple([convert(values[at]) if convert else values[at] for at, convert in self._sources])

    def fill_all(self, columns: Sequence[Sequence[Any]]) -> list[Sequence[Any]]:
        """Like `fill`, for many operations, column by column."""
        if self._reads_clock:
            columns = [*columns, [current_time()] * len(columns[0])]
        for index, low, high in self._integers:
            if min(columns[index]) < low or max(columns[index]) > high:
                raise Rebind
        for index in self._strings:
            if not all(map(str.isascii, columns[index])):
                for value in columns[index]:
                    physical(value)
        return [list(map(convert, columns[at])) if convert else columns[at] for at, convert in self._sources]


def fast_fill(slots: Sequence[Slot], signature: Signature, keys: Sequence[int | str]) -> FastFill | None:
    """Return a `FastFill`, or None if the slots or the types need the general path."""
    if not _STABLE_TYPES.issuperset(signature):
        return None
    if any(slot.compute or (type(slot.source) is tuple and not slot.is_fixed) for slot in slots):
        return None
    return FastFill(slots, signature, keys)


def signature_of(columns: Sequence[Sequence[Any]]) -> Signature | None:
    """Return the type of each column of values, or None if a column has several."""
    kinds = [set(map(type, column)) for column in columns]
    return None if any(len(each) != 1 for each in kinds) else tuple(each.pop() for each in kinds)


def _converter(slot: Slot, value_type: type) -> Callable[[Any], Any] | None:
    """Return the function that converts a value for a slot, or None if it needs no conversion."""
    if slot.is_fixed:
        return lambda _: slot.stored
    if slot.convert is new_seed:
        return new_seed
    if value_type is str and slot.target is not None and slot.target.type is DataType.STRING:
        limit = slot.target.max_length
        if form := form_of(slot.target):
            return partial(_normal_string, slot, form.is_normal, limit or sys.maxsize)
        if getattr(slot.convert, "func", None) is fitting.fitted_value:
            if slot.target.enum:
                labels = slot.target.enum.ranks
                return lambda value: value if value in labels else fill_slot(slot, value)
            return lambda value: value if len(value) <= limit and value.isascii() else fill_slot(slot, value)
    is_spelled = isinstance(slot.convert, partial) and slot.convert.func is only_spelling
    if is_spelled and value_type is str and slot.kind is DataType.STRING:
        rules = slot.convert.args[0]  # type: ignore[union-attr]
        if rules.form and rules.type is DataType.STRING:
            return partial(_normal_string, slot, rules.form.is_normal, sys.maxsize)
        return lambda value: physical(slot.convert(value))  # type: ignore[misc]
    if slot.target is None and not slot.many and (read := _operand_reader(slot, value_type)):
        return partial(read, slot)
    if slot.convert is None and not slot.many:
        # Compared with another type, a constant's type can depend on its value.
        if (
            PHYSICAL_TYPES.get(slot.kind) is value_type
            and PHYSICAL_TYPES.get(slot.peer_type or slot.kind) is value_type
        ):
            return None
        if value_type is AssumedUtc and slot.kind.is_timestamp and slot.source is NOW:
            return microseconds
        if value_type is dt.datetime and slot.kind.is_timestamp:
            zone = dt.UTC if slot.kind is DataType.TIMESTAMP else None
            return lambda value: physical(value) if value.tzinfo is zone else fill_slot(slot, value)
        if value_type is Decimal and slot.target is not None and slot.target.type.is_decimal:
            return partial(decimal_units, slot.target.type, partial(fill_slot, slot))
    if value_type in (tuple, list, str, bytes):  # These may change, or be too large to retain.
        return partial(fill_slot, slot)
    latest: tuple[object, Any] = object(), None

    def convert(value: object) -> Any:
        # The literals of a statement are the same objects at each execution.
        nonlocal latest
        if (known := latest)[0] is not value:
            known = latest = value, fill_slot(slot, value)
        return known[1]

    return convert


def _operand_reader(slot: Slot, value_type: type) -> Callable[[Slot, Any], Any] | None:
    """Return a function for the usual literals beside an operand of another Python type, if there is one."""
    kind = slot.kind
    # `compared` changes neither a string nor the value of a number that is compared with a decimal.
    is_unchanged = slot.convert is None or (
        isinstance(slot.convert, partial)
        and slot.convert.func is compared
        and slot.convert.args[0] is slot.peer_type
    )
    if not is_unchanged or slot.peer_type is None or kind is not literal_type(slot.peer_type):
        return None
    if value_type is str:
        return _STRING_READERS.get(kind)
    return _units if kind.is_decimal and value_type in (int, Numeral) else None


def _date(slot: Slot, value: str) -> Any:
    if _DATE.fullmatch(value):
        try:
            return days(dt.date.fromisoformat(value))
        except ValueError:
            pass  # Reported below.
    return fill_slot(slot, value)


def _timestamp(slot: Slot, value: str) -> Any:
    if (found := _TIMESTAMP.fullmatch(value)) and (slot.kind is DataType.TIMESTAMP or not found["zone"]):
        try:
            return microseconds(dt.datetime.fromisoformat(value))
        except ValueError:
            pass  # Reported below.
    return fill_slot(slot, value)


def _units(slot: Slot, value: int | Numeral) -> Any:
    units = units_of(value, slot.kind.scale)
    return fill_slot(slot, value) if units is None else units


_DATE = re.compile(r"(?a)\d{4}-\d\d-\d\d")
_TIMESTAMP = re.compile(rf"{_DATE.pattern} (?:[01]\d|2[0-3]):\d\d:\d\d(?:\.\d{{6}})?(?P<zone>\+00:00)?")
"""The spelling of `str` for a datetime in UTC, which the translation of a PostgreSQL literal has."""
_STRING_READERS = {DataType.DATE: _date, DataType.TIMESTAMP: _timestamp, DataType.TIMESTAMP_NTZ: _timestamp}


def _normal_string(slot: Slot, is_normal: Callable[[str], object], limit: int, value: str) -> Any:
    return value if len(value) <= limit and value.isascii() and is_normal(value) else fill_slot(slot, value)


def decimal_units(kind: DataType, otherwise: Callable[[Decimal], Any], value: Decimal) -> Any:
    """Return the physical value of a number that a decimal type holds exactly; `otherwise` takes others."""
    _, digits, exponent = value.as_tuple()
    scale = kind.scale
    if (
        type(exponent) is not int
        or not -scale <= exponent <= 0
        or len(digits) + exponent > kind.precision - scale
    ):
        return otherwise(value)
    numerator, denominator = value.as_integer_ratio()
    return numerator * 10**scale // denominator
