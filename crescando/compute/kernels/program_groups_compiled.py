"""The parts of the kernel of `programs` that number groups, find them, and update their totals.

Groups are numbered in order of appearance. Their map is addressed by the keys while the *box* around all keys
is small for the number of rows, and is a hash table otherwise. A program thus needs no bounds on its keys.
"""

from typing import Any

import numpy as np
from numba import types

from crescando.compute.kernels import program_format as ops
from crescando.compute.kernels.addresses import add, address_of, count_bits, multiply, shift_right, subtract
from crescando.compute.kernels.base import I64
from crescando.compute.kernels.jit import compiled, inlined
from crescando.compute.kernels.program_format import ADDRESS, EXTENT, GROUPS, MAP, USED
from crescando.compute.kernels.program_loops import (
    INT,
    are_within,
    clamped,
    contents,
    extremes,
    fill,
    halves,
    has_room,
    input_of,
    is_up_to,
    region_of,
    register,
    scale_and_add,
    shift,
    words,
)
from crescando.compute.kernels.register_loops import prefetch_address

_MIXER = -0x61C8_8646_80B5_83EB

_CACHED_BYTES = 1 << 18
"""Larger groups are prefetched."""

_MAP_SIZE_MAX, _SLOTS_PER_ROW = 1 << 25, 16

_BITMAP_WORDS_MIN, _BITMAP_WORDS_MAX, _BITMAP_WORDS_PER_ROW = 1 << 11, 1 << 23, 8

_FIRST_LIMB, _LAST_LIMB = ops.FLOAT_LIMBS[0], ops.FLOAT_LIMBS[-3]


@inlined
def _key_of(at: Any, number: Any) -> Any:
    return words(at + 8 * (ops.KEYS + ops.KEY_WORDS * number))


@inlined
def _mixed(hashed: Any, key: Any) -> Any:
    return multiply(hashed ^ shift_right(hashed, 32) ^ key, _MIXER)


