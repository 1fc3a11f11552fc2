"""SIMD intrinsics with which compiled kernels test sixteen keys at once.

Each ``test_*`` intrinsic reads ``keys[at : at + LANES]``, which must be in bounds, and returns a word whose
bit i is the result for key ``at + i``. LLVM lowers the vectors to SIMD instructions where the processor has
them (a gather of sixteen words dominates the cost), and otherwise to equivalent scalar code.

64-bit keys and bitmap words are read as two 32-bit halves, which assumes a little-endian machine.
"""

from collections.abc import Callable
from typing import Any

from llvmlite import ir
from numba import types
from numba.extending import intrinsic

from crescando.compute.kernels.probing import HASH_HIGH, HASH_LOW

LANES = 16

_BIT, _WORD, _WIDE = ir.IntType(1), ir.IntType(32), ir.IntType(64)
_BITS, _WORDS, _WIDES = (ir.VectorType(kind, LANES) for kind in (_BIT, _WORD, _WIDE))


class _Emitter:
    """Emits the LLVM IR of one test. Methods refer to the intrinsic's arguments by index."""

    def __init__(self, target: Any, builder: Any, signature: Any, arguments: Any) -> None:
        self.target = target
        self.builder = builder
        self._signature = signature
        self._arguments = arguments
        self.keys = self._load()

    def _data(self, argument: int) -> Any:
        kind = self._signature.args[argument]
        return self.target.make_array(kind)(self.target, self.builder, self._arguments[argument]).data

    def _load(self) -> Any:
        builder, width = self.builder, self._signature.args[0].dtype.bitwidth
        kind = ir.VectorType(ir.IntType(width), LANES)
        at = builder.gep(self._data(0), [self._arguments[1]])
        return builder.load(builder.bitcast(at, kind.as_pointer()), align=width // 8)

    def broadcast(self, argument: int) -> Any:
        """Broadcast a 64-bit integer argument to all lanes."""
        return _broadcast(self.builder, _WIDES, self._arguments[argument])

    def widened(self, kind: Any) -> Any:
        """Return the keys extended to a wider vector type."""
        if self.keys.type == kind:
            return self.keys
        signed = self._signature.args[0].dtype.signed
        return (self.builder.sext if signed else self.builder.zext)(self.keys, kind)

    def halves(self) -> tuple[Any, Any]:
        """Return the low and high 32 bits of each key, as if it were extended to 64 bits."""
        builder = self.builder
        if self.keys.type == _WIDES:
            # One shuffle each; truncating sixteen 64-bit integers would take several instructions.
            halves = builder.bitcast(self.keys, ir.VectorType(_WORD, 2 * LANES))
            lower, upper = (
                builder.shuffle_vector(halves, halves, ir.Constant(_WORDS, list(range(start, 2 * LANES, 2))))
                for start in (0, 1)
            )
            return lower, upper
        lower = self.widened(_WORDS)
        return lower, builder.ashr(lower, _constant(_WORDS, 31))

    def equals(self, argument: int) -> Any:
        """Return a mask of the keys that equal an argument of the same type."""
        return self.builder.icmp_unsigned(
            "==", self.keys, _broadcast(self.builder, self.keys.type, self._arguments[argument])
        )

    def to_word(self, hits: Any) -> Any:
        """Convert a mask to a 64-bit word."""
        return self.builder.zext(self.builder.bitcast(hits, ir.IntType(LANES)), _WIDE)

    def test_bitmap(self, argument: int, positions: Any, enabled: Any) -> Any:
        """Test one bit per enabled lane in a bitmap argument, and return the results as a word."""
        builder = self.builder
        words = builder.lshr(positions, _constant(_WORDS, 5))
        at = builder.gep(self._data(argument), [words], source_etype=_WORD)
        at.type = ir.VectorType(ir.PointerType(), LANES)
        kind = ir.FunctionType(_WORDS, [at.type, _WORD, _BITS, _WORDS])
        gather = _declare(builder, kind, f"llvm.masked.gather.v{LANES}i32.v{LANES}p0")
        found = builder.call(gather, [at, _WORD(4), enabled, _constant(_WORDS, 0)])
        bit = builder.and_(
            builder.lshr(found, builder.and_(positions, _constant(_WORDS, 31))), _constant(_WORDS, 1)
        )
        return self.to_word(builder.icmp_unsigned("!=", bit, _constant(_WORDS, 0)))


def _hashed(context: Any, keys: Any, at: Any, shift: Any, bits: Any) -> Any:
    """Test the bit that each key's hash selects; the hash is that of `probing.hash_keys`."""

    def generate(lanes: _Emitter) -> Any:
        builder = lanes.builder
        low, high = lanes.halves()
        low = builder.mul(low, _constant(_WORDS, int(HASH_LOW)))
        hashed = builder.add(low, builder.mul(high, _constant(_WORDS, int(HASH_HIGH))))
        positions = builder.lshr(hashed, builder.trunc(lanes.broadcast(2), _WORDS))
        return lanes.test_bitmap(3, positions, _constant(_BITS, 1))

    return types.uint64(keys, types.int64, types.int64, bits), _generator(generate)


def _direct(context: Any, keys: Any, at: Any, base: Any, span: Any, bits: Any) -> Any:
    """Test bit ``key - base`` for the keys where that offset is in ``range(span)``."""

    def generate(lanes: _Emitter) -> Any:
        builder = lanes.builder
        offsets = builder.sub(lanes.widened(_WIDES), lanes.broadcast(2))
        inside = builder.icmp_unsigned("<", offsets, lanes.broadcast(3))
        return lanes.test_bitmap(4, builder.trunc(offsets, _WORDS), inside)

    return types.uint64(keys, types.int64, types.int64, types.int64, bits), _generator(generate)


def _bucketed(context: Any, keys: Any, at: Any, base: Any, shift: Any, last: Any, bits: Any) -> Any:
    """Test bit ``min((key - base) >> shift, last)`` for the keys that are at least `base`."""

    def generate(lanes: _Emitter) -> Any:
        builder, wide = lanes.builder, lanes.widened(_WIDES)
        buckets = builder.lshr(builder.sub(wide, lanes.broadcast(2)), lanes.broadcast(3))
        above = builder.icmp_unsigned(">", buckets, lanes.broadcast(4))
        buckets = builder.select(above, lanes.broadcast(4), buckets)
        inside = builder.icmp_signed(">=", wide, lanes.broadcast(2))
        return lanes.test_bitmap(5, builder.trunc(buckets, _WORDS), inside)

    return types.uint64(keys, *[types.int64] * 4, bits), _generator(generate)


def _few(context: Any, keys: Any, at: Any, first: Any, second: Any, third: Any, fourth: Any) -> Any:
    """Test whether each key equals one of four constants."""

    def generate(lanes: _Emitter) -> Any:
        builder = lanes.builder
        hits = [lanes.equals(argument) for argument in range(2, 6)]
        return lanes.to_word(builder.or_(builder.or_(hits[0], hits[1]), builder.or_(hits[2], hits[3])))

    return types.uint64(keys, types.int64, *[keys.dtype] * 4), _generator(generate)


def _between(context: Any, keys: Any, at: Any, low: Any, span: Any) -> Any:
    """Test ``low <= key <= low + span``."""

    def generate(lanes: _Emitter) -> Any:
        builder = lanes.builder
        above = builder.sub(lanes.widened(_WIDES), lanes.broadcast(2))
        return lanes.to_word(builder.icmp_unsigned("<=", above, lanes.broadcast(3)))

    return types.uint64(keys, types.int64, types.int64, types.int64), _generator(generate)


def _generator(generate: Callable[[_Emitter], Any]) -> Callable[[Any, Any, Any, Any], Any]:
    def codegen(target: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        return generate(_Emitter(target, builder, signature, arguments))

    return codegen


def _append_rows(context: Any, word: Any, first: Any, into: Any, count: Any) -> Any:
    """Append ``first + i`` to ``into[:count]`` for each set bit i of `word`, and return the new count.

    Always writes `LANES` entries, so `into` needs that much spare capacity.
    """

    def generate(target: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        bits = builder.trunc(arguments[0], ir.IntType(LANES))
        numbers = builder.add(
            _broadcast(builder, _WORDS, builder.trunc(arguments[1], _WORD)),
            ir.Constant(_WORDS, list(range(LANES))),
        )
        kind = ir.FunctionType(_WORDS, [_WORDS, _BITS, _WORDS])
        compress = _declare(builder, kind, f"llvm.experimental.vector.compress.v{LANES}i32")
        chosen = builder.call(compress, [numbers, builder.bitcast(bits, _BITS), _constant(_WORDS, 0)])
        data = target.make_array(signature.args[2])(target, builder, arguments[2]).data
        at = builder.bitcast(builder.gep(data, [arguments[3]]), _WORDS.as_pointer())
        # Store unconditionally, because a branch on the matches would be unpredictable.
        builder.store(chosen, at, align=4)
        return builder.add(arguments[3], builder.zext(builder.ctpop(bits), _WIDE))

    return types.int64(types.uint64, types.int64, into, types.int64), generate


def _count_bits(context: Any, word: Any) -> Any:
    """Return the number of set bits in a word."""

    def generate(target: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        return builder.ctpop(arguments[0])

    return types.uint64(types.uint64), generate


def _declare(builder: Any, kind: Any, name: str) -> Any:
    """Return an LLVM intrinsic function, declaring it on first use."""
    declared = builder.module.globals.get(name)
    return ir.Function(builder.module, kind, name) if declared is None else declared


def _broadcast(builder: Any, kind: Any, value: Any) -> Any:
    """Broadcast a value to all lanes."""
    first = builder.insert_element(ir.Constant(kind, ir.Undefined), value, _WORD(0))
    return builder.shuffle_vector(first, first, ir.Constant(_WORDS, [0] * LANES))


def _constant(kind: Any, value: int) -> Any:
    return ir.Constant(kind, [value] * LANES)


test_hashed: Any = intrinsic(_hashed)
test_direct: Any = intrinsic(_direct)
test_buckets: Any = intrinsic(_bucketed)
test_few: Any = intrinsic(_few)
test_between: Any = intrinsic(_between)
append_rows: Any = intrinsic(_append_rows)
count_bits: Any = intrinsic(_count_bits)
