"""Sample the keys and ring positions of a table, one segment at a time; see `engine.position_samples`."""

from itertools import count, islice

import numpy as np

from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.columns.sort_keys import I64
from crescando.compute.statement.shape import Column
from crescando.engine.position_samples import PositionSample, RowChooser
from crescando.engine.storage.segment import Segment
from crescando.engine.storage.segment_set import SegmentSet
from crescando.engine.storage.table import ScanTable
from crescando.schema import ColumnDef


def sample_table(table: ScanTable, seed: int, is_thorough: bool) -> PositionSample:
    """Sample the visible rows, and the staged ones, so that the writers of a first load must agree too."""
    key = table.schema.column(table.schema.partition_key)
    yield from _sample_rows(table, key, seed, is_thorough)
    for load in list(table.staged):
        if (staged := table.staged.get(load)) is None or key.id not in staged.types:
            continue
        for keys, positions in _sample_rows(staged, key, seed, is_thorough=False):
            is_placed = positions != 0  # See `CheckedPartitioner.sought_positions`.
            yield keys.keep(is_placed), positions[is_placed]
            if load not in table.staged:  # Its commit has recoded the segments.
                break


def _sample_rows(table: SegmentSet, key: ColumnDef, seed: int, is_thorough: bool) -> PositionSample:
    """Yield a part for each segment that has rows."""
    chooser = RowChooser(sum(each.count(None) for each in table.all_segments()), seed, is_thorough)
    for index in count():
        # Writes between two parts can replace segments and dictionaries.
        segment = next(islice(table.all_segments(), index, None), None)
        if segment is None:
            return
        if not segment.count(None):
            continue
        rows = _chosen_rows(segment, key.id, chooser, is_thorough)
        if (valid := segment.valid.get(key.id)) is not None:
            rows = rows[valid[rows]]
        values = segment.data[key.id][rows]
        if key.type.is_textual:
            used, codes = np.unique(values, return_inverse=True)
            strings = table.dictionaries[key.id].take(used.astype(np.int64))
            keys = Column(key.type, codes.astype(np.int32), None, strings)
        else:
            keys = Column(key.type, values.astype(PHYSICAL[key.type]))
        yield keys, segment.position[rows]


def _chosen_rows(segment: Segment, key_id: int, chooser: RowChooser, is_thorough: bool) -> I64:
    live = segment.live_rows().nonzero()[0] if segment.n_dead else slice(0, segment.n_rows)
    chosen = chooser.spread(segment.count(None))
    if is_thorough:
        chosen = np.union1d(chosen, chooser.rare_positions(segment.position[live]))
        chosen = np.union1d(chosen, chooser.rare_keys(segment.data[key_id][live]))
    return chosen if isinstance(live, slice) else live[chosen]
