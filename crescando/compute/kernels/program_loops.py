"""The vectorized loops and memory access of the kernels that run programs. Importing it imports numba."""

from collections.abc import Callable
from typing import Any

import numpy as np
from llvmlite import ir
from numba import types
from numba.extending import intrinsic

from crescando.compute.kernels.addresses import count_bits, lowest_bit, shift_right, subtract
from crescando.compute.kernels.jit import inlined
from crescando.compute.kernels.program_format import (
    ADDRESS,
    FULL,
    INPUTS,
    PADDING,
    REGION_WORDS,
    REGIONS,
    REGISTERS,
    ROOM,
    STATUS,
    TILE_ROWS,
    WANTED_REGION,
    WANTED_WORDS,
)
from crescando.compute.kernels.register_loops import register_loop

INT, _WORD, _INDEX = types.int64, ir.IntType(64), ir.IntType(32)
_HALVES = ir.VectorType(_INDEX, 8)
_intrinsic: Callable[[Any], Any] = intrinsic
_pointer_to: Callable[[Any], Any] = types.CPointer

_POSITIONS = np.array(
    [int.from_bytes(bytes(bit for bit in range(8) if byte >> bit & 1), "little") for byte in range(256)]
)
"""The positions of the set bits of each byte, as the bytes of a word."""

_FEW_BITS = 12


def _pointer(kind: Any, bits: int) -> Any:
    def declare(context: Any, address: Any) -> Any:
        def generate(target: Any, builder: Any, signature: Any, arguments: Any) -> Any:
            return builder.inttoptr(arguments[0], ir.IntType(bits).as_pointer())

        return _pointer_to(kind)(INT), generate

    return intrinsic(declare)


words, halves = _pointer(INT, 64), _pointer(types.int32, 32)
"""Return the int64 or int32 array at an address."""


def _repeated(builder: Any, number: Any, vector: Any) -> Any:
    narrow = number if vector.element.width == 64 else builder.trunc(number, vector.element)
    first = builder.insert_element(vector(ir.Undefined), narrow, _INDEX(0))
    return builder.shuffle_vector(first, first, ir.VectorType(_INDEX, vector.count)(None))


def _stored(builder: Any, address: Any, width: int, n_lanes: int) -> Any:
    """Load a vector of numbers of some width. Those of three bytes become int32."""
    if width != 3:
        vector = ir.VectorType(ir.IntType(8 * width), n_lanes)
        return builder.load(builder.inttoptr(address, vector.as_pointer()), align=1)
    triples, vector = ir.VectorType(ir.IntType(8), 3 * n_lanes), ir.VectorType(_INDEX, n_lanes)
    data = builder.load(builder.inttoptr(address, triples.as_pointer()), align=1)
    order = ir.VectorType(_INDEX, 4 * n_lanes)([3 * i + j for i in range(n_lanes) for j in (0, 0, 1, 2)])
    return builder.ashr(builder.bitcast(builder.shuffle_vector(data, data, order), vector), vector(8))


def _with_bits(builder: Any, word: Any, flags: Any, first: int) -> Any:
    """Return a word with a vector of flags as its bits from `first` on."""
    bits = builder.zext(builder.bitcast(flags, ir.IntType(flags.type.count)), _WORD)
    return builder.or_(word, builder.shl(bits, _WORD(first)))


def _within_bits(width: int) -> Any:
    """Return ``test(address, low, span)``: a bit for each of 64 numbers, set if ``number - low <= span``."""
    n_lanes = 32 if width <= 2 else 8  # LLVM splits longer masks into single bits.
    vector = ir.VectorType(ir.IntType(32 if width == 3 else 8 * width), n_lanes)

    def declare(context: Any, address: Any, low: Any, span: Any) -> Any:
        def generate(target: Any, builder: Any, signature: Any, arguments: Any) -> Any:
            lows, spans = (_repeated(builder, each, vector) for each in arguments[1:])
            found = _WORD(0)
            for first in range(0, 64, n_lanes):
                numbers = _stored(builder, builder.add(arguments[0], _WORD(width * first)), width, n_lanes)
                is_within = builder.icmp_unsigned("<=", builder.sub(numbers, lows), spans)
                found = _with_bits(builder, found, is_within, first)
            return found

        return INT(INT, INT, INT), generate

    return intrinsic(declare)


within_8, within_16, within_24, within_32, within_64 = map(_within_bits, (1, 2, 3, 4, 8))


def _offsets(builder: Any, address: Any, width: int, is_signed: bool, low: Any, last: Any) -> Any:
    """Load eight numbers, and return the low 32 bits of their distance from `low`, or at most `last`."""
    numbers = _stored(builder, address, width, _HALVES.count)
    if width < 3:
        numbers = (builder.sext if is_signed else builder.zext)(numbers, _HALVES)
    offsets, lasts = builder.sub(numbers, _repeated(builder, low, _HALVES)), _repeated(builder, last, _HALVES)
    return builder.select(builder.icmp_unsigned("<", offsets, lasts), offsets, lasts)


def _gathered(builder: Any, address: Any, indexes: Any) -> Any:
    """Return some elements of an int32 array. Separate loads are as fast as a gather instruction."""
    found, array = _HALVES(ir.Undefined), builder.inttoptr(address, _INDEX.as_pointer())
    for lane in map(_INDEX, range(_HALVES.count)):
        index = builder.zext(builder.extract_element(indexes, lane), _WORD)
        found = builder.insert_element(found, builder.load(builder.gep(array, [index])), lane)
    return found


