"""The operator ``row_hash(seed, value, ...)``, whose sum over rows is the digest of a transaction's read.

Certification computes the sum again to detect changed rows. `hash_row` is the scalar form and `hash_rows` the
vectorised one. A sum is independent of row order and adds up across key ranges. Each read has a random seed,
so no pair of rows collides systematically: strings enter through BLAKE2, and NULL takes a step of its own.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from hashlib import blake2b
from typing import Any

import msgspec
import numpy as np

from crescando.engine import kernels
from crescando.engine.expressions.values import Value, distinct_codes, merge_errors
from crescando.engine.kernels.strings import mix
from crescando.engine.statement.partition import canonical_words, mix_word
from crescando.schema import DataType

WORD = (1 << 64) - 1

_STEP, _NULL_STEP = 0x9E37_79B9_7F4A_7C15, 0xA409_3822_299F_31D0
_FLOAT, _TWO_WORDS = struct.Struct("<d"), struct.Struct("<QQ")
_encode = msgspec.msgpack.encode


def _string_digest(value: str | bytes) -> bytes:
    return blake2b(value.encode() if isinstance(value, str) else value, digest_size=16).digest()


def hash_row(*values: Any) -> int:
    """Return the hash of one row of physical values, as an int64."""
    state = 0
    for value in values:
        kind = type(value)
        if kind is float:
            value = int.from_bytes(_FLOAT.pack(value + 0.0 if value == value else np.nan), "little")
        elif kind is str or kind is bytes:
            first, value = _TWO_WORDS.unpack(_string_digest(value))
            state = mix_word((state ^ first) + _STEP)
        # This is `mix_word`, without the cost of a call.
        state = (state + _NULL_STEP if value is None else (state ^ value) + _STEP) & WORD
        state = (state ^ state >> 30) * 0xBF58_476D_1CE4_E5B9 & WORD
        state = (state ^ state >> 27) * 0x94D0_49BB_1331_11EB & WORD
        state ^= state >> 31
    return state - (state >> 63 << 64)


def hash_each(seed: int, rows: Sequence[tuple[Any, ...]]) -> list[int]:
    """Return ``hash_row(seed, *row)`` for rows of one length; in one call, if the kernels are compiled."""
    if (compiled := kernels.compiled("rows")) is not None:
        try:
            hashes: list[int] = compiled.hash_rows(_encode((seed, rows))).tolist()
        except (TypeError, OverflowError):
            hashes = []
        if hashes:
            return hashes
    return [hash_row(seed, *row) for row in rows]


def hash_rows(values: Sequence[Value]) -> Value:
    """Return `hash_row` of every row."""
    state, error = np.zeros(1, np.uint64), None
    for value in values:
        after = state
        for words in _words(value):
            after = mix((after ^ words) + np.uint64(_STEP))
        if value.valid is not None:
            after = np.where(value.valid, after, mix(state + np.uint64(_NULL_STEP)))
        state, error = after, merge_errors(error, value.error)
    return Value(DataType.INT64, state.view(np.int64), None, error)


def _words(value: Value) -> list[Any]:
    if value.dictionary is None:
        return [canonical_words(value.type, value.data)]
    if not len(value.dictionary):
        return [np.zeros(len(value.data), np.uint64)] * 2
    used, index = distinct_codes(value.data, len(value.dictionary))
    digests = np.frombuffer(b"".join(map(_string_digest, value.dictionary.take(used).to_list())), "<u8")
    return [digests[0::2][index], digests[1::2][index]]
