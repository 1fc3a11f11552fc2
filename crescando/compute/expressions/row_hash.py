"""The operator ``hash_row(seed, value, ...)``, whose sum over rows is the digest of a transaction's read.

Certification computes the sum again to detect changed rows. `hash_row` is the scalar form and `hash_rows` the
vectorised one. A sum is independent of row order and adds up across key ranges. Each read has a random seed,
so no pair of rows collides systematically: a string enters as one word, under a *key* that is derived from
the seed (`kernels.hashing.hash_keyed`), and NULL takes a step of its own.

Old log records have the operator ``row_hash``, in which a string enters as the two words of its BLAKE2
digest. The log stores both operators, so the results of neither may change.
"""

import struct
from collections.abc import Callable, Sequence
from hashlib import blake2b
from typing import Any

import msgspec
import numpy as np

from crescando.compute import kernels
from crescando.compute.expressions.values import Value, distinct_codes, merge_errors
from crescando.compute.kernels.base import U64
from crescando.compute.kernels.hashing import hash_keyed, sum_keyed_words
from crescando.compute.kernels.strings import mix
from crescando.compute.statement.partition import canonical_words
from crescando.schema import DataType

WORD = (1 << 64) - 1

SHORT_BYTES = 128
"""Up to this length, hashing a string costs less than finding its repetitions, or than calling NumPy."""

_STEP, _NULL_STEP = 0x9E37_79B9_7F4A_7C15, 0xA409_3822_299F_31D0
_FLOAT, _TWO_WORDS = struct.Struct("<d"), struct.Struct("<QQ")
_encode = msgspec.msgpack.encode


def hash_row(*values: Any) -> int:
    """Return the hash of one row of physical values, as an int64."""
    state = key = 0
    for value in values:
        kind = type(value)
        if kind is float:
            value = int.from_bytes(_FLOAT.pack(value + 0.0 if value == value else np.nan), "little")
        elif kind is str or kind is bytes:
            value = _hash_string(value.encode() if kind is str else value, key or 1)
        # This is `mix_word`, without the cost of a call.
        state = (state + _NULL_STEP if value is None else (state ^ value) + _STEP) & WORD
        state = (state ^ state >> 30) * 0xBF58_476D_1CE4_E5B9 & WORD
        state = (state ^ state >> 27) * 0x94D0_49BB_1331_11EB & WORD
        state ^= state >> 31
        key = key or state | 1
    return state - (state >> 63 << 64)


def _hash_string(data: bytes, key: int) -> int:
    """The scalar form of `hash_keyed`. Only the low 64 bits of the result count."""
    total = length = len(data)
    if length > SHORT_BYTES:
        return length + int(sum_keyed_words(data, np.uint64(key), 0))
    words, mask = int.from_bytes(data, "little"), key
    for _ in range(0, length, 8):
        word = (words ^ mask) & WORD
        word = (word ^ word >> 30) * 0xBF58_476D_1CE4_E5B9 & WORD
        word = (word ^ word >> 27) * 0x94D0_49BB_1331_11EB & WORD
        total += word ^ word >> 31
        words >>= 64
        mask += key
    return total


def hash_each(seed: int, rows: Sequence[tuple[Any, ...]]) -> list[int]:
    """Return ``hash_row(seed, *row)`` for rows of one length; in one call, if the kernels are compiled."""
    if (compiled := kernels.compiled("rows")) is not None:
        try:
            hashes: list[int] = compiled.hash_rows(_encode((seed, rows))).tolist()
        except TypeError, OverflowError:
            hashes = []
        if hashes:
            return hashes
    return [hash_row(seed, *row) for row in rows]


def hash_rows(values: Sequence[Value]) -> Value:
    """Return `hash_row` of every row."""
    return _combine(values, _keyed_words)


def _combine(values: Sequence[Value], string_words: Callable[[Value, U64], list[U64]]) -> Value:
    state, keys, error = np.zeros(1, np.uint64), np.ones(1, np.uint64), None
    for index, value in enumerate(values):
        if value.dictionary is None:
            words = [canonical_words(value.type, value.data)]
        elif len(value.dictionary):
            words = string_words(value, keys)
        else:
            words = [np.zeros(len(value.data), np.uint64)]  # All rows are NULL.
        after = state
        for each in words:
            after = mix((after ^ each) + np.uint64(_STEP))
        if value.valid is not None:
            after = np.where(value.valid, after, mix(state + np.uint64(_NULL_STEP)))
        state, error = after, merge_errors(error, value.error)
        if index == 0:
            keys = state | np.uint64(1)
    return Value(DataType.INT64, state.view(np.int64), None, error)


def _keyed_words(value: Value, keys: U64) -> list[U64]:
    """Hash strings. There is a key for each row if the rows belong to different operations."""
    dictionary, codes, kernel = value.get_dictionary(), value.data, kernels.selected(hash_keyed)
    are_long = dictionary.longest > SHORT_BYTES
    if len(keys) == 1 and (are_long or len(dictionary) < len(codes)):
        used, index = distinct_codes(codes, len(dictionary))
        return [kernel(*dictionary.slices(used), keys)[index]]
    if len(keys) != 1:
        codes = np.repeat(codes, len(keys)) if len(codes) == 1 else codes
    if not are_long:
        return [kernel(*dictionary.slices(codes), keys)]
    distinct_keys, key_index = np.unique(keys, return_inverse=True)
    pairs, index = np.unique(key_index * len(dictionary) + codes, return_inverse=True)
    key_index, used = np.divmod(pairs, len(dictionary))
    return [kernel(*dictionary.slices(used), distinct_keys[key_index])[index]]


def former_hash_row(*values: Any) -> int:
    """The scalar form of ``row_hash``."""
    parts: list[Any] = []
    for value in values:
        parts += _TWO_WORDS.unpack(_blake2(value)) if isinstance(value, str | bytes) else (value,)
    return hash_row(*parts)


def former_hash_rows(values: Sequence[Value]) -> Value:
    """The vectorised form of ``row_hash``."""
    return _combine(values, _blake2_words)


def _blake2(value: str | bytes) -> bytes:
    return blake2b(value.encode() if isinstance(value, str) else value, digest_size=16).digest()


def _blake2_words(value: Value, _keys: U64) -> list[U64]:
    dictionary = value.get_dictionary()
    used, index = distinct_codes(value.data, len(dictionary))
    digests = np.frombuffer(b"".join(map(_blake2, dictionary.take(used).to_list())), "<u8")
    return [digests[0::2][index], digests[1::2][index]]