def member_bits(width: int, *, is_signed: bool) -> Any:
    """Return ``test(address, low, last, bitmap)``, which returns that bitmap's bits at 64 `_offsets`."""

    def declare(context: Any, address: Any, low: Any, last: Any, bitmap: Any) -> Any:
        def generate(target: Any, builder: Any, signature: Any, arguments: Any) -> Any:
            (address, low, last, bitmap), found = arguments, _WORD(0)
            for first in range(0, 64, _HALVES.count):
                offsets = _offsets(
                    builder, builder.add(address, _WORD(width * first)), width, is_signed, low, last
                )
                halves = _gathered(builder, bitmap, builder.lshr(offsets, _HALVES(5)))
                bits = builder.lshr(halves, builder.and_(offsets, _HALVES(31)))
                found = _with_bits(
                    builder, found, builder.trunc(bits, ir.VectorType(ir.IntType(1), 8)), first
                )
            return found

        return INT(INT, INT, INT, INT), generate

    return intrinsic(declare)


@_intrinsic
def high_product(context: Any, a: Any, b: Any) -> Any:
    """Return the upper half of an unsigned product."""

    def generate(target: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        wide = ir.IntType(128)
        product = builder.mul(*(builder.zext(each, wide) for each in arguments))
        return builder.trunc(builder.lshr(product, wide(64)), _WORD)

    return INT(INT, INT), generate


@_intrinsic
def _widen_bytes(context: Any, address: Any, word: Any, base: Any) -> Any:
    """Store the eight bytes of a word, plus `base`, as words."""

    def generate(target: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        (address, word, base), wide = arguments, ir.VectorType(_WORD, 8)
        numbers = builder.zext(builder.bitcast(word, ir.VectorType(ir.IntType(8), 8)), wide)
        total = builder.add(numbers, _repeated(builder, base, wide))
        builder.store(total, builder.inttoptr(address, wide.as_pointer()), align=8)

    return types.void(INT, INT, INT), generate


fill = register_loop(lambda step: step.z)
count_from = register_loop(lambda step: step.position + step.z)
scale = register_loop(lambda step: step.a * step.x + step.z)
shift = register_loop(lambda step: step.a + step.z)
scale_and_add = register_loop(lambda step: step.a * step.x + step.b + step.z)
scale_both = register_loop(lambda step: step.a * step.x + step.b * step.y + step.z)
product = register_loop(lambda step: step.a * step.b)
both = register_loop(lambda step: step.a & step.b)
either = register_loop(lambda step: step.a | step.b)
within = register_loop(lambda step: (step.a + step.x).mask_up_to(step.y))
bit_masks = register_loop(lambda step: step.bit_masks())
choose = register_loop(lambda step: step.c ^ (step.b ^ step.c) & step.a)


@inlined
def is_up_to(number: Any, last: Any) -> Any:
    """Compare without signs, so that a negative number is beyond any `last`."""
    return np.uint64(number) <= np.uint64(last)


@inlined
def clamped(number: Any, last: Any) -> Any:
    """Return the lesser of two numbers, without signs."""
    return np.int64(min(np.uint64(number), np.uint64(last)))


@inlined
def extremes(address: Any, n: Any) -> Any:
    """Return the least and the greatest of at least one word."""
    numbers = words(address)
    least = greatest = numbers[0]
    for i in range(n):
        least, greatest = min(least, numbers[i]), max(greatest, numbers[i])
    return least, greatest


@inlined
def are_within(address: Any, n: Any, low: Any, span: Any) -> Any:
    """Return whether ``word - low <= span`` holds for `n` words, without signs. It may read 63 more."""
    for i in range(0, n, 64):
        if ~within_64(address + 8 * i, low, span) & shift_right(-1, max(i + 64 - n, 0)):
            return False
    return True


@inlined
def list_bits(address: Any, n: Any, word: Any, first: Any) -> Any:
    """Append ``first + bit`` for each bit of a word to `n` numbers, and return their new count."""
    out, end = words(address), n + count_bits(word)
    if end - n > _FEW_BITS:
        for i in range(8):
            byte = word >> 8 * i & 255
            _widen_bytes(address + 8 * n, _POSITIONS[byte], first + 8 * i)
            n += count_bits(byte)
        return end
    # Writing four numbers whether they exist or not avoids a mispredicted branch per bit.
    while word:
        for i in range(4):
            out[n + i] = first + lowest_bit(word)
            word &= subtract(word, 1)
        n += 4
    return end


@inlined
def register(frame: Any, number: Any) -> Any:
    """Return the address of a register."""
    return frame[REGISTERS] + 8 * (frame[TILE_ROWS] + PADDING) * number


@inlined
def input_of(frame: Any, code: Any, index: Any) -> Any:
    """Return the address of an instruction's input."""
    return register(frame, code[INPUTS + index])


@inlined
def region_of(at: Any, number: Any) -> Any:
    """Return a region of the frame at an address."""
    return words(at + 8 * (REGIONS + REGION_WORDS * number))


@inlined
def has_room(at: Any, number: Any, n_words: Any) -> Any:
    """Return whether a region has some size, and otherwise ask for that."""
    if n_words <= region_of(at, number)[ROOM]:
        return True
    frame = words(at)
    frame[STATUS], frame[WANTED_REGION], frame[WANTED_WORDS] = FULL, number, n_words
    return False


@inlined
def contents(at: Any, number: Any) -> Any:
    """Return the words of a region."""
    return words(region_of(at, number)[ADDRESS])
