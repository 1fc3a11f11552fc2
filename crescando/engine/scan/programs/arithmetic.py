"""Exact arithmetic on operands. A result is None if the bounds cannot rule out an overflow or rounding."""

from crescando.catalog.datatypes.vardecimal import VARDECIMAL
from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.columns.scaled import UNITS_MAX
from crescando.engine.scan.programs.assembler import Assembler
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


def fitted(a: Operand | None, kind: DataType) -> Operand | None:
    """Return a number in the units of a type."""
    if a is None or a.scale > (DIGITS_MAX if kind is VARDECIMAL else kind.scale):
        return None
    a = rescaled(a, a.scale if kind is VARDECIMAL else kind.scale)
    limit = 1 << 8 * PHYSICAL[kind].itemsize - 1 if kind.is_integer else 10 ** (kind.precision or DIGITS_MAX)
    return a._replace(type=kind) if a.magnitude < min(limit, UNITS_MAX) else None
