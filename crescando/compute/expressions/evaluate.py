"""The vectorised evaluator of typed expressions (`Term`), in SQL's three-valued logic extended with ERROR.

`evaluate` walks the tree and computes each operator on whole arrays with NumPy. On enough rows, float
arithmetic (`fused`) and the predicates of `satisfied` (`predicates`) use numexpr, with the same results.
Long strings are evaluated in `batches`.

A failure such as division by zero is a per-row value, so results do not depend on evaluation order:

- AND is the minimum in FALSE < UNKNOWN < ERROR < TRUE, and OR the maximum in FALSE < ERROR < UNKNOWN < TRUE.
- CASE and COALESCE consider only the arguments that the row reaches.
- Any other operator yields ERROR if an argument does.
- A strict operator yields NULL for a NULL argument, and can fail only on rows whose arguments are all known.

`compute/scalar/` implements the same rules for single rows.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

import numpy as np
from numpy.typing import NDArray

from crescando.catalog.datatypes.vardecimal import VARDECIMAL
from crescando.common.lazy import lazy_import
from crescando.compute.columns.dictionary import Dictionary, unify_equality, unify_order
from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.columns.sort_keys import Mask, equal_to, less_than
from crescando.compute.expressions import datetimes as dates
from crescando.compute.expressions import decimals, repeats, wide, wide_scalars
from crescando.compute.expressions.arithmetic import BINARY, UNARY
from crescando.compute.expressions.batches import in_batches
from crescando.compute.expressions.casts import convert
from crescando.compute.expressions.distinct import factorise
from crescando.compute.expressions.frame import RowFrame
from crescando.compute.expressions.fused import ROWS_MIN
from crescando.compute.expressions.intervals import Spans, canonical_intervals, compared_intervals
from crescando.compute.expressions.row_hash import former_hash_rows, hash_rows
from crescando.compute.expressions.unpacked import Unpacked, unpacked
from crescando.compute.expressions.values import (
    Errors,
    Value,
    both_valid,
    broadcast_array,
    errors_where,
    merge_errors,
    new_dictionary,
    recode,
)
from crescando.compute.functions import FUNCTIONS
from crescando.compute.functions.plugins import calls_last, has_call
from crescando.compute.guard import IS_DIVISIBLE
from crescando.compute.statement.functions import EAGER_COALESCE, LOOKUP, Cause
from crescando.compute.statement.shape import Apply, ColumnRef, Parameter, Term
from crescando.schema import DataType

if TYPE_CHECKING:
    from crescando.compute.expressions import joining, predicates, time_strings
    from crescando.compute.expressions.in_list import is_member
    from crescando.compute.expressions.slices import read_numbers
    from crescando.compute.expressions.strings import format_value, parse_string
    from crescando.compute.functions.selective import on_rows
    from crescando.compute.functions.vectors import cached, completed, map_distinct, on_columns
else:
    lazy_import(globals(), "crescando.compute.expressions", "joining", "predicates", "time_strings")
    lazy_import(globals(), "crescando.compute.expressions.in_list", "is_member")
    lazy_import(globals(), "crescando.compute.expressions.slices", "read_numbers")
    lazy_import(globals(), "crescando.compute.expressions.strings", "format_value", "parse_string")
    lazy_import(globals(), "crescando.compute.functions.selective", "on_rows")
    lazy_import(
        globals(), "crescando.compute.functions.vectors", "cached", "completed", "map_distinct", "on_columns"
    )

BOOL = DataType.BOOL

_NO_DATA = np.zeros(0)

_PRINTED_ROWS_MIN = 256
"""Fewer numbers are cast to strings one by one."""


def evaluate(term: Term, frame: RowFrame) -> Value:
    """Evaluate an expression on every row of a frame; a constant result may have length 1."""
    if isinstance(term, ColumnRef):
        return frame.column(term.column)
    if isinstance(term, Parameter):
        return frame.parameter(term)
    if frame.n_rows >= repeats.ROWS_MIN and term.op in FUNCTIONS and term.op not in wide.OPERATORS:
        return _once(term, frame)
    if frame.n_rows > 1 and not IS_DIVISIBLE.get():
        for each in term, *term.args:
            if each.type.is_textual:
                return in_batches(_applied, term, frame)
    return _applied(term, frame)


def _once(term: Apply, frame: RowFrame) -> Value:
    """Evaluate a function, unless the frame has the result of an equal expression."""
    parameters = frame.constants.only
    key = term if parameters is None else repeats.skeleton(term).key(parameters)
    found = frame.results.pop(key, None)
    if found is None:
        needs_batches = not IS_DIVISIBLE.get() and any(each.type.is_textual for each in (term, *term.args))
        found = in_batches(_applied, term, frame) if needs_batches else _applied(term, frame)
    repeats.keep_result(frame.results, key, found)
    return found


def _applied(term: Apply, frame: RowFrame) -> Value:
    handler = _SPECIAL.get(term.op)
    if handler is not None:
        return handler(term, frame)
    if term.type is DataType.FLOAT64 and frame.n_rows >= ROWS_MIN:
        planned = frame.evaluator.plan(term)
        if planned is not None:
            return _fused(planned[0], planned[1], frame)
    return _STRICT.get(term.op, _function)(term, [evaluate(argument, frame) for argument in term.args])


def _fused(program: str, operands: tuple[Term, ...], frame: RowFrame) -> Value:
    values = [evaluate(operand, frame) for operand in operands]
    valid, error = _merge_masks(values)
    arrays = [convert(value, DataType.FLOAT64).broadcast(frame.n_rows).data for value in values]
    return Value(DataType.FLOAT64, frame.evaluator.run(program, arrays, frame.n_rows), valid, error)


def _merge_masks(values: list[Value]) -> tuple[Mask | None, Errors | None]:
    valid, error = values[0].valid, values[0].error
    for value in values[1:]:
        valid = both_valid(valid, value.valid)
        error = merge_errors(error, value.error)
    return valid, error


def _result(
    kind: DataType,
    values: list[Value],
    data: NDArray[Any],
    error: Errors | None = None,
    dictionary: Dictionary | None = None,
) -> Value:
    """Build a strict operator's result, keeping new errors only on rows whose arguments are all known."""
    valid, before = _merge_masks(values)
    if error is not None:
        if valid is not None:
            error = np.where(valid, error, np.uint8(0))
        if before is not None:
            error = np.where(before == 0, error, np.uint8(0))
    return Value(kind, data, valid, merge_errors(before, error), dictionary)


