"""The compiled version of `crescando.compute.kernels.programs`; see `program_format`."""

from typing import Any

import numpy as np
from numba import njit, types

from crescando.compute.kernels import program_format as ops
from crescando.compute.kernels.addresses import (
    add,
    address_of,
    copy_bytes,
    count_bits,
    lowest_bit,
    multiply,
    shift_right,
    subtract,
)
from crescando.compute.kernels.base import I64
from crescando.compute.kernels.comparing import NAN_KEY
from crescando.compute.kernels.jit import compiled, inlined
from crescando.compute.kernels.program_columns_compiled import (
    WITH_LOCK,
    first_candidate,
    list_members,
    load,
    load_validity,
    may_match,
    rows_of,
    select,
)
from crescando.compute.kernels.program_format import PC, ROW_BITS, STATUS, WORK, ZONE_ROWS, X, Y, Z
from crescando.compute.kernels.program_groups_compiled import (
    add_floats,
    best,
    find,
    list_values,
    merge,
    number,
)
from crescando.compute.kernels.program_loops import (
    INT,
    are_within,
    both,
    choose,
    clamped,
    contents,
    count_from,
    either,
    fill,
    halves,
    has_room,
    high_product,
    input_of,
    is_up_to,
    list_bits,
    product,
    region_of,
    register,
    scale,
    scale_and_add,
    scale_both,
    shift,
    within,
    within_64,
    words,
)
from crescando.compute.kernels.program_probes_compiled import probe

_STEP_WORK, _MEMBER_STEPS = 256, 6
"""The work of one test of a zone, and the multiple of it for one with members. An instruction counts one unit
per row.
"""

_LISTED_MAX = 8
"""`MEMBER` compares up to this many constants one by one."""


@inlined
def _lookup(frame: Any, code: Any, n: Any, out: Any, indices: Any) -> None:
    address = words(frame[ops.ARGUMENTS])[code[X]]
    last_missing, is_missing = ops.NULL_ENTRY if code[Z] == ops.NOT_NULL_VALUE else ops.UNFILLED, False
    if code[Y] == 4:
        for i in range(n):
            out[i] = halves(address)[indices[i]]
    else:
        for i in range(n):
            out[i] = words(address)[indices[i]]
    for i in range(n):
        is_missing |= is_up_to(out[i], last_missing)
    if is_missing:
        frame[STATUS] = ops.SUSPENDED
    elif code[Z] == ops.VALIDITY:
        for i in range(n):
            out[i] = -np.int64(out[i] != ops.NULL_ENTRY)
    else:
        for i in range(n):
            out[i] -= ops.ENTRY_OFFSET if out[i] > 0 else 0


@inlined
def _member(n: Any, out: Any, values: Any, listed: Any, n_listed: Any) -> None:
    for i in range(n):
        out[i] = 0
    if n_listed <= _LISTED_MAX:
        for k in range(n_listed):
            constant = listed[k]
            for i in range(n):
                out[i] |= -np.int64(values[i] == constant)
        return
    for i in range(n):
        first, size = 0, n_listed
        while size > 1:
            first += size >> 1 if listed[first + (size >> 1)] <= values[i] else 0
            size -= size >> 1
        out[i] = -np.int64(listed[first] == values[i])


@inlined
def _steps(n: Any, out: Any, keys: Any, arguments: Any) -> None:
    values, starts, low, high = words(arguments[0]), words(arguments[1]), arguments[2], arguments[3]
    if not arguments[1]:
        for i in range(n):
            out[i] = values[min(max(keys[i], low), high) - low]
        return
    for i in range(n):
        first, size = 0, high
        while size > 1:
            first += size >> 1 if starts[first + (size >> 1)] <= keys[i] else 0
            size -= size >> 1
        out[i] = values[first + (starts[first] <= keys[i])]


