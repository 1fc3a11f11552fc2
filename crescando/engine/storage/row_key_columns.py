"""Lets reads find the row key (`statement.row_keys`) among the columns of a table that has a hidden key.

Its parts can be looked up but are not listed, so nothing copies, stores or counts them a second time.
"""

import weakref

import numpy as np

from crescando.compute.columns.descriptor import DescribedColumns, Descriptor
from crescando.compute.columns.encoded import ColumnData
from crescando.compute.columns.system_columns import RING_POSITION, STORED_IDS
from crescando.engine.storage.segment_data import SegmentData
from crescando.schema import DataType


class RowKeyColumns(DescribedColumns[ColumnData]):
    """The `data` of a segment."""

    __slots__ = ("_segment",)

    def __init__(self, descriptor: Descriptor, columns: dict[int, ColumnData], segment: SegmentData) -> None:
        super().__init__(descriptor, columns)
        self._segment = weakref.ref(segment)  # A cycle would delay freeing its arrays.

    def __missing__(self, column_id: int) -> ColumnData:
        if column_id != RING_POSITION:
            return self[STORED_IDS[column_id]]
        segment = self._segment()
        assert segment is not None
        return segment.position[:].view(np.int64)


class RowKeyTypes(dict[int, DataType]):
    """The `types` of a table."""

    def __missing__(self, column_id: int) -> DataType:
        return DataType.INT64 if column_id == RING_POSITION else self[STORED_IDS[column_id]]