def compare(op: str, left: Value, right: Value) -> Mask:
    """Return ``left op right``; the result is arbitrary on NULL and ERROR rows."""
    is_unpacked = left.type.precision and Unpacked in (type(left), type(right))
    if is_unpacked and (signs := wide.applied("numeric_compare", DataType.INT64, [left, right])):
        left, right = signs, Value(signs.type, np.zeros(1, np.int64))
    if Spans in (type(left), type(right)) and (signs := compared_intervals(left, right)):
        left, right = signs, Value(signs.type, np.zeros(1, np.int64))
    a, b = left.data, right.data
    if left.type.is_textual:
        unify = unify_equality if op in ("=", "<>") else unify_order
        a, b = unify(left.get_dictionary(), a, right.get_dictionary(), b)
    m, n = left.type.scale, right.type.scale
    if op == "=":
        return equal_to(a, b, m, n)
    if op == "<>":
        return ~equal_to(a, b, m, n)
    if op == "<":
        return less_than(a, b, m, n)
    if op == ">":
        return less_than(b, a, n, m)
    return ~less_than(b, a, n, m) if op == "<=" else ~less_than(a, b, m, n)


def _compare(term: Apply, values: list[Value]) -> Value:
    return _result(BOOL, values, compare(term.op, values[0], values[1]))


def _in(term: Apply, frame: RowFrame) -> Value:
    value = evaluate(term.args[0], frame)
    parameter = term.args[1]
    assert isinstance(parameter, Parameter)
    lists = frame.constants.in_lists(parameter)
    found = is_member(value, lists, frame.operations)
    empty = (lists.offsets[1:] == lists.offsets[:-1]) & ~lists.has_null
    # x IN () is FALSE even for NULL. Otherwise a miss is UNKNOWN if x is NULL or the list has a NULL.
    known = empty[frame.operations] | (found | ~lists.has_null[frame.operations])
    if value.valid is not None:
        known = np.where(value.valid, known, empty[frame.operations])
        found = found & value.valid
    return Value(BOOL, found, broadcast_array(known, found.shape), value.error)


