"""The functions of arrays. Most take any type of array, so `sql.postgres.families.arrays` binds them."""

import struct
from collections.abc import Callable, Hashable, Iterable
from decimal import Decimal
from functools import lru_cache, partial
from hashlib import blake2b
from itertools import accumulate, chain, repeat
from typing import Any

from crescando.catalog.datatypes import STORED_AS, elements
from crescando.catalog.datatypes.array_literals import (
    ELEMENTS_MAX,
    lower_bound,
    mapped,
    starting_at,
    too_many,
)
from crescando.catalog.datatypes.arrays import LAYOUTS
from crescando.catalog.datatypes.registry import DataError
from crescando.catalog.datatypes.vardecimal import UNROUNDED
from crescando.compute.expressions.values import Value
from crescando.compute.functions import array_vectors as vectors
from crescando.compute.functions.array_packing import element_type
from crescando.compute.functions.registry import FUNCTIONS, Function, SeriesSize, Signature, define, register
from crescando.compute.functions.series import number_lengths
from crescando.compute.functions.signatures import constant_of, screened_arrays
from crescando.compute.functions.vectors import map_distinct
from crescando.compute.statement.functions import STRING_LENGTH_MAX, Cause, Types, type_error
from crescando.schema import DataType

OPEN_BOUND = (1 << 31) - 1
"""Stands for the omitted upper bound of a slice, and negated, for the lower one."""

_Array = list[Any]
_Keys = frozenset[Hashable]


def _polymorphic[F: Callable[..., Any]](operator: str, line: str, **options: Any) -> Callable[[F], F]:
    """Like `define`, for a signature with ``array`` and ``element``. The body first receives the types."""
    *arguments, _, result = line.split()
    signatures = []
    for array in LAYOUTS:
        kinds: dict[str, Any] = STORED_AS | {"array": array, "element": array.descriptor.element}
        signatures.append(Signature(tuple(kinds[each] for each in arguments), kinds[result]))
    by_arguments = {each.arguments[0]: each for each in signatures}

    def typing(_: str, types: Types) -> DataType:
        found = by_arguments.get(types[0])
        if found is None or "array" in arguments[1:]:
            found = FUNCTIONS[operator].signature(types)
        wanted = FUNCTIONS[operator].extended(found.arguments, len(types))
        # Nothing converts the arguments of a generic function.
        if not all(map(_is_compatible, types, wanted)):
            raise type_error(operator, types, expects)
        return DataType.INT64 if found.result.is_integer else found.result

    expects = f"({', '.join(arguments)})"
    options.update(is_generic=True, typing=typing, constant_types=(), expects=expects)

    def add(body: F) -> F:
        register("arrays", Function(operator, "", body.__doc__ or "", signatures, body, **options))
        return body

    return add


def _is_compatible(a: DataType, b: DataType) -> bool:
    return a is b or (a.is_float and b.is_float) or (a.is_integer and b.is_integer)


def stored_elements(kind: DataType, array: _Array) -> _Array:
    """Return the elements of an unpacked array of this type in their stored form."""
    pack = element_type(kind).descriptor.pack
    return mapped(pack, array) if pack else array


def _stored_keys(kind: DataType, stored: _Array) -> _Array:
    """Return values that are equal in Python exactly if the elements are not distinct."""
    if (element := element_type(kind)).is_float:
        return [x if x == x else "NaN" for x in stored]
    return mapped(element.descriptor.canonical, stored) if element.descriptor.canonical else stored


def _keys(kind: DataType, array: _Array) -> _Array:
    return _stored_keys(kind, stored_elements(kind, array))


def _matches(kind: DataType, array: _Array, element: Any) -> list[bool]:
    [wanted] = _keys(kind, [element])
    return [each == wanted for each in _keys(kind, array)]


def _check_size(count: int) -> None:
    if count > ELEMENTS_MAX:
        raise too_many()


def _total(*sizes: Any) -> Any:
    return sum(sizes)


# Construction


@_polymorphic("array_of", "element -> array", is_variadic=True, accepts_null=True, vector=vectors.constructed)
def _of(_: Types, *items: Any) -> _Array:
    """`ARRAY[...]`."""
    return list(items)


@_polymorphic(
    "array_cat",
    "array array -> array",
    is_variadic=True,
    size=_total,
    accepts_null=True,
    vector=vectors.concatenated,
)
def _concatenated(_: Types, *arrays: _Array | None) -> _Array | None:
    """The elements of all arrays that are not NULL."""
    if filled := [each for each in arrays if each]:
        _check_size(sum(map(len, filled)))
        return starting_at(lower_bound(filled[0]), chain(*filled))
    return [] if [] in arrays else None


