"""Exact arithmetic on operands. A result is None if the bounds cannot rule out an overflow or rounding."""

from collections.abc import Callable
from functools import partial

from crescando.catalog.datatypes.vardecimal import VARDECIMAL
from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.columns.scaled import UNITS_MAX
from crescando.compute.columns.sort_keys import KEY_MAX, KEY_MIN
from crescando.engine.scan.programs.assembler import TRUE, Assembler
from crescando.engine.scan.programs.parts import Operand
from crescando.schema import DIGITS_MAX, DataType


def negated(a: Operand) -> Operand:
    """Return ``-a``."""
    return Operand(a.numbers.times(-1), a.valid, a.type, -a.high, -a.low, a.scale)


def rescaled(a: Operand, scale: int) -> Operand:
    """Return a number in the units of a scale that is not less than its own."""
    factor = 10 ** (scale - a.scale)
    return Operand(a.numbers.times(factor), a.valid, a.type, a.low * factor, a.high * factor, scale)


def sum_of(assembler: Assembler, a: Operand, b: Operand) -> Operand | None:
    """Return ``a + b``."""
    a, b = rescaled(a, max(a.scale, b.scale)), rescaled(b, max(a.scale, b.scale))
    if max(a.magnitude, b.magnitude) > UNITS_MAX:
        return None
    total, valid = assembler.add(a.numbers, b.numbers), assembler.both(a.valid, b.valid)
    return Operand(total, valid, a.type, a.low + b.low, a.high + b.high, a.scale)


def product_of(assembler: Assembler, a: Operand, b: Operand) -> Operand:
    """Return ``a * b``, whose bounds the caller must check."""
    ends = [x * y for x in (a.low, a.high) for y in (b.low, b.high)]
    product, valid = assembler.multiply(a.numbers, b.numbers), assembler.both(a.valid, b.valid)
    return Operand(product, valid, a.type, min(ends), max(ends), a.scale + b.scale)


