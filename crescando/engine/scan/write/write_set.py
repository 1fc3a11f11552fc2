"""The write set of a cycle: working copies, called *row images*, of the rows that its batch may change.

There is one image per dirty stored row, and one per inserted key that no stored row has. An image stands for
its key throughout the batch: its row may be deleted and inserted again, but at most one is live at a time.
`replay` changes only images; `RowImages.write_back` stores their final state at the end of the cycle.
"""

from collections.abc import Callable, Iterable
from itertools import groupby
from operator import itemgetter
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.expressions.values import Value
from crescando.engine.storage.segment import Block, Segment
from crescando.engine.storage.table import ScanTable

U64 = NDArray[np.uint64]


class DirtyRows:
    """The locations of the dirty rows in scan order, which is the order of their images."""

    def __init__(self) -> None:
        self.chunks: list[tuple[Segment, I64]] = []
        self.n_rows = 0

    def add(self, block: Block, rows: I64) -> int:
        """Add rows of a block; return the image number of the first."""
        first = self.n_rows
        if len(rows):
            self.chunks.append((block.segment, rows + block.start))
            self.n_rows += len(rows)
        return first

    def merge(self, other: DirtyRows) -> int:
        """Append the rows of another scan task; return the image number of the first."""
        first = self.n_rows
        self.chunks.extend(other.chunks)
        self.n_rows += other.n_rows
        return first

    def by_segment(self) -> list[tuple[slice, Segment, I64]]:
        """Return (image numbers, segment, rows) for each run of rows in one segment."""
        found: list[tuple[slice, Segment, I64]] = []
        start = 0
        for segment, chunks in groupby(self.chunks, itemgetter(0)):
            rows = np.concatenate([rows for _, rows in chunks])
            found.append((slice(start, start + len(rows)), segment, rows))
            start += len(rows)
        return found


class ImageState(NamedTuple):
    """What writes change in `RowImages`."""

    data: dict[int, NDArray[Any]]
    valid: dict[int, Mask]
    written: dict[int, Mask]
    gathered: set[int]
    alive: Mask

    def copy(self) -> ImageState:
        """Return a state that shares nothing with this one."""
        data, valid, written = ({key: x.copy() for key, x in each.items()} for each in self[:3])
        return ImageState(data, valid, written, set(self.gathered), self.alive.copy())


class RowImages:
    """The row images of a batch, as a source of columns (see `compute.expressions.frame`).

    The images of the dirty stored rows come first, followed by `n_new` initially empty ones for new keys.

    Attributes
    ----------
    alive : ndarray of bool, shape (n_rows,)
        Whether the image currently holds a row.
    is_insert_target : ndarray of bool, shape (n_rows,)
        Whether an insert or upsert of the batch names its key.
    range_index : ndarray of int64, shape (n_rows,)
        The index of its key range.
    """

    def __init__(self, table: ScanTable, dirty_rows: DirtyRows, n_new: int) -> None:
        self._table = table
        self._chunks = dirty_rows.by_segment()
        n_stored = dirty_rows.n_rows
        self.n_stored = n_stored
        self.n_rows = n_stored + n_new
        self._data: dict[int, NDArray[Any]] = {}
        self._valid: dict[int, Mask] = {}
        self._gathered: set[int] = set()
        self._written: dict[int, Mask] = {}
        self._position: U64 | None = None
        self.alive: Mask = np.zeros(self.n_rows, np.bool_)
        self.alive[:n_stored] = True
        self.is_insert_target: Mask = np.zeros(self.n_rows, np.bool_)
        self.is_insert_target[n_stored:] = True
        self.range_index: I64 = np.zeros(self.n_rows, np.int64)
        for span, segment, _ in self._chunks:
            self.range_index[span] = segment.range_index

    @property
    def position(self) -> U64:
        """The ring position of each image, fetched on first use."""
        if self._position is None:
            self._position = np.zeros(self.n_rows, np.uint64)
            for span, segment, rows in self._chunks:
                self._position[span] = segment.position[rows]
        return self._position

    def _array(self, column_id: int, *, with_stored: bool) -> NDArray[Any]:
        """Return a column's values. Those of stored rows are fetched only once they are needed."""
        data = self._data.get(column_id)
        if data is None:
            data = self._data[column_id] = np.zeros(self.n_rows, PHYSICAL[self._table.types[column_id]])
        if with_stored and column_id not in self._gathered:
            self._gathered.add(column_id)
            for span, segment, rows in self._chunks:
                data[span] = segment.data[column_id][rows]
                mask = segment.valid.get(column_id)
                if mask is not None:
                    self._mask(column_id)[span] = mask[rows]
        return data

    def _target(self, column_id: int, images: I64) -> NDArray[Any]:
        """Return a column's values for a write to ascending images."""
        with_stored = len(images) > 0 and images.item(0) < self.n_stored
        if with_stored:
            if column_id not in self._written:
                self._written[column_id] = np.zeros(self.n_rows, np.bool_)
            self._written[column_id][images] = True
        return self._array(column_id, with_stored=with_stored)

    def _mask(self, column_id: int) -> Mask:
        """Return a column's writable validity mask, creating it if needed."""
        mask = self._valid.get(column_id)
        if mask is None:
            mask = self._valid[column_id] = np.ones(self.n_rows, np.bool_)
        return mask

    def column(self, column_id: int, *, with_stored: bool = True) -> Value:
        """Return the current values of a column."""
        data = self._array(column_id, with_stored=with_stored)
        dictionary = self._table.dictionaries.get(column_id)
        return Value(self._table.types[column_id], data, self._valid.get(column_id), None, dictionary)

    def store(self, column_id: int, images: I64, value: Value) -> None:
        """Write values, already in the column's type and dictionary, into ascending images."""
        self._target(column_id, images)[images] = value.data
        if column_id not in self._valid and (value.valid is None or value.valid.all()):
            return
        self._mask(column_id)[images] = True if value.valid is None else value.valid

    def clear(self, column_id: int, images: I64) -> None:
        """Write NULL into a column of ascending images."""
        self._target(column_id, images)
        self._mask(column_id)[images] = False

    def save(self) -> ImageState:
        """Return the current state, for `restore`."""
        return ImageState(self._data, self._valid, self._written, self._gathered, self.alive).copy()

    def restore(self, state: ImageState) -> None:
        """Undo the writes since a call of `save`."""
        self._data, self._valid, self._written, self._gathered, self.alive = state.copy()

    def write_back(self) -> None:
        """Apply the final state of the images to the table: updates, then deletes, then inserts."""
        for column_id, written in sorted(self._written.items()):
            data, valid, changed = self._data[column_id], self._valid.get(column_id), written & self.alive
            for span, segment, rows in self._chunks:
                if count := np.count_nonzero(changed[span]):
                    kept = slice(None) if count == len(rows) else changed[span]
                    known = None if valid is None else valid[span][kept]
                    store_if_changed(segment, column_id, rows[kept], data[span][kept], known)
        for span, segment, rows in self._chunks:
            if np.count_nonzero(self.alive[span]) < len(rows):
                segment.mark_deleted(rows[~self.alive[span]])
        self._append_inserted()

    def _append_inserted(self) -> None:
        inserted = self.n_stored + self.alive[self.n_stored :].nonzero()[0]
        if len(inserted):
            columns = {
                each: self.column(each, with_stored=False).take(inserted) for each in self._table.types
            }
            self._table.add_rows(self.range_index[inserted], columns, self.position[inserted])