@compiled(types.boolean(INT, INT, INT))
def _rebuild_map(at: int, size: int, is_hashed: int) -> bool:
    """Enter all groups into a new map. Without hashing, the scratch words have its box."""
    frame = words(at)
    if not has_room(at, MAP, size // 2 + 1):
        return False
    entries, groups, box = (
        halves(region_of(at, MAP)[ADDRESS]),
        contents(at, GROUPS),
        words(frame[ops.SCRATCH]),
    )
    n_keys, width = frame[ops.N_KEYS], frame[ops.GROUP_WORDS]
    for i in range(size + 1):  # The last entry stands for all keys outside the box.
        entries[i] = 0
    for group in range(frame[ops.N_GROUPS]):
        slot = 0
        for k in range(n_keys):
            key = groups[group * width + k]
            slot = _mixed(slot, key) if is_hashed else slot * box[2 * k + 1] + key - box[2 * k]
        if is_hashed:
            slot = shift_right(slot, 64 - count_bits(size - 1))
            while entries[slot]:
                slot = slot + 1 & size - 1
        entries[slot] = group + 1
    for k in range(0 if is_hashed else n_keys):
        _key_of(at, k)[ops.BOX_LOW], _key_of(at, k)[ops.BOX_SIZE] = box[2 * k], box[2 * k + 1]
    frame[ops.MAP_SIZE], frame[ops.IS_HASHED] = size, is_hashed
    frame[ops.WORK] += size // 4 + 4 * frame[ops.N_GROUPS]
    return True


@compiled(types.boolean(INT, INT))
def _prepare_map(at: int, n: int) -> bool:
    """Make the map ready for `n` rows, whose keys have been noted; return False if it needs more room."""
    frame = words(at)
    box, n_keys = words(frame[ops.SCRATCH]), frame[ops.N_KEYS]
    has_box = frame[ops.MAP_SIZE] and not frame[ops.IS_HASHED]
    size, fits = 1.0, True
    for k in range(n_keys):
        key = _key_of(at, k)
        low, high = key[ops.LEAST_KEY], key[ops.GREATEST_KEY]
        if low < -(1 << 61) or high > 1 << 61 or high - low > _MAP_SIZE_MAX:
            size, fits = np.inf, False
            break
        if has_box:
            # Doubling on the side that was exceeded bounds the work for ascending keys.
            span, old_low, old_high = (
                high - low + 1,
                key[ops.BOX_LOW],
                key[ops.BOX_LOW] + key[ops.BOX_SIZE] - 1,
            )
            fits = fits and old_low <= low and high <= old_high
            low = low - span if low < old_low else old_low
            high = high + span if high > old_high else old_high
        box[2 * k], box[2 * k + 1] = low, high - low + 1
        size *= high - low + 1
    if has_box and fits:
        return True
    allowed = words(frame[ops.ARGUMENTS])[ops.MAP_SIZE_SLOT] + _SLOTS_PER_ROW * (frame[ops.N_NUMBERED] + n)
    if size * (4 if frame[ops.IS_HASHED] else 1) <= min(allowed, _MAP_SIZE_MAX):
        return _rebuild_map(at, np.int64(size), 0)  # type: ignore[no-any-return]
    if frame[ops.IS_HASHED] and 2 * (frame[ops.N_GROUPS] + n) <= frame[ops.MAP_SIZE]:
        return True
    n_slots = 64
    while n_slots < 3 * (frame[ops.N_GROUPS] + n):
        n_slots *= 2
    return _rebuild_map(at, n_slots, 1)  # type: ignore[no-any-return]


@inlined
def _new_group(at: Any, code: Any, row: Any) -> Any:
    frame = words(at)
    number, width, initial = frame[ops.N_GROUPS], frame[ops.GROUP_WORDS], words(frame[ops.INITIAL_GROUP])
    group = words(region_of(at, GROUPS)[ADDRESS] + 8 * number * width)
    for word in range(width):
        group[word] = initial[word]
    for k in range(frame[ops.N_KEYS]):
        group[k] = words(input_of(frame, code, k))[row]
    frame[ops.N_GROUPS] = number + 1
    return number


@inlined
def _hash_keys(frame: Any, code: Any, n: Any, into: Any, owner: Any) -> None:
    """Compute the slot of each row in the hash table of the frame at `owner`, and begin to load it."""
    out, entries = words(into), region_of(owner, MAP)[ADDRESS]
    fill(into, n, 0, 0, 0, 0, 0, 0)
    for k in range(words(owner)[ops.N_KEYS]):
        keys = words(input_of(frame, code, k))
        for i in range(n):
            out[i] = _mixed(out[i], keys[i])
    n_spare_bits = 64 - count_bits(words(owner)[ops.MAP_SIZE] - 1)
    for i in range(n):
        out[i] = shift_right(out[i], n_spare_bits)
        prefetch_address(entries + 4 * out[i])
    groups, step = region_of(owner, GROUPS)[ADDRESS], 8 * words(owner)[ops.GROUP_WORDS]
    for i in range(n if step * words(owner)[ops.N_GROUPS] > _CACHED_BYTES else 0):
        prefetch_address(groups + step * (halves(entries)[out[i]] - 1))


@inlined
def _table_of(owner: Any, frame: Any, code: Any) -> Any:
    """Return what `_probe` needs. The scratch words receive the addresses of the keys."""
    theirs = words(owner)
    for k in range(theirs[ops.N_KEYS]):
        words(frame[ops.SCRATCH])[k] = input_of(frame, code, k)
    entries, groups = region_of(owner, MAP)[ADDRESS], region_of(owner, GROUPS)[ADDRESS]
    sizes = theirs[ops.MAP_SIZE] - 1, theirs[ops.GROUP_WORDS], theirs[ops.N_KEYS]
    return entries, groups, words(frame[ops.SCRATCH])[0], frame[ops.SCRATCH], sizes


@inlined
def _probe(table: Any, row: Any, slot: Any) -> Any:
    """Return the slot that has a row's keys, or else the first free one."""
    entries, groups, first_keys, inputs, (last_slot, width, n_keys) = table
    while halves(entries)[slot]:
        group = words(groups + 8 * (halves(entries)[slot] - 1) * width)
        difference = group[0] ^ words(first_keys)[row] if n_keys else 0
        k = 1
        while k < n_keys and not difference:
            difference = group[k] ^ words(words(inputs)[k])[row]
            k += 1
        if not difference:
            break
        slot = slot + 1 & last_slot
    return slot


@compiled(types.void(INT, INT, INT))
def number(at: int, instruction: int, n: int) -> None:
    """Execute `NUMBER`."""
    frame, code = words(at), words(instruction)
    n_keys, width, into = frame[ops.N_KEYS], frame[ops.GROUP_WORDS], register(frame, code[ops.TARGET])
    out, is_uniform = words(into), True
    for k in range(n_keys):
        key, keys = _key_of(at, k), input_of(frame, code, k)
        is_uniform = is_uniform and are_within(keys, n, words(keys)[0], 0)
        least, greatest = key[ops.LEAST_KEY], key[ops.GREATEST_KEY]
        if not frame[ops.N_GROUPS]:
            key[ops.LEAST_KEY], key[ops.GREATEST_KEY] = extremes(keys, n)
        elif not are_within(keys, n, least, subtract(greatest, least)):
            low, high = extremes(keys, n)
            key[ops.LEAST_KEY], key[ops.GREATEST_KEY] = min(low, least), max(high, greatest)
    n_distinct = 1 if is_uniform else n
    if not _prepare_map(at, n_distinct):
        return
    n_groups_max = frame[ops.N_GROUPS] + n_distinct
    if not frame[ops.IS_HASHED]:
        n_groups_max = min(n_groups_max, frame[ops.MAP_SIZE])
    if not has_room(at, GROUPS, n_groups_max * width):
        return
    entries, counts = halves(region_of(at, MAP)[ADDRESS]), words(region_of(at, GROUPS)[ADDRESS] + 8 * n_keys)
    if frame[ops.IS_HASHED]:
        _hash_keys(frame, code, n_distinct, into, at)
        table = _table_of(at, frame, code)
        for i in range(n_distinct):
            slot = _probe(table, i, out[i])
            if not entries[slot]:
                entries[slot] = _new_group(at, code, i) + 1
            out[i] = entries[slot] - 1
            counts[out[i] * width] += 1
        frame[ops.WORK] += 8 * n_distinct
    else:
        out[0] = 0
        for k in range(n_keys):
            keys, key = input_of(frame, code, k), _key_of(at, k)
            if k:
                scale_and_add(into, n_distinct, into, keys, 0, key[ops.BOX_SIZE], 0, -key[ops.BOX_LOW])
            else:
                shift(into, n_distinct, keys, 0, 0, 0, 0, -key[ops.BOX_LOW])
        for i in range(n_distinct):
            group = np.int64(entries[out[i]]) - 1
            if group < 0:
                group = _new_group(at, code, i)
                entries[out[i]] = group + 1
            out[i] = group
            counts[group * width] += 1
    if is_uniform:
        counts[out[0] * width] += n - 1
        fill(into, n, 0, 0, 0, 0, 0, out[0])
    frame[ops.IS_UNIFORM] = is_uniform
    frame[ops.N_NUMBERED] += n
    region_of(at, GROUPS)[USED] = frame[ops.N_GROUPS] * width


@compiled(types.void(INT, INT, INT))
def find(at: int, instruction: int, n: int) -> None:
    """Execute `FIND`."""
    frame, code = words(at), words(instruction)
    owner, into = words(frame[ops.ARGUMENTS])[code[ops.X]], register(frame, code[ops.TARGET])
    theirs, out, entries = words(owner), words(into), halves(region_of(owner, MAP)[ADDRESS])
    size = theirs[ops.MAP_SIZE]
    if not (theirs[ops.N_GROUPS] and theirs[ops.N_KEYS]):
        fill(into, n, 0, 0, 0, 0, 0, theirs[ops.N_GROUPS] - 1)
    elif theirs[ops.IS_HASHED]:
        _hash_keys(frame, code, n, into, owner)
        table = _table_of(owner, frame, code)
        for i in range(n):
            out[i] = entries[_probe(table, i, out[i])] - 1
        frame[ops.WORK] += 8 * n
    elif theirs[ops.N_KEYS] == 1:
        keys, low = words(input_of(frame, code, 0)), _key_of(owner, 0)[ops.BOX_LOW]
        for i in range(n):
            out[i] = entries[clamped(subtract(keys[i], low), size)] - 1
    else:
        fill(into, n, 0, 0, 0, 0, 0, 0)
        for k in range(theirs[ops.N_KEYS]):
            keys, key = words(input_of(frame, code, k)), _key_of(owner, k)
            for i in range(n):
                digit = subtract(keys[i], key[ops.BOX_LOW])
                is_inside = out[i] >= 0 and is_up_to(digit, key[ops.BOX_SIZE] - 1)
                out[i] = out[i] * key[ops.BOX_SIZE] + digit if is_inside else -1
        for i in range(n):
            out[i] = entries[clamped(out[i], size)] - 1


@compiled(types.void(INT, INT, INT))
def merge(at: int, instruction: int, n: int) -> None:
    """Execute `ADD` or `LEAST`."""
    frame, code = words(at), words(instruction)
    groups, values = words(input_of(frame, code, 0)), words(input_of(frame, code, 1))
    totals, width = words(region_of(at, GROUPS)[ADDRESS] + 8 * code[ops.X]), frame[ops.GROUP_WORDS]
    if frame[ops.IS_UNIFORM]:
        total = totals[groups[0] * width]
        if code[ops.OPERATION] == ops.ADD:
            for i in range(n):
                total = add(total, values[i])
        else:
            for i in range(n):
                total = min(total, values[i])
        totals[groups[0] * width] = total
    elif code[ops.OPERATION] == ops.ADD:
        for i in range(n):
            totals[groups[i] * width] = add(totals[groups[i] * width], values[i])
    else:
        for i in range(n):
            totals[groups[i] * width] = min(totals[groups[i] * width], values[i])


@compiled(types.void(INT, INT, INT))
def add_floats(at: int, instruction: int, n: int) -> None:
    """Execute `ADD_FLOAT`. A suspended scan is not resumed, so it may have added some rows."""
    frame, code = words(at), words(instruction)
    groups, values = words(input_of(frame, code, 0)), words(input_of(frame, code, 1))
    totals, width = words(region_of(at, GROUPS)[ADDRESS] + 8 * code[ops.X]), frame[ops.GROUP_WORDS]
    for i in range(n):
        word = values[i]
        if word << 1 == 0:
            continue
        position, sign = (word >> 52 & 0x7FF) + 52, word >> 63 | 1
        if not _FIRST_LIMB <= position >> 5 <= _LAST_LIMB:
            frame[ops.STATUS] = ops.SUSPENDED
            return
        mantissa = word & (1 << 52) - 1 | 1 << 52
        low = (mantissa & 0xFFFF_FFFF) << (position & 31)
        high = (mantissa >> 32 << (position & 31)) + (low >> 32)
        first = groups[i] * width + (position >> 5) - _FIRST_LIMB
        totals[first] += sign * (low & 0xFFFF_FFFF)
        totals[first + 1] += sign * (high & 0xFFFF_FFFF)
        totals[first + 2] += sign * (high >> 32)


@compiled(types.void(INT, INT, INT))
def list_values(at: int, instruction: int, n: int) -> None:
    """Execute `LIST`. The first groups have bitmaps, once there are enough rows to justify them."""
    frame, code = words(at), words(instruction)
    listed, bitmap = region_of(at, code[ops.X]), region_of(at, code[ops.X] + 1)
    n_words, n_groups = words(frame[ops.ARGUMENTS])[code[ops.Y]] + 63 >> 6, frame[ops.N_GROUPS]
    wanted = (n_groups + n_groups // 2) * n_words
    allowed = min(_BITMAP_WORDS_MIN + _BITMAP_WORDS_PER_ROW * frame[ops.N_NUMBERED], _BITMAP_WORDS_MAX)
    if n_words and bitmap[EXTENT] < n_groups and wanted <= allowed:
        if not has_room(at, code[ops.X] + 1, wanted):
            return
        bits, pairs = words(bitmap[ADDRESS]), words(listed[ADDRESS])
        for i in range(bitmap[USED], wanted):
            bits[i] = 0
        for i in range(0, listed[USED], 2):
            bits[pairs[i] * n_words + (pairs[i + 1] >> 6)] |= 1 << (pairs[i + 1] & 63)
        bitmap[USED], bitmap[EXTENT], listed[USED] = wanted, wanted // n_words, 0
    extent, used = bitmap[EXTENT], listed[USED]
    if extent < n_groups and not has_room(at, code[ops.X], used + 2 * n):
        return
    groups, values = words(input_of(frame, code, 0)), words(input_of(frame, code, 1))
    has_mask = code[ops.LENGTH] > ops.INPUTS + 2
    mask = words(input_of(frame, code, 2 if has_mask else 0))
    bits, pairs = words(bitmap[ADDRESS]), words(listed[ADDRESS])
    for i in range(n):
        if has_mask and not mask[i]:
            continue
        if groups[i] < extent:
            bits[groups[i] * n_words + (values[i] >> 6)] |= 1 << (values[i] & 63)
        else:
            pairs[used], pairs[used + 1] = groups[i], values[i]
            used += 2
    listed[USED] = used


@compiled(INT[::1](INT, INT))
def count_distinct(at: int, region: int) -> I64:
    """Return the number of distinct values that `LIST` has received for each group."""
    listed, bitmap = region_of(at, region), region_of(at, region + 1)
    counts = np.zeros(words(at)[ops.N_GROUPS], np.int64)
    bits, pairs, n_words = (
        words(bitmap[ADDRESS]),
        words(listed[ADDRESS]),
        bitmap[USED] // max(bitmap[EXTENT], 1),
    )
    for group in range(min(bitmap[EXTENT], len(counts))):
        total = 0
        for i in range(group * n_words, (group + 1) * n_words):
            total += count_bits(bits[i])
        counts[group] = total
    # Sorted by group, the values of each need only a small hash table, which stays in the cache.
    ends = np.zeros(len(counts) + 1, np.int64)
    for i in range(0, listed[USED], 2):
        ends[pairs[i] + 1] += 1
    largest = 0
    for group in range(len(counts)):
        largest = max(largest, ends[group + 1])
        ends[group + 1] += ends[group]
    values = np.empty(listed[USED] // 2, np.int64)
    for i in range(0, listed[USED], 2):
        values[ends[pairs[i]]] = pairs[i + 1]
        ends[pairs[i]] += 1
    table, start = np.empty(4 * largest + 2, np.int32), 0
    for group in range(len(counts)):
        n_bits = 1
        while 1 << n_bits < 2 * (ends[group] - start):
            n_bits += 1
        for slot in range(1 << n_bits):
            table[slot] = 0
        for i in range(start, ends[group]):
            slot = shift_right(multiply(values[i], _MIXER), 64 - n_bits)
            while table[slot] and values[start + table[slot] - 1] != values[i]:
                slot = slot + 1 & (1 << n_bits) - 1
            if not table[slot]:
                table[slot] = i - start + 1
                counts[group] += 1
        start = ends[group]
    return counts


@compiled(types.void(INT[::1], INT, INT[::1], INT[::1]))
def distribute(rows: I64, width: int, cursors: I64, into: I64) -> None:
    """Copy each row, without its first word, to the position that the cursor of that word has reached."""
    source, target = words(address_of(rows)), words(address_of(into))
    for first in range(0, len(rows), width):
        position = cursors[source[first]]
        cursors[source[first]] = position + 1
        for word in range(1, width):
            target[position * (width - 1) + word - 1] = source[first + word]


@compiled(types.void(INT, INT, INT))
def best(at: int, instruction: int, n: int) -> None:
    """Execute `BEST`."""
    frame, code = words(at), words(instruction)
    count, into = words(frame[ops.ARGUMENTS])[code[ops.X]], register(frame, code[ops.TARGET])
    if not 0 < count <= ops.HEAP_ROWS_MAX:
        fill(into, n, 0, 0, 0, 0, 0, -1 if count else 0)
        return
    has_groups = code[ops.LENGTH] > ops.INPUTS + 1
    n_words, step_bytes = count * frame[ops.N_GROUPS] if has_groups else count, 8 * count * has_groups
    if not has_room(at, ops.HEAP, n_words):
        return
    heaps, keys, out = region_of(at, ops.HEAP)[ADDRESS], words(input_of(frame, code, 0)), words(into)
    groups = words(input_of(frame, code, 1 if has_groups else 0))
    for i in range(region_of(at, ops.HEAP)[USED], n_words):
        words(heaps)[i] = (1 << 63) - 1
    region_of(at, ops.HEAP)[USED] = n_words
    for step in range(n):
        row, parent = n - 1 - step if frame[ops.IS_BACKWARD] else step, 0
        key, heap = keys[row], words(heaps + step_bytes * groups[row])
        if key >= heap[0]:
            continue
        while 2 * parent + 1 < count:
            child = 2 * parent + 1
            if child + 1 < count and heap[child + 1] > heap[child]:
                child += 1
            if heap[child] <= key:
                break
            heap[parent], parent = heap[child], child
        heap[parent] = key
    for i in range(n):
        out[i] = -np.int64(keys[i] <= words(heaps + step_bytes * groups[i])[0])
    bound = words(heaps)[0]
    if code[ops.Y]:
        last_test = words(frame[ops.ARGUMENTS] + 8 * (frame[ops.N_ARGUMENTS] - ops.TEST_WORDS))
        last_test[code[ops.Y]] = bound if code[ops.Y] == ops.HIGH else ~bound
