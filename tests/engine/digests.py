"""Arithmetic on the digests of rows."""

from collections.abc import Sequence

from crescando.engine.digest import _pack


def combine(digests: Sequence[bytes]) -> bytes:
    """Combine the digests of disjoint sets of rows into the digest of their union."""
    totals = [0, 0, 0]
    for digest in digests:
        for index in range(3):
            part = int.from_bytes(digest[8 * index : 8 * index + 8], "little")
            totals[index] = (totals[index] + part) & 0xFFFF_FFFF_FFFF_FFFF
    return _pack(*totals)
