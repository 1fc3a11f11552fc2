"""Divide the rest of a scan among threads, and merge what its parts have found.

Each part takes consecutive zones, and the parts are merged in that order. Rows and groups thus have the order
of an undivided scan.

Benchmark for the thresholds: ``bench-joins``.
"""

import numpy as np

from crescando.compute import kernels
from crescando.compute.columns.sort_keys import I64, KEY_MAX
from crescando.compute.kernels import program_format as ops
from crescando.compute.kernels.merging import ALL_ROWS, OR, merge_at
from crescando.compute.kernels.programs import remaining
from crescando.engine.scan.programs.assembler import PLACES, TILE_ROWS, Assembler
from crescando.engine.scan.programs.binding import Binding, Slots
from crescando.engine.scan.programs.parts import array_slots
from crescando.engine.scan.programs.scans import Code, ProgramScan, ScanOutput, Steps

PART_WORK_MIN = 600_000
"""The least work that is worth another thread."""

_WORK_PER_GROUP_MIN = 64
"""With less, merging the groups would take most of the time that more threads save."""

_MAP_WORDS = ops.N_GROUPS, ops.MAP_SIZE, ops.IS_HASHED, *range(ops.KEYS, ops.STACK)
"""The words of a frame that describe its groups."""


def divide(scan: ProgramScan, n_threads: int) -> list[ProgramScan]:
    """Add and return parts of a scan, if the zones that it has visited show that enough work is left."""
    frame, is_whole = scan.frame, not (scan.parts or scan.is_part)
    if not (is_whole and scan.code.output.is_divisible and frame[ops.N_VISITED]):
        return []
    if (done := scan.work + frame.item(ops.WORK)) < _WORK_PER_GROUP_MIN * frame.item(ops.N_GROUPS):
        return []
    zones = kernels.selected(remaining)(scan.address)
    work = done * len(zones) // frame.item(ops.N_VISITED)
    n_parts = min(n_threads, len(zones), work // PART_WORK_MIN)
    last = scan
    for number in range(1, n_parts):
        first, part = zones.item(len(zones) * number // n_parts), scan.add_part()
        part.frame[ops.SEGMENT], part.frame[ops.ZONE] = divmod(first, 1 << ops.ROW_BITS)
        last.frame[ops.END], last = first, part
    return scan.parts


def merged(scan: ProgramScan) -> Steps[ProgramScan]:
    """Return a scan that has the results of a finished one and its parts."""
    output, parts = scan.code.output, [scan, *scan.parts]
    whole, numbers = scan, list[I64]()
    if output.initial_group:
        whole, numbers = yield from _merged_groups(scan)
    rows = [each.region(ops.ROWS) for each in parts]
    if output.rows_have_groups:
        for words, own in zip(rows, numbers, strict=True):
            words[:: output.row_words] = own[words[:: output.row_words]]
    scan.binding.charge(8 * sum(map(len, rows)))
    whole.set_region(ops.ROWS, np.concatenate(rows), sum(map(len, rows)))
    for region in range(ops.LISTS, output.n_regions, 2):
        _merge_lists(whole, parts, numbers, region)
    scan.parts = []
    return whole


def _merged_groups(scan: ProgramScan) -> Steps[tuple[ProgramScan, list[I64]]]:
    """Return a scan with the groups of all parts, and for each part the new numbers of its groups."""
    code, binding, parts = scan.code, scan.binding, [scan, *scan.parts]
    if code.merging is None:
        code.merging = _merging(code.output)
    groups = binding.products[ProgramScan] = np.concatenate([each.region(ops.GROUPS) for each in scan.parts])
    binding.charge(groups.nbytes)
    whole = ProgramScan(code.merging, binding)
    del binding.products[ProgramScan]
    # It continues with the groups of the first part, so only those of the others are numbered again.
    whole.frame[list(_MAP_WORDS)] = scan.frame[list(_MAP_WORDS)]
    whole.frame[ops.N_NUMBERED] = n_rows = sum([each.frame.item(ops.N_NUMBERED) for each in parts])
    for region in ops.GROUPS, ops.MAP:
        whole.set_region(region, scan.region(region, with_room=True), len(scan.region(region)))
    yield whole
    whole.frame[ops.N_NUMBERED] = n_rows
    ends = np.cumsum([each.frame.item(ops.N_GROUPS) for each in scan.parts])
    return whole, [np.arange(scan.frame[ops.N_GROUPS]), *np.split(whole.region(ops.ROWS), ends[:-1])]


def _merging(output: ScanOutput) -> Code:
    """Return code that adds the groups in the product `ProgramScan` to its own, and lists their numbers."""
    assembler, width, n_keys = Assembler(), len(output.initial_group), output.n_keys
    assembler.output = ScanOutput(n_keys, output.initial_group, output.n_regions, is_divisible=False)
    groups = array_slots(lambda binding: binding.products[ProgramScan], width)

    def head(binding: Binding) -> tuple[int, int, int, int]:
        return 0, len(binding.products[ProgramScan]) // width, 0, TILE_ROWS

    keys = [
        assembler.emit(ops.ELEMENT, PLACES, array=groups, stride=width, word=word) for word in range(n_keys)
    ]
    numbers = assembler.emit(ops.NUMBER, *keys)
    for word, initial in list(enumerate(output.initial_group))[n_keys:]:
        totals = assembler.emit(ops.ELEMENT, PLACES, array=groups, stride=width, word=word)
        # Numbering a group has counted it as one row.
        totals = totals.plus(-1) if word == n_keys else totals
        assembler.emit(ops.LEAST if initial == KEY_MAX else ops.ADD, numbers, totals, word=word)
    assembler.emit(ops.COLLECT, numbers)
    return assembler.assemble(Slots(ops.FIXED_SLOTS, head), [], 0)


def _merge_lists(whole: ProgramScan, parts: list[ProgramScan], numbers: list[I64], region: int) -> None:
    """Merge the results of a `LIST`: as bitmaps if the parts mostly have those, and otherwise as pairs."""
    n_groups, own = whole.frame.item(ops.N_GROUPS), list(zip(parts, numbers, strict=True))
    own = [(part, groups) for part, groups in own if len(groups)]
    width = max([len(part.region(region + 1)) // max(part.extent(region + 1), 1) for part in parts])
    n_words = sum([len(part.region(region)) + len(part.region(region + 1)) for part in parts])
    if 0 < n_groups * width <= 2 * n_words:
        whole.binding.charge(8 * n_groups * width)
        bits = np.zeros((n_groups, width), np.int64)
        for part, groups in own:
            bitmap = part.region(region + 1).reshape(-1, width)[: len(groups)]
            bits[groups[: len(bitmap)]] |= bitmap
            owners, values = part.region(region).reshape(-1, 2).T
            if len(values):
                places = groups[owners] * width + (values >> 6)
                kernels.selected(merge_at)(bits.reshape(-1), places, 1 << (values & 63), ALL_ROWS, OR)
        whole.set_region(region + 1, bits.reshape(-1), bits.size, n_groups)
        return
    pairs = [np.zeros((0, 2), np.int64)]
    for part, groups in own:
        pairs.append(listed_pairs(part, region))
        pairs[-1][:, 0] = groups[pairs[-1][:, 0]]
    whole.binding.charge(sum([each.nbytes for each in pairs]))
    words = np.concatenate(pairs).reshape(-1)
    whole.set_region(region, words, len(words))


def listed_pairs(scan: ProgramScan, region: int) -> I64:
    """Return a row with the group and the value for everything that a `LIST` has received."""
    pairs, bitmap = scan.region(region).reshape(-1, 2), scan.region(region + 1)
    if not len(bitmap):
        return pairs
    used = bitmap.nonzero()[0]
    bits = np.unpackbits(bitmap[used].view(np.uint8), bitorder="little").nonzero()[0]
    groups, values = np.divmod(
        64 * used[bits >> 6] + (bits & 63), 64 * len(bitmap) // scan.extent(region + 1)
    )
    return np.concatenate((pairs, np.stack((groups, values), axis=1)))