def _lookup(term: Apply, frame: RowFrame) -> Value:
    key, keys, values = term.args
    assert isinstance(keys, Parameter)
    assert isinstance(values, Parameter)
    return frame.constants.lookup_tables(keys, values).find(evaluate(key, frame), frame.operations)


def _is_null(term: Apply, values: list[Value]) -> Value:
    value = values[0]
    data = np.zeros(value.size, np.bool_) if value.valid is None else ~value.valid
    return Value(BOOL, data, None, value.error)


def _is_truth(term: Apply, values: list[Value]) -> Value:
    value = values[0]
    valid = value.valid
    if term.op == "is_unknown":
        return _is_null(term, values)
    data = value.data if term.op == "is_true" else ~value.data
    return Value(BOOL, data if valid is None else data & valid, None, value.error)


def _not(term: Apply, values: list[Value]) -> Value:
    value = values[0]
    return Value(BOOL, ~value.data, value.valid, value.error)


def _and(term: Apply, frame: RowFrame) -> Value:
    return conjunction(term.args, frame)


def conjunction(terms: tuple[Term, ...], frame: RowFrame) -> Value:
    """Combine predicates by AND, one at a time so that wide ones need little memory."""
    return _junction(terms, frame, dominant=False)


def _or(term: Apply, frame: RowFrame) -> Value:
    return _junction(term.args, frame, dominant=True)


def _junction(terms: tuple[Term, ...], frame: RowFrame, *, dominant: bool) -> Value:
    """Evaluate AND (`dominant` is False) or OR (`dominant` is True).

    For both, the precedence is: the dominant value, then UNKNOWN, then ERROR, then the other truth value.
    """
    decided: Any = np.zeros(1, np.bool_)
    unknown: Any = np.zeros(1, np.bool_)
    error: Errors | None = None

    for term in calls_last(terms):
        value = on_rows(evaluate, term, frame, ~decided) if has_call([term]) else evaluate(term, frame)
        hit = value.data if dominant else ~value.data
        null = None if value.valid is None else ~value.valid
        if value.error is not None:
            clean = value.error == 0
            hit = hit & clean
            null = None if null is None else null & clean
            error = merge_errors(error, value.error)
        if null is not None:
            hit = hit & ~null
            unknown = unknown | null
        decided = decided | hit
    undecided = ~decided
    valid = None
    if unknown.any():
        unknown = unknown & undecided
        valid = ~unknown
        undecided = undecided & ~unknown
    if error is not None:
        error = np.where(undecided, error, np.uint8(0))
        if not error.any():
            error = None
    return Value(BOOL, decided if dominant else ~decided, valid, error)


def _operand(term: Term, frame: RowFrame, is_needed: Mask) -> Value:
    """Evaluate an operand whose value matters only in some rows."""
    return on_rows(evaluate, term, frame, is_needed) if has_call([term]) else evaluate(term, frame)


def _binary(term: Apply, values: list[Value]) -> Value:
    left, right = values
    if term.type.is_wide_decimal:
        scalar = partial(wide_scalars.binary, term.op, (left.type, right.type), term.type)
        return _wide(term, values) or _by_value(term, values, scalar)
    if left.type.is_integer and right.type.is_integer:
        data, error = BINARY[term.op](left.data, right.data, False)
    elif left.type.is_exact and right.type.is_exact:
        data, error = decimals.binary(term.op, term.type, left, right)
    else:
        floats = [convert(value, DataType.FLOAT64).data for value in values]
        data, error = BINARY[term.op](floats[0], floats[1], True)
    return _result(term.type, values, data, error)


def _negate(term: Apply, values: list[Value]) -> Value:
    if term.type.is_wide_decimal:
        return _wide(term, values) or _by_value(term, values, wide_scalars.negate)
    return _result(term.type, values, *UNARY[term.op](values[0].data))


def _wide(term: Apply, values: list[Value]) -> Value | None:
    found = wide.applied(term.op, term.type, values)
    return None if found is None else _mapped(values, found)


