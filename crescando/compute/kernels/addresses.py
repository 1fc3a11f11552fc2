"""Access to memory by address, and wrapping arithmetic, for `rows_compiled`. Nothing checks bounds.

Every argument and result is an int64. numba frees an array after its last use, so take the address only of an
array that the caller holds or that is used again later.
"""

from collections.abc import Callable
from typing import Any

from llvmlite import ir
from numba import types
from numba.extending import intrinsic

VECTOR = 32
"""The bytes that `equal_bytes` compares. LLVM splits a longer mask into single bits on AVX2."""

_WORD, _INT = ir.IntType(64), types.int64


def _at(builder: Any, address: Any, kind: Any) -> Any:
    return builder.inttoptr(address, kind.as_pointer())


def _unary(emit: Callable[..., Any], argument: Any = _INT, result: Any = _INT) -> Any:
    def declare(context: Any, a: Any) -> Any:
        return result(argument), lambda target, builder, signature, values: emit(builder, *values)

    return intrinsic(declare)


def _binary(emit: Callable[..., Any]) -> Any:
    def declare(context: Any, a: Any, b: Any) -> Any:
        return _INT(_INT, _INT), lambda target, builder, signature, values: emit(builder, *values)

    return intrinsic(declare)


def _loader(bits: int, extend: str = "sext") -> Any:
    return _unary(lambda b, at: getattr(b, extend)(b.load(_at(b, at, ir.IntType(bits)), align=1), _WORD))


def _storer(bits: int) -> Any:
    def emit(builder: Any, at: Any, value: Any) -> Any:
        builder.store(builder.trunc(value, ir.IntType(bits)), _at(builder, at, ir.IntType(bits)), align=1)
        return value

    return _binary(emit)


def _field(builder: Any, record: Any, index: Any) -> Any:
    return builder.load(builder.gep(_at(builder, record, _WORD), [index]))


def _equal_bytes(builder: Any, at: Any, byte: Any) -> Any:
    kind, lanes = ir.VectorType(ir.IntType(8), VECTOR), ir.VectorType(ir.IntType(32), VECTOR)
    first = builder.insert_element(kind(ir.Undefined), builder.trunc(byte, ir.IntType(8)), ir.IntType(32)(0))
    wanted = builder.shuffle_vector(first, first, lanes(None))
    found = builder.load(_at(builder, at, kind), align=1)
    return builder.zext(
        builder.bitcast(builder.icmp_unsigned("==", found, wanted), ir.IntType(VECTOR)), _WORD
    )


def _widen_float(builder: Any, bits: Any) -> Any:
    single = builder.bitcast(builder.trunc(bits, ir.IntType(32)), ir.FloatType())
    return builder.bitcast(builder.fpext(single, ir.DoubleType()), _WORD)


def _narrow_float(builder: Any, bits: Any) -> Any:
    single = builder.fptrunc(builder.bitcast(bits, ir.DoubleType()), ir.FloatType())
    return builder.sext(builder.bitcast(single, ir.IntType(32)), _WORD)


def _address_of(context: Any, buffer: Any) -> Any:
    def generate(target: Any, builder: Any, signature: Any, values: Any) -> Any:
        return builder.ptrtoint(target.make_array(buffer)(target, builder, values[0]).data, _WORD)

    return _INT(buffer), generate


def _copy_bytes(context: Any, to: Any, source: Any, n_bytes: Any) -> Any:
    def generate(target: Any, builder: Any, signature: Any, values: Any) -> Any:
        to, source = (_at(builder, each, ir.IntType(8)) for each in values[:2])
        copy = builder.module.declare_intrinsic("llvm.memmove", [to.type, source.type, _WORD])
        builder.call(copy, [to, source, values[2], ir.IntType(1)(0)])
        return values[2]

    return _INT(_INT, _INT, _INT), generate


address_of: Any = intrinsic(_address_of)
copy_bytes: Any = intrinsic(_copy_bytes)
"""``copy_bytes(to, source, n_bytes)`` returns `n_bytes`. The two ranges may overlap."""
load_i8, load_i16, load_i32, load_i64 = map(_loader, (8, 16, 32, 64))
load_u8, load_u16, load_u32 = (_loader(bits, "zext") for bits in (8, 16, 32))
store_8, store_16, store_32, store_64 = map(_storer, (8, 16, 32, 64))
field = _binary(_field)
"""``field(record, i)`` loads word i of the int64 array at an address."""
equal_bytes = _binary(_equal_bytes)
"""``equal_bytes(at, byte)`` has bit i set if the byte at ``at + i`` equals the low byte of `byte`."""

add, subtract = _binary(lambda b, x, y: b.add(x, y)), _binary(lambda b, x, y: b.sub(x, y))
multiply, shift_right = _binary(lambda b, x, y: b.mul(x, y)), _binary(lambda b, x, y: b.lshr(x, y))
count_bits, swap_bytes = _unary(lambda b, x: b.ctpop(x)), _unary(lambda b, x: b.bswap(x))
lowest_bit = _unary(lambda b, x: b.cttz(x, ir.IntType(1)(0)))

float_bits = _unary(lambda b, x: b.bitcast(x, _WORD), argument=types.float64)
bits_float = _unary(lambda b, x: b.bitcast(x, ir.DoubleType()), result=types.float64)
widen_float, narrow_float = _unary(_widen_float), _unary(_narrow_float)
"""Convert between the bits of a float32 and those of a float64."""