@_polymorphic("array_append", "array element -> array", accepts_null=True)
def _appended(_: Types, array: _Array | None, element: Any) -> _Array:
    """The array with a new last element."""
    return starting_at(lower_bound(array), [*array, element]) if array else [element]


@_polymorphic("array_prepend", "element array -> array", accepts_null=True)
def _prepended(_: Types, element: Any, array: _Array | None) -> _Array:
    """The array with a new first element."""
    return starting_at(lower_bound(array), [element, *array]) if array else [element]


@define("arrays", "array_dimension", "_: _int4 -> int4", accepts_null=True)
def _dimension(dimensions: _Array | None) -> int:
    """The only element of a list of lengths or bounds, or 0 if it is empty."""
    if dimensions is None or None in dimensions:
        return Cause.NULL_ARGUMENT
    return Cause.UNSUPPORTED if dimensions[1:] else sum(dimensions)


@_polymorphic("array_fill", "element int4 int4 -> array", accepts_null=True, size=lambda x, n, _: n * (x + 9))
def _filled(_: Types, element: Any, count: int | None, lower: int | None) -> _Array | Cause:
    """An array of copies of a value."""
    if count is None or lower is None:
        return Cause.NULL_ARGUMENT
    if not 0 <= count <= ELEMENTS_MAX:
        raise too_many()
    return starting_at(lower, [element] * count)


