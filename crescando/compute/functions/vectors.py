"""Applies a `Function` to whole columns."""

from collections.abc import Callable, Hashable, Iterator, Sequence
from functools import partial
from itertools import islice
from types import NoneType
from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.compute import guard
from crescando.compute.columns.dictionary import Dictionary
from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.columns.string_heap import StringArray
from crescando.compute.expressions.casts import convert
from crescando.compute.expressions.distinct import stable_order
from crescando.compute.expressions.intervals import Spans
from crescando.compute.expressions.joining import chained, value_of
from crescando.compute.expressions.slices import Incomplete
from crescando.compute.expressions.ties import COSTLY_KEYS
from crescando.compute.expressions.unhashed import unlisted
from crescando.compute.expressions.values import (
    Errors,
    Value,
    as_integers,
    broadcast_array,
    distinct_codes,
)
from crescando.compute.expressions.work import BYTES_PER_CALL, CALLS_PER_CHECK, WORK
from crescando.compute.functions import cache
from crescando.compute.functions.plugins import is_plugin
from crescando.compute.functions.registry import FUNCTIONS, Function
from crescando.compute.guard import BATCH_BYTES
from crescando.compute.statement.functions import Cause
from crescando.compute.statement.shape import Apply
from crescando.schema import DataType

Computed = (
    Value
    | Incomplete
    | tuple[NDArray[Any], Errors | None]
    | tuple[NDArray[Any], Errors | None, Dictionary | None]
)
"""A `Value`, or its data, errors and dictionary; arbitrary where an argument decides the result."""

_IN_KERNELS = frozenset({"like", "ilike", "length", "octet_length", "fit_length"})
"""The functions of strings that are too cheap to cache."""

_SMALL_ROWS, _SMALL_BYTES = 16, 2_048

_ROWS_PER_CONSTANT = 32
"""A call of a vectorised function costs about as much as this many of the scalar one."""


def interpreted(term: Apply) -> bool:
    """Return whether an operator may run Python code for each distinct value."""
    has_strings = any(each.type.is_textual for each in (term, *term.args))
    if (function := FUNCTIONS.get(term.op)) is None:
        return has_strings and term.op == "cast"
    return function.vector is None or is_plugin(term.op) or (has_strings and term.op not in _IN_KERNELS)


def cached(
    key: Hashable, compute: Callable[[Sequence[Value]], Value], values: Sequence[Value], kind: DataType
) -> Value:
    """Return ``compute(values)``, through the cache if only one argument varies and it has a dictionary.

    `key` and the types must identify the function.
    """
    if key not in COSTLY_KEYS and any(type(each) is not Value and each.size > 1 for each in values):
        return compute(values)  # Such a value has no dictionary yet, and a new one would have no results.
    n_rows = max(each.size for each in values)
    encoded = [n for n, each in enumerate(values) if each.type.is_textual and each.size == n_rows]
    if n_rows < cache.ROWS_MIN or not encoded:
        return compute(values)
    varying = [n for n, each in enumerate(values) if not _is_uniform(each)] or encoded[:1]
    if varying[1:] or (at := varying[0]) not in encoded:
        return compute(values)
    if (argument := values[at]).get_dictionary().lineage.is_transient:
        if key not in COSTLY_KEYS or argument.type is not DataType.STRING:
            return compute(values)
        argument = cache.RESULTS.with_lasting_codes(argument)
    others = [each.slice(0, 1) for n, each in enumerate(values) if n != at]
    constants = tuple(map(_constant_key, others))
    if sum(len(each or "") for each in constants) > cache.CONSTANT_BYTES_MAX:
        return compute(values)
    key = key, kind, tuple(each.type for each in values), at, constants
    return cache.RESULTS.apply(key, argument, kind, lambda x: compute([*others[:at], x, *others[at:]]))


def _is_uniform(value: Value) -> bool:
    """Whether all rows are the same, as a parameter's are if several operations pass one constant."""
    arrays = (as_integers(value.data), value.valid, value.error)
    return all(x is None or len(x) == 1 or (x[0] == x[-1] and (x == x[0]).all()) for x in arrays)


def _constant_key(value: Value) -> Any:
    if not value.known()[0]:
        return None
    if value.type.is_textual:
        return value.get_dictionary().decode(value.data)[0]
    return value.data.astype(PHYSICAL[value.type]).tobytes()


