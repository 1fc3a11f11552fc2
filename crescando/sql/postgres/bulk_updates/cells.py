"""The types and values of the constants that a bulk update lists."""

import re
from collections.abc import Callable, Sequence
from decimal import Decimal
from operator import itemgetter
from typing import Any, NamedTuple

from crescando.catalog.datatypes import vardecimal
from crescando.sql.constant import normalise, to_stored
from crescando.sql.dialects import POSTGRES
from crescando.sql.lexer import scan
from crescando.sql.postgres import oids
from crescando.sql.postgres.inputs import TEMPORAL, parser
from crescando.sql.postgres.inputs.invalid import out_of_range
from crescando.sql.postgres.types import BY_OID

INTEGERS, STRINGS = (oids.INT2, oids.INT4, oids.INT8), (oids.TEXT, oids.VARCHAR)
KEY_TYPES = (*INTEGERS, *STRINGS, oids.UUID)
_STORED_AS_GIVEN = (*KEY_TYPES, oids.BOOL, oids.JSON, oids.JSONB, oids.BYTEA)
_VALUE_TYPES = (
    *_STORED_AS_GIVEN,
    *TEMPORAL,
    oids.TIME,
    oids.INTERVAL,
    oids.NUMERIC,
    oids.FLOAT4,
    oids.FLOAT8,
)
_NUMBERS = (*INTEGERS, oids.NUMERIC, oids.FLOAT8)
"""Each converts implicitly to those that follow it."""

_UNKNOWN, _NULL = 0, -1
_WORDS = {"n": _NULL, "N": _NULL, **dict.fromkeys("tTfF", oids.BOOL), **dict.fromkeys("'eE", _UNKNOWN)}
"""The type of a literal other than a number, by its first character."""

_INT4_LIST = re.compile(r"-?[0-9]{1,9}+(?:,-?[0-9]{1,9}+)*+")
"""The usual list, which needs no call for each item."""


class UnsuitedError(Exception):
    """The statement must be translated as it is written."""


class Cells(NamedTuple):
    """The literals and parameters, as they are written, for which a parameter of the one-row form stands.

    `casts` has the cast that follows each, if any. If they `have_one_type`, only they decide on that type.
    """

    sources: Sequence[str]
    casts: Sequence[str]
    have_one_type: bool = False

    @property
    def cast(self) -> str:
        """The only cast among them, if any. A driver may have added one of its own before it."""
        casts = set(self.casts)
        cast = max(casts, key=len)
        if not all(map(cast.endswith, casts)):
            raise UnsuitedError
        return cast


class TypedCells:
    """Cells with their own types, given those that the client has `declared` for its parameters.

    Attributes
    ----------
    oid : int
        The type to declare for their parameter in the one-row form; 0 lets the translation infer it.
    """

    def __init__(self, cells: Cells, declared: Sequence[int]) -> None:
        self._cells, self._are_int4 = cells, bool(_INT4_LIST.fullmatch(",".join(cells.sources)))
        if self._are_int4:
            self._oids = [oids.INT4] * len(cells.sources)
        else:
            self._oids = [_oid_of(each, declared) for each in cells.sources]
        known = set(self._oids) - {_UNKNOWN, _NULL}
        if cells.cast or not known:
            self.oid = _UNKNOWN
        elif _UNKNOWN in self._oids and not cells.have_one_type:
            raise UnsuitedError
        else:
            self.oid = max(known, key=_NUMBERS.index) if known.issubset(_NUMBERS) else min(known)

    def read(self, oid: int, parameter_oids: list[int], constants: list[Any]) -> Sequence[int]:
        """Set the final type of the cells, and return their indexes in the parameters and then `constants`.

        This completes `parameter_oids`, and appends the values of the literals to `constants`.
        """
        self._check(oid)
        parse, indexes, n_parameters = parser(oid), [], len(parameter_oids)
        if self._are_int4 and oid in (oids.INT4, oids.INT8):
            first = n_parameters + len(constants)
            constants += map(int, self._cells.sources)
            return range(first, n_parameters + len(constants))
        for source, own in zip(self._cells.sources, self._oids, strict=True):
            if source[0] != "$":
                indexes.append(n_parameters + len(constants))
                constants.append(None if own == _NULL else parse(_content(source)))
                continue
            indexes.append(index := int(source[1:]) - 1)
            if parameter_oids[index] not in (_UNKNOWN, own or oid):
                raise UnsuitedError  # Its earlier use has decided on another type.
            parameter_oids[index] = own or oid
        return indexes

    def _check(self, oid: int) -> None:
        """Require that converting each cell to a type equals its cast, or its implicit conversion."""
        if self._cells.cast and oid in INTEGERS and str(oids.INTEGER_RANGES[oid][0]) in self._cells.sources:
            raise UnsuitedError  # The cast applies before the sign, and fails.
        has_length = self._cells.cast.endswith(")")
        for own, cast in set(zip(self._oids, self._cells.casts, strict=True)):
            is_widened = own in _NUMBERS and oid in _NUMBERS[_NUMBERS.index(own) :]
            is_narrowed = bool(cast) and own in INTEGERS and oid in INTEGERS
            is_same = own in (_UNKNOWN, oid) or (own in STRINGS and oid in STRINGS)
            if own != _NULL and not ((is_same or is_widened or is_narrowed) and (cast or not has_length)):
                raise UnsuitedError


def _oid_of(source: str, declared: Sequence[int]) -> int:
    if source[0] == "$":
        index = int(source[1:]) - 1
        return declared[index] if index < len(declared) and declared[index] != oids.UNKNOWN else _UNKNOWN
    if source[0] in _WORDS:
        return _WORDS[source[0]]
    if source[20:] or not source.lstrip("-").isdigit():
        return oids.NUMERIC
    value = int(source)
    if -(1 << 31) <= value < 1 << 31:
        return oids.INT4
    return oids.INT8 if -(1 << 63) <= value < 1 << 63 else oids.NUMERIC


def _content(source: str) -> str:
    if source[0] == "'":
        return source[1:-1].replace("''", "'")
    return str(next(scan(source, POSTGRES)).value) if source[0] in "eE" else source


def check_range(values: Sequence[Any], oid: int) -> None:
    """Raise if an integer exceeds the type that it is cast to."""
    if oid in INTEGERS and (present := [each for each in values if each is not None]):
        low, high = oids.INTEGER_RANGES[oid]
        if min(present) < low or max(present) > high:
            raise out_of_range(oid)


def storing(oid: int, length: int) -> Callable[[Any], Any] | None:
    """Return the function that gives the stored form of a cell's value, or None if that is the value."""
    if oid not in _VALUE_TYPES:
        raise UnsuitedError
    if oid in _STORED_AS_GIVEN:
        return itemgetter(slice(length)) if length else None
    if oid == oids.NUMERIC:
        return lambda value: vardecimal.pack(Decimal(value))
    kind = BY_OID[oid].data_type
    return float if oid == oids.FLOAT8 else lambda value: to_stored(normalise(value), kind)
