"""Gives Python values their PostgreSQL types, as psycopg does, except that none is a ``smallint``."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from decimal import Decimal
from typing import TYPE_CHECKING, Any, cast

from msgspec import Struct
from msgspec.structs import replace

from crescando.catalog.datatypes import BY_CLASS
from crescando.catalog.datatypes.array_literals import lower_bound, mapped, multidimensional, starting_at
from crescando.catalog.datatypes.documents import Document
from crescando.catalog.datatypes.elements import to_string
from crescando.common.dates import dt
from crescando.common.lazy import lazy_import
from crescando.errors import PostgresError
from crescando.expressions.binder.template import Params
from crescando.expressions.parameters import by_key
from crescando.sql.constant import AssumedUtc, UuidString, is_list, normalise, physical, series_values
from crescando.sql.postgres import oids
from crescando.sql.postgres.fields import oid_of

if TYPE_CHECKING:
    from crescando.query.postgres.markers import numbered
    from crescando.sql.postgres import inputs
else:
    lazy_import(globals(), "crescando.query.postgres.markers", "numbered")
    lazy_import(globals(), "crescando.sql.postgres", "inputs")

Explain = Callable[[PostgresError, int], None]
"""Adds the context to the error of a parameter, given its index."""

_NUMBERS = (oids.INT4, oids.INT8, oids.NUMERIC, oids.FLOAT8)
_OIDS = {bool: oids.BOOL, float: oids.FLOAT8, bytes: oids.BYTEA, dt.date: oids.DATE}


class Parameters(Struct, gc=False):
    """A copy of the values of ``$1``, ``$2`` and so on. The OID 0 leaves the type to the statement."""

    oids: tuple[int, ...]
    values: tuple[Any, ...]
    are_named: bool = False

    @classmethod
    def of(cls, text: str, params: Params | None) -> Parameters:
        """Type the values that a caller has passed for a statement."""
        values: Iterable[Any]
        if type(params) is tuple or type(params) is list:
            values = params
        elif isinstance(params, Mapping) and params:
            return replace(cls.of(text, numbered(text).values_of(params)), are_named=True)
        else:
            values = () if params is None else by_key(params).values()
        kinds, typed = [], []
        value: Any
        for each in values:
            # The commonest values save two calls.
            if type(each) is int and -(1 << 31) <= each < 1 << 31:
                oid, value = oids.INT4, each
            elif type(each) is str and "\0" not in each:
                oid, value = 0, each
            else:
                oid, value = _typed(each)
            kinds.append(oid)
            typed.append(value)
        return cls(tuple(kinds), tuple(typed))

    @classmethod
    def of_sets(cls, text: str, sets: Sequence[Params]) -> list[Parameters]:
        """Like `of` for each set. NULL and small integers take the type of their column's other values."""
        are_named = bool(sets) and all(type(each) is dict and each for each in sets)
        rows: Sequence[Any] = list(map(numbered(text).values_of, cast("Any", sets))) if are_named else sets
        if {tuple, list}.issuperset(map(type, rows)) and len(set(map(len, rows))) == 1 and rows[0]:
            kinds, columns = zip(*map(_typed_column, zip(*rows, strict=True)), strict=True)
            if None not in kinds:
                return [cls(kinds, values, are_named) for values in zip(*columns, strict=True)]
        return [cls.of(text, each) for each in sets]

    def read_as(self, inferred: Sequence[int], explain: Explain | None = None) -> list[Any]:
        """Return the values, with those of unknown type parsed as the types that the statement requires."""
        if len(inferred) > len(self.values):
            message = f"there is no value for parameter ${len(self.values) + 1}; pass one per parameter"
            raise PostgresError("42P02", message)
        values: list[Any] = []
        try:
            for value, given, oid in zip(self.values, self.oids, inferred, strict=True):
                values.append(value if given else _parsed(value, oid))
        except PostgresError as error:
            if explain is not None:
                explain(error, len(values))
            raise
        return values