@define(
    "arrays",
    "array_series",
    "_: int8 int8 int8? -> _int8",
    size=lambda first, last, step=1: 9 * abs(last - first) / (abs(step) + (step == 0)),
)
def _series(first: int, last: int, step: int = 1) -> _Array | Cause:
    """The integers of `generate_series`."""
    if not step:
        return Cause.INVALID_ARGUMENT
    _check_size((last - first) // step + 1)
    return list(range(first, last + (1 if step > 0 else -1), step))


@define(
    "arrays",
    "array_decimal_series",
    "_: numeric numeric numeric? -> _numeric",
    size=SeriesSize(number_lengths, element_bytes=16),
)
def _decimal_series(first: Decimal, last: Decimal, step: Decimal = Decimal(1)) -> _Array | Cause:
    """The numerics of `generate_series`."""
    if not step or any(each.is_nan() for each in (first, last, step)):
        return Cause.INVALID_ARGUMENT
    if first > last if step > 0 else first < last:
        return []
    n_steps = int(UNROUNDED.divide_int(UNROUNDED.subtract(last, first), step))
    _check_size(n_steps + 1)
    return list(accumulate(repeat(step, n_steps), UNROUNDED.add, initial=first))


# Order: one function finds positions from 1, and `array_permuted` applies them


@_polymorphic("array_reverse", "array -> array", can_fail=False)
def _reversed(_: Types, array: _Array) -> _Array:
    """The elements from the last to the first."""
    return starting_at(lower_bound(array), reversed(array))


@_polymorphic("array_permuted", "array _int4 -> array")
def _permuted(_: Types, array: _Array, positions: list[int | None]) -> _Array | Cause:
    """The elements at some distinct positions. They keep the first subscript if they are all there."""
    if len(set(positions)) < len(positions) or not all(x and 0 < x <= len(array) for x in positions):
        return Cause.INVALID_ARGUMENT
    first = lower_bound(array) if len(positions) == len(array) else 1
    return starting_at(first, [array[each - 1] for each in positions if each])


@_polymorphic("array_order", "array bool bool -> _int4", can_fail=False)
def _order(types: Types, array: _Array, is_descending: bool, are_nulls_first: bool) -> list[int]:
    """The positions of the elements in sorted order."""
    pack, canonical = types[0].descriptor.pack, types[0].descriptor.canonical
    assert pack is not None

    def key(position: int) -> Any:
        stored = pack([array[position - 1]])  # Stored arrays sort as their elements do.
        return canonical(stored) if canonical else stored

    nulls = [n for n, each in enumerate(array, 1) if each is None]
    others = sorted(
        (n for n, each in enumerate(array, 1) if each is not None), key=key, reverse=is_descending
    )
    return nulls + others if are_nulls_first else others + nulls


@define("arrays", "array_draws", "_: int4 int4 int8 -> _int4", size=lambda length, *_: 9 * length)
def _draws(length: int, count: int, seed: int) -> list[int] | Cause:
    """Distinct positions in an array of some length, in an order that a random number determines."""
    if length > ELEMENTS_MAX:
        return Cause.INVALID_ARGUMENT
    if not 0 <= count <= length:
        raise DataError("22023", "the size of a sample must be between 0 and that of its array")
    return sorted(range(1, length + 1), key=lambda n: blake2b(struct.pack("<qq", seed, n)).digest())[:count]


# Bounds and subscripts


@_polymorphic("cardinality", "array -> int4", can_fail=False, vector=vectors.cardinalities)
def _cardinality(_: Types, array: _Array) -> int:
    """The number of elements."""
    return len(array)


@_polymorphic("array_length", "array int4 -> int4", can_fail=False, vector=vectors.lengths)
def _length(_: Types, array: _Array, dimension: int) -> int | None:
    """The number of elements, or NULL if there are none."""
    return len(array) if array and dimension == 1 else None


@_polymorphic("array_lower", "array int4 -> int4", can_fail=False)
def _lower(_: Types, array: _Array, dimension: int) -> int | None:
    """The first subscript."""
    return lower_bound(array) if array and dimension == 1 else None


@_polymorphic("array_upper", "array int4 -> int4", can_fail=False)
def _upper(_: Types, array: _Array, dimension: int) -> int | None:
    """The last subscript."""
    return lower_bound(array) + len(array) - 1 if array and dimension == 1 else None


@_polymorphic("array_ndims", "array -> int4", can_fail=False)
def _n_dimensions(_: Types, array: _Array) -> int | None:
    """1, or NULL for an empty array."""
    return 1 if array else None


@_polymorphic("array_dims", "array -> text", can_fail=False)
def _dimensions(types: Types, array: _Array) -> str | None:
    """The bounds, such as `[1:3]`."""
    return f"[{lower_bound(array)}:{_upper(types, array, 1)}]" if array else None


@_polymorphic("array_get", "array int4 -> element", can_fail=False, vector=vectors.element_at)
def _get(_: Types, array: _Array, index: int) -> Any:
    """`array[index]`."""
    return array[at] if 0 <= (at := index - lower_bound(array)) < len(array) else None


@_polymorphic("array_slice", "array int4 int4 -> array", can_fail=False)
def _slice(_: Types, array: _Array, first: int, last: int) -> _Array:
    """`array[first:last]`."""
    lower = lower_bound(array)
    return array[max(first - lower, 0) : max(last - lower + 1, 0)]


@_polymorphic("trim_array", "array int4 -> array")
def _trimmed(_: Types, array: _Array, count: int) -> _Array | Cause:
    """The array without its last elements."""
    return array[: len(array) - count] if 0 <= count <= len(array) else Cause.INVALID_SUBSCRIPT


def _overwritten(array: _Array | None, first: int, items: _Array) -> _Array:
    """Store elements from a subscript on, and fill any gap with NULL."""
    if not array:
        return starting_at(first, items)
    at = first - lower_bound(array)
    _check_size(max(at + len(items), len(array)) - min(at, 0))
    padded = [None] * -at + array + [None] * (at - len(array))
    padded[max(at, 0) : max(at, 0) + len(items)] = items
    return starting_at(min(first, lower_bound(array)), padded)


@_polymorphic(
    "array_set", "array int4 element -> array", accepts_null=True, size=lambda array, n, _: array + 9 * abs(n)
)
def _set(_: Types, array: _Array | None, index: int | None, element: Any) -> _Array | Cause:
    """The array after `SET array[index] = element`."""
    return Cause.NULL_ARGUMENT if index is None else _overwritten(array, index, [element])


@_polymorphic(
    "array_set_slice",
    "array int4 int4 array -> array",
    accepts_null=True,
    size=lambda array, n, _, items: array + items + 9 * (abs(n) % OPEN_BOUND),
)
def _set_slice(
    _: Types, array: _Array | None, first: int | None, last: int | None, items: _Array | None
) -> _Array | Cause | None:
    """The array after `SET array[first:last] = items`."""
    if first is None or last is None:
        return Cause.NULL_ARGUMENT
    if items is None:
        return array
    if array:
        first = lower_bound(array) if first == -OPEN_BOUND else first
        last = lower_bound(array) + len(array) - 1 if last == OPEN_BOUND else last
    if not 0 <= last - first < len(items):
        return Cause.INVALID_SUBSCRIPT
    return _overwritten(array, first, items[: last - first + 1])


# Searches


def _test(operator: str, second: str, description: str, test: Callable[[_Keys, _Keys], bool | None]) -> None:
    """Register a predicate of the distinct elements of an array, and those of an array or element."""

    def decided(keys: Callable[[Any], _Keys], key: Callable[[_Array], _Array], a: Any, b: Any) -> bool | None:
        if a is None or (b is None and second == "array"):
            return None
        return test(keys(a), keys(b) if second == "array" else frozenset(key([b])))

    def scalar(types: Types, a: _Array | None, b: Any) -> bool | None:
        key = partial(_keys, types[0])
        return decided(lambda array: frozenset(key(array)), key, a, b)

    def vector(a: Value, b: Value) -> Value:
        key, load = partial(_stored_keys, a.type), LAYOUTS[a.type].load
        # A long constant is decoded once, rather than for each value of the other operand.
        keys = lru_cache(maxsize=64)(lambda stored: frozenset(key(load(stored))))
        exact = partial(map_distinct, partial(decided, keys, key), kind=DataType.BOOL, accepts_null=True)
        if (constant := constant_of(a, b)) is None:
            return exact([a, b])
        return screened_arrays(exact, a, b, keys, keys(constant) if second == "array" else key([constant]))

    scalar.__doc__ = description
    _polymorphic(operator, f"array {second} -> bool", accepts_null=True, can_fail=False, vector=vector)(
        scalar
    )


def _overlap(a: _Keys, b: _Keys) -> bool:
    return bool((a & b) - {None})


def _has(a: _Keys, b: _Keys) -> bool | None:
    return _overlap(a, b) or (None if a and (None in a or None in b) else False)


_test("array_contains", "array", "`a @> b`.", lambda a, b: None not in b and b <= a)
_test("array_overlaps", "array", "`a && b`.", _overlap)
_test("array_has", "element", "`b = ANY(a)`.", _has)


@_polymorphic("array_positions", "array element -> _int4", accepts_null=True, can_fail=False)
def _positions(types: Types, array: _Array | None, element: Any) -> _Array | None:
    """The subscripts of a value."""
    return array and [n for n, x in enumerate(_matches(types[0], array, element), lower_bound(array)) if x]


@_polymorphic("array_position", "array element int4 -> int4", accepts_null=True)
def _position(types: Types, array: _Array | None, element: Any, start: int | None) -> int | None:
    """The first subscript of a value, from `start` on."""
    if not array or (element is None and None not in array):
        return None
    if start is None:
        return Cause.NULL_ARGUMENT
    return next((n for n in _positions(types, array, element) or () if n >= start), None)


def _marked(array: _Array, positions: _Array | None) -> Iterable[tuple[Any, bool]]:
    chosen = set(positions or ())
    return ((x, n in chosen) for n, x in enumerate(array, lower_bound(array)))


@_polymorphic("array_remove_at", "array _int4 -> array", can_fail=False)
def _removed(_: Types, array: _Array, positions: _Array) -> _Array:
    """The array without the elements at these subscripts."""
    return starting_at(lower_bound(array), (x for x, is_chosen in _marked(array, positions) if not is_chosen))


@_polymorphic("array_replace_at", "array _int4 element -> array", accepts_null=True)
def _replaced(_: Types, array: _Array | None, positions: _Array | None, new: Any) -> _Array | None:
    """The array with another element at these subscripts."""
    return array and starting_at(lower_bound(array), (new if y else x for x, y in _marked(array, positions)))


@_polymorphic("array_remove", "array element -> array", accepts_null=True, can_fail=False)
def _without(types: Types, array: _Array | None, element: Any) -> _Array | None:
    """The array without a value."""
    return array and _removed(types, array, _positions(types, array, element) or [])


@_polymorphic("array_replace", "array element element -> array", accepts_null=True)
def _with_other(types: Types, array: _Array | None, old: Any, new: Any) -> _Array | None:
    """The array with one value replaced by another."""
    return _replaced(types, array, _positions(types, array, old), new)


# Strings


@_polymorphic(
    "array_to_string",
    "array text text -> text",
    accepts_null=True,
    size=lambda array, separator, null: array * (3 + (separator + null) / 2),
    vector=vectors.joined_strings,
)
def _joined(types: Types, array: _Array | None, separator: str | None, null: str | None) -> str | None:
    """The elements joined by a separator."""
    if array is None or separator is None:
        return None
    written = mapped(partial(elements.to_string, element_type(types[0])), stored_elements(types[0], array))
    # Only what the call adds is limited, since the array has its own limit.
    if len(array) * len(separator) + written.count(None) * len(null or "") > STRING_LENGTH_MAX:
        raise DataError("54000", "the result of array_to_string is too long")
    return separator.join(x for x in (null if x is None else x for x in written) if x is not None)


@define(
    "arrays",
    "string_to_array",
    "string_to_array: text text text? -> _text",
    accepts_null=True,
    vector=vectors.split,
)
def _split(string: str | None, separator: str | None, null: str | None = None) -> _Array | None:
    """Splits at a separator, or into characters if it is NULL. The third argument stands for NULL."""
    if not string:
        return None if string is None else []
    parts = string.split(separator, ELEMENTS_MAX) if separator else string if separator is None else [string]
    _check_size(len(parts))
    return [None if each == null else each for each in parts]


@define("arrays", "array_of_vector", "_: text -> _text")
def _of_vector(string: str) -> _Array:
    """The numbers of an `int2vector` or `oidvector`, whose subscripts start at 0."""
    return starting_at(0, filter(None, string.split(" ")))
