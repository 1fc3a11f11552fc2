"""NumPy versions of the kernels for sequential codes, which store ascending dictionary codes as a bitmap.

Row r owns bit ``r % 64`` of ``words[r // 64]``, which is set if its code exceeds all earlier ones. The row
decodes to ``bases[r // 64]`` plus the number of set bits in that word up to and including its own. Rows with
any other code are *exceptions*, which `compute.columns.sequential_codes` keeps in lists sorted by row.
"""

import numpy as np

from crescando.compute.kernels.base import I32, I64, U64, Mask, kernel

_WORD_BITS = 64
_FULL = np.uint64(0xFFFF_FFFF_FFFF_FFFF)


@kernel
def encode_sequential(
    codes: I32, valid: Mask, first: int, last: int, words: U64, bases: I32
) -> tuple[int, I64]:
    """Append `codes` to `words` and `bases`, starting at row `first`.

    `last` is the highest code of the earlier rows, or 0. An empty `valid` means that no row is NULL; NULL
    rows decode to an arbitrary code no greater than the highest. Return the new highest code, and the
    exception rows in ascending order.
    """
    n = len(codes)
    before = first % _WORD_BITS
    masked = np.where(valid, codes, np.int32(-1)) if len(valid) else codes
    highest = np.maximum.accumulate(np.append(np.int32(last), masked))
    word, stop = first // _WORD_BITS, -(-(first + n) // _WORD_BITS)
    is_new = np.zeros((stop - word) * _WORD_BITS, np.bool_)
    if before:
        kept = words[word : word + 1] & np.uint64((1 << before) - 1)
        is_new[:before] = np.unpackbits(kept.view(np.uint8), bitorder="little")[:before]
    is_new[before : before + n] = masked > highest[:-1]
    blocks = is_new.reshape(-1, _WORD_BITS)
    begin = int(bool(before))
    for index in range(begin, stop - word):
        start = index * _WORD_BITS - before
        increments = blocks[index].nonzero()[0]
        bases[word + index] = masked[start + increments[0]] - 1 if len(increments) else highest[start]
    words[word:stop] = np.packbits(is_new, bitorder="little").view(np.uint64)
    decoded = np.empty(n, np.int32)
    decode_sequential(words, bases, first, decoded)
    exceptions = decoded != codes
    if len(valid):
        exceptions &= valid
    return int(highest[-1]), exceptions.nonzero()[0] + first


@kernel
def decode_sequential(words: U64, bases: I32, first: int, into: I32) -> None:
    """Decode consecutive rows from `first` on, ignoring exceptions."""
    word, stop = first // _WORD_BITS, -(-(first + len(into)) // _WORD_BITS)
    bits = np.unpackbits(words[word:stop].view(np.uint8), bitorder="little").reshape(-1, _WORD_BITS)
    codes = np.cumsum(bits, axis=1, dtype=np.int32) + bases[word:stop, None]
    start = first % _WORD_BITS
    into[:] = codes.reshape(-1)[start : start + len(into)]


@kernel
def take_sequential(words: U64, bases: I32, exception_rows: I32, exception_codes: I32, rows: I64) -> I32:
    """Return the codes of the given rows, with exceptions applied."""
    at = rows >> 6
    upto = words[at] & (_FULL >> (63 - (rows & 63)).astype(np.uint64))
    codes: I32 = bases[at] + np.bitwise_count(upto).astype(np.int32)
    if len(exception_rows):
        index = np.minimum(np.searchsorted(exception_rows, rows), len(exception_rows) - 1)
        codes = np.where(exception_rows[index] == rows, exception_codes[index], codes)
    return codes


@kernel
def find_sequential(words: U64, bases: I32, start: int, stop: int, keys: I64) -> tuple[I64, I64]:
    """Find the rows in ``start:stop`` that decode to one of `keys`, ignoring exceptions.

    `keys` must be sorted and distinct. Decoded codes never decrease, so the rows of one key are consecutive.
    Return the rows in ascending order, and the index in `keys` of each row's code.
    """
    codes = np.empty(stop - start, np.int32)
    decode_sequential(words, bases, start, codes)
    first, end = np.searchsorted(codes, keys, "left"), np.searchsorted(codes, keys, "right")
    counts = end - first
    key_indices = np.repeat(np.arange(len(keys)), counts)
    before = np.cumsum(counts) - counts
    return np.arange(len(key_indices)) + (first - before)[key_indices] + start, key_indices
