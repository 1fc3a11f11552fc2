"""Find how far the trial of a batch holds if any of its *uncertain* writes never take effect.

A write *touches* a row if it matches the stored version, changes a later one, or inserts its key. If a single
write touches a row, no other can match it, with or without that write. The trial therefore holds up to the
second write that touches a row, once one of them is uncertain.
"""

import numpy as np

from crescando.compute.columns.sort_keys import I64, Mask, sorted_distinct
from crescando.compute.expressions.frame import RowSource
from crescando.engine.scan.write.capture import ChangeRecorder
from crescando.engine.storage.table import ScanTable


class Touches(ChangeRecorder):
    """Records which writes touch which row images, instead of their values."""

    def __init__(self, table: ScanTable) -> None:
        super().__init__(table)
        self._pairs: list[tuple[I64, I64]] = []

    def add(self, images: I64, order: I64) -> None:
        """Record pairs of an image and the batch index of a write."""
        self._pairs.append((images, order))

    def before(self, source: RowSource, rows: I64, exists: Mask | bool) -> None:
        pass

    def after(
        self, source: RowSource, rows: I64, exists: bool, positions: I64, order: I64, range_indexes: I64
    ) -> None:
        self.add(rows, order)

    def n_certain(self, is_uncertain: Mask) -> int:
        """Return the batch index of the first write whose effect can depend on an uncertain one."""
        n_writes = len(is_uncertain)
        if not self._pairs:
            return n_writes
        pairs = sorted_distinct(np.concatenate([images * n_writes + order for images, order in self._pairs]))
        images, order = np.divmod(pairs, n_writes)
        # The pairs are sorted, so the consecutive writes of each row are neighbours.
        is_contested = (images[1:] == images[:-1]) & (is_uncertain[order[1:]] | is_uncertain[order[:-1]])
        return int(order[1:][is_contested].min(initial=n_writes))