def on_columns(function: Function, values: Sequence[Value], kind: DataType) -> Value:
    """Compute a function with the result type `kind`. See `Computed` for the rows that have no result."""
    if function.operator in _IN_KERNELS:
        return _computed(function, kind, values)
    return cached(function.operator, partial(_computed, function, kind), values, kind)


def _computed(function: Function, kind: DataType, values: Sequence[Value]) -> Value:
    if function.takes_floats:
        wanted = function.signature([value.type for value in values]).arguments
        values = [
            convert(x, to) if to is DataType.FLOAT64 else x for x, to in zip(values, wanted, strict=True)
        ]
    found = None if function.vector is None else _vectorised(function, kind, values)
    if found is None or isinstance(found, Incomplete):
        scalar = function.on_values([value.type for value in values])
        return completed(found, scalar, values, kind, accepts_null=function.accepts_null)
    return found


def _vectorised(function: Function, kind: DataType, values: Sequence[Value]) -> Value | Incomplete | None:
    assert function.vector is not None
    # Only the generic functions and plug-ins may compare the codes of their arguments.
    reads_lists = not (function.is_generic or is_plugin(function.operator))
    found: Computed | None = function.vector(*[x.listed() if reads_lists else x for x in values])
    if found is None:
        return _by_constants(partial(_computed, function, kind), values)
    if isinstance(found, Incomplete):
        return found._replace(value=unlisted(found.value))
    return unlisted(found if isinstance(found, Value) else Value(kind, found[0], None, *found[1:]))


def _by_constants(compute: Callable[[Sequence[Value]], Value], values: Sequence[Value]) -> Value | None:
    """Compute the rows with each zone, pattern or key separately, if a later argument has only a few.

    Most vectorised functions need those arguments to be constants.
    """
    n_rows = _row_count(values)
    if n_rows < 2 * _ROWS_PER_CONSTANT or Spans in map(type, values):
        return None
    at = next((n for n, x in enumerate(values) if n and x.type.is_textual and not _is_uniform(x)), None)
    if at is None:
        return None
    varying = values[at].broadcast(n_rows)
    codes, n_codes = _codes(varying, varying.known())
    if not 1 < n_codes <= n_rows // _ROWS_PER_CONSTANT:
        return None
    order, parts, sizes = stable_order(codes, n_codes), list[Value](), np.bincount(codes)
    for rows in np.split(order, (sizes := sizes[sizes > 0]).cumsum()[:-1]):
        guard.check()
        own = [x if _row_count([x]) == 1 else x.broadcast(n_rows).take(rows) for x in values]
        own[at] = varying.take(rows[:1])
        parts.append(compute(own))
    places = np.empty(n_rows, np.int64)
    places[order] = np.arange(n_rows)
    return chained(parts, sizes.tolist()).take(places)


def completed(
    found: Incomplete | None,
    function: Callable[..., Any],
    values: Sequence[Value],
    kind: DataType,
    *,
    accepts_null: bool = False,
) -> Value:
    """Apply `map_distinct` to the rows that a vectorised function has declined, or else to all."""
    compute = partial(map_distinct, function, kind=kind, accepts_null=accepts_null)
    if found is None:
        return compute(values)
    return completed_by(found, compute, values, accepts_null=accepts_null)


def completed_by(
    found: Incomplete,
    compute: Callable[[Sequence[Value]], Value],
    values: Sequence[Value],
    *,
    accepts_null: bool = False,
) -> Value:
    """Apply another function of vectors to the declined rows."""
    if found.is_declined.all():
        return compute(values)
    is_needed = found.is_declined & (accepts_null | values[0].known())
    if not is_needed.any():
        return found.value
    n_rows = _row_count(values)
    rows = broadcast_array(is_needed, (n_rows,)).nonzero()[0]
    arguments = [each.broadcast(n_rows).take(rows) for each in values]
    others = compute(arguments)
    index = np.arange(n_rows)
    index[rows] = n_rows + np.arange(len(rows))
    return chained([found.value, others], [n_rows, len(rows)]).take(index)


def _row_count(values: Sequence[Value]) -> int:
    masks = [len(x) for each in values for x in (each.valid, each.error) if x is not None]
    return max(masks + [each.size for each in values])


