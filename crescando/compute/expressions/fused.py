"""Fused floating-point arithmetic, and the only module that calls numexpr.

Programs are generated here and in `predicates` from numbered operands, operators and parentheses; they
contain no names or constants. Arithmetic is limited to float64 operators that equal NumPy's exactly, since
integers would wrap. Each call is small enough for one thread, and global settings are never changed.
A compiled program owns buffers, so a thread takes it out of the cache while running it.
"""

from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.compute.statement.shape import Apply, Term
from crescando.schema import DataType

_FUSED = frozenset({"+", "-", "*", "neg"})

OPERATORS_MIN = 3
"""Below this, one temporary array per operator is cheaper than a call (measured)."""

OPERANDS_MAX = 16
"""numexpr rejects a few dozen operands, so NumPy evaluates the top of a wider tree and fuses its subtrees."""

ROWS_MIN = 32_768
"""Below this, NumPy is faster because its temporaries stay in the cache (measured)."""

_CHUNK_ROWS = 2_000
"""Rows per call. From 2,048 rows on, numexpr wakes its threads (measured by their CPU time)."""

_PROGRAMS_MAX = 1_024

_NUMEXPR_TYPES: dict[np.dtype[Any], type[Any]] = {
    np.dtype(code): kind
    for codes, kind in (("?", bool), ("bBhHi", np.int32), ("Iq", np.int64), ("fd", np.float64))
    for code in codes
}
"""The numexpr type that holds each dtype exactly. Python's `float` would mean single precision."""


class Evaluator:
    """Compiles, caches and runs numexpr programs. Thread-safe."""

    def __init__(self) -> None:
        # List pop and append are atomic, so no lock is needed.
        self._programs: dict[tuple[Any, ...], list[Any]] = {}
        self._plans: dict[int, tuple[Term, tuple[str, tuple[Term, ...]] | None]] = {}

    def plan(self, term: Apply) -> tuple[str, tuple[Term, ...]] | None:
        """Return an expression's numexpr source and its operands, or None if NumPy should evaluate it."""
        found = self._plans.get(id(term))
        if found is not None and found[0] is term:
            return found[1]
        operands: list[Term] = []
        source, n_operators = _to_source(term, operands)
        planned = None
        if n_operators >= OPERATORS_MIN and len(operands) <= OPERANDS_MAX:
            planned = source, tuple(operands)
        if len(self._plans) >= _PROGRAMS_MAX:
            self._plans.clear()
        self._plans[id(term)] = term, planned
        return planned

    def run(
        self, source: str, operands: list[NDArray[Any]], n_rows: int, dtype: type[Any] = np.float64
    ) -> NDArray[Any]:
        """Run a program on operands of shape (n_rows,), or (1,) for constants."""
        key = source, *[_NUMEXPR_TYPES[operand.dtype] for operand in operands]
        idle = self._programs.get(key)
        if idle is None:
            if len(self._programs) >= _PROGRAMS_MAX:
                self._programs.clear()
            idle = self._programs.setdefault(key, [])
        try:
            program = idle.pop()
        except IndexError:
            import numexpr

            program = numexpr.NumExpr(source, [(f"x{index}", kind) for index, kind in enumerate(key[1:])])
        result = np.empty(n_rows, dtype)
        for start in range(0, n_rows, _CHUNK_ROWS):
            chunk = slice(start, min(start + _CHUNK_ROWS, n_rows))
            chunks = [operand if len(operand) == 1 else operand[chunk] for operand in operands]
            program(*chunks, out=result[chunk], ex_uses_vml=False)
        # A program that raised is not reused, because the state of its buffers is unknown.
        idle.append(program)
        return result


def _to_source(term: Term, operands: list[Term]) -> tuple[str, int]:
    """Return an expression's numexpr source and operator count, adding each new operand to `operands`."""
    fused = isinstance(term, Apply) and term.op in _FUSED and term.type is DataType.FLOAT64
    if not fused or len(operands) > OPERANDS_MAX:
        if term not in operands:
            operands.append(term)
        return f"x{operands.index(term)}", 0
    assert isinstance(term, Apply)
    if term.op == "neg":
        source, count = _to_source(term.args[0], operands)
        return f"(-{source})", count + 1
    left, n_left = _to_source(term.args[0], operands)
    right, n_right = _to_source(term.args[1], operands)
    return f"({left} {term.op} {right})", n_left + n_right + 1