def _rounding(term: Apply, frame: RowFrame) -> Value:
    """Round a number. A quotient, as in the bucket ``floor(x / n) * n``, skips the digits to be dropped."""
    number, places = term.args[0], [evaluate(each, frame) for each in term.args[1:]]
    if not (isinstance(number, Apply) and number.op in ("div", "truediv") and number.type is VARDECIMAL):
        return _function(term, [evaluate(number, frame), *places])
    operands = [evaluate(each, frame) for each in number.args]
    found = wide.rounded_quotient(term.op, [*operands, *places])
    if found is None:
        return _function(term, [_binary(number, operands), *places])
    quotient = _result(number.type, operands, _NO_DATA, found.error)
    found.valid, found.error = _merge_masks([quotient, *places])
    return found


def _by_value(term: Apply, values: list[Value], scalar: Callable[..., Any]) -> Value:
    return _mapped(
        values, cached(term.op, lambda each: map_distinct(scalar, each, term.type), values, term.type)
    )


def _function(term: Apply, values: list[Value]) -> Value:
    # The canonical form of stored values comes from the cache, with a dictionary that groups can reuse.
    is_wide = term.op in wide.OPERATORS and (term.op != "canonical" or isinstance(values[0], Unpacked))
    if is_wide and (computed := _wide(term, values)):
        return computed
    if (
        term.op == "canonical"
        and isinstance(values[0], Spans)
        and (computed := canonical_intervals(values[0]))
    ):
        return _mapped(values, computed)
    function = FUNCTIONS[term.op]
    found = on_columns(function, values, term.type)
    if function.accepts_null:
        values = [each.masked(None, each.error) for each in values]
    return _mapped(values, found)


def _mapped(values: list[Value], found: Value) -> Value:
    """Like `_result`, for an operator that can yield NULL itself."""
    masks = _result(found.type, values, _NO_DATA, found.error)
    return found.masked(both_valid(masks.valid, found.valid), masks.error)


def _wide_strings(values: Sequence[Value]) -> Value:
    found = wide.applied("cast", DataType.STRING, list(values))
    return found or map_distinct(lambda x: format_value(x, values[0].type), values, DataType.STRING)


def _parsed(target: DataType, values: Sequence[Value]) -> Value:
    found = read_numbers(target, values[0])
    return completed(found, lambda x: parse_string(x, target), values, target)


def _cast(term: Apply, values: list[Value]) -> Value:
    value, target = values[0], term.type
    if value.type is target:
        return value
    if value.type is DataType.STRING:
        return _mapped(values, cached(term.op, partial(_parsed, target), values, target))
    if target is DataType.STRING and value.type.is_wide_decimal:
        return _mapped(values, cached(term.op, _wide_strings, values, target))
    if target is DataType.STRING and value.type.is_exact and len(value.data) >= _PRINTED_ROWS_MIN:
        rows, index = factorise([value.data.astype(np.int64, copy=False)])
        numbers = Value(value.type, value.data[rows])
        if value.type.is_integer:
            strings = joining.value_of(joining.joined([joining.integers(numbers.data)], len(rows)), target)
        else:
            strings = _wide_strings([numbers])
        return _mapped(values, strings.take(index))
    if (
        target is DataType.STRING
        and value.type in time_strings.PRINTED
        and len(value.data) >= time_strings.ROWS_MIN
    ):
        return _mapped(values, time_strings.printed(value))
    if target is DataType.STRING:
        return _by_value(term, values, lambda x: format_value(x, value.type))
    if value.type.is_wide_decimal or target.is_wide_decimal:
        return _wide(term, values) or _by_value(term, values, partial(wide_scalars.cast, value.type, target))
    if target.is_timestamp and value.type.is_timestamp:
        return _result(target, values, value.data)
    if target.is_timestamp:
        data, error = dates.to_timestamp(value.data)
        return _result(target, values, data, error)
    if target is DataType.DATE:
        return _result(target, values, dates.to_date(value.data))
    return convert(value, target)


