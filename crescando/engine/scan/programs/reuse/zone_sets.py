"""Sets of the zones of a table's state, as integers with `SEGMENT_ZONES` bits for each segment."""

import numpy as np

from crescando.compute.columns.sort_keys import I64
from crescando.compute.kernels.program_format import SEGMENT_ZONES

ZoneSet = int

ALL_ZONES: ZoneSet = -1

WHOLE_SEGMENT: ZoneSet = (1 << SEGMENT_ZONES) - 1


def zone_set(numbers: I64) -> ZoneSet:
    """Return the set of the zones with some numbers."""
    flags = np.zeros(numbers.max(initial=0) + 1, np.bool_)
    flags[numbers] = True
    return int.from_bytes(np.packbits(flags, bitorder="little").tobytes(), "little")


def zone_numbers(zones: ZoneSet) -> I64:
    """Return the members of a finite set in ascending order."""
    packed = np.frombuffer(zones.to_bytes(zones.bit_length() // 8 + 1, "little"), np.uint8)
    return np.unpackbits(packed, bitorder="little").nonzero()[0]


def bitmap_of(zones: ZoneSet, n_segments: int) -> I64:
    """Return a set in the kernel's form."""
    n_bits = n_segments * SEGMENT_ZONES
    return np.frombuffer(bytearray((zones & (1 << n_bits) - 1).to_bytes(n_bits // 8, "little")), np.int64)


def with_neighbours(zones: ZoneSet, distance: int) -> ZoneSet:
    """Add the zones within some distance of a member."""
    for _ in range(distance):
        zones |= zones << 1 | zones >> 1
    return zones
