"""NumPy version of the kernel that runs the scans of prepared programs; see `program_format`.

Both versions keep the same state in a frame, so either may continue a scan that the other has begun. They
give the same results, but not the same `WORK`. This one ignores alternatives and the members of tests, and
runs one scan after the other.
"""

from collections.abc import Iterator

import numpy as np

from crescando.compute.kernels import program_format as ops
from crescando.compute.kernels.base import I64, kernel
from crescando.compute.kernels.program_columns import Layout, view
from crescando.compute.kernels.program_format import PC, ROW_BITS, STATUS, WORK, ZONE_ROWS
from crescando.compute.kernels.program_groups import GROUP_STEPS
from crescando.compute.kernels.program_steps import ROW_STEPS, Frame

_STEPS = ROW_STEPS | GROUP_STEPS

_STEP_WORK, _ROW_WORK, _TEST_WORK = 8_000, 3, 30_000
"""The work of an instruction, of each of its rows, and of one test of a zone."""


def _position(frame: Frame) -> int:
    """Return the zone that a scan visits next, in the form of `END`."""
    return (frame.words[ops.SEGMENT] << ROW_BITS) + frame.words[ops.ZONE]


def _matching_zones(frame: Frame) -> Iterator[I64]:
    """Yield the zones that can match for each segment from the current one on, in the form of `END`."""
    if not frame.slots[ops.SOURCE_SLOT]:
        yield np.arange(-(-frame.slots[ops.HELD_ROWS_SLOT] // ZONE_ROWS))
        return
    layout, first = Layout(frame.slots[ops.SOURCE_SLOT]), frame.words[ops.SEGMENT]
    segments = range(layout.n_segments)
    for segment in reversed(segments[: first + 1]) if frame.words[ops.IS_BACKWARD] else segments[first:]:
        zones = layout.matching_zones(frame.tests, segment)
        if address := frame.words[ops.CHOSEN]:
            chosen = view(address + segment * ops.SEGMENT_ZONES // 8, ops.SEGMENT_ZONES // 64)
            zones = zones[chosen[zones >> 6] >> (zones & 63) & 1 != 0]
        yield (segment << ROW_BITS) + zones


def _seek(frame: Frame) -> None:
    """Move to the next zone that can match. At the end, `SEGMENT` is -1."""
    words, position = frame.words, _position(frame)
    for zones in _matching_zones(frame):
        later = zones[zones < position][::-1] if words[ops.IS_BACKWARD] else zones[zones > position]
        if len(later):
            if later[0] >= words[ops.END]:
                break
            words[ops.SEGMENT], words[ops.ZONE] = divmod(later.item(0), 1 << ROW_BITS)
            return
    words[ops.SEGMENT] = -1


def _pending(frame: Frame) -> I64:
    """Return the places that have passed the tests and are not yet part of a tile."""
    return view(frame.words[ops.PENDING], frame.words[ops.N_PENDING])[frame.words[ops.N_TAKEN] :]


def _select_zone(frame: Frame) -> None:
    """Append the places of the current zone that pass the tests to the pending ones."""
    words, layout = frame.words, frame.slots[ops.SOURCE_SLOT]
    segment, zone = words[ops.SEGMENT], words[ops.ZONE]
    if layout:
        places = (segment << ROW_BITS) + Layout(layout).passing_rows(frame.tests, segment, zone)
    else:
        places = np.arange(zone * ZONE_ROWS, min((zone + 1) * ZONE_ROWS, frame.slots[ops.HELD_ROWS_SLOT]))
    places = np.concatenate((_pending(frame), places))
    words[ops.N_PENDING], words[ops.N_TAKEN] = len(places), 0
    _pending(frame)[:] = places
    words[WORK] += _TEST_WORK * (len(frame.tests) + 1)
    words[ops.N_VISITED] += 1


def _run_tile(frame: Frame) -> None:
    """Run the instructions from `PC` on, until the end, the next round of a loop, or a suspension."""
    words = frame.words
    while words[PC] < words[ops.CODE_WORDS] and (words[ops.N_ROWS] or words[ops.IS_REPEATED]):
        code, n_rows = frame.instruction(), words[ops.N_ROWS]
        words[WORK] += _STEP_WORK + _ROW_WORK * n_rows
        result = _STEPS[code.operation](frame, code, *[frame.register(x, n_rows) for x in code.inputs])
        if result is not None:
            frame.register(code.target, len(result))[:] = result
            words[ops.N_ROWS] = len(result)
        if words[STATUS] != ops.READY:
            return
        words[PC] += code.length
    if words[ops.DEPTH]:
        words[PC], words[ops.N_ROWS], words[ops.IS_REPEATED] = frame.loop()[ops.SAVED_PC], 0, 1
    else:
        words[PC] = ops.BETWEEN_TILES


def _proceed(frame: Frame) -> None:
    """Run the tile in progress, begin one that is due, visit a zone, or end the scan."""
    words, pending, is_last = frame.words, _pending(frame), frame.words[ops.SEGMENT] < 0
    if words[PC] != ops.BETWEEN_TILES:
        _run_tile(frame)
    elif len(pending) >= words[ops.FLUSH_ROWS] or (len(pending) and is_last):
        tile = pending[: words[ops.TILE_ROWS]]
        frame.register(ops.PLACES, len(tile))[:] = tile
        words[PC], words[ops.N_ROWS] = 0, len(tile)
        words[ops.N_TAKEN] += len(tile)
    elif is_last:
        words[STATUS] = ops.DONE
    else:
        _select_zone(frame)
        _seek(frame)


@kernel
def start(memory: I64, template: I64, arguments: I64) -> int:
    """Set up a frame at the beginning of some memory, and return its address."""
    at = memory.ctypes.data
    memory[: len(template)] = template
    memory[template[ops.ARGUMENTS] :][: len(arguments)] = arguments
    region_addresses = memory[ops.REGIONS + ops.ADDRESS :: ops.REGION_WORDS][: template[ops.N_REGIONS]]
    for offsets in memory[ops.CODE : ops.SCRATCH + 1], region_addresses:
        offsets[:] = at + 8 * offsets
    frame = Frame(at)
    words = frame.words
    words[ops.FLUSH_ROWS] = max(min(frame.slots[ops.FLUSH_SLOT], words[ops.TILE_ROWS]), 1)
    words[PC], words[ops.END] = ops.BETWEEN_TILES, (1 << 63) - 1
    words[ops.SEGMENT] = Layout(frame.slots[ops.SOURCE_SLOT]).n_segments if words[ops.IS_BACKWARD] else 0
    words[ops.ZONE] = 0 if words[ops.IS_BACKWARD] else -1
    _seek(frame)
    return at


@kernel
def rewind(at: int, chosen: I64) -> None:
    """Let a forward scan of a table, which has ended or not begun, add some zones to its results."""
    frame = Frame(at)
    words = frame.words
    words[ops.CHOSEN], words[ops.SEGMENT], words[ops.ZONE] = chosen.ctypes.data, 0, -1
    words[STATUS], words[ops.N_VISITED] = ops.READY, 0
    _seek(frame)


@kernel
def remaining(at: int) -> I64:
    """Return the zones that a forward scan has yet to visit, in the form of `END`."""
    frame = Frame(at)
    if frame.words[ops.SEGMENT] < 0:
        return np.empty(0, np.int64)
    zones, position = np.concatenate(list(_matching_zones(frame))), _position(frame)
    return np.append(position, zones[(position < zones) & (zones < frame.words[ops.END])])


@kernel
def advance(frames: I64, budget: int) -> None:
    """Run the scans at some addresses until each has ended, needs Python or has used the budget."""
    with np.errstate(all="ignore"):  # The bits of a NULL may be any float.
        for at in frames.tolist():
            frame = Frame(at)
            words = frame.words
            words[ops.WORK_MAX] = words[WORK] + budget
            while words[STATUS] == ops.READY and words[WORK] < words[ops.WORK_MAX]:
                if words[ops.IS_CANCELLED]:
                    break
                _proceed(frame)
