"""The snapshot of a pinned table, which can release the columns that no stream reads."""

from collections.abc import Set

import numpy as np

from crescando.compute.expressions.values import new_dictionary
from crescando.engine.storage.segment import Segment, SegmentSnapshot
from crescando.engine.storage.snapshot import TableSnapshot
from crescando.engine.storage.table import ScanTable


class NarrowedSnapshot(TableSnapshot):
    """A snapshot that has all columns until `narrow` is called.

    Attributes
    ----------
    dropped : set of int
        The ids of the columns that must no longer be read.
    """

    def __init__(self, live: ScanTable) -> None:
        super().__init__(live, with_locators=True)
        self.dropped: set[int] = set()

    def narrow(self, columns: Set[int]) -> None:
        """Release all but some columns, and the keys, which locate rows and name them in errors."""
        table, schema = self.table, self.table.schema
        kept = {*columns, *table.key_ids, *table.declared_ids}
        if schema.partition_key:
            kept.add(schema.column(schema.partition_key).id)
        if not (dropped := table.types.keys() - kept - self.dropped):
            return
        self.dropped |= dropped
        for column in dropped & table.dictionaries.keys():
            del self._live_dictionaries[column]
            table.dictionaries[column] = new_dictionary(table.types[column])
        self._segment_bytes = {}
        for segment, snapshot in zip(table.all_segments(), self._snapshots, strict=True):
            self._segment_bytes |= _drop(segment, snapshot, self.dropped)


def _drop(segment: Segment, snapshot: SegmentSnapshot, columns: Set[int]) -> dict[int, int]:
    """Remove columns from a snapshot and the segment that wraps it; return the bytes of each other array."""
    # The live segment asks only its newest snapshot whether a write needs a copy, and an older one may still
    # need these arrays. So this one goes on reporting them as shared, which at worst causes a needless copy.
    snapshot.array_bytes()
    snapshot.data = {key: each for key, each in snapshot.data.items() if key not in columns}
    snapshot.valid = {key: each for key, each in snapshot.valid.items() if key not in columns}
    kept = {id(array): n_bytes for array, n_bytes in snapshot._arrays(snapshot.n_rows)}
    lent, snapshot._lent = snapshot._lent, []
    for history, state in lent:
        if id(state.array) in kept:
            snapshot._lent.append((history, state))
        else:
            history.take_back(state)
    # Kernels find a column by its index among all. Pages that are never written take no memory.
    placeholder = np.zeros(segment.n_rows, np.uint8)
    for column in columns:
        segment.data[column] = placeholder
    segment.valid = snapshot.valid
    segment.descriptor.clear()
    return kept
