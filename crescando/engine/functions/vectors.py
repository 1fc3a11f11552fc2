"""Applies a `Function` to whole columns."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.engine.columns.dictionary import Dictionary
from crescando.engine.columns.dtypes import PHYSICAL
from crescando.engine.columns.sort_keys import I64
from crescando.engine.expressions.casts import convert
from crescando.engine.expressions.values import Errors, Value, distinct_codes, new_dictionary
from crescando.engine.functions.registry import Function
from crescando.engine.statement.functions import Cause
from crescando.schema import DataType

Computed = tuple[NDArray[Any], Errors | None] | tuple[NDArray[Any], Errors | None, Dictionary | None]
"""The data, the errors and, for strings, the dictionary; arbitrary where an argument is NULL or an error."""


def on_columns(function: Function, values: Sequence[Value], kind: DataType) -> Computed:
    """Compute a function with the result type `kind`."""
    if function.takes_floats:
        wanted = function.signature([value.type for value in values]).arguments
        values = [
            convert(x, to) if to is DataType.FLOAT64 else x for x, to in zip(values, wanted, strict=True)
        ]
    found: Computed | None = None if function.vector is None else function.vector(*values)
    return found or map_distinct(function.on_values([value.type for value in values]), values, kind)


def map_distinct(function: Callable[..., Any], values: Sequence[Value], kind: DataType) -> Computed:
    """Call a function once per distinct combination of arguments."""
    arrays = np.broadcast_arrays(*(value.data for value in values))
    n_rows = len(arrays[0])
    index, n_distinct = np.zeros(n_rows, np.int64), min(n_rows, 1)
    # The last argument is the most significant, so that each LIKE pattern is compiled once.
    for value in reversed(values):
        if len(value.data) > 1:
            if value.dictionary is None:
                # Floats are compared by their bits, because a function may distinguish -0.0 from 0.0.
                keys = value.data.view(f"i{value.data.itemsize}") if value.type.is_float else value.data
                distinct, codes = np.unique(keys, return_inverse=True)
            else:
                distinct, codes = distinct_codes(value.data, len(value.dictionary))
            if n_distinct > 1:
                distinct, codes = np.unique(index * len(distinct) + codes, return_inverse=True)
            index, n_distinct = codes, len(distinct)
    rows = np.empty(n_distinct, np.int64)
    rows[index] = np.arange(n_rows)
    results = list(map(function, *(_arguments(value, rows) for value in values)))

    causes = np.array([each if type(each) is Cause else 0 for each in results], np.uint8)
    for failed in causes.nonzero()[0].tolist():
        results[failed] = kind.descriptor.stored()
    dictionary = new_dictionary(kind) if kind.is_textual else None
    data = np.array(results, PHYSICAL[kind]) if dictionary is None else dictionary.intern(results)
    return data[index], causes[index] if causes.any() else None, dictionary


def _arguments(value: Value, rows: I64) -> list[Any]:
    is_constant = len(value.data) == 1
    data = value.data if is_constant else value.data[rows]
    items: list[Any] = value.get_dictionary().decode(data) if value.type.is_textual else data.tolist()
    return items * len(rows) if is_constant else items
