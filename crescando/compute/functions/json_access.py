"""The functions that extract parts of JSON documents, and the casts to ``json``, ``jsonb`` and ``uuid``."""

from collections.abc import Sequence
from functools import partial
from typing import Any

from crescando.catalog.datatypes import json, uuids
from crescando.compute.expressions.joining import strings_of
from crescando.compute.expressions.slices import Incomplete
from crescando.compute.expressions.values import Value
from crescando.compute.functions import json_parts
from crescando.compute.functions.json_vectors import (
    TYPES,
    array_lengths,
    as_jsonb,
    checked,
    extracted,
    numbers,
    type_names,
)
from crescando.compute.functions.json_vectors import index_of as index_of
from crescando.compute.functions.registry import define

Path = Sequence[str | None]

_TEXT = partial(extracted, as_text=True)
_JSONB_TEXT = partial(extracted, as_text=True, is_jsonb=True)


def for_both(line: str) -> tuple[str, str]:
    """Return a signature for ``json``, and the same for ``jsonb``."""
    return line, line.replace("json", "jsonb")


@define("json", "json_input", "cast: text -> json", vector=checked)
def _json_input(string: str) -> str:
    """The string, if it is valid JSON."""
    return json.checked(string)


@define("json", "jsonb_input", "cast: text -> jsonb", "cast: json -> jsonb", vector=as_jsonb)
def _jsonb_input(string: str) -> str:
    """The normalized document."""
    return json.normalized(string)


def _standard_uuids(strings: Value) -> Incomplete:
    distinct, index = strings_of(strings)
    is_standard = distinct.lengths == uuids.LENGTH
    candidates = distinct.take(is_standard.nonzero()[0])
    is_standard[is_standard] = uuids.are_standard(candidates.heap.tobytes())
    return Incomplete(Value(strings.type, strings.data, dictionary=strings.dictionary), ~is_standard[index])


@define("json", "uuid_input", "cast: text -> uuid", vector=_standard_uuids)
def _uuid_input(string: str) -> str:
    """The standard form of a UUID."""
    return uuids.normalized(string)


def _member(container: Any, key: str | int | None) -> str | None:
    if type(key) is str:
        return str(container[key], "utf-8") if type(container) is dict and key in container else None
    is_inside = type(container) is list and type(key) is int and -len(container) <= key < len(container)
    return str(container[key], "utf-8") if is_inside else None


def _jsonb_text(value: str | None) -> str | None:
    if value is None or value.isdigit():
        return value
    return json.unquoted(value) if value[0] in '"tfn' else json.normalized(value)


@define("json", "json_get", "->: json text -> json", "->: json int4 -> json", vector=extracted)
def _get(document: str, key: str | int) -> str | None:
    """A field, or an element counted from 0; a negative index counts from the end."""
    return _member(json.top_level(document), key)


@define("json", "jsonb_get", "->: jsonb text -> jsonb", "->: jsonb int4 -> jsonb", vector=extracted)
def _jsonb_get(document: str, key: str | int) -> str | None:
    """A field or element. A scalar counts as an array of one element."""
    container = json.top_level(document)
    return document.strip(json.SPACE) if container is None and key in (0, -1) else _member(container, key)


@define("json", "json_get_text", "->>: json text -> text", "->>: json int4 -> text", vector=_TEXT)
def _get_text(document: str, key: str | int) -> str | None:
    """A field or element as a string."""
    return (value := _get(document, key)) and json.unquoted(value)


@define("json", "jsonb_get_text", "->>: jsonb text -> text", "->>: jsonb int4 -> text", vector=_JSONB_TEXT)
def _jsonb_get_text(document: str, key: str | int) -> str | None:
    """A field or element as a string."""
    return _jsonb_text(_jsonb_get(document, key))


@define("json", "json_at", *for_both("#>: json _text -> json"), vector=extracted)
def _at(document: str, path: Path) -> str | None:
    """The value at a path; also `json[b]_extract_path` and subscripts."""
    if None in path:
        return None
    if not path and json.top_level(document) is None:
        return document.rstrip(json.SPACE)  # PostgreSQL keeps the space before a scalar.
    for step in map(str, path):
        container = json.top_level(document)
        if (member := _member(container, index_of(step) if type(container) is list else step)) is None:
            return None
        document = member
    return document.strip(json.SPACE)


@define("json", "json_text_at", "#>>: json _text -> text", vector=_TEXT)
def _text_at(document: str, path: Path) -> str | None:
    """The value at a path as a string; also `json_extract_path_text`."""
    if (value := _at(document, path)) is None:
        return None
    return json.unquoted(token) if (token := value.lstrip(json.SPACE))[0] in '"n' else value


@define("json", "jsonb_text_at", "#>>: jsonb _text -> text", vector=_JSONB_TEXT)
def _jsonb_text_at(document: str, path: Path) -> str | None:
    """The value at a path as a string; also `jsonb_extract_path_text`."""
    return _jsonb_text(_at(document.lstrip(json.SPACE), path))


@define("json", "json_typeof", *for_both("json_typeof: json -> text"), vector=type_names)
def _typeof(document: str) -> str:
    """`object`, `array`, `string`, `number`, `boolean` or `null`."""
    return TYPES.get(json.checked(document).lstrip(json.SPACE)[0], "number")


@define("json", "jsonb_scalar", "_: jsonb text -> text", vector=numbers)
def _scalar(document: str, kind: str) -> str:
    """The text form of a value that must have this JSON type, for a cast."""
    if _typeof(document) != kind:
        raise json.wrong_type()
    return json.normalized(document)


@define("json", "json_array_length", *for_both("json_array_length: json -> int4"), vector=array_lengths)
def _length(document: str) -> int:
    """The number of elements of an array."""
    return len(json.parts(document, "["))


def _as_strings(values: list[str]) -> list[str | None]:
    json.check_escapes("".join(values))
    return list(map(json.unquoted, values))


@define("json", "json_elements", "_: json bool -> _text", vector=partial(json_parts.values, "["))
def _elements(document: str, is_text: bool) -> Sequence[str | None]:
    """The elements of an array, for `json[b]_array_elements[_text]`."""
    values = json.parts(document, "[")
    return _as_strings(values) if is_text else values


@define("json", "json_keys", "_: json -> _text", vector=json_parts.keys)
def _keys(document: str) -> Sequence[str | None]:
    """The keys of an object, for `json[b]_object_keys`."""
    return _as_strings(json.parts(document, "{"))[::2]


@define("json", "json_values", "_: json bool -> _text", vector=partial(json_parts.values, "{"))
def _values(document: str, is_text: bool) -> Sequence[str | None]:
    """The values of an object, for `json[b]_each[_text]`."""
    values = json.parts(document, "{")[1::2]
    return _as_strings(values) if is_text else values
