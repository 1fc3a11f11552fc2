"""The NumPy versions of the kernels that hash, print or parse strings, which are slices of a heap."""

import hashlib

import numpy as np

from crescando.compute.kernels.base import I64, U8, Mask, kernel

NUMBER_DIGITS_MAX = 18
HEX_BYTES_MAX = 65

HEX_VALUES = np.array(["0123456789abcdef".find(chr(code).lower()) for code in range(256)], np.int64)
"""The value of each byte as a hexadecimal digit, or -1."""

MINUS, POINT, DIGIT_0, DIGIT_9, LETTER_X = b"-.09x"


@kernel
def md5_digits(heap: U8, starts: I64, lengths: I64) -> U8:
    """Return the 32 hexadecimal digits of each string's MD5 hash, concatenated."""
    spans, data = zip(starts.tolist(), (starts + lengths).tolist(), strict=True), heap.data
    hashes = [hashlib.md5(data[start:end], usedforsecurity=False).hexdigest() for start, end in spans]
    return np.frombuffer(bytearray("".join(hashes), "ascii"), np.uint8)


@kernel
def read_hex(heap: U8, starts: I64, lengths: I64) -> tuple[I64, Mask]:
    """Return the first 64 bits of strings such as ``x1f``, and which have that form. The others yield 0."""
    bits, is_read = np.zeros(len(starts), np.int64), (lengths > 0) & (lengths <= HEX_BYTES_MAX)
    is_read[is_read] = heap[starts[is_read]] == LETTER_X
    for at in range(1, int(lengths[is_read].max(initial=0))):
        digits = np.where(at < lengths, HEX_VALUES[heap.take(starts + at, mode="clip")], 0)
        is_read &= digits >= 0
        if at <= 16:
            bits |= digits << (64 - 4 * at)
    return bits * is_read, is_read


@kernel
def read_decimals(heap: U8, starts: I64, lengths: I64) -> tuple[I64, I64]:
    """Return the units and scales of strings such as ``-1.50``; 0 and -1 for those of other forms."""
    units, n_digits, scales = (np.zeros(len(starts), np.int64) for _ in range(3))
    is_negative, has_point = np.zeros(len(starts), np.bool_), np.zeros(len(starts), np.bool_)
    is_read = lengths <= NUMBER_DIGITS_MAX + 2
    for at in range(int(lengths[is_read].max(initial=0))):
        byte, is_inside = heap.take(starts + at, mode="clip"), at < lengths
        is_digit = is_inside & (byte >= DIGIT_0) & (byte <= DIGIT_9)
        is_point = (byte == POINT) & (n_digits > 0) & (at < lengths - 1) & ~has_point
        is_minus = (byte == MINUS) & (at == 0)
        is_read &= is_digit | is_point | is_minus | ~is_inside
        units = np.where(is_digit, units * 10 + byte - DIGIT_0, units)
        n_digits += is_digit
        scales += is_digit & has_point
        has_point |= is_point
        is_negative |= is_minus
    # A float would keep the sign of a zero.
    is_read &= (n_digits > 0) & (n_digits <= NUMBER_DIGITS_MAX) & ~(is_negative & (units == 0))
    return np.where(is_negative, -units, units) * is_read, np.where(is_read, scales, -1)


@kernel
def print_integers(numbers: I64) -> tuple[U8, I64, I64]:
    """Return integers in decimal, each at the end of an equally long field that is padded with zero bytes."""
    strings = numbers.astype("S20")
    lengths = np.strings.str_len(strings).astype(np.int64)
    width = int(lengths.max())
    heap = np.strings.rjust(strings, width).astype(f"S{width}").view(np.uint8)
    heap[heap == ord(" ")] = 0
    return heap, np.arange(width, len(heap) + 1, width) - lengths, lengths
