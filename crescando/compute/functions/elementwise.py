"""The functions that evaluate an expression for each element of an array: casts, ANY and ALL.

The expression is a string of words in postfix order, such as ``$0 trim/1 ::int32 $1 </2``. ``$0`` is the
element, ``$1`` the first further argument, ``name/n`` an operator with n arguments, and ``::type`` a cast.
Views and checks store it, so the notation is permanent.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import lru_cache, partial
from typing import Any, NamedTuple

import numpy as np

from crescando.catalog.datatypes import STORED_AS
from crescando.catalog.datatypes.array_literals import lower_bound, mapped, starting_at
from crescando.catalog.datatypes.arrays import BYTES_MAX
from crescando.catalog.datatypes.registry import DataError
from crescando.compute.expressions.constants import Constants
from crescando.compute.expressions.frame import RowFrame
from crescando.compute.expressions.fused import Evaluator
from crescando.compute.expressions.slices import Incomplete
from crescando.compute.expressions.values import Value, both_valid
from crescando.compute.functions import pattern_lists
from crescando.compute.functions.array_packing import element_type, unpacked_arrays
from crescando.compute.functions.array_vectors import arrays_of
from crescando.compute.functions.arrays import stored_elements
from crescando.compute.functions.registry import Function, register, takes
from crescando.compute.functions.vectors import aligned, constant_of, is_small
from crescando.compute.statement.functions import CAST, Cause, Types, result_type, type_error
from crescando.compute.statement.shape import Apply, ColumnRef, Term
from crescando.errors import TypeMismatchError
from crescando.schema import DataType

COMMENT = " -- "
"""Precedes the type or operator that the user wrote, which the catalog shows instead of the expression."""

_WORDS_MAX = 100

_MATCHES_MIN = 32
"""Fewer pairs of a string and a pattern are matched one by one."""

_TESTED = ColumnRef(1, DataType.STRING)


def _term(expression: str, types: Types) -> Term:
    stack: list[Term] = []
    for word in expression.partition(COMMENT)[0].split(" ", _WORDS_MAX):
        if word[0] == "$" and word[1:].isdigit():
            stack.append(ColumnRef(int(word[1:]), types[int(word[1:])]))
            continue
        target = DataType(word[2:]) if word.startswith("::") else None
        op, count = (CAST, "1") if target else word.split("/")
        if op.startswith("@"):  # The string would hide a function plug-in from the validation of writes.
            raise ValueError
        arguments = tuple(reversed([stack.pop() for _ in range(int(count))]))
        stack.append(Apply(op, arguments, result_type(op, [each.type for each in arguments], target)))
        if op.removeprefix("collated_") in ("in", "array_map", "array_any", "array_all"):
            raise ValueError  # Nested loops would have no time limit.
    [term] = stack
    return term


@lru_cache(maxsize=256)
def _typed_term(expression: str, types: tuple[DataType, ...], result: DataType) -> Term:
    try:
        term = _term(expression, types)
        return term if term.type is result else Apply(CAST, (term,), result_type(CAST, [term.type], result))
    except ValueError, IndexError, TypeMismatchError:
        raise DataError("0A000", "invalid expression for the elements of an array") from None


@lru_cache(maxsize=256)
def _compiled(expression: str, types: tuple[DataType, ...], result: DataType) -> Callable[[Any], Any]:
    from crescando.compute.scalar.terms import compile_term

    return compile_term(_typed_term(expression, types, result), {n: n for n in range(len(types))}, ())


class _Columns(NamedTuple):
    values: Sequence[Value]
    n_rows: int

    def column(self, column_id: int) -> Value:
        return self.values[column_id]


def _evaluated(term: Term, columns: Sequence[Value], n_rows: int) -> Value:
    from crescando.compute.expressions.evaluate import evaluate  # It imports all functions.

    frame = RowFrame(_Columns(columns, n_rows), Constants([[()]]), None, 0, Evaluator())
    return evaluate(term, frame).broadcast(n_rows)


def _mapped_arrays(arrays: Value, expression: Value, *others: Value) -> Incomplete | None:
    """Compute ``array_map`` on the elements of all arrays at once. An array with an error is declined."""
    if is_small(arrays) or not others or (words := constant_of(expression)) is None:
        return None
    kind, types = others[-1].type, (element_type(arrays.type), *(each.type for each in others))
    try:
        term = _typed_term(words, types, element_type(kind))
    except DataError:
        return None
    arrays, *columns = aligned(arrays, *others)
    listed = unpacked_arrays(arrays)
    owners = np.arange(len(arrays.data)).repeat(listed.lengths)
    if not len(owners):
        return None
    columns = [listed.flattened(), *(each.take(owners) for each in columns)]
    results = _evaluated(term, columns, len(owners))
    elements = Value(results.type, results.data, results.valid, None, results.dictionary)
    found = arrays_of(elements, listed.lengths, kind, listed.lowers)
    found.value.valid = arrays.valid
    if results.error is not None:
        found.is_declined[owners[results.error > 0]] = True
    return found


def _matched_patterns(decisive: bool, arrays: Value, expression: Value, *others: Value) -> Value | None:
    """Compute ANY or ALL of ``[NOT] test($1, pattern, options)``, if only the string ``$1`` varies."""
    if not others or any(each.type is not DataType.STRING for each in others):
        return None
    elements, words, *constants = map(constant_of, (arrays, expression, *others[1:]))
    if not elements or words is None or None in constants or words.split().count("$1") != 1:
        return None
    strings = aligned(others[0], arrays)[0]
    if len(elements) * len(strings.data) < _MATCHES_MIN:
        return None
    try:
        test = _typed_term(words, (element_type(arrays.type), *(x.type for x in others)), DataType.BOOL)
    except DataError:
        return None
    is_negated = False
    if isinstance(test, Apply) and test.op == "not":
        test, is_negated = test.args[0], True
    if not (isinstance(test, Apply) and test.op in pattern_lists.OPERATORS and test.args[0] == _TESTED):
        return None

    firsts = np.zeros(len(elements), np.int64)
    columns = [unpacked_arrays(arrays.slice(0, 1)).flattened(), *(each.take(firsts) for each in others)]
    patterns, *rest = (_evaluated(each, columns, len(elements)) for each in test.args[1:])
    options = list(map(constant_of, rest))
    if patterns.error is not None or None in options:
        return None
    known = patterns.get_dictionary().decode(patterns.data[patterns.known()])
    if (counts := pattern_lists.match_counts(test.op, strings, known, options)) is None:
        return None
    is_decided = counts < len(known) if decisive == is_negated else counts > 0
    valid = strings.valid if len(known) == len(elements) else both_valid(strings.valid, is_decided)
    return Value(DataType.BOOL, is_decided == decisive, valid)


def _results(types: Types, values: Sequence[Any], result: DataType) -> Iterator[Any]:
    """Evaluate for each element. The values are the array, the expression and its further arguments."""
    array, expression, *others = values
    evaluate = _compiled(expression or "", (types[0].descriptor.element, *types[2:]), result)
    packs = (kind.descriptor.pack for kind in types[2:])
    stored = [pack(x) if pack and x is not None else x for pack, x in zip(packs, others, strict=True)]
    return (evaluate((each, *stored)) for each in stored_elements(types[0], array))


def _map(types: Types, *values: Any) -> list[Any] | Cause | None:
    if values[0] is None:
        return None
    kind, results, size = types[-1].descriptor.element, [], 0
    assert kind is not None
    for each in _results(types, values, kind):
        if type(each) is Cause:
            return each
        if kind.is_textual and (size := size + len(each or "")) > BYTES_MAX:
            return Cause.TOO_LARGE
        results.append(each)
    array = starting_at(lower_bound(values[0]), results)
    return mapped(kind.descriptor.unpack, array) if kind.descriptor.unpack else array


def _quantified(decisive: bool, types: Types, *values: Any) -> Any:
    if values[0] is None:
        return None
    result: bool | None = not decisive
    for each in _results(types, values, DataType.BOOL):
        if each is None:
            result = None
        elif type(each) is Cause or each == decisive:
            return each
    return result


def _typing(op: str, types: Types) -> DataType:
    if not types[0].descriptor.element or types[1] is not DataType.STRING:
        raise type_error(op, types, "an array and an expression")
    if op == "array_map" and not types[-1].descriptor.element:
        raise type_error(op, types, "an array of the result type as its last argument")
    return types[-1] if op == "array_map" else DataType.BOOL


def _function(
    operator: str, description: str, result: str, body: Callable[..., Any], **options: Any
) -> Function:
    signatures = takes(STORED_AS["_text"], DataType.STRING, returns=STORED_AS[result])
    options.update(is_generic=True, is_variadic=True, accepts_null=True)
    return Function(operator, "", description, signatures, body, typing=_typing, constant_types=(), **options)


def _quantifiers(operator: str, description: str, *, decisive: bool) -> tuple[Function, Function]:
    """Return ANY or ALL, and its twin for a test that depends on a host's collation."""
    vector = partial(_matched_patterns, decisive)
    own = _function(operator, description, "bool", partial(_quantified, decisive), vector=vector)
    return own, replace(own, operator=f"collated_{operator}", is_read_only=True)


register(
    "arrays",
    _function(
        "array_map",
        "The results, as an array of the type of the last argument.",
        "_text",
        _map,
        vector=_mapped_arrays,
    ),
    *_quantifiers("array_any", "Whether some element passes a test.", decisive=True),
    *_quantifiers("array_all", "Whether all elements pass a test.", decisive=False),
)