def aligned(*values: Value) -> list[Value]:
    """Return arguments at one length, without their errors, which the evaluator adds to the result."""
    n_rows = _row_count(values)
    return [each.masked(each.valid, None).broadcast(n_rows) for each in values]


def is_small(*values: Value) -> bool:
    """Return whether a scalar function of strings or arrays ends before its vectorised form has started."""
    if max(each.size for each in values) > _SMALL_ROWS:
        return False
    return all(x.dictionary is None or x.dictionary.bytes_of(x.data) <= _SMALL_BYTES for x in values)


def constant_of(value: Value) -> Any:
    """Return an argument as `Function.scalar` receives it; None if it is NULL or differs between rows."""
    if not len(value.data) or not _is_uniform(value):
        return None
    [stored] = _arguments(value, value.known(), np.zeros(1, np.int64))
    unpack = value.type.descriptor.unpack
    return unpack(stored) if unpack and stored is not None else stored


def with_constants(vector: Callable[..., Computed | None]) -> Callable[..., Computed | None]:
    """Adapt a vectorised function whose arguments after the first are Python values."""

    def adapted(string: Value, *others: Value, **options: Any) -> Computed | None:
        if is_small(string) or None in (constants := list(map(constant_of, others))):
            return None
        return vector(string, *constants, **options)

    return adapted


def map_distinct(
    function: Callable[..., Any], values: Sequence[Value], kind: DataType, *, accepts_null: bool = False
) -> Value:
    """Call a function of stored values once per distinct combination of arguments."""
    values = list(map(unlisted, values))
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
    WORK.calls += n_distinct
    rows = np.zeros(n_distinct, np.int64)
    rows[index] = np.arange(n_rows)
    columns = [_arguments(value, is_known, rows) for value, is_known in zip(values, known, strict=True)]
    if not accepts_null and any(None in each for each in columns):
        function = partial(_unless_null, function)
    calls = map(function, *columns)
    if n_distinct <= 1:
        return from_results(list(calls), kind).take(index)
    argument_bytes = sum([each.dictionary.longest for each in values if each.dictionary is not None])
    step = max(CALLS_PER_CHECK // (1 + argument_bytes // BYTES_PER_CALL), 1)
    if kind.is_textual:
        return from_results(_collected_strings(calls, n_distinct, step), kind).take(index)
    results = list(islice(calls, step))
    while len(results) < n_distinct:
        guard.check()
        results += islice(calls, step)
    return from_results(results, kind).take(index)


def _collected_strings(calls: Iterator[Any], n_calls: int, step: int) -> list[Any]:
    """Return results of any length. They are measured one by one, since no rule predicts their size."""
    results: list[Any] = []
    n_bytes = 0
    while len(results) < n_calls:
        for result in islice(calls, step):
            results += (result,)
            n_bytes += result.__sizeof__()
            if n_bytes > BATCH_BYTES:
                break
        if n_bytes > BATCH_BYTES:  # The remaining calls are likely to need as much.
            guard.claim(n_bytes * n_calls // len(results))
            n_bytes = 0
        guard.check()
    return results


def _unless_null(function: Callable[..., Any], *arguments: Any) -> Any:
    return None if None in arguments else function(*arguments)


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
    if kind.is_textual:
        return value_of(StringArray.of(results), kind).masked(valid, causes)
    return Value(kind, np.array(results, PHYSICAL[kind]), valid, causes)


def _codes(value: Value, is_known: Mask) -> tuple[I64, int]:
    """Number the distinct values, with one number for all rows that have none."""
    if value.dictionary is None:
        # Floats are compared by their bits, because a function may distinguish -0.0 from 0.0.
        keys = value.data.view(f"i{value.data.itemsize}") if value.type.is_float else value.data
        low, high = int(keys.min()), int(keys.max())
        if high - low < 1 << 62:
            distinct, codes = distinct_codes(keys.astype(np.int64) - low, high - low + 1)
        else:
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
    if value.type.is_textual:
        WORK.calls += sum(map(len, items)) // BYTES_PER_CALL
    if value.type.is_packed:  # Every dictionary has an empty entry, which stands in for NULL.
        items = [each or None for each in items]
    items = items * len(rows) if is_constant else list(items)
    for row in (~is_known.take(rows, mode="clip")).nonzero()[0].tolist():
        items[row] = None
    return items
