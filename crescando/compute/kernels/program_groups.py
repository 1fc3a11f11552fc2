"""The steps (`program_steps`) of the kernel of `programs` that number groups, find them, and total them.

Groups are numbered in order of appearance. Their map has an int32 for each slot: a group's number plus one,
or 0. The keys address it directly while the *box* around all keys is small for the number of rows, and it is
a hash table with linear probing otherwise. In this module, `keys` has one row for each key column.

Invariant: `_prepare_map` decides exactly as the compiled version does. Enlarging the region of the map
discards its contents, so whichever version continues the scan must rebuild it.
"""

from functools import partial
from math import inf, prod

import numpy as np

from crescando.compute.kernels import program_format as ops
from crescando.compute.kernels.base import I32, I64, kernel
from crescando.compute.kernels.program_columns import view
from crescando.compute.kernels.program_format import ADDRESS, EXTENT, GROUPS, MAP, USED, WORK
from crescando.compute.kernels.program_steps import Frame, Instruction, Step, home_slots, mask_of

_MIXER = -0x61C8_8646_80B5_83EB

_MAP_SIZE_MAX, _SLOTS_PER_ROW, _BOXED_KEY_MAX = 1 << 25, 16, 1 << 61

_BITMAP_WORDS_MIN, _BITMAP_WORDS_MAX, _BITMAP_WORDS_PER_ROW = 1 << 11, 1 << 23, 8

_FIRST_LIMB, _LAST_LIMB = ops.FLOAT_LIMBS[0], ops.FLOAT_LIMBS[-3]

_HASH_WORK, _SORT_WORK = 40, 100
"""The work of hashing and of sorting one row."""


def _groups(frame: Frame) -> I64:
    n_groups, width = frame.words[ops.N_GROUPS], frame.words[ops.GROUP_WORDS]
    return view(frame.region(GROUPS)[ADDRESS], n_groups * width).reshape(n_groups, width)


def _map(frame: Frame) -> I32:
    """Return the slots of the map, and one more that stands for all keys outside the box."""
    return view(frame.region(MAP)[ADDRESS], frame.words[ops.MAP_SIZE] + 1, np.int32)


def _bounds(frame: Frame) -> I64:
    """Return a row of `KEY_WORDS` for each key."""
    words = frame.words[ops.KEYS :][: ops.KEY_WORDS * frame.words[ops.N_KEYS]]
    return np.asarray(words).reshape(-1, ops.KEY_WORDS)


def _key_rows(frame: Frame, inputs: tuple[I64, ...]) -> I64:
    return np.array(inputs, np.int64).reshape(len(inputs), frame.words[ops.N_ROWS])


def _first_occurrences(keys: I64) -> I64:
    """Return the first position of each distinct combination of keys, in ascending order."""
    if keys.shape[1] <= 1:
        return np.arange(keys.shape[1])
    order = np.lexsort(keys)
    ordered = keys[:, order]
    firsts: I64 = np.sort(order[np.append(True, (ordered[:, 1:] != ordered[:, :-1]).any(axis=0))])
    return firsts


def _slots(frame: Frame, keys: I64) -> I64:
    """Return the slot of the map at which the search for each combination of keys begins."""
    slots, size = np.zeros(keys.shape[1], np.int64), frame.words[ops.MAP_SIZE]
    if frame.words[ops.IS_HASHED]:
        for column in keys:
            slots = (slots ^ slots >> 32 & 0xFFFF_FFFF ^ column) * _MIXER
        return home_slots(slots, size)
    is_inside = np.ones(len(slots), np.bool_)
    for column, bounds in zip(keys, _bounds(frame).tolist(), strict=True):
        digits = column - bounds[ops.BOX_LOW]
        is_inside &= digits.view(np.uint64) < bounds[ops.BOX_SIZE]
        slots = slots * bounds[ops.BOX_SIZE] + digits
    return np.where(is_inside, slots, size)


def _look_up(frame: Frame, keys: I64) -> I64:
    """Return the group of each combination of keys, or -1."""
    entries, slots = _map(frame), _slots(frame, keys)
    found = entries[slots].astype(np.int64) - 1
    if frame.words[ops.IS_HASHED]:
        stored, rows = _groups(frame).T[: len(keys)], np.flatnonzero(found >= 0)
        while len(rows):
            rows = rows[(stored[:, found[rows]] != keys[:, rows]).any(axis=0)]
            slots[rows] = slots[rows] + 1 & frame.words[ops.MAP_SIZE] - 1
            found[rows] = entries[slots[rows]] - 1
            rows = rows[found[rows] >= 0]
    return found


