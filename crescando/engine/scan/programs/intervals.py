"""Turn comparisons with constants into closed intervals of keys, and lists into sorted keys, when binding."""

from collections.abc import Callable, Sequence
from struct import Struct

import numpy as np

from crescando.compute.columns.dictionary import Dictionary
from crescando.compute.columns.sort_keys import I64, KEY_MAX, KEY_MIN
from crescando.compute.kernels.comparing import NAN_KEY
from crescando.compute.statement.shape import Parameter, Term
from crescando.engine.scan.programs.binding import Binding
from crescando.schema import DataType

Interval = Callable[[Binding], tuple[int, int]]
Strings = Callable[[Binding], Dictionary]

_EMPTY = 1, 0

_FLOAT, _INTEGER = Struct("d"), Struct("q")


def are_comparable(a: DataType, b: DataType) -> bool:
    """Return whether a constant of one type has a key in the other without rounding a float."""
    return a.is_float == b.is_float and a.is_textual == b.is_textual


def _float_key(number: float) -> int:
    if number != number:
        return int(NAN_KEY)
    bits: int = _INTEGER.unpack(_FLOAT.pack(number + 0.0))[0]
    return bits ^ bits >> 63 & KEY_MAX


def interval_of(
    comparisons: Sequence[tuple[str, Term]], scale: int, strings: Strings | None, *, allows_null: bool
) -> Interval:
    """Return the function that computes the keys which satisfy all comparisons; for strings, equalities."""
    unit = 10**scale
    parts = [
        (op, term, term.index if type(term) is Parameter else -1, 10**term.type.scale, term.type.is_float)
        for op, term in comparisons
    ]

    def interval(binding: Binding) -> tuple[int, int]:
        low, high = KEY_MIN, KEY_MAX
        for op, term, index, own_unit, is_float in parts:
            value = binding.parameters[index] if index >= 0 else binding.scalar(term)
            if value is None:
                binding.check_nullable(term, is_expected=allows_null)
                return _EMPTY
            if strings is not None:
                below = above = strings(binding).find(value)
            elif is_float:
                below = above = _float_key(value)
            else:
                below, above = value * unit // own_unit, -(-value * unit // own_unit)
            least = below + 1 if op == ">" else above
            greatest = above - 1 if op == "<" else below
            if op in ("=", ">=", ">") and least > low:
                low = least
            if op in ("=", "<=", "<") and greatest < high:
                high = greatest
        return (low, high) if low <= high else _EMPTY

    return interval


def listed_keys(binding: Binding, parameter: Parameter, strings: Strings | None, *, allows_null: bool) -> I64:
    """Return the keys of an IN list in ascending order."""
    values = binding.parameters[parameter.index]
    if values is None or None in values:
        binding.check_nullable(parameter, is_expected=allows_null)
        values = [each for each in values or () if each is not None]
    return np.array(sorted(values if strings is None else strings(binding).find_all(values)), np.int64)
