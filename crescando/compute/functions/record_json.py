"""Converts the text form of a row to JSON.

A *shape* says how a text form is converted. It is a kind of ``json_of``, ``"bool"``, ``{"array": shape}`` or
``{"row": [[name, shape], ...]}``. Views store it as JSON, so the notation is permanent.
"""

from functools import lru_cache, partial
from json import loads
from typing import Any

import numpy as np

from crescando.catalog.datatypes import json
from crescando.catalog.datatypes.array_literals import split_array
from crescando.catalog.datatypes.registry import DataError
from crescando.compute.expressions.joining import constant, rows_of
from crescando.compute.expressions.slices import Incomplete, Slices
from crescando.compute.expressions.unhashed import unlisted
from crescando.compute.expressions.values import Value
from crescando.compute.functions import json_building, record_vectors
from crescando.compute.functions.json_builders import as_json
from crescando.compute.functions.records import fields_of
from crescando.compute.functions.registry import define
from crescando.compute.functions.vectors import aligned, constant_of, is_small, map_distinct
from crescando.schema import DataType

Shape = Any


@lru_cache(maxsize=256)
def _shape(notation: str) -> Shape:
    shape = loads(json.checked(notation))
    if not _is_valid(shape):
        raise DataError("22023", "invalid shape of a row")
    return shape


def _is_valid(shape: Shape) -> bool:
    match shape:
        case {"row": list(fields)}:
            return all(
                isinstance(x, list) and len(x) == 2 and type(x[0]) is str and _is_valid(x[1]) for x in fields
            )
        case {"array": element}:
            return _is_valid(element)
    return isinstance(shape, str)


def _converted(shape: Shape, string: str | None, comma: str = ",") -> str:
    if string is None:
        return "null"
    if isinstance(shape, str):
        return ("true" if string == "t" else "false") if shape == "bool" else as_json(string, shape)
    if "row" not in shape:
        return "[" + comma.join([_converted(shape["array"], each) for each in split_array(string)]) + "]"
    pairs = zip(shape["row"], fields_of(string), strict=False)
    return "{" + comma.join([f"{json.quoted(name)}:{_converted(own, x)}" for (name, own), x in pairs]) + "}"


def _field_parts(shape: Shape, strings: Value) -> list[Slices] | None:
    """Return the parts of `_converted` for each row, or None if the scalar form must decide."""
    is_known = strings.known()
    parts: list[Slices] | None
    if not is_known.any():
        return [constant(b"null")]
    if shape == "bool":
        strings = unlisted(strings)
        is_true = strings.data == strings.get_dictionary().find("t")
        parts = [constant(b"true").only(is_true), constant(b"false").only(~is_true)]
    elif isinstance(shape, str):
        parts = json_building.converted(strings, shape)
    elif "row" in shape:
        members = _members(shape, strings, ",")
        parts = None if members is None else [constant(b"{"), *members, constant(b"}")]
    else:
        parts = [rows_of(map_distinct(partial(_converted, shape), [strings], DataType.STRING))]
    return parts and [*(each.only(is_known) for each in parts), constant(b"null").only(~is_known)]


def _members(shape: Shape, rows: Value, comma: str) -> list[Slices] | None:
    """Return the parts between the braces."""
    fields, parts = record_vectors.split(rows), list[Slices]()
    if fields is None or (fields.lengths[rows.known()] != len(shape["row"])).any():
        return None
    for n, (name, own) in enumerate(shape["row"]):
        if (content := _field_parts(own, fields.values.take((fields.starts + n) * rows.known()))) is None:
            return None
        parts += constant(f"{comma * (n > 0)}{json.quoted(name)}:".encode()), *content
    return parts


def _of_rows(rows: Value, notation: Value, comma: Value) -> Incomplete | None:
    written, separator = constant_of(notation), constant_of(comma)
    if is_small(rows) or written is None or separator is None or not rows.known().any():
        return None
    [rows] = aligned(rows)
    try:
        shape = _shape(written)
        parts = _members(shape, rows, separator) if isinstance(shape, dict) and "row" in shape else None
    except DataError:
        return None
    return (
        None
        if parts is None
        else json_building.enclosed(b"{", parts, np.ones(len(rows.data), np.int64), b"}")
    )


@define(
    "json",
    "json_of_record",
    "_: text text text -> json",
    size=lambda row, shape, _: 2 * row + shape,
    vector=_of_rows,
)
def _of_row(row: str, notation: str, comma: str) -> str:
    """A row that is stored in its text form, given its shape and the separator of its fields."""
    return json.limited(_converted(_shape(notation), row, comma))
