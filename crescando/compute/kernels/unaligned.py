"""Unaligned loads, copies and prefetches for compiled kernels.

Nothing checks bounds: callers must keep every loaded or stored byte inside its array. `load_bytes` reads only
the requested bytes near the end of one. A little-endian machine is assumed, as numba supports no other.
"""

from typing import Any

import numpy as np
from llvmlite import ir
from numba import types
from numba.extending import intrinsic

from crescando.compute.kernels.jit import inlined

_ONES, _EIGHT = np.uint64(0xFFFF_FFFF_FFFF_FFFF), np.uint64(8)

WIDE = 16
"""Bytes that `copy_wide` moves."""


def _load_word(context: Any, heap: Any, at: Any) -> Any:
    """Load ``heap[at : at + 8]`` as a little-endian word."""

    def generate(target: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        pointer = _pointer(target, builder, signature.args[0], arguments[0], arguments[1], ir.IntType(64))
        return builder.load(pointer, align=1)

    return types.uint64(heap, types.int64), generate


def _copy_of(n_bytes: int) -> Any:
    """Return an intrinsic that copies ``heap[at : at + n_bytes]`` to ``copied[to : to + n_bytes]``."""

    def copy(context: Any, copied: Any, to: Any, heap: Any, at: Any) -> Any:
        def generate(target: Any, builder: Any, signature: Any, arguments: Any) -> Any:
            kind = ir.VectorType(ir.IntType(8), n_bytes)
            source = _pointer(target, builder, signature.args[2], arguments[2], arguments[3], kind)
            sink = _pointer(target, builder, signature.args[0], arguments[0], arguments[1], kind)
            builder.store(builder.load(source, align=1), sink, align=1)
            return target.get_dummy_value()

        return types.void(copied, types.int64, heap, types.int64), generate

    return intrinsic(copy)


def _prefetch(context: Any, array: Any, at: Any) -> Any:
    """Prefetch ``array[at]`` into the cache."""

    def generate(target: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        word = ir.IntType(32)
        item = target.get_value_type(signature.args[0].dtype)
        kind = signature.args[0]
        data = _pointer(target, builder, kind, arguments[0], arguments[1], item)
        address = builder.bitcast(data, ir.IntType(8).as_pointer())
        function = builder.module.declare_intrinsic(
            "llvm.prefetch", [address.type], ir.FunctionType(ir.VoidType(), [address.type, word, word, word])
        )
        # The arguments mean: for reading, keep in all cache levels, data cache.
        builder.call(function, [address, word(0), word(3), word(1)])
        return target.get_dummy_value()

    return types.void(array, types.int64), generate


def _pointer(target: Any, builder: Any, kind: Any, array: Any, at: Any, item: Any) -> Any:
    data = target.make_array(kind)(target, builder, array).data
    return builder.bitcast(builder.gep(data, [at]), item.as_pointer())


load_word: Any = intrinsic(_load_word)
copy_wide, copy_word, copy_half = map(_copy_of, (WIDE, 8, 4))
prefetch: Any = intrinsic(_prefetch)


@inlined
def load_bytes(heap: Any, at: Any, count: Any) -> Any:
    """Read one to eight bytes as a little-endian word."""
    if at + 8 <= heap.size:
        return load_word(heap, at) & (_ONES >> (np.uint64(8 - count) * _EIGHT))
    word: Any = np.uint64(0)
    for i in range(count):
        word |= np.uint64(heap[at + i]) << (np.uint64(i) * _EIGHT)
    return word