def quotient_of(assembler: Assembler, a: Operand, b: Operand, *, is_remainder: bool) -> Operand | None:
    """Divide integers that are not negative by a positive constant."""
    divisor = b.low
    if a.low < 0 or a.scale or b.scale or not 0 < divisor == b.high:
        return None
    quotient, valid = assembler.divide(a.numbers, divisor), assembler.both(a.valid, b.valid)
    if is_remainder:
        return Operand(assembler.add(quotient.times(-divisor), a.numbers), valid, a.type, 0, divisor - 1)
    return Operand(quotient, valid, a.type, a.low // divisor, a.high // divisor)


def _floored(assembler: Assembler, a: Operand, divisor: int, offset: int = 0) -> Operand:
    """Return the units of ``a`` plus an offset, divided by a positive constant and rounded down."""
    low, high = (a.low + offset) // divisor, (a.high + offset) // divisor
    quotient = assembler.divide(a.numbers.plus(offset - low * divisor), divisor).plus(low)
    return Operand(quotient, a.valid, a.type, low, high)


def rounded(op: str, assembler: Assembler, a: Operand, scale: int = 0) -> Operand:
    """Apply ``floor``, ``ceil``, ``trunc`` or ``round``, whose ties go away from zero."""
    if scale >= a.scale:
        return a
    divisor = 10 ** (a.scale - scale)
    down, up, half = 0, divisor - 1, divisor // 2
    offsets = {"floor": (down, down), "ceil": (up, up), "trunc": (up, down), "round": (half - 1, half)}[op]
    below, above = (_floored(assembler, a, divisor, each) for each in offsets)
    if a.low >= 0:
        return above._replace(scale=scale)
    numbers = assembler.choose(assembler.within(a.numbers, KEY_MIN, -1), below.numbers, above.numbers)
    return Operand(numbers, a.valid, a.type, min(below.low, above.low), max(below.high, above.high), scale)


def _absolute(assembler: Assembler, a: Operand) -> Operand:
    if a.low >= 0:
        return a
    numbers = assembler.choose(assembler.within(a.numbers, KEY_MIN, -1), a.numbers.times(-1), a.numbers)
    return Operand(numbers, a.valid, a.type, 0, a.magnitude, a.scale)


def _extreme(is_greatest: bool, assembler: Assembler, a: Operand, *others: Operand) -> Operand | None:
    """Return the greatest or least of the numbers that are not NULL."""
    for b in others:
        if (difference := sum_of(assembler, a, negated(b))) is None:
            return None
        a, b = rescaled(a, difference.scale), rescaled(b, difference.scale)
        is_better = assembler.within(difference.numbers, *((0, KEY_MAX) if is_greatest else (KEY_MIN, 0)))
        is_kept = assembler.both(a.valid, assembler.either(is_better, ~b.valid))
        numbers, valid = assembler.choose(is_kept, a.numbers, b.numbers), assembler.either(a.valid, b.valid)
        a = Operand(numbers, valid, a.type, min(a.low, b.low), max(a.high, b.high), a.scale)
    return a


def _nullif(assembler: Assembler, a: Operand, b: Operand) -> Operand | None:
    if (difference := sum_of(assembler, a, negated(b))) is None:
        return None
    is_equal = assembler.both(assembler.within(difference.numbers, 0, 0), b.valid)
    return Operand(a.numbers, assembler.both(a.valid, ~is_equal), a.type, a.low, a.high, a.scale)


def _bitwise(is_and: bool, assembler: Assembler, a: Operand, b: Operand) -> Operand:
    numbers = (assembler.both if is_and else assembler.either)(a.numbers, b.numbers)
    bound = 1 << max(a.magnitude, b.magnitude).bit_length()
    masks = [each.high for each in (a, b) if each.low >= 0]
    low, high = (0, min(masks)) if is_and and masks else (0 if masks[1:] else -bound, bound - 1)
    return Operand(numbers, assembler.both(a.valid, b.valid), a.type, low, high)


def _shifted(n_bits: int, is_left: bool, assembler: Assembler, a: Operand, count: Operand) -> Operand | None:
    """Shift by a constant, unless that could discard bits on the left."""
    if not 0 <= count.low == count.high < n_bits - 2 or count.valid != TRUE:
        return None
    if not is_left:
        return _floored(assembler, a, 1 << count.low)
    shifted = Operand(
        a.numbers.times(1 << count.low), a.valid, a.type, a.low << count.low, a.high << count.low
    )
    return shifted if shifted.magnitude < 1 << n_bits - 1 else None


def _to_places(op: str, assembler: Assembler, a: Operand, places: Operand | None = None) -> Operand | None:
    """Round to a constant scale, which the result has."""
    if places and not (0 <= places.low == places.high <= DIGITS_MAX and places.valid == TRUE):
        return None
    scale = places.low if places else 0
    return rescaled(rounded(op, assembler, a, scale), scale)


FUNCTIONS: dict[str, Callable[..., Operand | None]] = {
    "abs": _absolute,
    "greatest": partial(_extreme, True),
    "least": partial(_extreme, False),
    "nullif": _nullif,
    "bitand": partial(_bitwise, True),
    "bitor": partial(_bitwise, False),
    "numeric_abs": _absolute,
    **{
        x + op: partial(_to_places, op)
        for op in ("floor", "ceil", "trunc", "round")
        for x in ("", "numeric_")
    },
    **{f"int{n}sh{side}": partial(_shifted, 8 * n, side == "l") for n in (2, 4, 8) for side in "lr"},
}
"""The functions of exact numbers. Only those named ``numeric_`` accept wide decimals.

Each takes the assembler and its arguments.
"""


def fitted(a: Operand | None, kind: DataType) -> Operand | None:
    """Return a number in the units of a type."""
    if a is None or a.scale > (DIGITS_MAX if kind is VARDECIMAL else kind.scale):
        return None
    a = rescaled(a, a.scale if kind is VARDECIMAL else kind.scale)
    limit = 1 << 8 * PHYSICAL[kind].itemsize - 1 if kind.is_integer else 10 ** (kind.precision or DIGITS_MAX)
    return a._replace(type=kind) if a.magnitude < min(limit, UNITS_MAX) else None
