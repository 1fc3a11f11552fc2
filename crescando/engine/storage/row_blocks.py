"""Divide a segment into *blocks* of adjacent rows, of which a backup reads only those that have changed.

A block's *stamp* derives from the identity of the segment's `Zones`, its row numbers, and the versions that
last updated its zones. Every insert, update, delete and compaction that affects a block thus changes its
stamp. A stamp can also change while the rows do not, as it does in a restart.
"""

from collections.abc import Iterator
from hashlib import blake2b
from typing import NamedTuple

from crescando.engine.storage.segment import Segment
from crescando.engine.storage.zones import ZONE_ROWS

BLOCK_ROWS = 16 * ZONE_ROWS

RECENT_BLOCK_ROWS = 2 * ZONE_ROWS
"""The newest rows are the most likely to change, so their blocks are smaller."""


class RowBlock(NamedTuple):
    """Some adjacent rows of a segment."""

    stamp: bytes
    rows: range


def blocks_of(segment: Segment, label: bytes, n_later: int) -> Iterator[RowBlock]:
    """Yield the blocks with live rows. `n_later` rows of the key range follow the segment's.

    `label` must never have been passed before. It names the segment, unless that has a name already.
    """
    zones, n_rows = segment.zones, segment.n_rows
    zones.label = zones.label or label
    ages, stop = zones.ages(n_rows), 0
    while (start := stop) < n_rows:
        is_recent = start % BLOCK_ROWS or n_rows + n_later - start < 2 * BLOCK_ROWS
        stop = min(start + (RECENT_BLOCK_ROWS if is_recent else BLOCK_ROWS), n_rows)
        if segment.alive is None or segment.alive[start:stop].any():
            age = ages[start // ZONE_ROWS : -(-stop // ZONE_ROWS)].sum()
            stamp = blake2b(b"%b %d %d %d" % (zones.label, start, stop, age), digest_size=16)
            yield RowBlock(stamp.digest(), range(start, stop))
