"""Compile a NumPy function of floats by calling it on `Lanes`, which emit vector instructions.

The function must not branch on its arguments. Every operation here is defined exactly by IEEE 754, and LLVM
neither reorders nor fuses them, so the machine code returns the same bits as NumPy. This imports numba.
"""

from collections.abc import Callable
from functools import partial
from typing import Any

import numpy as np
from llvmlite import ir
from numba import types
from numba.extending import intrinsic
from numpy.lib.mixins import NDArrayOperatorsMixin

N_LANES = 32
"""Several registers, whose independent operations hide each other's latency."""

_FLOATS, _WORDS, _FLAGS = (
    ir.VectorType(x, N_LANES) for x in (ir.DoubleType(), ir.IntType(64), ir.IntType(1))
)

_MANTISSA_BITS, _BIAS = 52, 1023
_EXPONENT = 0x7FF << _MANTISSA_BITS


class Lanes(NDArrayOperatorsMixin):
    """Floats or Booleans of several rows. Integers are represented by floats."""

    def __init__(self, builder: Any, vector: Any) -> None:
        self.builder, self.vector = builder, vector

    def __array_ufunc__(self, ufunc: np.ufunc, method: str, *arguments: Any, **options: Any) -> Any:
        return _OPERATIONS[ufunc](*map(self._converted, arguments))

    def __array_function__(self, function: Any, _: Any, arguments: Any, options: Any) -> Any:
        return _OPERATIONS[function](*map(self._converted, arguments))

    def __bool__(self) -> bool:
        raise TypeError("a compiled function cannot branch on its arguments")

    def __getitem__(self, _: tuple[()]) -> Lanes:
        return self

    def astype(self, _: Any) -> Lanes:
        """Return whole numbers unchanged."""
        return self

    def _converted(self, value: Any) -> Lanes:
        if isinstance(value, Lanes):
            return value
        return Lanes(
            self.builder, _FLAGS(int(value)) if np.result_type(value) == np.bool_ else _FLOATS(float(value))
        )

    @property
    def floats(self) -> Any:
        """The vector, with 0 and 1 for Booleans."""
        return self.builder.uitofp(self.vector, _FLOATS) if self.vector.type == _FLAGS else self.vector

    @property
    def bits(self) -> Any:
        """The vector as integers."""
        return self.builder.bitcast(self.vector, _WORDS)

    def of_bits(self, words: Any) -> Lanes:
        """Return the floats with some bits."""
        return Lanes(self.builder, self.builder.bitcast(words, _FLOATS))


def _arithmetic(instruction: str, *operands: Lanes) -> Lanes:
    builder = operands[0].builder
    return Lanes(builder, getattr(builder, instruction)(*(each.floats for each in operands)))


def _builtin(name: str, *operands: Lanes) -> Lanes:
    builder, signature = operands[0].builder, ir.FunctionType(_FLOATS, [_FLOATS] * len(operands))
    function = builder.module.declare_intrinsic(f"llvm.{name}.v{N_LANES}f64", fnty=signature)
    return Lanes(builder, builder.call(function, [each.floats for each in operands]))


def _compared(symbol: str, a: Lanes, b: Lanes) -> Lanes:
    return Lanes(a.builder, a.builder.fcmp_ordered(symbol, a.floats, b.floats))


def _where(condition: Lanes, a: Lanes, b: Lanes) -> Lanes:
    return Lanes(a.builder, a.builder.select(condition.vector, a.floats, b.floats))


def _frexp(x: Any) -> tuple[Any, Any]:
    builder, is_tiny = x.builder, abs(x) < 2.0 ** (1 - _BIAS)
    bits = np.where(is_tiny, x * 2.0**64, x).bits
    half = _WORDS(_BIAS - 1 << _MANTISSA_BITS)
    mantissa = x.of_bits(builder.or_(builder.and_(bits, _WORDS(~_EXPONENT)), half))
    biased = builder.lshr(builder.and_(bits, _WORDS(_EXPONENT)), _WORDS(_MANTISSA_BITS))
    # The low bits of a float of this size are a whole number.
    size = _WORDS(_BIAS + _MANTISSA_BITS << _MANTISSA_BITS)
    twos = x.of_bits(builder.or_(biased, size)) - (2.0**_MANTISSA_BITS + _BIAS - 1) - 64 * is_tiny
    is_regular = (abs(x) > 0) & (abs(x) < np.inf)
    return np.where(is_regular, mantissa, x), np.where(is_regular, twos, 0)


def _ldexp(x: Any, twos: Any) -> Any:
    """Scale in three steps, of which only the last can round."""
    # A step down leaves room for all bits of the mantissa.
    down = 1 - _BIAS + _MANTISSA_BITS + 1
    for _ in range(2):
        step = np.where(twos > _BIAS, _BIAS, np.where(twos < 1 - _BIAS, down, 0))
        x, twos = x * _power_of_two(step), twos - step
    return x * _power_of_two(np.clip(twos, 1 - _BIAS, _BIAS))


def _power_of_two(twos: Any) -> Any:
    biased = twos + (2.0**_MANTISSA_BITS + _BIAS)
    return twos.of_bits(twos.builder.shl(biased.bits, _WORDS(_MANTISSA_BITS)))


_OPERATIONS: dict[Any, Callable[..., Any]] = {
    np.add: partial(_arithmetic, "fadd"),
    np.subtract: partial(_arithmetic, "fsub"),
    np.multiply: partial(_arithmetic, "fmul"),
    np.divide: partial(_arithmetic, "fdiv"),
    np.negative: partial(_arithmetic, "fneg"),
    np.absolute: partial(_builtin, "fabs"),
    np.sqrt: partial(_builtin, "sqrt"),
    np.floor: partial(_builtin, "floor"),
    np.rint: partial(_builtin, "rint"),
    np.copysign: partial(_builtin, "copysign"),
    np.less: partial(_compared, "<"),
    np.greater: partial(_compared, ">"),
    np.equal: partial(_compared, "=="),
    np.bitwise_and: lambda a, b: Lanes(a.builder, a.builder.and_(a.vector, b.vector)),
    np.bitwise_or: lambda a, b: Lanes(a.builder, a.builder.or_(a.vector, b.vector)),
    np.signbit: lambda x: Lanes(x.builder, x.builder.icmp_signed("<", x.bits, _WORDS(0))),
    np.isinf: lambda x: abs(x) == np.inf,
    np.maximum: lambda a, b: np.where(b == b, np.where(a < b, b, a), b),
    np.clip: lambda x, low, high: np.where(x < low, low, np.where(x > high, high, x)),
    np.where: _where,
    np.frexp: _frexp,
    np.ldexp: _ldexp,
}


def traced(*functions: Callable[..., Any]) -> Any:
    """Return ``apply(number, x, y, result)``, which calls one of some functions on `N_LANES` rows.

    The other arguments are the addresses of floats. A function of one argument ignores `y`.
    """

    def generate(target: Any, builder: Any, signature: Any, arguments: Any) -> None:
        number, *addresses = arguments
        *inputs, output = (builder.inttoptr(each, _FLOATS.as_pointer()) for each in addresses)
        operands = [Lanes(builder, builder.load(each, align=8)) for each in inputs]
        for own, function in enumerate(functions):
            with builder.if_then(builder.icmp_signed("==", number, number.type(own))):
                builder.store(function(*operands[: function.__code__.co_argcount]).vector, output, align=8)

    def declare(context: Any, number: Any, x: Any, y: Any, result: Any) -> Any:
        return types.void(*[types.int64] * 4), generate

    return intrinsic(declare)
