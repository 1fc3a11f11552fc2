"""Applies a `Function` to whole columns."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from types import NoneType
from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.engine.columns.dictionary import Dictionary
from crescando.engine.columns.dtypes import PHYSICAL
from crescando.engine.columns.sort_keys import I64, Mask
from crescando.engine.expressions.casts import convert
from crescando.engine.expressions.values import Errors, Value, distinct_codes, new_dictionary
from crescando.engine.functions.registry import Function
from crescando.engine.statement.functions import Cause
from crescando.schema import DataType

Computed = Value | tuple[NDArray[Any], Errors | None] | tuple[NDArray[Any], Errors | None, Dictionary | None]
"""A `Value`, or its data, errors and dictionary; arbitrary where an argument decides the result."""


def on_columns(function: Function, values: Sequence[Value], kind: DataType) -> Value:
    """Compute a function with the result type `kind`. See `Computed` for the rows that have no result."""
    if function.takes_floats:
        wanted = function.signature([value.type for value in values]).arguments
        values = [
            convert(x, to) if to is DataType.FLOAT64 else x for x, to in zip(values, wanted, strict=True)
        ]
    found: Computed | None = None if function.vector is None else function.vector(*values)
    if found is None:
        scalar = function.on_values([value.type for value in values])
        return map_distinct(scalar, values, kind, accepts_null=function.accepts_null)
    return found if isinstance(found, Value) else Value(kind, found[0], None, *found[1:])


def map_distinct(
    function: Callable[..., Any], values: Sequence[Value], kind: DataType, *, accepts_null: bool = False
) -> Value:
    """Call a function of stored values once per distinct combination of arguments."""
    known = [value.known() for value in values]
    (n_rows,) = np.broadcast_shapes(*{x.shape for x in known}, *{value.data.shape for value in values})
    index, n_distinct = np.zeros(n_rows, np.int64), min(n_rows, 1)
    # The last argument is the most significant, so that each pattern is compiled once.
    for value, is_known in zip(reversed(values), reversed(known), strict=True):
        if max(len(value.data), len(is_known)) > 1:
            codes, count = _codes(value.broadcast(n_rows), is_known)
            if n_distinct > 1:
                distinct, codes = distinct_codes(index * count + codes, n_distinct * count)
                count = len(distinct)
            index, n_distinct = codes, count
    rows = np.zeros(n_distinct, np.int64)
    rows[index] = np.arange(n_rows)
    columns = [_arguments(value, is_known, rows) for value, is_known in zip(values, known, strict=True)]
    if accepts_null or not any(None in each for each in columns):
        return from_results(list(map(function, *columns)), kind).take(index)
    results = [None if None in each else function(*each) for each in zip(*columns, strict=True)]
    return from_results(results, kind).take(index)


def from_results(results: list[Any], kind: DataType) -> Value:
    """Convert stored values, None and causes to a vector."""
    classes, valid, causes = set(map(type, results)), None, None
    if NoneType in classes:
        valid = np.array([each is not None for each in results], np.bool_)
    if Cause in classes:
        causes = np.array([each if type(each) is Cause else 0 for each in results], np.uint8)
    if valid is not None or causes is not None:
        blank = kind.descriptor.stored()
        results = [blank if each is None or type(each) is Cause else each for each in results]
    dictionary = new_dictionary(kind) if kind.is_textual else None
    data = np.array(results, PHYSICAL[kind]) if dictionary is None else dictionary.intern(results)
    return Value(kind, data, valid, causes, dictionary)


def _codes(value: Value, is_known: Mask) -> tuple[I64, int]:
    """Number the distinct values, with one number for all rows that have none."""
    if value.dictionary is None:
        # Floats are compared by their bits, because a function may distinguish -0.0 from 0.0.
        keys = value.data.view(f"i{value.data.itemsize}") if value.type.is_float else value.data
        distinct, codes = np.unique(keys, return_inverse=True)
    else:
        distinct, codes = distinct_codes(value.data, len(value.dictionary))
    if is_known.all():
        return codes, len(distinct)
    return np.where(is_known, codes, len(distinct)), len(distinct) + 1


def _arguments(value: Value, is_known: Mask, rows: I64) -> list[Any]:
    is_constant = len(value.data) == 1
    data = value.data if is_constant else value.data[rows]
    items: list[Any] = value.get_dictionary().decode(data) if value.type.is_textual else data.tolist()
    if value.type.is_packed:  # Every dictionary has an empty entry, which stands in for NULL.
        items = [each or None for each in items]
    items = items * len(rows) if is_constant else list(items)
    for row in (~is_known.take(rows, mode="clip")).nonzero()[0].tolist():
        items[row] = None
    return items
