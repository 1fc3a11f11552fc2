"""Find the rows in which a table differs from the fork that replaces it, for its feeds.

Segments with the same `Segment.numbering` are compared in the columns that they no longer share. The rows
that remain are matched by their keys or, without a key, by their values.
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

import numpy as np

from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.expressions.frame import GatherSource
from crescando.compute.expressions.row_hash import hash_rows
from crescando.compute.expressions.values import Value, concatenate
from crescando.engine.changes import CAPTURED_MAX, Captured
from crescando.engine.scan.write.capture import ChangeRecorder
from crescando.engine.storage.segment import Block, Segment
from crescando.engine.storage.table import ScanTable
from crescando.schema import DataType

COMPARED_ROWS_MAX = 4 * CAPTURED_MAX
"""With more rows that may differ, feeds resynchronize."""


class _SomeRows(NamedTuple):
    segment: Segment
    is_selected: Mask


class _Gathered(GatherSource):
    """A copy of some rows of a table, in the columns `column_ids`."""

    def __init__(self, table: ScanTable, parts: Sequence[_SomeRows], column_ids: Sequence[int]) -> None:
        blocks = [
            (Block(segment, 0, segment.n_rows, table.types, table.dictionaries), is_selected.nonzero()[0])
            for segment, is_selected in parts
            if is_selected.any()
        ]
        lengths = [len(rows) for _, rows in blocks]
        self.range_indexes = np.repeat([block.segment.range_index for block, _ in blocks], lengths)
        self._values = {
            key: concatenate([block.take(key, rows) for block, rows in blocks], lengths)
            for key in (column_ids if blocks else ())
        }

    @property
    def n_rows(self) -> int:
        return len(self.range_indexes)

    def column(self, column_id: int) -> Value:
        return self._values[column_id]

    def take(self, column_id: int, rows: I64) -> Value:
        return self._values[column_id].take(rows)

    def hashes(self, column_ids: Sequence[int], seed: int) -> I64:
        """Return a hash of each row's key range and values. Equal rows get consecutive ones."""
        if not self.n_rows:
            return np.zeros(0, np.int64)
        values = [self._values[key] for key in column_ids]
        signs = [Value(DataType.BOOL, np.signbit(x.data), x.valid) for x in values if x.type.is_float]
        first = Value(DataType.INT64, np.array([seed], np.int64)), Value(DataType.INT64, self.range_indexes)
        hashes: I64 = hash_rows([*first, *values, *signs]).data
        order = hashes.argsort()
        ascending = hashes[order]
        hashes[order] += np.arange(len(order)) - np.searchsorted(ascending, ascending)
        return hashes


def fork_changes(table: ScanTable, fork: ScanTable, position: int, step: int) -> list[Captured]:
    """Return what replacing the rows of a table by those of its fork will change."""
    before, after = list[_SomeRows](), list[_SomeRows]()
    n_rows, schema = 0, table.schema
    for is_new, rows in _candidates(table, fork):
        (after if is_new else before).append(rows)
        n_rows += int(np.count_nonzero(rows.is_selected))
        if n_rows > COMPARED_ROWS_MAX:
            return [Captured(schema.id, schema.version, position, None)]
    ids = [each.id for each in schema.columns]
    old, new, recorder = _Gathered(table, before, ids), _Gathered(fork, after, ids), ChangeRecorder(table)
    old_hashes, new_hashes = old.hashes(ids, position), new.hashes(ids, position)
    is_gone, is_added = ~np.isin(old_hashes, new_hashes), ~np.isin(new_hashes, old_hashes)

    def record(first: _Gathered, first_rows: I64, last: _Gathered, last_rows: I64, order: int) -> None:
        if len(first_rows):
            recorder.before(first, first_rows, first is old)
            positions, steps = np.full(len(last_rows), position), np.full(len(last_rows), order)
            recorder.after(last, last_rows, last is new, positions, steps, last.range_indexes[last_rows])

    if schema.declared_key:
        keys = old.hashes(table.declared_ids, position), new.hashes(table.declared_ids, position)
        _, old_rows, new_rows = np.intersect1d(*keys, return_indices=True)
        is_updated = is_gone[old_rows]
        record(old, old_rows[is_updated], new, new_rows[is_updated], step)
        is_gone[old_rows] = is_added[new_rows] = False
    record(old, is_gone.nonzero()[0], old, is_gone.nonzero()[0], step)
    record(new, is_added.nonzero()[0], new, is_added.nonzero()[0], step)
    return recorder.captured()


def _candidates(table: ScanTable, fork: ScanTable) -> Iterator[tuple[bool, _SomeRows]]:
    """Yield the live rows that may differ, and whether they are the fork's."""
    unpaired = {each.numbering: each for each in table.all_segments()}
    has_same_codes = all(each is fork.dictionaries[key] for key, each in table.dictionaries.items())
    for new in fork.all_segments():
        is_new = new.live_rows().copy()
        if has_same_codes and (old := unpaired.pop(new.numbering, None)) is not None:
            is_old, common = old.live_rows().copy(), slice(0, min(old.n_rows, new.n_rows))
            is_same = is_old[common] & is_new[common]
            for column in table.schema.columns:
                if not new.shares_column(old, column.id):
                    is_same &= _are_equal(old, new, column.id, common)
            is_old[common] &= ~is_same
            is_new[common] &= ~is_same
            yield False, _SomeRows(old, is_old)
        yield True, _SomeRows(new, is_new)
    for old in unpaired.values():
        yield False, _SomeRows(old, old.live_rows())


def _are_equal(old: Segment, new: Segment, column_id: int, rows: slice) -> Mask:
    first, second = (each.data[column_id][rows] for each in (old, new))
    if first.dtype.kind == "f":
        first, second = (each.view(f"i{each.itemsize}") for each in (first, second))
    is_equal = (first == second).reshape(len(first), -1).all(axis=1)
    was_known, is_known = (
        each.valid[column_id][rows] if column_id in each.valid else np.True_ for each in (old, new)
    )
    found: Mask = (was_known == is_known) & (is_equal | ~is_known)
    return found
