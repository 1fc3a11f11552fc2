"""Vectorized loops over the registers of `programs_compiled`, which are arrays of int64 given by address.

LLVM does not vectorize loops over such addresses by itself. It does lower explicit vectors on any processor.
Each loop rounds its number of elements up to a multiple of `STEP`, so its arrays need that much room.
"""

from collections.abc import Callable
from typing import Any

from llvmlite import ir
from numba import types
from numba.core import cgutils
from numba.extending import intrinsic

STEP = 8

_WORD, _INDEX, _BYTE, _INT = ir.IntType(64), ir.IntType(32), ir.IntType(8), types.int64
_WORDS = ir.VectorType(_WORD, STEP)

_PREFETCHED_BYTES = 2_048
"""How far `widening` reads ahead, since other instructions run between two tiles of a column."""


class Words:
    """`STEP` words in generated code. Their arithmetic wraps around, and comparisons are unsigned."""

    def __init__(self, builder: Any, vector: Any) -> None:
        self._builder, self.vector = builder, vector

    def _with(self, emit: Callable[[Any, Any], Any], other: Words) -> Words:
        return Words(self._builder, emit(self.vector, other.vector))

    def __add__(self, other: Words) -> Words:
        return self._with(self._builder.add, other)

    def __mul__(self, other: Words) -> Words:
        return self._with(self._builder.mul, other)

    def __and__(self, other: Words) -> Words:
        return self._with(self._builder.and_, other)

    def __or__(self, other: Words) -> Words:
        return self._with(self._builder.or_, other)

    def __xor__(self, other: Words) -> Words:
        return self._with(self._builder.xor, other)

    def mask_up_to(self, last: Words) -> Words:
        """Return all bits set where a word is at most `last`, and otherwise 0."""
        builder = self._builder
        return Words(builder, builder.sext(builder.icmp_unsigned("<=", self.vector, last.vector), _WORDS))


class Step:
    """One iteration of a loop, with the operands of an instruction: registers a, b and c, and constants."""

    def __init__(self, builder: Any, index: Any, arguments: Any) -> None:
        self._builder, self._index = builder, index
        self._at_a, self._at_b, self._at_c, *constants = arguments
        self.x, self.y, self.z = map(self._repeated, constants)
        self.position = self._repeated(index) + Words(builder, _WORDS(list(range(STEP))))

    @property
    def a(self) -> Words:
        """The first register. One that a loop does not use can have any address."""
        return self._loaded(self._at_a)

    @property
    def b(self) -> Words:
        """The second register."""
        return self._loaded(self._at_b)

    @property
    def c(self) -> Words:
        """The third register."""
        return self._loaded(self._at_c)

    def _loaded(self, address: Any) -> Words:
        return Words(self._builder, self._builder.load(self.place(address), align=8))

    def place(self, address: Any, kind: Any = _WORDS, width: int = 8) -> Any:
        """Return a pointer to this step's part of an array with `width` bytes per element."""
        builder = self._builder
        return builder.inttoptr(
            builder.add(address, builder.mul(self._index, _WORD(width))), kind.as_pointer()
        )

    def _repeated(self, word: Any) -> Words:
        first = self._builder.insert_element(_WORDS(ir.Undefined), word, _INDEX(0))
        return Words(
            self._builder, self._builder.shuffle_vector(first, first, ir.VectorType(_INDEX, STEP)(None))
        )

    def widened(self, width: int, *, is_signed: bool) -> Words:
        """Return the elements of a, if that is an array of narrow numbers."""
        builder = self._builder
        _prefetch(builder, self.place(builder.add(self._at_a, _WORD(_PREFETCHED_BYTES)), _BYTE, width))
        if width == 3:
            data = builder.load(self.place(self._at_a, ir.VectorType(_BYTE, 3 * STEP), width), align=1)
            order = ir.VectorType(_INDEX, 4 * STEP)([3 * i + j for i in range(STEP) for j in (0, 0, 1, 2)])
            narrow = ir.VectorType(_INDEX, STEP)
            numbers = builder.ashr(
                builder.bitcast(builder.shuffle_vector(data, data, order), narrow), narrow(8)
            )
        else:
            kind = ir.VectorType(ir.IntType(8 * width), STEP)
            numbers = builder.load(self.place(self._at_a, kind, width), align=1)
        return Words(builder, (builder.sext if is_signed else builder.zext)(numbers, _WORDS))

    def bit_masks(self) -> Words:
        """Return all bits set or none for each element of a, if that is an array of bits."""
        builder = self._builder
        address = builder.add(self._at_a, builder.udiv(self._index, _WORD(STEP)))
        byte = builder.zext(builder.load(builder.inttoptr(address, _BYTE.as_pointer())), _WORD)
        bits = builder.and_(self._repeated(byte).vector, _WORDS([1 << i for i in range(STEP)]))
        return Words(builder, builder.sext(builder.icmp_unsigned("!=", bits, _WORDS(None)), _WORDS))


def _prefetch(builder: Any, pointer: Any) -> None:
    kind = ir.FunctionType(ir.VoidType(), [pointer.type, _INDEX, _INDEX, _INDEX])
    function = builder.module.declare_intrinsic("llvm.prefetch", [pointer.type], kind)
    # The arguments mean: for reading, into the second-level cache, as data.
    builder.call(function, [pointer, _INDEX(0), _INDEX(2), _INDEX(1)])


def _prefetch_address(context: Any, address: Any) -> Any:
    def generate(target: Any, builder: Any, signature: Any, arguments: Any) -> None:
        _prefetch(builder, builder.inttoptr(arguments[0], _BYTE.as_pointer()))

    return types.void(_INT), generate


prefetch_address: Any = intrinsic(_prefetch_address)
"""Begin to load the cache line at an address, which need not be valid."""


def register_loop(compute: Callable[[Step], Words]) -> Any:
    """Return the intrinsic ``loop(into, n, a, b, c, x, y, z)``, which stores `compute` of each step."""

    def declare(context: Any, into: Any, n: Any, a: Any, b: Any, c: Any, x: Any, y: Any, z: Any) -> Any:
        def generate(target: Any, builder: Any, signature: Any, arguments: Any) -> None:
            into, n, *operands = arguments
            with cgutils.for_range_slice(builder, _WORD(0), n, _WORD(STEP)) as (index, _):
                step = Step(builder, index, operands)
                builder.store(compute(step).vector, step.place(into), align=8)

        return types.void(*[_INT] * 8), generate

    return intrinsic(declare)


def widening(width: int, *, is_signed: bool) -> Any:
    """Return the loop that adds z to narrow numbers. It reads past them unless n is a multiple of `STEP`."""
    return register_loop(lambda step: step.widened(width, is_signed=is_signed) + step.z)
