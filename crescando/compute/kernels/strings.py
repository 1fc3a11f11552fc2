"""NumPy versions of the kernels that hash, compare, copy and intern strings, and a string sort.

A string is a *slice*, a start and a length, of a flat byte array called the *heap*. A slice may be empty or
lie at the very end. Nothing is decoded: comparison is bytewise, which for UTF-8 equals code point order.

A dictionary's hash table uses linear probing, starting at the hash's upper half scaled to the table size. A
32-bit slot holds ``code + 1`` in its low `bits` bits, and a *tag* from the hash's lower half in the others; 0
marks a free slot. A matching tag is always confirmed by comparing bytes.
"""

from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.compute.kernels.base import I32, I64, U8, U32, U64, Mask, kernel
from crescando.compute.kernels.string_offsets import end_of, slices_of, write_offsets

_GOLDEN = np.uint64(0x9E37_79B9_7F4A_7C15)
_MIX_1 = np.uint64(0xBF58_476D_1CE4_E5B9)
_MIX_2 = np.uint64(0x94D0_49BB_1331_11EB)
_WORD = (1 << 64) - 1
_LOWER = np.uint64(0xFFFF_FFFF)

_BYTE_MASKS = np.array([(1 << (8 * n)) - 1 for n in range(9)], np.uint64)
"""Entry n masks the first n bytes of a word."""

HEAP_PADDING = 16
"""Spare bytes at the end of a growing heap, because strings are copied in steps of this size."""

_FEW = 8
"""Once this few slices remain, they are processed one by one, so a long one costs no NumPy call per word."""


def mix(words: U64) -> U64:
    """Scramble 64-bit words bijectively (the finalizer of SplitMix64, Steele et al. 2014)."""
    words = (words ^ (words >> np.uint64(30))) * _MIX_1
    words = (words ^ (words >> np.uint64(27))) * _MIX_2
    mixed: U64 = words ^ (words >> np.uint64(31))
    return mixed


def _mix_one(word: int) -> int:
    word = ((word ^ (word >> 30)) * int(_MIX_1)) & _WORD
    word = ((word ^ (word >> 27)) * int(_MIX_2)) & _WORD
    return word ^ (word >> 31)


def load_words(heap: U8, starts: I64, lengths: I64) -> U64:
    """Return the first eight bytes of each slice as a zero-padded little-endian word."""
    if len(heap) < 8:
        heap = np.concatenate([heap, np.zeros(8, np.uint8)])
    words: U64 = np.ndarray((len(heap) - 7,), "<u8", np.ascontiguousarray(heap), 0, (1,))
    last = len(heap) - 8
    at = np.minimum(starts, last)
    # A slice that starts in the last seven bytes is loaded from an earlier address and shifted.
    shift = np.minimum(starts - at, 7).astype(np.uint64) << np.uint64(3)
    found: U64 = (words[at] >> shift) & _BYTE_MASKS[np.clip(lengths, 0, 8)]
    return found


def load_prefixes(heap: U8, starts: I64, lengths: I64) -> U64:
    """Return the first eight bytes of each slice as an integer whose order equals byte order."""
    return load_words(heap, starts, lengths).byteswap()


@kernel
def hash_words(words: U64, seed: np.uint64) -> U64:
    """Hash 64-bit words."""
    return mix(mix(words ^ seed) + _GOLDEN)


