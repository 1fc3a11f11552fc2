"""Collects few rows into arrays or strings, and expands an array into rows."""

from __future__ import annotations

from typing import Any

import numpy as np

from crescando.datatypes.arrays import LAYOUTS
from crescando.engine.columns.sort_keys import I64
from crescando.engine.expressions.constants import as_value
from crescando.engine.expressions.distinct import stable_order
from crescando.engine.expressions.values import Value, to_column
from crescando.engine.functions.array_packing import packed, unpacked_arrays
from crescando.query.execute.interpreter.aggregates import Level
from crescando.query.execute.interpreter.expressions import Expressions
from crescando.query.execute.interpreter.vectors import (
    CALLS_MAX,
    DeclinedError,
    Rows,
    UnimplementedError,
    bounded,
    numbered,
)
from crescando.query.logical import plan
from crescando.schema import DataType

COLLECTING = "array_agg", "string_agg"

_BYTES_MAX = 1 << 18
"""The total size of the strings that are collected. It is below the limits of arrays and strings."""


def arrays_of(elements: Value, lengths: I64, kind: DataType) -> Value:
    """Return one array of the type `kind` for each length, from consecutive elements."""
    arrays = packed(elements, lengths, kind)
    if arrays.error is not None:
        raise DeclinedError
    return arrays


def elements_of(arrays: Value) -> tuple[Value, I64]:
    """Return the elements of all arrays in order, and the length of each array. NULL has the length 0."""
    found = unpacked_arrays(arrays)
    bounded(int(found.lengths.sum()))
    return found.flattened(), found.lengths


def collected(expressions: Expressions, call: plan.Aggregation, rows: Rows, groups: Level) -> Value:
    """Return one of `COLLECTING` for each group."""
    typed = expressions.typing.call(call)
    value, *separators = (expressions.typed(each, rows) for each in typed.arguments)
    is_array = call.name == "array_agg"
    if not call.order or call.ignores_nulls or plan.operands(call.arguments[1:]):
        raise UnimplementedError
    if not (value.type is DataType.STRING or (is_array and value.type.is_integer)):
        raise UnimplementedError
    n_bytes = sum(each.dictionary.longest for each in (value, *separators) if each.dictionary)
    if rows.n_rows > CALLS_MAX or rows.n_rows * n_bytes > _BYTES_MAX:
        raise DeclinedError
    order = stable_order(numbered(expressions.sort_keys(call.order, rows), rows.n_rows)[1], rows.n_rows)
    if call.filter is not None:
        order = order[
            expressions.holds(expressions.typing.expression(call.filter, DataType.BOOL), rows)[order]
        ]
    lists: list[list[Any]] = [[] for _ in groups.firsts]
    for group, element in zip(groups.ids[order].tolist(), _stored(value.take(order)), strict=True):
        if is_array or element is not None:
            lists[group].append(element)
    if call.is_distinct:
        lists = [list(dict.fromkeys(each)) for each in lists]
    if is_array:
        return as_value([LAYOUTS[typed.result].store(each) if each else None for each in lists], typed.result)
    separator = _stored(separators[0])[0] if separators and rows.n_rows else ","
    if not isinstance(separator, str):
        raise DeclinedError
    return as_value([separator.join(each) if each else None for each in lists], typed.result)


def unnested(array: Value) -> Value:
    """Return the elements of one array."""
    (stored,), kind = _stored(array), array.type.descriptor.element
    assert kind is not None
    if stored is not None and len(stored) > _BYTES_MAX:
        raise DeclinedError
    return as_value([] if stored is None else list(LAYOUTS[array.type].load(stored)), kind)


def series(bounds: list[Value]) -> Value:
    """Return ``generate_series`` of integers."""
    if len(bounds) not in (2, 3) or not all(each.type.is_integer and each.known()[0] for each in bounds):
        raise DeclinedError
    start, stop, step, *_ = *(int(each.data[0]) for each in bounds), 1
    if not step:
        raise DeclinedError
    return Value(DataType.INT64, start + step * np.arange(bounded(max((stop - start) // step + 1, 0))))


def _stored(value: Value) -> list[Any]:
    return to_column(value).to_list()
