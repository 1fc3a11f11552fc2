"""Find the rows where a predicate is TRUE, with fused numexpr programs.

`evaluate.satisfied` tries this if `is_fused`, and uses the NumPy evaluator otherwise or if a row has an
error.

NOT is pushed down to the leaves, where a NULL satisfies neither a test nor its negation; this preserves
three-valued logic. numexpr compares only what it compares exactly: integers of one scale, dictionary codes or
ranks, and floats with explicit NaN tests. NumPy evaluates every other leaf to a Boolean operand.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.compute import kernels
from crescando.compute.columns.dictionary import unify_equality, unify_order
from crescando.compute.columns.sort_keys import Mask
from crescando.compute.expressions.frame import RowFrame
from crescando.compute.expressions.values import Value, broadcast_array
from crescando.compute.functions.plugins import has_call
from crescando.compute.statement.shape import Apply, Term

ROWS_MIN = 256
"""Fewer rows do not repay compiling a program."""

ROWS_MAX = 4_096
"""With the compiled kernels, numexpr is used only up to this many rows, where it beats NumPy (measured)."""

_OPERANDS_MAX = 31
"""numexpr limits the number of operands; wider predicates run as several programs."""

_Program = tuple[str, list[NDArray[Any]]]
"""An expression with ``{}`` for each operand, and these operands."""

_NEGATED = {"=": "<>", "<>": "=", "<": ">=", "<=": ">", ">": "<=", ">=": "<"}
_EXACT = {"=": "==", "<>": "!="}
# NaN equals itself and is greater than every number.
_FLOAT = {
    "=": ("(({} == {}) | (({} != {}) & ({} != {})))", (0, 1, 0, 0, 1, 1)),
    "<>": ("(({} != {}) & (({} == {}) | ({} == {})))", (0, 1, 0, 0, 1, 1)),
    "<": ("(~({} >= {}) & ({} == {}))", (0, 1, 0, 0)),
    "<=": ("(({} <= {}) | ({} != {}))", (0, 1, 1, 1)),
    ">": ("(~({} <= {}) & ({} == {}))", (0, 1, 1, 1)),
    ">=": ("(({} >= {}) | ({} != {}))", (0, 1, 0, 0)),
}


def is_fused(terms: Sequence[Term], n_rows: int) -> bool:
    """Return whether numexpr evaluates a conjunction on a given number of rows."""
    if n_rows < ROWS_MIN or (n_rows > ROWS_MAX and kernels.active() != "numpy"):
        return False
    if has_call(terms):  # numexpr needs each operand on all rows.
        return False
    leaves = list(_leaves(terms))
    return len(leaves) > 1 and any(isinstance(leaf, Apply) and _is_comparison(leaf) for leaf in leaves)


class Fusion:
    """Evaluates predicates on a frame; `evaluate` computes their operands."""

    def __init__(self, frame: RowFrame, evaluate: Callable[[Term, RowFrame], Value]) -> None:
        self._frame, self._evaluate = frame, evaluate

    def true_rows(self, terms: Sequence[Term]) -> Mask | None:
        """Return where a conjunction is TRUE, or None if an operand has errors."""
        whole = self._junction(terms, " & ", False)
        return None if whole is None else broadcast_array(self._run(whole), (self._frame.n_rows,))

    def _run(self, program: _Program) -> Mask:
        template, arrays = program
        operands = {id(array): array for array in arrays}
        names = {key: f"x{index}" for index, key in enumerate(operands)}
        source = template.format(*[names[id(array)] for array in arrays])
        return self._frame.evaluator.run(source, list(operands.values()), max(map(len, arrays)), np.bool_)

    def _junction(self, parts: Sequence[Term], symbol: str, negated: bool) -> _Program | None:
        templates: list[str] = []
        arrays: list[NDArray[Any]] = []
        for part in parts:
            program = self._translate(part, negated)
            if program is None:
                return None
            if len(program[1]) == _OPERANDS_MAX:
                program = "{}", [self._run(program)]
            if len(arrays) + len(program[1]) > _OPERANDS_MAX:
                templates, arrays = ["{}"], [self._run((symbol.join(templates), arrays))]
            templates.append(program[0])
            arrays += program[1]
        return templates[0] if len(templates) == 1 else f"({symbol.join(templates)})", arrays

    def _translate(self, term: Term, negated: bool) -> _Program | None:
        if isinstance(term, Apply) and term.op == "not":
            return self._translate(term.args[0], not negated)
        if isinstance(term, Apply) and term.op in ("and", "or"):
            return self._junction(term.args, " | " if (term.op == "or") != negated else " & ", negated)
        if isinstance(term, Apply) and _is_comparison(term):
            values = [self._evaluate(argument, self._frame) for argument in term.args]
            source, arrays = _comparison(_NEGATED[term.op] if negated else term.op, *values)
        else:
            values = [self._evaluate(term, self._frame)]
            source, arrays = "~{}" if negated else "{}", [values[0].data]
        for value in values:
            if value.error is not None:
                return None
            if value.valid is not None:
                source = f"({source} & {{}})"
                arrays.append(value.valid)
        return source, arrays


def _comparison(op: str, left: Value, right: Value) -> _Program:
    pair = left.data, right.data
    if left.data.dtype.kind == "f":
        source, sides = _FLOAT[op]
        return source, [pair[side] for side in sides]
    if left.data.dtype.kind == "b":  # numexpr does not order Booleans.
        pair = left.data.view(np.int8), right.data.view(np.int8)
    elif left.type.is_textual:
        unify = unify_equality if op in _EXACT else unify_order
        pair = unify(left.get_dictionary(), left.data, right.get_dictionary(), right.data)
    return f"({{}} {_EXACT.get(op, op)} {{}})", list(pair)


def _leaves(terms: Sequence[Term]) -> Iterator[Term]:
    for term in terms:
        if isinstance(term, Apply) and term.op in ("and", "or", "not"):
            yield from _leaves(term.args)
        else:
            yield term


def _is_comparison(term: Apply) -> bool:
    """Return whether numexpr evaluates this comparison exactly; it would round integers mixed with floats."""
    if term.op not in _NEGATED:
        return False
    left, right = term.args[0].type, term.args[1].type
    return left is right or (left.is_float == right.is_float and left.scale == right.scale)
