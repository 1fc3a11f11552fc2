"""String functions with PostgreSQL's semantics, shared by both engines.

Each of `FUNCTIONS` takes non-NULL Python values and returns its result or the `Cause` of a row error;
`map_distinct` applies one to whole columns. Lengths count code points. A result that would grow beyond
`STRING_LENGTH_MAX` is an OVERFLOW, detected before it is allocated.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import lru_cache, partial
from typing import Any

import numpy as np

from crescando.engine.columns.dictionary import Dictionary
from crescando.engine.columns.dtypes import PHYSICAL
from crescando.engine.columns.sort_keys import I64
from crescando.engine.expressions.patterns import like_matcher
from crescando.engine.expressions.values import Value, distinct_codes
from crescando.engine.statement.functions import STRING_LENGTH_MAX, Cause
from crescando.schema import DataType

_matcher = lru_cache(maxsize=64)(like_matcher)


def _like(string: str, pattern: str, escape: str = "", *, ignore_case: bool = False) -> bool | Cause:
    try:
        matches = _matcher(pattern, escape, ignore_case=ignore_case)
    except ValueError:
        return Cause.INVALID_ARGUMENT
    return matches(string)


def _replace(string: str, old: str, new: str) -> str | Cause:
    if not old:
        return string
    growth = string.count(old) * (len(new) - len(old))
    return (
        Cause.OVERFLOW
        if growth > 0 and len(string) + growth > STRING_LENGTH_MAX
        else string.replace(old, new)
    )


def _pad(string: str, length: int, fill: str = " ", *, left: bool) -> str | Cause:
    missing = length - len(string)
    if missing <= 0 or not fill:
        return string[: max(length, 0)]
    if length > STRING_LENGTH_MAX:
        return Cause.OVERFLOW
    padding = (fill * (missing // len(fill) + 1))[:missing]
    return padding + string if left else string + padding


def _repeat(string: str, count: int) -> str | Cause:
    return Cause.OVERFLOW if len(string) * count > STRING_LENGTH_MAX else string * count


def _split_part(string: str, delimiter: str, n: int) -> str | Cause:
    if n == 0:
        return Cause.INVALID_ARGUMENT
    fields = string.split(delimiter) if delimiter else [string]
    return "" if abs(n) > len(fields) else fields[n - 1 if n > 0 else n]


FUNCTIONS: dict[str, Callable[..., Any]] = {
    "like": _like,
    "ilike": partial(_like, ignore_case=True),
    "trim": lambda string, characters=" ": string.strip(characters),
    "ltrim": lambda string, characters=" ": string.lstrip(characters),
    "rtrim": lambda string, characters=" ": string.rstrip(characters),
    "replace": _replace,
    "strpos": lambda string, substring: string.find(substring) + 1,
    "left": lambda string, n: string[:n],
    "right": lambda string, n: string[-n:] if n else "",
    "lpad": partial(_pad, left=True),
    "rpad": partial(_pad, left=False),
    "reverse": lambda string: string[::-1],
    "repeat": _repeat,
    "split_part": _split_part,
    "starts_with": str.startswith,
    "ends_with": str.endswith,
    "contains": str.__contains__,
}


def map_distinct(function: Callable[..., Any], values: Sequence[Value], kind: DataType) -> Value:
    """Call a function once per distinct combination of arguments.

    The caller masks the rows whose arguments are NULL or errors.
    """
    arrays = np.broadcast_arrays(*(value.data for value in values))
    n_rows = len(arrays[0])
    index, n_distinct = np.zeros(n_rows, np.int64), min(n_rows, 1)
    # The last argument is the most significant, so that each LIKE pattern is compiled once.
    for value in reversed(values):
        if len(value.data) > 1:
            if value.dictionary is None:
                distinct, codes = np.unique(value.data, return_inverse=True)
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
        results[failed] = "" if kind is DataType.STRING else 0
    dictionary = Dictionary() if kind is DataType.STRING else None
    data = np.array(results, PHYSICAL[kind]) if dictionary is None else dictionary.intern(results)
    return Value(kind, data[index], None, causes[index] if causes.any() else None, dictionary)


def _arguments(value: Value, rows: I64) -> list[Any]:
    is_constant = len(value.data) == 1
    data = value.data if is_constant else value.data[rows]
    items: list[Any] = value.get_dictionary().decode(data) if value.type.is_textual else data.tolist()
    return items * len(rows) if is_constant else items
