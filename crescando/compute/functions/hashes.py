"""The hash functions of PostgreSQL, as on a little-endian machine.

They are Bob Jenkins's public-domain lookup3. The same code takes integers, and arrays of uint64.
"""

import struct
from functools import partial
from typing import Any

import numpy as np

from crescando.compute.expressions.values import Value
from crescando.compute.functions.registry import define
from crescando.compute.functions.vectors import Computed
from crescando.errors import PostgresError

_define = partial(define, "binary")

_MASK, _WIDE_MASK = (1 << 32) - 1, (1 << 64) - 1
_INITIAL = 0x9E3779B9 + 3923095
_MIX_ROTATIONS = 4, 6, 8, 16, 19, 4
_FINAL_ROTATIONS = 14, 11, 25, 16, 4, 14, 24
_PARTITION_SEED, _COMBINING_OFFSET = 0x7A5B22367996DCFD, 0x49A0F4DD15E5A8E3

_State = tuple[Any, Any, Any]


def _rotated(word: Any, bits: int) -> Any:
    return (word << bits | word >> 32 - bits) & _MASK


def _added(state: _State, words: _State) -> _State:
    a, b, c = ((x + y) & _MASK for x, y in zip(state, words, strict=True))
    return a, b, c


def _mixed(state: _State) -> _State:
    a, b, c = state
    for bits in _MIX_ROTATIONS:  # Each step renames the words, so six restore their order.
        a, b, c = b, (c + b) & _MASK, (a - c) & _MASK ^ _rotated(c, bits)
    return a, b, c


def _initial(n_bytes: int, seed: int) -> _State:
    word = (_INITIAL + n_bytes) & _MASK
    state = word, word, word
    return _mixed(_added(state, (seed >> 32, seed & _MASK, 0))) if seed else state


def _final(state: _State) -> Any:
    a, b, c = state
    for bits in _FINAL_ROTATIONS:
        a, b, c = b, ((c ^ b) - _rotated(b, bits)) & _MASK, a
    return a << 32 | b


def lookup3(data: bytes, seed: int = 0) -> int:
    """Return the unsigned 64-bit hash. Its lower half is the 32-bit one."""
    state, n_whole = _initial(len(data), seed), len(data) - len(data) % 12
    for words in struct.iter_unpack("<3I", data[:n_whole]):
        state = _mixed(_added(state, words))
    x, y, z = struct.unpack("<3I", data[n_whole:].ljust(12, b"\0"))
    return int(_final(_added(state, (x, y, z << 8))))


def _hashed_integer(unsigned: Any) -> Any:
    """The upper half is folded in so that integers of all widths have the same hash."""
    word = (unsigned ^ unsigned >> 32 ^ (unsigned >> 63) * _MASK) & _MASK
    a, b, c = _initial(4, _PARTITION_SEED)
    zeros = word & 0
    return _final(((word + a) & _MASK, zeros + b, zeros + c))


def _combined(previous: Any, hashed: Any) -> Any:
    return (previous ^ (hashed + _COMBINING_OFFSET + (previous << 54) + (previous >> 7))) & _WIDE_MASK


def _unsigned(value: Value) -> Any:
    return value.data.astype(np.int64, copy=False).view(np.uint64)


def _integer_hashes(previous: Value, key: Value) -> Computed | None:
    if not key.type.is_integer or previous.valid is not None or key.valid is not None:
        return None
    return _combined(_unsigned(previous), _hashed_integer(_unsigned(key))).view(np.int64), None


@_define(
    "partition_hash",
    "partition_hash: int8 int8 -> int8",
    "partition_hash: int8 text -> int8",
    "partition_hash: int8 bytea -> int8",
    can_fail=False,
    accepts_null=True,
    vector=_integer_hashes,
)
def _partition_hash(previous: int | None, key: int | str | bytes | None) -> int | None:
    """Adds a column of a hash partition key to the hash of the previous ones, which begins as 0."""
    if previous is None or key is None:
        return previous
    if isinstance(key, int):
        hashed = _hashed_integer(key & _WIDE_MASK)
    else:
        hashed = lookup3(key.encode(errors="surrogatepass") if isinstance(key, str) else key, _PARTITION_SEED)
    combined: int = _combined(previous & _WIDE_MASK, hashed)
    return combined - (combined >> 63 << 64)


def _remainders(hashed: Value, modulus: Value) -> Computed | None:
    if (modulus.data <= 0).any():
        return None
    return (_unsigned(hashed) % _unsigned(modulus)).view(np.int64), None


@_define("partition_remainder", "partition_remainder: int8 int8 -> int8", vector=_remainders)
def _partition_remainder(hashed: int, modulus: int) -> int:
    """The remainder that selects the partition for a result of `partition_hash`."""
    if modulus <= 0:
        raise PostgresError("22023", "modulus for hash partition must be an integer value greater than zero")
    return (hashed & _WIDE_MASK) % modulus