def _coalesce(term: Apply, frame: RowFrame) -> Value:
    undecided: Mask = np.ones(1, np.bool_)
    merger = _BranchMerger(term.type)
    for argument in term.args:
        value = _operand(argument, frame, undecided)
        is_null: Mask = np.zeros(1, np.bool_) if value.valid is None else ~value.valid
        if value.error is not None:
            is_null = is_null & (value.error == 0)
        merger.select(undecided & ~is_null, value)
        undecided = undecided & is_null
    return merger.value()


def _eager_coalesce(term: Apply, frame: RowFrame) -> Value:
    undecided: Mask = np.ones(1, np.bool_)
    error: Errors | None = None
    merger = _BranchMerger(term.type)
    for argument in term.args:
        value = evaluate(argument, frame)
        error = merge_errors(error, value.error)
        merger.select(undecided if value.valid is None else undecided & value.valid, value)
        undecided = np.zeros(1, np.bool_) if value.valid is None else undecided & ~value.valid
    found = merger.value()
    # The chosen number may itself overflow the common type.
    found.error = merge_errors(error, found.error)
    return found


def _extreme(term: Apply, frame: RowFrame) -> Value:
    """Evaluate GREATEST or LEAST, which ignore NULL arguments."""
    op = ">" if term.op == "greatest" else "<"
    merger = _BranchMerger(term.type)
    before: Errors | None = None
    error: Errors | None = None
    for index, argument in enumerate(term.args):
        value = evaluate(argument, frame).broadcast(frame.n_rows)
        before = merge_errors(before, value.error)
        value = convert(value, term.type)
        error = merge_errors(error, value.error)
        better = value.known()
        if index:
            best = merger.value()
            better = better & (~best.known() | _precedes(op, value, best))
        merger.select(better, value)
    found = merger.value()
    # As for other operators, an argument's error precedes that of a conversion.
    found.error = error if before is None or error is None else np.where(before != 0, before, error)
    return found


def _precedes(op: str, value: Value, best: Value) -> Mask:
    """Compare without regard to spelling, so that the first of equal values remains."""
    values = [value, best]
    if value.type.is_wide_decimal:
        signs = _function(Apply("numeric_compare", (), DataType.INT64), values)
        values = [signs, Value(signs.type, np.zeros(1, np.int64))]
    elif value.type.descriptor.canonical:
        values = [_function(Apply("canonical", (), value.type), [each]) for each in values]
    return compare(op, *values)


def _nullif(term: Apply, values: list[Value]) -> Value:
    left, right = values
    _, error = _merge_masks(values)
    same = compare("=", left, right)
    if right.valid is not None:
        same = same & right.valid
    valid = both_valid(left.valid, ~same)
    return Value(term.type, broadcast_array(left.data, same.shape), valid, error, left.dictionary)


def _case(term: Apply, frame: RowFrame) -> Value:
    undecided: Mask = np.ones(frame.n_rows, np.bool_)
    failed: Errors = np.zeros(frame.n_rows, np.uint8)
    merger = _BranchMerger(term.type)
    for condition, branch in zip(term.args[:-1:2], term.args[1:-1:2], strict=True):
        value = _operand(condition, frame, undecided).broadcast(frame.n_rows)
        if value.error is not None:
            failed = np.where(undecided, value.error, failed)
            undecided = undecided & (value.error == 0)
        is_true = value.data if value.valid is None else value.data & value.valid
        is_chosen = undecided & is_true
        merger.select(is_chosen, _operand(branch, frame, is_chosen))
        undecided = undecided & ~is_true
    merger.select(undecided, _operand(term.args[-1], frame, undecided))
    found = merger.value()
    found.error = merge_errors(found.error, failed if failed.any() else None)
    return found