def _enter(frame: Frame, first: int) -> None:
    """Enter the groups from a number on into the map."""
    entries, keys = _map(frame), _groups(frame)[first:].T[: frame.words[ops.N_KEYS]]
    slots, numbers = _slots(frame, keys), np.arange(first, frame.words[ops.N_GROUPS]) + 1
    while len(slots):
        # One of the groups that compete for a free slot gets it, and the others try the next.
        is_free = entries[slots] == 0
        entries[slots[is_free]] = numbers[is_free]
        is_left = entries[slots] != numbers
        slots, numbers = slots[is_left] + 1 & frame.words[ops.MAP_SIZE] - 1, numbers[is_left]


def _rebuild_map(frame: Frame, size: int, box: list[tuple[int, int]] | None) -> bool:
    """Enter all groups into a new map, which is hashed unless `box` has each key's first value and size."""
    if not frame.has_room(MAP, size // 2 + 1):
        return False
    frame.words[ops.MAP_SIZE], frame.words[ops.IS_HASHED] = size, box is None
    if box:
        _bounds(frame)[:, [ops.BOX_LOW, ops.BOX_SIZE]] = box
    _map(frame)[:] = 0
    _enter(frame, 0)
    frame.words[WORK] += size + _HASH_WORK * frame.words[ops.N_GROUPS]
    return True


def _wanted_box(bounds: list[list[int]], *, has_box: bool) -> list[tuple[int, int]] | None:
    """Return the first value and the size of each key in a box around all keys, or None if it is too wide."""
    box = []
    for key in bounds:
        low, high = key[ops.LEAST_KEY], key[ops.GREATEST_KEY]
        if low < -_BOXED_KEY_MAX or high > _BOXED_KEY_MAX or high - low > _MAP_SIZE_MAX:
            return None
        if has_box:
            # Doubling on the side that was exceeded bounds the work for ascending keys.
            span, old_low = high - low + 1, key[ops.BOX_LOW]
            old_high = old_low + key[ops.BOX_SIZE] - 1
            low = low - span if low < old_low else old_low
            high = high + span if high > old_high else old_high
        box.append((low, high - low + 1))
    return box


def _prepare_map(frame: Frame, n_rows: int) -> bool:
    """Make the map ready for some rows, whose keys have been noted; return False if it needs more room."""
    words, bounds = frame.words, _bounds(frame).tolist()
    is_hashed, n_groups_max = words[ops.IS_HASHED], words[ops.N_GROUPS] + n_rows
    has_box = words[ops.MAP_SIZE] > 0 and not is_hashed
    box = _wanted_box(bounds, has_box=has_box)
    if has_box and box == [(key[ops.BOX_LOW], key[ops.BOX_SIZE]) for key in bounds]:
        return True
    size = inf if box is None else prod([each for _, each in box])
    allowed = frame.slots[ops.MAP_SIZE_SLOT] + _SLOTS_PER_ROW * (words[ops.N_NUMBERED] + n_rows)
    if size * (4 if is_hashed else 1) <= min(allowed, _MAP_SIZE_MAX):
        return _rebuild_map(frame, int(size), box)
    if is_hashed and 2 * n_groups_max <= words[ops.MAP_SIZE]:
        return True
    return _rebuild_map(frame, max(64, 1 << (3 * n_groups_max - 1).bit_length()), None)


def _add_groups(frame: Frame, keys: I64) -> None:
    words, first = frame.words, frame.words[ops.N_GROUPS]
    words[ops.N_GROUPS] += keys.shape[1]
    frame.region(GROUPS)[USED] = words[ops.N_GROUPS] * words[ops.GROUP_WORDS]
    added = _groups(frame)[first:]
    added[:] = view(words[ops.INITIAL_GROUP], words[ops.GROUP_WORDS])
    added[:, : len(keys)] = keys.T
    _enter(frame, first)


def _number(frame: Frame, _: Instruction, *inputs: I64) -> I64 | None:
    words, keys, bounds = frame.words, _key_rows(frame, inputs), _bounds(frame)
    n_rows, least, greatest = words[ops.N_ROWS], keys.min(axis=1), keys.max(axis=1)
    if is_uniform := np.array_equal(least, greatest):
        keys = keys[:, :1]
    if words[ops.N_GROUPS]:
        least = np.minimum(least, bounds[:, ops.LEAST_KEY])
        greatest = np.maximum(greatest, bounds[:, ops.GREATEST_KEY])
    bounds[:, ops.LEAST_KEY], bounds[:, ops.GREATEST_KEY] = least, greatest
    if not _prepare_map(frame, keys.shape[1]):
        return None
    numbers = _look_up(frame, keys)
    words[WORK] += (_HASH_WORK if words[ops.IS_HASHED] else 4) * keys.size
    if len(missing := np.flatnonzero(numbers < 0)):
        new = keys[:, missing[_first_occurrences(keys[:, missing])]]
        words[WORK] += _SORT_WORK * len(missing)
        if not frame.has_room(GROUPS, (words[ops.N_GROUPS] + new.shape[1]) * words[ops.GROUP_WORDS]):
            return None
        _add_groups(frame, new)
        numbers[missing] = _look_up(frame, keys[:, missing])
    np.add.at(_groups(frame)[:, len(keys)], numbers, n_rows if is_uniform else 1)
    words[ops.IS_UNIFORM] = is_uniform
    words[ops.N_NUMBERED] += n_rows
    return np.broadcast_to(numbers, n_rows)


def _find(frame: Frame, code: Instruction, *inputs: I64) -> I64:
    owner, keys = Frame(frame.slots[code.x]), _key_rows(frame, inputs)
    if not owner.words[ops.N_GROUPS]:
        return np.full(keys.shape[1], -1, np.int64)
    frame.words[WORK] += (_HASH_WORK if owner.words[ops.IS_HASHED] else 4) * keys.size
    return _look_up(owner, keys)


def _merge(function: np.ufunc, frame: Frame, code: Instruction, groups: I64, values: I64) -> None:
    if frame.words[ops.IS_UNIFORM]:
        groups, values = groups[:1], function.reduce(values, keepdims=True)
    function.at(_groups(frame)[:, code.x], groups, values)


def _add_floats(frame: Frame, code: Instruction, groups: I64, bits: I64) -> None:
    is_nonzero = bits << 1 != 0
    groups, bits = groups[is_nonzero], bits[is_nonzero]
    positions, signs = (bits >> 52 & 0x7FF) + 52, bits >> 63 | 1
    limbs, shifts = positions >> 5, positions & 31
    if ((limbs < _FIRST_LIMB) | (limbs > _LAST_LIMB)).any():
        frame.words[ops.STATUS] = ops.SUSPENDED
        return
    mantissas = bits & (1 << 52) - 1 | 1 << 52
    low = (mantissas & 0xFFFF_FFFF) << shifts
    high = (mantissas >> 32 << shifts) + (low >> 32)
    firsts = groups * frame.words[ops.GROUP_WORDS] + code.x + limbs - _FIRST_LIMB
    for offset, digits in enumerate((low & 0xFFFF_FFFF, high & 0xFFFF_FFFF, high >> 32)):
        np.add.at(frame.contents(GROUPS), firsts + offset, signs * digits)
    frame.words[WORK] += 40 * len(bits)


def _set_bits(bitmaps: I64, n_words: int, groups: I64, values: I64) -> None:
    words, bits = groups * n_words + (values >> 6), 1 << (values & 63)
    is_new = bitmaps[words] & bits == 0  # This test is much faster than the update.
    np.bitwise_or.at(bitmaps, words[is_new], bits[is_new])


def _list(frame: Frame, code: Instruction, groups: I64, values: I64, mask: I64 | None = None) -> None:
    """Execute `LIST`. The first groups have bitmaps, once there are enough rows to justify them."""
    listed, bitmap = frame.region(code.x), frame.region(code.x + 1)
    n_words, n_groups = frame.slots[code.y] + 63 >> 6, frame.words[ops.N_GROUPS]
    wanted = (n_groups + n_groups // 2) * n_words
    allowed = min(_BITMAP_WORDS_MIN + _BITMAP_WORDS_PER_ROW * frame.words[ops.N_NUMBERED], _BITMAP_WORDS_MAX)
    if n_words and bitmap[EXTENT] < n_groups and wanted <= allowed:
        if not frame.has_room(code.x + 1, wanted):
            return
        frame.extend(code.x + 1, wanted - bitmap[USED])[:] = 0
        _set_bits(frame.contents(code.x + 1), n_words, *frame.contents(code.x).reshape(-1, 2).T)
        bitmap[EXTENT], listed[USED] = wanted // n_words, 0
    if mask is not None:
        groups, values = groups[mask != 0], values[mask != 0]
    has_bitmap = groups < bitmap[EXTENT]
    pairs = np.stack((groups[~has_bitmap], values[~has_bitmap]), axis=1).reshape(-1)
    if frame.has_room(code.x, listed[USED] + len(pairs)):
        frame.extend(code.x, len(pairs))[:] = pairs
        _set_bits(frame.contents(code.x + 1), n_words, groups[has_bitmap], values[has_bitmap])
        frame.words[WORK] += 20 * len(groups)


def _best(frame: Frame, code: Instruction, keys: I64, groups: I64 | None = None) -> I64 | None:
    """Execute `BEST`. It leaves the heaps that it changes in descending order, which is a heap order."""
    count = frame.slots[code.x]
    if not 0 < count <= ops.HEAP_ROWS_MAX:
        return np.full(len(keys), -1 if count else 0, np.int64)
    n_words = count if groups is None else count * frame.words[ops.N_GROUPS]
    if not frame.has_room(ops.HEAP, n_words):
        return None
    frame.extend(ops.HEAP, n_words - frame.region(ops.HEAP)[USED])[:] = np.iinfo(np.int64).max
    heaps = frame.contents(ops.HEAP).reshape(-1, count)
    groups = np.zeros(len(keys), np.int64) if groups is None else groups
    is_better = keys < heaps[groups, 0]
    changed = np.unique(groups[is_better])
    owners = np.concatenate((np.repeat(changed, count), groups[is_better]))
    candidates = np.concatenate((heaps[changed].reshape(-1), keys[is_better]))
    order = np.lexsort((candidates, owners))
    firsts = owners[order].searchsorted(changed)
    heaps[changed] = candidates[order[firsts[:, None] + np.arange(count)[::-1]]]
    frame.words[WORK] += _SORT_WORK * len(order)
    if code.y:
        frame.tests[-1, code.y] = heaps[0, 0] if code.y == ops.HIGH else ~heaps[0, 0]
    return mask_of(keys <= heaps[groups, 0])


GROUP_STEPS: dict[int, Step] = {
    ops.FIND: _find,
    ops.NUMBER: _number,
    ops.ADD: partial(_merge, np.add),
    ops.LEAST: partial(_merge, np.minimum),
    ops.ADD_FLOAT: _add_floats,
    ops.LIST: _list,
    ops.BEST: _best,
}


@kernel
def count_distinct(at: int, region: int) -> I64:
    """Return the number of distinct values that `LIST` has received for each group of a frame."""
    frame = Frame(at)
    n_groups, pairs = frame.words[ops.N_GROUPS], frame.contents(region).reshape(-1, 2).T
    counts = np.bincount(pairs[0, _first_occurrences(pairs)], minlength=n_groups)
    if extent := frame.region(region + 1)[EXTENT]:
        bitmaps = frame.contents(region + 1).reshape(extent, -1)[:n_groups]
        counts[: len(bitmaps)] += np.bitwise_count(bitmaps.view(np.uint64)).sum(axis=1, dtype=np.int64)
    return counts


@kernel
def distribute(rows: I64, width: int, cursors: I64, into: I64) -> None:
    """Copy each row, without its first word, to the position that the cursor of that word has reached."""
    matrix = rows.reshape(-1, width)
    order, counts = np.argsort(matrix[:, 0], kind="stable"), np.bincount(matrix[:, 0], minlength=len(cursors))
    positions = np.arange(len(matrix)) + (cursors - (counts.cumsum() - counts)).repeat(counts)
    into.reshape(-1, width - 1)[positions] = matrix[order, 1:]
    cursors += counts
