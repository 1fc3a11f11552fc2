"""Turns hashes into random values. `expressions.draws` describes where the hashes come from."""

import struct
from decimal import Decimal
from hashlib import blake2b, shake_128
from typing import Any

from crescando.catalog.datatypes.registry import DataError
from crescando.catalog.datatypes.vardecimal import UNROUNDED, scale_of
from crescando.compute.functions.registry import define


def _fraction(word: Any) -> Any:
    return (word & (1 << 53) - 1) / (1 << 53)


define(
    "mathematics", "fraction_of_hash", "_: int8 -> float8",
    can_fail=False, vector=lambda x: (_fraction(x.data.astype("int64")), None),
)(_fraction)  # fmt: skip


@define("mathematics", "number_between", "_: numeric numeric int8 -> numeric")
def _between(low: Decimal, high: Decimal, seed: int) -> Decimal:
    """A number within two bounds, with the larger of their scales, that a random number determines."""
    if not (low.is_finite() and high.is_finite() and low <= high):
        raise DataError("22023", "the bounds of a random number must be finite, and the lower one first")
    scale = max(scale_of(low), scale_of(high))
    first, last = (int(UNROUNDED.scaleb(each, scale)) for each in (low, high))
    # Eight further bytes make the bias of the remainder negligible.
    bits = shake_128(struct.pack("<q", seed)).digest((last - first).bit_length() // 8 + 9)
    return UNROUNDED.scaleb(Decimal(first + int.from_bytes(bits) % (last - first + 1)), -scale)


@define("mathematics", "uuid_of_hashes", "_: int8 int8 -> uuid", can_fail=False)
def _uuid(first: int, second: int) -> str:
    # ``hash_row`` is invertible, so without BLAKE2 one UUID would reveal those of the other rows.
    x = blake2b(struct.pack("<qq", first, second), digest_size=16).hexdigest()
    return f"{x[:8]}-{x[8:12]}-4{x[13:16]}-{'89ab'[int(x[16], 16) & 3]}{x[17:20]}-{x[20:]}"
