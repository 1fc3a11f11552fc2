"""The functions that build JSON. They take SQL values in their text form, with PostgreSQL's spacing."""

from collections.abc import Sequence
from typing import Any

from crescando.catalog.datatypes import json
from crescando.catalog.datatypes.registry import DataError
from crescando.compute.functions import json_building as vectors
from crescando.compute.functions.registry import define

Strings = Sequence[str | None]


def escaped_size(*sizes: Any) -> Any:
    """Estimate the bytes of a document from those of its parts."""
    return 2 * sum(sizes)


def _joined(opener: str, parts: Sequence[str], comma: str, closer: str) -> str:
    json.check_length(len(parts) * len(comma))
    return json.limited(opener + comma.join(parts) + closer)


@define("json", "json_of", "_: text text -> json", size=escaped_size, vector=vectors.values)
def as_json(string: str, kind: str) -> str:
    """A `string`, `number`, `timestamp`, `timestamptz` or `json` as JSON, for `to_json[b]`."""
    if kind == "json" or (kind == "number" and not string.endswith(("NaN", "Infinity"))):
        return string
    if kind in ("timestamp", "timestamptz"):
        string = string.replace(" ", "T", 1) + ":00" * (string[-3:-2] in ("+", "-"))
    json.check_length(len(quoted := json.quoted(string)))
    return quoted


@define("json", "json_of_array", "_: _text text text -> json", size=escaped_size, vector=vectors.arrays)
def _array(elements: Strings, kind: str, comma: str) -> str:
    """An array with a separator, for `array_to_json`, `json[b]_build_array` and `json[b]_agg`."""
    return _joined("[", ["null" if each is None else as_json(each, kind) for each in elements], comma, "]")


@define("json", "json_of_lines", "_: _text -> json", vector=vectors.lines)
def _lines(values: Strings) -> str:
    """An array with one line per value, as `json_agg` writes rows and arrays."""
    lines = ["null" if each is None else "\n " * (n > 0) + each for n, each in enumerate(values)]
    return _joined("[", lines, ", ", "]")


@define(
    "json", "json_of_fields", "_: _text _text text text -> json", size=escaped_size, vector=vectors.objects
)
def _object(keys: Strings, values: Strings, colon: str, comma: str) -> str:
    """An object with separators, for `row_to_json` and `json[b]_build_object`."""
    if len(keys) != len(values):
        raise DataError("2202E", "the numbers of keys and values differ")
    json.check_length(len(keys) * len(colon))
    fields = [json.quoted(k) + colon + (v or "null") for k, v in zip(present(keys), values, strict=True)]
    return _joined("{", fields, comma, "}")


def present(keys: Strings) -> list[str]:
    """Return the keys of an object, or raise if one is NULL."""
    if None in keys:
        raise DataError("22023", "the key of a JSON object cannot be null")
    return list(map(str, keys))


@define(
    "json", "json_pair", "_: text json -> text", accepts_null=True, size=escaped_size, vector=vectors.pair
)
def _pair(key: str | None, value: str | None) -> str | None:
    """One field of an object, or NULL if its key is."""
    return None if key is None else _joined("", [json.quoted(key), value or "null"], " : ", "")


@define("json", "json_of_pairs", "_: _text -> json", vector=vectors.pairs)
def _pairs(fields: Strings) -> str:
    """An object from the results of `json_pair`, for `json[b]_object_agg`."""
    return _joined("{ ", present(fields), ", ", " }")


@define(
    "json", "json_object", "json_object: _text _text? -> json", size=escaped_size, vector=vectors.alternating
)
def _of_strings(keys: Strings, values: Strings | None = None) -> str:
    """An object from alternating keys and values, or from one array of each."""
    if values is None:
        keys, values = keys[::2], keys[1::2]
    if None in keys and len(keys) == len(values):
        raise DataError("22004", "the key of a JSON object cannot be null")
    return _object(keys, [None if each is None else json.quoted(each) for each in values], " : ", ", ")


@define(
    "json",
    "jsonb_object",
    "jsonb_object: _text _text? -> jsonb",
    size=escaped_size,
    vector=vectors.normalized_alternating,
)
def _jsonb_of_strings(keys: Strings, values: Strings | None = None) -> str:
    """An object from alternating keys and values, or from one array of each."""
    return json.normalized(_of_strings(keys, values))
