"""Bob Jenkins's public-domain hash lookup3, with the initial value of PostgreSQL's ``hashtext``."""

from __future__ import annotations

import struct

_MASK = 0xFFFFFFFF
_INITIAL = 0x9E3779B9 + 3923095
_MIX_ROTATIONS = 4, 6, 8, 16, 19, 4
_FINAL_ROTATIONS = 14, 11, 25, 16, 4, 14, 24


def _rotated(word: int, bits: int) -> int:
    return (word << bits | word >> 32 - bits) & _MASK


def lookup3(data: bytes) -> int:
    """Return the signed 32-bit hash, as on a little-endian machine."""
    a = b = c = (_INITIAL + len(data)) & _MASK
    n_whole = len(data) - len(data) % 12
    for x, y, z in struct.iter_unpack("<3I", data[:n_whole]):
        a, b, c = (a + x) & _MASK, (b + y) & _MASK, (c + z) & _MASK
        for bits in _MIX_ROTATIONS:  # Each step renames the words, so six restore their order.
            a, b, c = b, (c + b) & _MASK, (a - c) & _MASK ^ _rotated(c, bits)
    x, y, z = struct.unpack("<3I", data[n_whole:].ljust(12, b"\0"))
    a, b, c = (a + x) & _MASK, (b + y) & _MASK, (c + (z << 8)) & _MASK
    for bits in _FINAL_ROTATIONS:
        a, b, c = b, ((c ^ b) - _rotated(b, bits)) & _MASK, a
    return int(b - (b >> 31 << 32))