@kernel
def hash_slices(heap: U8, starts: I64, lengths: I64, seed: np.uint64) -> U64:
    """Hash slices in words of eight bytes, zero padded, with the length mixed in first."""
    state = mix(lengths.astype(np.uint64) + _GOLDEN ^ seed)
    active = np.arange(len(starts))
    done = 0
    while True:
        active = active[lengths[active] > done]
        if len(active) <= _FEW:
            break
        words = load_words(heap, starts[active] + done, lengths[active] - done)
        state[active] = mix((state[active] ^ words) + _GOLDEN)
        done += 8
    for row in active.tolist():
        start = int(starts[row])
        data = heap[start + done : start + int(lengths[row])].tobytes()
        padded = data.ljust((len(data) + 7) // 8 * 8, b"\0")
        word_hash = int(state[row])
        for word in np.frombuffer(padded, "<u8").tolist():
            word_hash = _mix_one(((word_hash ^ word) + int(_GOLDEN)) & _WORD)
        state[row] = word_hash
    return mix(state)


@kernel
def fingerprint_slices(heap: U8, starts: I64, lengths: I64) -> U64:
    """Hash slices for an in-memory table. Cheaper than `hash_slices`: one multiplication per word."""
    state = lengths.astype(np.uint64) * _GOLDEN
    active = np.arange(len(starts))
    done = 0
    while True:
        active = active[lengths[active] > done]
        if len(active) <= _FEW:
            break
        words = load_words(heap, starts[active] + done, lengths[active] - done)
        state[active] = _fold(state[active], words)
        done += 8
    for row in active.tolist():
        start = int(starts[row])
        data = heap[start + done : start + int(lengths[row])].tobytes()
        padded = data.ljust((len(data) + 7) // 8 * 8, b"\0")
        word_hash = int(state[row])
        for word in np.frombuffer(padded, "<u8").tolist():
            word_hash = ((word_hash ^ word) * int(_MIX_1)) & _WORD
            word_hash ^= word_hash >> 32
        state[row] = word_hash
    return mix(state)


def _fold(state: U64, words: U64) -> U64:
    mixed: U64 = (state ^ words) * _MIX_1
    return mixed ^ (mixed >> np.uint64(32))


@kernel
def equal_slices(
    left: U8, left_starts: I64, left_lengths: I64, right: U8, right_starts: I64, right_lengths: I64
) -> Mask:
    """Compare the slices of two heaps pairwise for equality."""
    equal: Mask = left_lengths == right_lengths
    active = equal.nonzero()[0]
    done = 0
    while True:
        active = active[left_lengths[active] > done]
        if len(active) <= _FEW:
            break
        rest = left_lengths[active] - done
        same = load_words(left, left_starts[active] + done, rest) == load_words(
            right, right_starts[active] + done, rest
        )
        equal[active[~same]] = False
        active = active[same]
        done += 8
    for row in active.tolist():
        start, other, length = int(left_starts[row]), int(right_starts[row]), int(left_lengths[row])
        equal[row] = np.array_equal(left[start + done : start + length], right[other + done : other + length])
    return equal


def compare_slices(
    left: U8, left_starts: I64, left_lengths: I64, right: U8, right_starts: I64, right_lengths: I64
) -> NDArray[np.int8]:
    """Compare the slices of two heaps pairwise; return -1, 0 or 1 for each pair."""
    result: NDArray[np.int8] = np.sign(left_lengths - right_lengths).astype(np.int8)
    shorter = np.minimum(left_lengths, right_lengths)
    active = np.arange(len(left_starts))
    done = 0
    while True:
        active = active[shorter[active] > done]
        if len(active) <= _FEW:
            break
        rest = shorter[active] - done
        a = load_prefixes(left, left_starts[active] + done, rest)
        b = load_prefixes(right, right_starts[active] + done, rest)
        differ = a != b
        result[active[differ]] = np.where(a < b, -1, 1)[differ]
        active = active[~differ]
        done += 8
    for row in active.tolist():
        start, other, length = int(left_starts[row]), int(right_starts[row]), int(shorter[row])
        a_bytes = left[start + done : start + length].tobytes()
        b_bytes = right[other + done : other + length].tobytes()
        if a_bytes != b_bytes:
            result[row] = -1 if a_bytes < b_bytes else 1
    return result


@kernel
def gather_slices(heap: U8, starts: I64, lengths: I64) -> U8:
    """Concatenate slices into a new heap."""
    total = int(lengths.sum())
    if total == 0:
        return np.zeros(0, np.uint8)
    ends = np.cumsum(lengths)
    if total > 64 * len(lengths):
        data = np.ascontiguousarray(heap).data
        pairs = zip(starts.tolist(), (starts + lengths).tolist(), strict=True)
        return np.frombuffer(b"".join([data[start:stop] for start, stop in pairs]), np.uint8)
    copied: U8 = heap[np.arange(total) + np.repeat(starts - (ends - lengths), lengths)]
    return copied


@kernel
def gather_terminated(heap: U8, starts: I64, lengths: I64) -> U8:
    """Concatenate slices, with a zero byte after each."""
    data = np.ascontiguousarray(heap).data
    pairs = zip(starts.tolist(), (starts + lengths).tolist(), strict=True)
    return np.frombuffer(b"".join([bytes(data[start:stop]) + b"\0" for start, stop in pairs]), np.uint8)


@kernel
def take_slices(heap: U8, offsets: NDArray[Any], indices: I64) -> tuple[U8, I64]:
    """Copy the strings at `indices` into a new heap, and return it with its plain offsets.

    A negative index yields an empty string. `offsets` may have either layout of `string_offsets`.
    """
    starts, lengths = slices_of(offsets, np.maximum(indices, 0))
    lengths = np.where(indices < 0, 0, lengths)
    out_offsets = np.zeros(len(indices) + 1, np.int64)
    np.cumsum(lengths, out=out_offsets[1:])
    return gather_slices(heap, starts, lengths), out_offsets


@kernel
def partition_slices(heap: U8, offsets: NDArray[Any], indices: I64, part: U8, n_parts: int) -> tuple[U8, I64]:
    """Like `take_slices`, but order the output stably by `part`, which is below `n_parts` (at most 256)."""
    return take_slices(heap, offsets, indices[np.argsort(part, kind="stable")])


def _slots_of(hashes: U64, size: int) -> I64:
    slots: I64 = ((hashes >> np.uint64(32)) * np.uint64(size) >> np.uint64(32)).astype(np.int64)
    return slots


@kernel
def find_codes(
    table: U32,
    bits: int,
    heap: U8,
    offsets: NDArray[Any],
    hashes: U64,
    needles: U8,
    starts: I64,
    lengths: I64,
) -> I64:
    """Look strings up in a dictionary's hash table; return their codes, or -1 for absent ones.

    `table` has fewer than 2**32 slots, at least one of them free, and `bits` is at most 32. `heap` and
    `offsets` hold the dictionary's strings. `hashes`, `starts` and `lengths` describe the strings to find in
    the heap `needles`.
    """
    found = np.full(len(hashes), -1, np.int64)
    size, shift, code_bits = len(table), np.uint64(bits), np.uint64((1 << bits) - 1)
    tags = (hashes & _LOWER) >> shift
    active = np.arange(len(hashes))
    slots = _slots_of(hashes, size)
    while len(active):
        words = table[slots].astype(np.uint64)
        used = words > 0
        active, words, slots = active[used], words[used], slots[used]
        tagged = ((words >> shift) == tags[active]).nonzero()[0]
        if len(tagged):
            subset, at = active[tagged], (words[tagged] & code_bits).astype(np.int64) - 1
            same = equal_slices(needles, starts[subset], lengths[subset], heap, *slices_of(offsets, at))
            found[subset[same]] = at[same]
            keep = np.ones(len(active), np.bool_)
            keep[tagged[same]] = False
            active, slots = active[keep], slots[keep]
        slots += 1
        slots[slots == size] = 0
    return found


@kernel
def insert_codes(table: U32, bits: int, hashes: U64, first: int) -> None:
    """Insert consecutive new codes, starting at `first`, into a table that has room for them."""
    size, shift = len(table), np.uint64(bits)
    words = ((hashes & _LOWER) >> shift << shift) + np.arange(
        first + 1, first + 1 + len(hashes), dtype=np.uint64
    )
    pending, slots = words.astype(np.uint32), _slots_of(hashes, size)
    while len(pending):
        free = table[slots] == 0
        table[slots[free]] = pending[free]
        # Of the codes that collided in a free slot, one won; the others probe on.
        lost = table[slots] != pending
        pending, slots = pending[lost], slots[lost] + 1
        slots[slots == size] = 0


@kernel
def intern_slices(
    table: U32,
    bits: int,
    heap: U8,
    offsets: NDArray[Any],
    hashes: U64,
    needles: U8,
    starts: I64,
    lengths: I64,
    first: int,
    capacity: int,
) -> tuple[I32, int, int]:
    """Like `find_codes`, but append absent strings to the dictionary, which has `first` strings so far.

    `heap` and `offsets` need capacity for all needles, and `HEAP_PADDING` more bytes that may be overwritten.
    The kernel stops when it would add more than `capacity` strings.

    Return the codes, the new number of strings, and the number of needles processed. The codes of unprocessed
    needles are arbitrary.
    """
    codes = find_codes(table, bits, heap, offsets, hashes, needles, starts, lengths)
    missing = (codes < 0).nonzero()[0]
    done = len(hashes)
    if len(missing) == 0:
        return codes.astype(np.int32), first, done
    first_seen = missing[first_equal(needles, starts[missing], lengths[missing], hashes[missing])]
    new = missing[first_seen == missing]
    codes[missing] = first + np.searchsorted(new, first_seen)
    if len(new) > capacity:
        done, new = int(new[capacity]), new[:capacity]
    insert_codes(table, bits, hashes[new], first)
    n_strings, begin = first + len(new), end_of(offsets, first)
    heap[begin : begin + int(lengths[new].sum())] = gather_slices(needles, starts[new], lengths[new])
    write_offsets(offsets, first, begin, lengths[new])
    return codes.astype(np.int32), n_strings, done


def first_equal(heap: U8, starts: I64, lengths: I64, hashes: U64) -> I64:
    """Return for each slice the index of the first equal slice, given their `hashes`."""
    _, firsts, inverse = np.unique(hashes, return_index=True, return_inverse=True)
    first_seen = firsts[inverse]
    same = equal_slices(heap, starts[first_seen], lengths[first_seen], heap, starts, lengths)
    known: dict[bytes, int] = {}
    for index in (~same).nonzero()[0].tolist():  # Hash collisions.
        data = heap[int(starts[index]) : int(starts[index] + lengths[index])].tobytes()
        first_seen[index] = known.setdefault(data, index)
    return first_seen


@kernel
def compact_codes(codes: I32, n_strings: int) -> I64:
    """Renumber `codes` in place, in order and without gaps; return the old codes in use, ascending."""
    seen = np.zeros(n_strings, np.bool_)
    seen[codes] = True
    used = seen.nonzero()[0]
    if len(used) < n_strings:
        index = np.empty(n_strings, np.int32)
        index[used] = np.arange(len(used), dtype=np.int32)
        codes[:] = index[codes]
    return used


def sort_slices(heap: U8, starts: I64, lengths: I64) -> I64:
    """Return the permutation that sorts distinct slices bytewise."""
    words = load_prefixes(heap, starts, lengths)
    order = np.argsort(words)
    # Break ties by the next word, for as long as a tied slice has more bytes.
    ordered = words[order]
    begins = np.append(True, ordered[1:] != ordered[:-1]) if len(order) else np.zeros(0, np.bool_)
    positions, runs = _tied(begins, np.arange(len(order)), np.ones(len(order), np.bool_))
    done = 8
    while len(positions):
        members = order[positions]
        if len(positions) <= 8 * _FEW:
            sizes = lengths[members]
            subset = zip(starts[members].tolist(), sizes.tolist(), strict=True)
            tails = [heap[start + done : start + size].tobytes() for start, size in subset]
            few = sorted(range(len(members)), key=lambda i: (runs[i], tails[i], sizes[i]))
            order[positions] = members[few]
            break
        rest = lengths[members] - done
        words = load_prefixes(heap, starts[members] + done, rest)
        inner = np.lexsort((rest, words, runs))
        order[positions] = members[inner]
        words, runs, rest = words[inner], runs[inner], rest[inner]
        begins = np.append(True, (words[1:] != words[:-1]) | (runs[1:] != runs[:-1]))
        positions, runs = _tied(begins, positions, rest > 8)
        done += 8
    return order.astype(np.int64, copy=False)


def _tied(begins: Mask, positions: I64, longer: Mask) -> tuple[I64, I64]:
    """Return the positions and run numbers of the runs of ties in which some slice has more bytes."""
    if len(begins) == 0:
        return positions, positions
    run = np.cumsum(begins) - 1
    several = np.bincount(run) > 1
    undecided = np.bincount(run, longer) > 0
    keep = (several & undecided)[run].nonzero()[0]
    return positions[keep], run[keep]