def _typed_column(values: Sequence[Any]) -> tuple[int | None, Sequence[Any]]:
    """Like `_typed` for the values of one parameter. The OID is None if they have no common type."""
    classes = set(map(type, values)) - {type(None)}
    if classes == {str} and "\0" not in "".join(filter(None, values)):
        return 0, values
    if classes == {int}:
        numbers = [each for each in values if each is not None]
        kinds = {_integer_type(min(numbers)), _integer_type(max(numbers))}
        if 0 not in kinds:
            return max(kinds, key=_NUMBERS.index), values
    typed = list(map(_typed, values))
    kinds = {oid for oid, value in typed if value is not None} or {0}
    return kinds.pop() if len(kinds) == 1 else None, [value for _, value in typed]


def _typed(value: Any) -> tuple[int, Any]:
    # These values need none of the tests below.
    if oid := _integer_type(value) if type(value) is int else _OIDS.get(type(value)):
        return oid, value
    if value is None:
        return 0, None
    if is_list(value) or isinstance(value, set | frozenset | range):
        oid, elements = _array([_scalar(each) for each in value])
        return oid, starting_at(lower_bound(value), elements)
    if (values := series_values(value)) is not None:
        return _typed(values)
    return _scalar(value)


def _scalar(value: Any) -> tuple[int, Any]:
    if is_list(value):
        raise multidimensional()
    if not (isinstance(value, Decimal) and value.is_qnan()):
        value = normalise(value)
    if (oid := _OIDS.get(type(value))) is not None:
        return oid, value
    if isinstance(value, Document):
        return 0, value
    if isinstance(value, int):
        if oid := _integer_type(value):
            return oid, value
        value = Decimal(value)
    if isinstance(value, Decimal):
        return oids.NUMERIC, inputs.parser(oids.NUMERIC)(str(value))
    if isinstance(value, AssumedUtc):  # NumPy's timestamps have no zone, and fit both types.
        return 0, value.replace(tzinfo=None).isoformat()
    if isinstance(value, dt.datetime):
        return oids.TIMESTAMP if value.tzinfo is None else oids.TIMESTAMPTZ, value
    if kind := BY_CLASS.get(type(value)):
        return oid_of(kind), to_string(kind, physical(value)) if kind.is_packed else value
    if isinstance(value, tuple):  # A series within a list.
        raise multidimensional()
    if value is not None and "\0" in value:
        raise PostgresError("22021", 'invalid byte sequence for encoding "UTF8": 0x00')
    return (oids.UUID, str(value)) if isinstance(value, UuidString) else (0, value)


def _integer_type(value: int) -> int:
    """Return the OID that the value would have as a literal, or 0 if it exceeds ``bigint``."""
    if -(1 << 31) <= value < 1 << 31:
        return oids.INT4
    return oids.INT8 if -(1 << 63) <= value < 1 << 63 else 0


def _array(items: list[tuple[int, Any]]) -> tuple[int, list[Any]]:
    kinds = {oid for oid, value in items if value is not None}
    if kinds and kinds.issubset(_NUMBERS):
        kinds = {max(kinds, key=_NUMBERS.index)}
    if len(kinds) > 1:
        raise PostgresError("42804", "a list parameter has values of different types; convert them to one")
    element, values = kinds.pop() if kinds else 0, [value for _, value in items]
    if element == oids.FLOAT8:
        values = [None if each is None else _float(each) for each in values]
    return element and oids.TYPES[element].array_oid, values


def _float(number: object) -> float:
    """Convert an element of a list that has floats, and refuse one that is out of their range."""
    converted: float = number if isinstance(number, float) else inputs.parser(oids.FLOAT8)(str(number))
    return converted


def _parsed(value: Any, oid: int) -> Any:
    if isinstance(value, Document):
        if oids.built_in(oid) not in (oids.JSON, oids.JSONB):
            message = f"a dict was passed for a parameter of type {oids.type_name(oid)}"
            raise PostgresError("42804", message, hint="Cast the parameter, as in $1::jsonb.")
        value = value.json
    if not isinstance(value, list):
        return None if value is None else inputs.parser(oid)(value)
    if (oid := oids.built_in(oid)) not in oids.ELEMENTS:
        message = f"a list was passed for a parameter of type {oids.type_name(oid)}"
        raise PostgresError("42804", message, hint="Compare with a list as in id = ANY($1).")
    return mapped(lambda each: _parsed(each, oids.ELEMENTS[oid]), value)
