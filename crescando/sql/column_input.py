"""Normalises a value through the declared type of its column, which can say more than its `DataType`.

Every write and every comparison with a constant uses these rules; `expressions.values.fitting` applies them
to whole columns. Only clients do so. Recovery, restores and cascades copy stored rows unchanged.
"""

import math
import re
from collections.abc import Callable
from contextlib import suppress
from decimal import Decimal
from functools import lru_cache, partial
from typing import Any, NamedTuple

from msgspec.structs import replace

from crescando.catalog.datatypes import json, uuids, vardecimal
from crescando.catalog.datatypes.array_literals import mapped
from crescando.catalog.datatypes.arrays import LAYOUTS
from crescando.catalog.datatypes.documents import Document, to_json
from crescando.catalog.datatypes.precisions import PRECISIONS, ROUNDING, with_precision
from crescando.catalog.datatypes.registry import DataError
from crescando.catalog.datatypes.strings import StringType
from crescando.compute.statement.shape import Scalar
from crescando.errors import TypeMismatchError
from crescando.schema import ColumnDef, DataType
from crescando.sql.constant import Constant, converted, to_stored, with_elements


class StringForm(NamedTuple):
    """The normal form of a SQL type that is stored as a string.

    Attributes
    ----------
    normalise : callable
        Returns the normal form of a string, or raises `DataError`.
    operator : str
        The engine's equivalent of `normalise`, for computed values.
    is_normal : callable
        A cheap test that is true only of strings in normal form, though not of all.
    """

    name: str
    normalise: Callable[[str], str]
    operator: str
    is_normal: Callable[[str], object] = lambda _: False

    @property
    def is_json(self) -> bool:
        """Whether this is ``json`` or ``jsonb``."""
        return self.name in ("json", "jsonb")


UUID = StringForm("uuid", uuids.normalized, "uuid_input", uuids.STANDARD.fullmatch)
CHAR = StringForm("bpchar", lambda x: x.rstrip(" "), "rtrim", lambda x: not x.endswith(" "))
_JSON = StringForm("json", json.checked, "json_input")
_JSONB = StringForm("jsonb", json.normalized, "jsonb_input")
_FORMS = {each.name: each for each in (UUID, CHAR, _JSON, _JSONB)}


class ColumnInput(NamedTuple):
    """The rules of a declared type. `normalise` maps a stored value to the one that the column holds.

    For an array, `form` is that of its elements.
    """

    type: DataType
    normalise: Callable[[Any], Any]
    form: StringForm | None

    def stored(self, value: Constant) -> Scalar:
        """Return the stored form of a constant, or raise `TypeMismatchError`."""
        written = self.as_written(value)
        return None if written is None else converted(self.normalise, written, self.type)

    def as_written(self, value: Constant) -> Scalar:
        """Like `stored`, without normalising the result."""
        if self.form and self.type is DataType.STRING:
            value = _as_string(self.form, value)
        elif self.form and isinstance(value, tuple):
            value = with_elements(value, [_as_string(self.form, each) for each in value])
        return to_stored(value, self.type)

    def spellings(self, value: Constant) -> tuple[Constant, ...]:
        """Return the constants that a comparison with `value` must match, the normal one first.

        The value as written is among them, so that it still finds a row that was stored in that form.
        """
        if self.type is DataType.STRING and self.form and type(value) is str and self.form.is_normal(value):
            return (value,)
        with suppress(TypeMismatchError):  # An invalid value is compared as it is.
            if (written := self.as_written(value)) is not None:
                forms = dict.fromkeys((converted(self.normalise, written, self.type), written))
                return tuple(map(self.type.descriptor.format or str, forms))
        return (value,)


def input_of(column: ColumnDef) -> ColumnInput | None:
    """Return the rules of a column, or None if it takes every value of its `DataType` as it is."""
    if column.is_normalised or column.declared in PRECISIONS:
        return _input(column.type, column.declared)
    return None


def with_normal_form(column: ColumnDef) -> ColumnDef:
    """Return the column with `ColumnDef.is_normalised` set, if that gives it further rules."""
    normalised = replace(column, is_normalised=True)
    return normalised if input_of(normalised) and not input_of(column) else column


def form_of(column: ColumnDef) -> StringForm | None:
    """Return the normal form of a string column, if it has one."""
    rules = input_of(column)
    return rules.form if rules and column.type is DataType.STRING else None


def is_json(column: ColumnDef) -> bool:
    """Return whether a column has the type ``json`` or ``jsonb``."""
    form = form_of(column)
    return form is not None and form.is_json


def precision_of(column: ColumnDef) -> int | None:
    """Return the fractional digits of a second, or None if the column does not round."""
    digits = PRECISIONS.get(column.declared)
    return digits if digits is not None and column.type.value in ROUNDING else None


@lru_cache(maxsize=1024)
def _input(kind: DataType, declared: str) -> ColumnInput | None:
    if element := kind.descriptor.element:
        declared = declared.removesuffix("[]")
        inner, string_type = _input(element, declared), StringType.of(declared, 0)
        if string_type.length:  # `ColumnDef.max_length` does not apply to elements.
            inner = ColumnInput(element, partial(_with_length, string_type), None)
        elif string_type.name == CHAR.name:
            return None
        return inner and ColumnInput(kind, partial(_normalise_elements, kind, inner.normalise), inner.form)
    if kind is DataType.STRING:
        form = _FORMS.get(StringType.of(declared, 0).name)
        if form is None:
            return None
        return ColumnInput(kind, form.normalise, form)
    if declared in PRECISIONS and kind.value in ROUNDING:
        return ColumnInput(kind, partial(with_precision, kind, digits=PRECISIONS[declared]), None)
    if kind is vardecimal.VARDECIMAL and (sizes := re.fullmatch(r"numeric\((\d+),(\d+)\)", declared)):
        return ColumnInput(kind, partial(_with_scale, int(sizes[1]), int(sizes[2])), None)
    return None


def _normalise_elements(kind: DataType, normalise: Callable[[Any], Any], stored: bytes) -> bytes:
    return LAYOUTS[kind].store(mapped(normalise, LAYOUTS[kind].load(stored)))


def _with_length(kind: StringType, string: str) -> str:
    unpadded = string.rstrip(" ")
    if len(unpadded) > kind.length:
        raise DataError("22001", f"value too long for type {kind}")
    # Unlike a column's values, elements are not padded on output.
    return unpadded.ljust(kind.length) if kind.name == CHAR.name else string[: kind.length]


def _with_scale(precision: int, scale: int, stored: bytes) -> bytes:
    return vardecimal.pack(vardecimal.fitted(vardecimal.unpack(stored), precision, scale))


def _as_string(form: StringForm, value: Constant) -> Constant:
    """Convert the Python values other than strings that a type takes."""
    if form is UUID and isinstance(value, bytes) and len(value) == 16:
        return value.hex()
    is_number = isinstance(value, int | Decimal) or (isinstance(value, float) and math.isfinite(value))
    if form.is_json and (is_number or isinstance(value, Document | tuple)):
        return converted(to_json, value, DataType.STRING)
    return value