@compiled(types.void(INT, INT, INT))
def _compute(at: int, instruction: int, n: int) -> None:
    """Execute an instruction that has no effect."""
    frame, code = words(at), words(instruction)
    operation, n_inputs, x, y, z = (
        code[ops.OPERATION],
        code[ops.LENGTH] - ops.INPUTS,
        code[X],
        code[Y],
        code[Z],
    )
    into, slots = register(frame, code[ops.TARGET]), frame[ops.ARGUMENTS]
    at_a = input_of(frame, code, 0) if n_inputs > 0 else into
    at_b = input_of(frame, code, 1) if n_inputs > 1 else into
    out, a, b, arguments = words(into), words(at_a), words(at_b), words(slots)
    if operation == ops.LOAD:
        load(into, n, arguments[x], y, at_a, z)
    elif operation == ops.TAKE:
        if not x or b[n - 1] != n - 1:
            for i in range(n):
                out[i] = a[b[i]]
        elif into != at_a:
            copy_bytes(into, at_a, 8 * n)
    elif operation == ops.LINEAR:
        if n_inputs == 0:
            fill(into, n, 0, 0, 0, x, y, z)
        elif n_inputs == 1 and x == 1:
            shift(into, n, at_a, 0, 0, x, y, z)
        elif n_inputs == 1:
            scale(into, n, at_a, 0, 0, x, y, z)
        elif y == 1:
            scale_and_add(into, n, at_a, at_b, 0, x, y, z)
        else:
            scale_both(into, n, at_a, at_b, 0, x, y, z)
    elif operation == ops.WITHIN:
        if arguments[x] > arguments[x + 1]:
            fill(into, n, 0, 0, 0, 0, 0, 0)
        else:
            within(
                into, n, at_a, 0, 0, subtract(0, arguments[x]), subtract(arguments[x + 1], arguments[x]), 0
            )
    elif operation == ops.AND:
        both(into, n, at_a, at_b, 0, x, y, z)
    elif operation == ops.OR:
        either(into, n, at_a, at_b, 0, x, y, z)
    elif operation == ops.MULTIPLY:
        product(into, n, at_a, at_b, 0, x, y, z)
    elif operation == ops.CHOOSE:
        choose(into, n, at_a, at_b, input_of(frame, code, 2), x, y, z)
    elif operation == ops.GUARD:
        if n_inputs > 1:  # The number of a NULL is arbitrary, so it becomes the lower bound.
            fill(into, n, 0, 0, 0, 0, 0, x)
            choose(into, n, at_b, at_a, into, x, y, z)
        elif into != at_a:
            copy_bytes(into, at_a, 8 * n)
        if not are_within(into, n, x, subtract(y, x)):
            frame[STATUS] = ops.SUSPENDED
    elif operation == ops.VALID:
        load_validity(into, n, arguments[x], y, at_a, z)
    elif operation == ops.ELEMENT:
        address, last = arguments[x], arguments[x + 1]
        if arguments[x + 2] == 4:
            for i in range(n):
                out[i] = halves(address)[clamped(a[i], last) * y + z]
        elif y == 1:
            for i in range(n):
                out[i] = words(address + 8 * z)[clamped(a[i], last)]
        else:
            for i in range(n):
                out[i] = words(address)[clamped(a[i], last) * y + z]
    elif operation == ops.LOOKUP:
        _lookup(frame, code, n, out, a)
    elif operation == ops.ARGUMENT:
        fill(into, n, 0, 0, 0, 0, 0, arguments[x])
    elif operation == ops.DIVIDE:
        # The product with the reciprocal is the quotient, or one less.
        reciprocal = np.int64(np.uint64(-1) // np.uint64(y))
        for i in range(n):
            dividend = add(a[i], x)
            quotient = high_product(dividend, reciprocal)
            out[i] = add(quotient, np.int64(not is_up_to(subtract(dividend, multiply(quotient, y)), y - 1)))
    elif operation == ops.MEMBER:
        _member(n, out, a, words(arguments[x]), arguments[x + 1])
    elif operation == ops.FLOAT_KEY:
        for i in range(n):
            magnitude = a[i] & (1 << 63) - 1
            key = a[i] ^ a[i] >> 63 & NAN_KEY + 1 if magnitude else 0
            out[i] = NAN_KEY if magnitude > 0x7FF << 52 else key
    elif operation == ops.STEPS:
        _steps(n, out, a, words(slots + 8 * x))
    elif operation == ops.PROBE:
        probe(at, instruction, n)
    else:
        find(at, instruction, n)


@inlined
def _keep(frame: Any, code: Any, n: Any) -> Any:
    into, numbers = register(frame, code[ops.TARGET]), input_of(frame, code, 0)
    low, high = words(frame[ops.ARGUMENTS])[code[X]], words(frame[ops.ARGUMENTS])[code[X] + 1]
    span, flipped, n_kept = subtract(high, low), -code[Y], 0
    if low > high:  # No number lies in it, and all lie in the whole range.
        span, flipped = -1, ~flipped
    if not flipped and are_within(numbers, n, low, span):
        count_from(into, n, 0, 0, 0, 0, 0, 0)
        return n
    for i in range(0, n, 64):
        word = (within_64(numbers + 8 * i, low, span) ^ flipped) & shift_right(-1, max(i + 64 - n, 0))
        n_kept = list_bits(into, n_kept, word, i)
    return n_kept


@compiled(INT(INT, INT, INT))
def _expand(at: int, instruction: int, n: int) -> int:
    """Execute `EXPAND`: return the number of its next pairs, and leave it on the stack if it has more."""
    frame, code = words(at), words(instruction)
    if not frame[ops.IS_REPEATED]:
        copy_bytes(input_of(frame, code, 2), input_of(frame, code, 0), 8 * n)
        frame[ops.DEPTH] += 1
    saved = words(at + 8 * (ops.STACK + ops.STACK_WORDS * (frame[ops.DEPTH] - 1)))
    if not frame[ops.IS_REPEATED]:
        saved[ops.SAVED_PC], saved[ops.SAVED_ROWS], saved[ops.NEXT_ROW] = frame[PC], n, 0
    frame[ops.IS_REPEATED] = 0
    ends, cursors = words(input_of(frame, code, 1)), words(input_of(frame, code, 2))
    positions, numbers = words(register(frame, code[ops.TARGET])), words(input_of(frame, code, 3))
    row, n_pairs = saved[ops.NEXT_ROW], 0
    n_rows, n_pairs_max = saved[ops.SAVED_ROWS], frame[ops.TILE_ROWS]
    while code[Y] and row < n_rows and n_pairs < n_pairs_max:
        bits = cursors[row]
        if n_pairs + count_bits(bits) > n_pairs_max:  # The row continues in the next tile.
            while n_pairs < n_pairs_max:
                positions[n_pairs], numbers[n_pairs] = row, lowest_bit(bits)
                bits, n_pairs = bits & subtract(bits, 1), n_pairs + 1
            cursors[row] = bits
            break
        end = n_pairs + count_bits(bits)
        # Writing four pairs whether they exist or not avoids a mispredicted branch per bit.
        while True:
            for i in range(n_pairs, n_pairs + 4):
                positions[i], numbers[i] = row, lowest_bit(bits)
                bits &= subtract(bits, 1)
            n_pairs += 4
            if not bits:
                break
        cursors[row], row, n_pairs = 0, row + 1, end
    while not code[Y] and row < n_rows and n_pairs < n_pairs_max:
        n_taken = min(ends[row] - cursors[row], frame[ops.TILE_ROWS] - n_pairs)
        for i in range(n_taken):
            positions[n_pairs + i], numbers[n_pairs + i] = row, cursors[row] + i
        n_pairs += n_taken
        cursors[row] += n_taken
        row += cursors[row] == ends[row]
    saved[ops.NEXT_ROW] = row
    if row == saved[ops.SAVED_ROWS]:
        frame[ops.DEPTH] -= 1
    return n_pairs


@compiled(INT(INT, INT, INT))
def _search(at: int, instruction: int, n: int) -> int:
    """Execute `SEARCH`: return the number of its next pairs, or else skip its loop and restore the rows."""
    frame, code = words(at), words(instruction)
    if not frame[ops.IS_REPEATED]:
        copy_bytes(input_of(frame, code, 2), input_of(frame, code, 0), 8 * n)
        fill(input_of(frame, code, 4), n, 0, 0, 0, 0, 0, 0)
        frame[ops.DEPTH] += 1
    saved = words(at + 8 * (ops.STACK + ops.STACK_WORDS * (frame[ops.DEPTH] - 1)))
    if not frame[ops.IS_REPEATED]:
        saved[ops.SAVED_PC], saved[ops.SAVED_ROWS] = frame[PC], n
        saved[ops.NEXT_ROW] = 1 if code[Y] else frame[ops.TILE_ROWS]
    frame[ops.IS_REPEATED] = 0
    ends, cursors = words(input_of(frame, code, 1)), words(input_of(frame, code, 2))
    positions, numbers = words(register(frame, code[ops.TARGET])), words(input_of(frame, code, 3))
    has_match, quota, n_pairs = words(input_of(frame, code, 4)), saved[ops.NEXT_ROW], 0
    for row in range(saved[ops.SAVED_ROWS]):
        n_taken = min(ends[row] - cursors[row], quota, frame[ops.TILE_ROWS] - n_pairs)
        if code[Y] and has_match[row]:
            n_taken = 0
        for i in range(n_taken):
            positions[n_pairs + i], numbers[n_pairs + i] = row, cursors[row] + i
        n_pairs += n_taken
        cursors[row] += n_taken
    saved[ops.NEXT_ROW] = min(2 * quota, frame[ops.TILE_ROWS])
    frame[WORK] += saved[ops.SAVED_ROWS]
    if n_pairs:
        return n_pairs
    frame[ops.DEPTH] -= 1
    frame[PC] += code[X] - code[ops.LENGTH]
    return saved[ops.SAVED_ROWS]  # type: ignore[no-any-return]


@inlined
def _collect(at: Any, code: Any, n: Any) -> None:
    frame, region, width = words(at), region_of(at, ops.ROWS), code[ops.LENGTH] - ops.INPUTS
    used = region[ops.USED]
    if has_room(at, ops.ROWS, used + n * width):
        rows = contents(at, ops.ROWS)
        for column in range(width):
            values = words(input_of(frame, code, column))
            for i in range(n):
                rows[used + i * width + column] = values[i]
        region[ops.USED] = used + n * width
        if code[Y] and region[ops.USED] // width >= words(frame[ops.ARGUMENTS])[code[X]]:
            frame[STATUS] = ops.DONE


@compiled(types.void(INT))
def _run_tile(at: int) -> None:
    """Run the instructions from `PC` on, until the end, the next round of an `EXPAND`, or a suspension."""
    frame = words(at)
    n = frame[ops.N_ROWS]
    while frame[PC] < frame[ops.CODE_WORDS] and (n or frame[ops.IS_REPEATED]):
        instruction = frame[ops.CODE] + 8 * frame[PC]
        code = words(instruction)
        operation = code[ops.OPERATION]
        frame[WORK] += n + 16
        if operation < ops.KEEP:
            _compute(at, instruction, n)
        elif operation == ops.KEEP:
            n = _keep(frame, code, n)
        elif operation == ops.NUMBER:
            number(at, instruction, n)
        elif operation in (ops.ADD, ops.LEAST):
            merge(at, instruction, n)
        elif operation == ops.ADD_FLOAT:
            add_floats(at, instruction, n)
        elif operation == ops.LIST:
            list_values(at, instruction, n)
        elif operation == ops.BEST:
            best(at, instruction, n)
        elif operation == ops.COLLECT:
            _collect(at, code, n)
        elif operation == ops.EXPAND:
            n = _expand(at, instruction, n)
        elif operation == ops.SEARCH:
            n = _search(at, instruction, n)
        elif operation == ops.MATCH:
            positions, has_match = words(input_of(frame, code, 0)), words(input_of(frame, code, 1))
            for i in range(n):
                has_match[positions[i]] |= words(input_of(frame, code, 2))[i]
            n = 0
        else:
            frame[STATUS] = ops.SUSPENDED
        if frame[STATUS] != ops.READY:
            frame[ops.N_ROWS] = n
            return
        frame[PC] += code[ops.LENGTH]
    frame[PC] = ops.BETWEEN_TILES
    if frame[ops.DEPTH]:
        frame[PC] = frame[ops.STACK + ops.STACK_WORDS * (frame[ops.DEPTH] - 1) + ops.SAVED_PC]
        frame[ops.N_ROWS], frame[ops.IS_REPEATED] = 0, 1


@inlined
def _tests_of(frame: Any) -> Any:
    return frame[ops.ARGUMENTS] + 8 * (frame[ops.N_ARGUMENTS] - ops.TEST_WORDS * frame[ops.N_TESTS])


@inlined
def _source_rows(frame: Any, segment: Any) -> Any:
    arguments = words(frame[ops.ARGUMENTS])
    layout = arguments[ops.SOURCE_SLOT]
    return rows_of(layout, segment) if layout else arguments[ops.HELD_ROWS_SLOT]


@inlined
def _is_chosen(frame: Any, segment: Any, zone: Any) -> Any:
    bit = segment * ops.SEGMENT_ZONES + zone
    return frame[ops.CHOSEN] == 0 or words(frame[ops.CHOSEN])[bit >> 6] >> (bit & 63) & 1 != 0


@compiled(types.void(INT))
def _seek(at: int) -> None:
    """Move to the next zone that can match. At the end, `SEGMENT` is -1."""
    frame = words(at)
    layout, segment, zone = words(frame[ops.ARGUMENTS])[ops.SOURCE_SLOT], frame[ops.SEGMENT], frame[ops.ZONE]
    n_segments, step = words(layout)[ops.N_SEGMENTS] if layout else 1, -1 if frame[ops.IS_BACKWARD] else 1
    while 0 <= segment < n_segments:
        zone += step
        if zone == 0 and step > 0:
            zone = first_candidate(_tests_of(frame), frame[ops.N_TESTS], segment)
        if (segment << ROW_BITS) + zone >= frame[ops.END]:
            break
        if zone < 0 or zone * ZONE_ROWS >= _source_rows(frame, segment):
            segment, zone = segment + step, -1
            if step < 0 <= segment:
                zone = -(-_source_rows(frame, segment) // ZONE_ROWS)
        elif _is_chosen(frame, segment, zone) and may_match(
            _tests_of(frame), frame[ops.N_TESTS], segment, zone
        ):
            frame[ops.SEGMENT], frame[ops.ZONE] = segment, zone
            return
    frame[ops.SEGMENT] = -1


@compiled(types.void(INT, INT))
def _select_zone(at: int, scratch: int) -> None:
    """Append the places of the current zone that pass the tests to the pending ones."""
    frame = words(at)
    layout, segment, zone = words(frame[ops.ARGUMENTS])[ops.SOURCE_SLOT], frame[ops.SEGMENT], frame[ops.ZONE]
    pending, n = frame[ops.PENDING], frame[ops.N_PENDING] - frame[ops.N_TAKEN]
    if frame[ops.N_TAKEN]:
        copy_bytes(pending, pending + 8 * frame[ops.N_TAKEN], 8 * n)
    first, n_steps = (segment << ROW_BITS) + zone * ZONE_ROWS, 0
    n_rows = min(_source_rows(frame, segment) - zone * ZONE_ROWS, ZONE_ROWS)
    tests, marked = _tests_of(frame), frame[ops.SCRATCH]
    if not layout:
        count_from(pending + 8 * n, n_rows, 0, 0, 0, 0, 0, first)
        n += n_rows
    else:
        n_steps = select(layout, tests, frame[ops.N_TESTS], segment, zone, n_rows, marked)
        for each in range(frame[ops.N_TESTS]):
            n_steps += _MEMBER_STEPS * (words(tests + 8 * ops.TEST_WORDS * each)[ops.MEMBERS] != 0)
        n += list_members(pending + 8 * n, layout, tests, frame[ops.N_TESTS], first, n_rows, marked, scratch)
    frame[ops.N_PENDING], frame[ops.N_TAKEN] = n, 0
    frame[WORK] += _STEP_WORK * (n_steps + 1)
    frame[ops.N_VISITED] += 1


@inlined
def _can_run(frame: Any) -> Any:
    return frame[STATUS] == ops.READY and frame[WORK] < frame[ops.WORK_MAX] and not frame[ops.IS_CANCELLED]


@compiled(types.void(INT, INT))
def _step(at: int, scratch: int) -> None:
    """Visit at most one zone, and run the tiles that are due."""
    frame, has_selected = words(at), False
    while _can_run(frame):
        if frame[PC] != ops.BETWEEN_TILES:
            _run_tile(at)
            continue
        n, is_last = frame[ops.N_PENDING] - frame[ops.N_TAKEN], frame[ops.SEGMENT] < 0
        if n >= frame[ops.FLUSH_ROWS] or (n and is_last):
            n = min(n, frame[ops.TILE_ROWS])
            copy_bytes(register(frame, ops.PLACES), frame[ops.PENDING] + 8 * frame[ops.N_TAKEN], 8 * n)
            frame[PC], frame[ops.N_ROWS] = 0, n
            frame[ops.N_TAKEN] += n
        elif is_last:
            frame[STATUS] = ops.DONE
        elif has_selected:
            return
        else:
            _select_zone(at, scratch)
            _seek(at)
            has_selected = True


@njit([INT(INT[::1], INT[::1], INT[::1])], **WITH_LOCK)
def start(memory: I64, template: I64, arguments: I64) -> int:
    """Set up a frame at the beginning of some memory, and return its address."""
    at = address_of(memory)
    copy_bytes(at, address_of(template), 8 * len(template))
    frame = words(at)
    for word in range(ops.CODE, ops.SCRATCH + 1):
        frame[word] = at + 8 * frame[word]
    for each in range(frame[ops.N_REGIONS]):
        region_of(at, each)[ops.ADDRESS] = at + 8 * region_of(at, each)[ops.ADDRESS]
    copy_bytes(frame[ops.ARGUMENTS], address_of(arguments), 8 * len(arguments))
    frame[ops.FLUSH_ROWS] = max(min(arguments[ops.FLUSH_SLOT], frame[ops.TILE_ROWS]), 1)
    frame[PC], frame[ops.SEGMENT], frame[ops.ZONE] = ops.BETWEEN_TILES, 0, -1
    frame[ops.END] = (1 << 63) - 1
    if frame[ops.IS_BACKWARD] and words(arguments[ops.SOURCE_SLOT])[ops.N_SEGMENTS]:
        last = words(arguments[ops.SOURCE_SLOT])[ops.N_SEGMENTS] - 1
        frame[ops.SEGMENT], frame[ops.ZONE] = last, -(-_source_rows(frame, last) // ZONE_ROWS)
    _seek(at)
    return at  # type: ignore[no-any-return]


@njit([types.void(INT, INT[::1])], **WITH_LOCK)
def rewind(at: int, chosen: I64) -> None:
    """Let a forward scan of a table, which has ended or not begun, add some zones to its results."""
    frame = words(at)
    frame[ops.CHOSEN], frame[ops.SEGMENT], frame[ops.ZONE] = address_of(chosen), 0, -1
    frame[STATUS], frame[ops.N_VISITED] = ops.READY, 0
    _seek(at)


@njit([INT[::1](INT)], **WITH_LOCK)
def remaining(at: int) -> I64:
    """Return the zones that a forward scan has yet to visit, in the form of `END`."""
    frame, n_zones = words(at), 0
    segment, zone, found = frame[ops.SEGMENT], frame[ops.ZONE], np.empty(0, np.int64)
    for is_listing in range(2):
        found, n_zones = np.empty(n_zones, np.int64), 0
        while frame[ops.SEGMENT] >= 0:
            if is_listing:
                found[n_zones] = (frame[ops.SEGMENT] << ROW_BITS) + frame[ops.ZONE]
            n_zones += 1
            _seek(at)
        frame[ops.SEGMENT], frame[ops.ZONE] = segment, zone
    return found


@inlined
def _position(frame: Any) -> Any:
    """Return a number that is equal for scans that visit the same zone next, and less for earlier ones."""
    if frame[ops.IS_BACKWARD] or frame[ops.SEGMENT] < 0:
        return -1
    return (frame[ops.TABLE_ID] & 0xFFFF) << 40 | (frame[ops.SEGMENT] << ROW_BITS) + frame[ops.ZONE]


@compiled(types.void(INT[::1], INT))
def advance(frames: I64, budget: int) -> None:
    """Run scans until each has ended, needs Python or has used the budget. They visit each zone together."""
    for at in frames:
        words(at)[ops.WORK_MAX] = words(at)[WORK] + budget
    scratch = np.empty(ZONE_ROWS + ops.PADDING, np.int64)
    while True:
        scratch[0] = 0  # This use keeps the array alive.
        least, is_any_left = (1 << 63) - 1, False
        for at in frames:
            frame = words(at)
            if _can_run(frame):
                least, is_any_left = min(least, _position(frame)), True
        if not is_any_left:
            return
        for at in frames:
            if _position(words(at)) == least:
                _step(at, address_of(scratch))
