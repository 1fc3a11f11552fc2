"""Conversion of a call's values to the parameters of a cached plan.

The result always equals that of `crescando.client.expressions.parameters.fill`. Most values need only a
range check; values that fail it raise `Rebind` and take the general path, which also reports errors.
"""

from __future__ import annotations

import datetime as dt
from collections.abc import Callable, Sequence
from decimal import Decimal
from functools import partial
from types import NoneType
from typing import Any

import numpy as np

from crescando.client.data.constant import INTEGER_RANGE, physical
from crescando.client.expressions.parameters import NOW, Rebind, Slot, filled
from crescando.schema import DataType

Signature = tuple[type, ...]
"""The exact types of an operation's values, in order."""

_STABLE_TYPES = frozenset(
    {NoneType, bool, int, float, str, bytes, Decimal, dt.date, dt.datetime, tuple, list, np.int64, np.float64}
)
"""All values of one of these types normalise to the same type, so they can share a plan."""

AS_GIVEN: dict[DataType, type] = {
    **dict.fromkeys(INTEGER_RANGE, int),
    DataType.BOOL: bool,
    DataType.FLOAT64: float,
    DataType.STRING: str,
    DataType.BYTES: bytes,
}
"""The Python type whose values are already physical values of a data type."""


class QuickFill:
    """Fills the slots of a plan from tuples of one signature, whose values are in the order of `keys`."""

    def __init__(self, slots: Sequence[Slot], signature: Signature, keys: Sequence[int | str]) -> None:
        self._integers: list[tuple[int, int, int]] = []
        self._strings: list[int] = []
        self._sources: list[tuple[int, Callable[[Any], Any] | None]] = []
        places = {key: place for place, key in enumerate(keys)}
        for slot in slots:
            place = 0 if slot.is_fixed else places[slot.source.key]
            given = signature[place]
            convert = _converter(slot, given)
            self._sources.append((place, convert))
            if convert is None and given is int:
                self._integers.append((place, *INTEGER_RANGE[slot.kind]))
            elif convert is None and given is str:
                self._strings.append(place)
        self.is_as_given = self._sources == [(place, None) for place in range(len(signature))]

    def fill(self, values: tuple[Any, ...]) -> tuple[Any, ...]:
        """Return the parameters of one operation, or raise `Rebind` or `TypeMismatchError`."""
        for place, low, high in self._integers:
            if not low <= values[place] <= high:
                raise Rebind
        for place in self._strings:
            if not values[place].isascii():
                physical(values[place])  # Rejects lone surrogates.
        if self.is_as_given:
            return values
        return tuple([convert(values[at]) if convert else values[at] for at, convert in self._sources])

    def fill_all(self, columns: Sequence[Sequence[Any]]) -> list[Sequence[Any]]:
        """Like `fill`, for many operations, column by column."""
        for place, low, high in self._integers:
            if min(columns[place]) < low or max(columns[place]) > high:
                raise Rebind
        for place in self._strings:
            if not all(map(str.isascii, columns[place])):
                for value in columns[place]:
                    physical(value)
        return [list(map(convert, columns[at])) if convert else columns[at] for at, convert in self._sources]


def quick_fill(slots: Sequence[Slot], signature: Signature, keys: Sequence[int | str]) -> QuickFill | None:
    """Return a `FastFill`, or None if the slots or the types need the general path."""
    if not slots or not keys or not _STABLE_TYPES.issuperset(signature):
        return None
    if any(slot.source is NOW or (type(slot.source) is tuple and not slot.is_fixed) for slot in slots):
        return None
    return QuickFill(slots, signature, keys)


def signature_of(columns: Sequence[Sequence[Any]]) -> Signature | None:
    """Return the type of each column of values, or None if a column has several."""
    kinds = [set(map(type, column)) for column in columns]
    return None if any(len(each) != 1 for each in kinds) else tuple(each.pop() for each in kinds)


def _converter(slot: Slot, given: type) -> Callable[[Any], Any] | None:
    """Return the function that converts a value for a slot, or None if it needs no conversion."""
    if slot.is_fixed:
        return lambda _: slot.stored
    if slot.convert is None and not slot.many:
        # Compared with another type, a constant's type can depend on its value.
        if AS_GIVEN.get(slot.kind) is given and AS_GIVEN.get(slot.near or slot.kind) is given:
            return None
        if given is dt.datetime and slot.kind.is_timestamp:
            zone = dt.UTC if slot.kind is DataType.TIMESTAMP else None
            return lambda value: physical(value) if value.tzinfo is zone else filled(slot, value)
    return partial(filled, slot)