class _BranchMerger:
    """Builds the result of CASE, COALESCE, GREATEST or LEAST by selecting one branch for each row.

    Branches are cast to the result type and merged one at a time, so thousands of them need the memory of
    one. Rows that no branch fills are NULL.
    """

    def __init__(self, kind: DataType) -> None:
        self._kind = kind
        self._dictionary: Dictionary | None = None
        self._is_private = False  # Whether `_dictionary` was created here and so may grow.
        self._data: NDArray[Any] = np.zeros(1, np.int64 if kind.is_textual else PHYSICAL[kind])
        self._unpacked = Unpacked(kind, [self._data], kind.scale) if kind.is_wide_decimal else None
        """Replaces `_data` until a branch has an irregular value."""
        self._valid: Mask = np.zeros(1, np.bool_)
        self._error: Errors = np.zeros(1, np.uint8)

    def select(self, mask: Mask, value: Value) -> None:
        """Overwrite the masked rows with a branch's value."""
        if self._unpacked and (numbers := unpacked(value)):
            self._unpacked = wide.chosen(mask, numbers, self._unpacked)
        else:
            if self._unpacked:
                self._data, self._dictionary, self._unpacked = (
                    self._unpacked.data,
                    self._unpacked.dictionary,
                    None,
                )
            value = self._recoded(value) if self._kind.is_textual else convert(value, self._kind)
            self._data = np.where(mask, value.data, self._data)
        self._valid = np.where(mask, True if value.valid is None else value.valid, self._valid)
        self._error = np.where(mask, np.uint8(0) if value.error is None else value.error, self._error)

    def _recoded(self, value: Value) -> Value:
        if self._dictionary is None:
            self._dictionary = value.get_dictionary()
        if value.dictionary is self._dictionary:
            return value
        if not self._is_private:
            private = new_dictionary(self._kind)
            known = Value(self._kind, self._data, None, None, self._dictionary)
            self._data, self._dictionary, self._is_private = recode(known, private).data, private, True
        return recode(value, self._dictionary)

    def value(self) -> Value:
        """Return the merged result."""
        shape = np.broadcast_shapes(self._data.shape, self._valid.shape, self._error.shape)
        valid = None if self._valid.all() else self._valid
        error = self._error if self._error.any() else None
        if numbers := self._unpacked:
            return Unpacked(self._kind, numbers.units, numbers.scale, numbers.scales, valid, error)
        return Value(self._kind, broadcast_array(self._data, shape), valid, error, self._dictionary)


# Handlers in `_SPECIAL` evaluate their own arguments; those in `_STRICT` receive them evaluated.
_SPECIAL: dict[str, Callable[[Apply, RowFrame], Value]] = {
    "and": _and,
    "or": _or,
    "in": _in,
    LOOKUP: _lookup,
    "case": _case,
    "coalesce": _coalesce,
    EAGER_COALESCE: _eager_coalesce,
    "greatest": _extreme,
    "least": _extreme,
    **dict.fromkeys(wide.ROUNDINGS, _rounding),
}

_STRICT: dict[str, Callable[[Apply, list[Value]], Value]] = {
    **dict.fromkeys(("=", "<>", "<", "<=", ">", ">="), _compare),
    **dict.fromkeys(BINARY, _binary),
    **dict.fromkeys(("is_true", "is_false", "is_unknown"), _is_truth),
    "neg": _negate,
    "is_null": _is_null,
    "not": _not,
    "cast": _cast,
    "nullif": _nullif,
    "hash_row": lambda _, values: hash_rows(values),
    "row_hash": lambda _, values: former_hash_rows(values),
}


def matches(value: Value, n_rows: int) -> tuple[Mask, Errors | None]:
    """Split a predicate's value into the rows where it is TRUE and the errors."""
    spread = value.broadcast(n_rows)
    mask = spread.data
    if spread.valid is not None:
        mask = mask & spread.valid
    if spread.error is not None:
        mask = mask & (spread.error == 0)
    return mask, spread.error


def satisfied(terms: tuple[Term, ...], frame: RowFrame) -> tuple[Mask, Errors | None]:
    """Return the rows for which all predicates are TRUE, and the errors of their conjunction."""
    if predicates.is_fused(terms, frame.n_rows):
        mask = predicates.Fusion(frame, evaluate).true_rows(terms)
        if mask is not None:
            return mask, None
    return matches(evaluate(terms[0], frame) if len(terms) == 1 else conjunction(terms, frame), frame.n_rows)


def null_error(value: Value) -> Errors | None:
    """Return an error for each NULL row that has none yet, for a column that is not nullable."""
    if value.valid is None:
        return None
    is_null = ~value.valid if value.error is None else ~value.valid & (value.error == 0)
    return errors_where(is_null, Cause.NULL_VALUE)
