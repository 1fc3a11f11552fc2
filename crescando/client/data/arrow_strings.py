"""Format Arrow arrays as strings or JSON, for exports and for writes to string and JSON columns."""

import uuid
from collections.abc import Callable
from typing import Any

import msgspec
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from crescando.catalog.datatypes.documents import iso_duration
from crescando.schema import DataType

_STRINGS = (pa.string(), pa.large_string(), pa.string_view())
_BINARIES = (pa.binary(), pa.large_binary())


def concat(*parts: Any) -> Any:
    """Concatenate strings row by row; the result is null where a part is."""
    return pc.binary_join_element_wise(*parts, "")


def is_uuid(kind: Any) -> bool:
    """Return whether a type is Arrow's UUID."""
    return getattr(kind, "extension_name", "") == "arrow.uuid"


def is_parsed(kind: DataType) -> bool:
    """Return whether a type is written and read by its descriptor, in PostgreSQL's syntax."""
    return kind.descriptor.parse is not None and kind is not DataType.DATE and not kind.is_timestamp


def decoded(array: Any) -> Any:
    """Remove dictionary and run-end encoding, and extension types other than UUID."""
    kind = array.type
    if pa.types.is_dictionary(kind):
        return decoded(array.dictionary).take(array.indices)  # Arrow cannot take from string views.
    if pa.types.is_run_end_encoded(kind):
        return decoded(pc.run_end_decode(array))
    if isinstance(kind, pa.BaseExtensionType) and not is_uuid(kind):
        return array.storage.cast(pa.bool_()) if kind == pa.bool8() else decoded(array.storage)
    if kind == pa.binary_view():
        return array.cast(pa.large_binary())
    return array.cast(pa.string()) if kind in _STRINGS else array


def as_strings(array: Any) -> Any:
    """Cast values to strings. Raises ValueError for a date or time that Arrow prints as out of range."""
    strings = array.cast(pa.string())
    if pa.types.is_temporal(array.type) and pc.any(pc.starts_with(strings, "<")).as_py():
        raise ValueError("a date or time is infinite or out of range; correct it")
    return strings


def spell(array: Any) -> Any:
    """Format values as strings, and nested ones as JSON."""
    kind = array.type
    if pa.types.is_nested(kind):
        return json_values(array)
    if is_uuid(kind):
        return _mapped(array.storage, lambda value: str(uuid.UUID(bytes=value)))
    if kind in _BINARIES or pa.types.is_fixed_size_binary(kind):
        return _mapped(array, lambda value: "\\x" + value.hex())
    if pa.types.is_timestamp(kind):
        strings = as_strings(array.cast(pa.timestamp("ns" if kind.unit == "ns" else "us")))
        strings = pc.replace_substring_regex(strings, r"\.0+$", "")
        return concat(pc.replace_substring(strings, " ", "T"), "Z" if kind.tz else "")
    if pa.types.is_duration(kind):
        digits = {"s": 0, "ms": 3, "us": 6, "ns": 9}[kind.unit]
        return _mapped(array.cast(pa.int64()), lambda ticks: iso_duration(ticks, digits))
    if kind == pa.month_day_nano_interval():
        return _mapped(array, _iso_interval)
    strings = as_strings(array)
    if pa.types.is_floating(kind):
        strings = pc.if_else(
            pc.ascii_is_decimal(pc.ascii_ltrim(strings, "-")), concat(strings, ".0"), strings
        )
        return pc.replace_substring(pc.replace_substring(strings, "nan", "NaN"), "inf", "Infinity")
    if pa.types.is_decimal(kind) and pc.any(pc.match_substring(strings, "E")).as_py():
        return _mapped(array, "{:f}".format)
    return strings


def _iso_interval(value: Any) -> str:
    """Format an interval in ISO 8601, with a sign on each part as in PostgreSQL."""
    seconds = iso_duration(value.nanoseconds, 9).replace("PT", "")
    return f"P{value.months}M{value.days}DT{seconds}"


def json_string(string: str) -> str:
    """Return a string as JSON."""
    return msgspec.json.encode(string).decode()


def json_values(array: Any) -> Any:
    """Format values as JSON. Nulls stay null."""
    if isinstance(array.type, pa.JsonType):
        return decoded(array)
    kind = (array := decoded(array)).type
    if pa.types.is_struct(kind):
        parts = []
        for index, (field, values) in enumerate(zip(kind, array.flatten(), strict=True)):
            parts += ["," * bool(index) + json_string(field.name) + ":", _member(values)]
        return pc.if_else(array.is_valid(), concat("{", *parts, "}"), pa.scalar(None, pa.string()))
    if pa.types.is_map(kind):
        array = array.cast(pa.list_(pa.struct([kind.key_field, kind.item_field])))
        keys, values = array.flatten().flatten()
        return concat("{", _joined(array, concat(_quoted(spell(decoded(keys))), ":", _member(values))), "}")
    if pa.types.is_union(kind):
        raise pa.ArrowNotImplementedError(str(kind))
    if pa.types.is_nested(kind):
        return concat("[", _joined(array, _member(array.flatten())), "]")
    strings = array if kind == pa.string() else spell(array)
    if pa.types.is_floating(kind):
        return pc.if_else(pc.is_finite(array.cast(pa.float64())), strings, concat('"', strings, '"'))
    if pa.types.is_integer(kind) or pa.types.is_decimal(kind) or kind == pa.bool_():
        return strings
    return _quoted(strings)


def _member(array: Any) -> Any:
    return json_values(array).fill_null("null")


def _joined(lists: Any, items: Any) -> Any:
    """Join the formatted `items` of each list with commas."""
    offsets = np.append(0, np.cumsum(pc.list_value_length(lists).fill_null(0).to_numpy()))
    regrouped = pa.ListArray.from_arrays(pa.array(offsets, pa.int32()), items, mask=lists.is_null())
    return pc.binary_join(regrouped, ",")


def _quoted(strings: Any) -> Any:
    if pc.any(pc.match_substring_regex(strings, r'["\\\x00-\x1f]')).as_py():
        return _mapped(strings, json_string)
    return concat('"', strings, '"')


def _mapped(array: Any, convert: Callable[[Any], str]) -> Any:
    return pa.array([None if value is None else convert(value) for value in array.to_pylist()], pa.string())
