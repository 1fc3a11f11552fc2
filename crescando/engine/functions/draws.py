"""Turns hashes into random values. `expressions.draws` describes where the hashes come from."""

from __future__ import annotations

import struct
from hashlib import blake2b
from typing import Any

from crescando.engine.functions.registry import define


def _fraction(word: Any) -> Any:
    return (word & (1 << 53) - 1) / (1 << 53)


define(
    "mathematics", "fraction_of_hash", "_: int8 -> float8",
    can_fail=False, vector=lambda x: (_fraction(x.data.astype("int64")), None),
)(_fraction)  # fmt: skip


@define("mathematics", "uuid_of_hashes", "_: int8 int8 -> uuid", can_fail=False)
def _uuid(first: int, second: int) -> str:
    # ``row_hash`` is invertible, so without BLAKE2 one UUID would reveal those of the other rows.
    x = blake2b(struct.pack("<qq", first, second), digest_size=16).hexdigest()
    return f"{x[:8]}-{x[8:12]}-4{x[13:16]}-{'89ab'[int(x[16], 16) & 3]}{x[17:20]}-{x[20:]}"