def store_if_changed(
    segment: Segment, column_id: int, rows: I64, values: NDArray[Any], valid: Mask | None
) -> None:
    """Update some rows, unless they have these values: storing would copy a column that a snapshot shares."""
    if not _holds(segment, column_id, rows, values, valid):
        segment.store(column_id, rows, values, valid)


def _holds(segment: Segment, column_id: int, rows: I64, values: NDArray[Any], valid: Mask | None) -> bool:
    stored, bits = segment.data[column_id], segment.valid.get(column_id)
    if (valid is None or valid[0]) and stored.item(rows.item(0)) != values.item(0):
        return False
    is_known = np.ones(len(rows), np.bool_) if valid is None else valid
    if not (is_known == (True if bits is None else bits[rows])).all():
        return False
    # Bytes distinguish the signs of zero.
    return bool(stored[rows[is_known]].astype(values.dtype).tobytes() == values[is_known].tobytes())


class RowVersions:
    """Copies of the row versions that reads saw during the replay, as a source of columns."""

    def __init__(self, images: RowImages, column_ids: Iterable[int]) -> None:
        self._images = images
        self._column_ids = tuple(sorted(column_ids))
        self._chunks: dict[int, list[Value]] = {column_id: [] for column_id in self._column_ids}
        self._lengths: list[int] = []
        self._joined: dict[int, Value] = {}
        self.n_rows = 0

    def take(self, images: I64) -> int:
        """Copy the current values of some images; return the index of the first copy."""
        return self.add(len(images), lambda column_id: self._images.column(column_id).take(images))

    def add(self, n_rows: int, column: Callable[[int], Value]) -> int:
        """Add row versions, given a function from column id to values; return the index of the first."""
        first = self.n_rows
        for column_id, chunks in self._chunks.items():
            chunks.append(column(column_id))
        self._lengths.append(n_rows)
        self.n_rows += n_rows
        return first

    def column(self, column_id: int) -> Value:
        """Return one column of all versions."""
        found = self._joined.get(column_id)
        if found is None or len(found.data) != self.n_rows:
            found = self._joined[column_id] = self._join(self._chunks[column_id])
        return found

    def _join(self, chunks: list[Value]) -> Value:
        if len(chunks) == 1:
            return chunks[0]
        data = np.concatenate([chunk.data for chunk in chunks])
        valid = None
        if any(chunk.valid is not None for chunk in chunks):
            masks = [np.ones(len(p.data), np.bool_) if p.valid is None else p.valid for p in chunks]
            valid = np.concatenate(masks)
        return Value(chunks[0].type, data, valid, None, chunks[0].dictionary)
