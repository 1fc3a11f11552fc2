"""Converts what a caller passes as many sets of parameters into one sequence or mapping per set."""

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any

import numpy as np

from crescando.client.data.sources import frame_columns, is_series, normalise_column
from crescando.errors import PredicateError
from crescando.expressions.binder.template import Params
from crescando.sql.constant import series_values
from crescando.sql.dialects import CRESCANDO
from crescando.sql.lexer import scan


def parameter_sets(given: Any, is_named: Callable[[], bool]) -> list[Params]:
    """Return one set per row of a frame or array, or per item of any other iterable.

    Columns supply parameters by name if the statement `is_named`, and otherwise by position.
    """
    if type(given) in (list, tuple):
        return _listed(given)
    if isinstance(given, np.ndarray):
        names = given.dtype.names
        rows = _array_rows(given.copy())
        return _by_name(names, rows) if names and is_named() else rows
    if is_series(given):
        return list(map(_as_set, _values("", given)))
    # Iterating a frame yields its columns or their names, which could pass for rows.
    if (columns := frame_columns(given)) is not None:
        rows = list(zip(*(_values(name, column) for name, column in columns), strict=True))
        return _by_name([name for name, _ in columns], rows) if is_named() else rows
    if not isinstance(given, Iterable):
        raise PredicateError(
            f"sets of parameters cannot be of type {type(given).__name__}; "
            "pass a list of tuples or dicts, an array or a collected frame"
        )
    return _listed(given)


def statement_sets(text: str, given: Any) -> list[Params]:
    """Return the `parameter_sets` for a SQL statement."""
    return parameter_sets(given, partial(_has_names, text))


def _has_names(text: str) -> bool:
    # The slice `a[1:n]` looks like a name, but a statement cannot mix the styles.
    tokens = scan(text, CRESCANDO) if isinstance(text, str) else ()
    return {each.text[0] for each in tokens if each.kind == "parameter"} == {":"}


def _listed(given: Iterable[Params]) -> list[Params]:
    sets = list(given)
    if any(hasattr(kind, "columns") for kind in set(map(type, sets))):
        raise PredicateError("a set of parameters cannot be a frame; concatenate the frames into one")
    return sets


def _by_name(names: Sequence[str], rows: Iterable[Any]) -> list[Params]:
    for name in names:
        if names.count(name) > 1:
            raise PredicateError(f"the frame of parameters has two columns {name!r}; rename one")
    return [dict(zip(names, row, strict=True)) for row in rows]


def _values(name: str, column: Any) -> list[Any]:
    values = normalise_column(name, column)
    return values if isinstance(values, list) else series_values(values) or []


def _as_set(value: Any) -> Any:
    is_row = isinstance(value, (tuple, list, dict)) or (isinstance(value, np.ndarray) and value.ndim > 0)
    return value if is_row else (value,)


def _array_rows(array: Any) -> list[Params]:
    if array.ndim < 2 and array.dtype.kind == "O":
        return list(map(_as_set, array.flat))
    if array.ndim < 2 and not array.dtype.names:
        array = array.reshape(-1, 1)
    # tolist() is faster, but would turn nanosecond times into integers.
    return list(map(tuple, array.tolist() if array.dtype.kind in "biufSU" else array))
