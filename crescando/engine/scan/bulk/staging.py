"""Execute the steps of bulk loads in the scan engine.

Staged rows are validated on arrival, and kept in segments that scans do not see. The `publish`
module makes them visible.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING

import numpy as np

from crescando.compute.columns.encoded import ColumnData
from crescando.compute.columns.frame_of_reference import FrameOfReference
from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.columns.system_columns import (
    HIDDEN_ORDINAL,
    HIDDEN_POSITION,
    STAGED_ATTEMPT,
    STAGED_ROW,
)
from crescando.compute.expressions.values import Value, normalise_zero
from crescando.compute.statement.encoded_rows import EncodedRows, EncodedValues
from crescando.compute.statement.load_steps import (
    Begin,
    Commit,
    LoadCount,
    LoadWrite,
    OpenLoad,
    Publish,
    Seal,
    Stage,
)
from crescando.compute.statement.owned_ranges import containing
from crescando.compute.statement.partition import U64, row_positions
from crescando.compute.statement.shape import Column
from crescando.engine.load_executor import LoadExecutor
from crescando.engine.load_state import pack_attempt, pack_row
from crescando.engine.scan.branches.load_counts import ScanStepCounts
from crescando.engine.scan.bulk.publish import commit, publish, seal
from crescando.engine.storage.key_search import index_ahead
from crescando.engine.storage.segment import Segment
from crescando.engine.storage.table import (
    ScanTable,
    StagedRows,
)
from crescando.schema import ColumnDef, DataType
from crescando.types import KeyRange

if TYPE_CHECKING:
    from crescando.engine.scan.branches.loads import LoadBranch, Winners
    from crescando.engine.scan.branches.registry import ScanBranches


class ScanLoads(LoadExecutor[ScanTable, ScanStepCounts]):
    """The open loads of one scan engine. `LoadExecutor` tracks their state and calls these methods."""

    def __init__(self, tables: dict[int, ScanTable]) -> None:
        super().__init__(tables, ScanStepCounts)
        self.branches: ScanBranches | None = None

    def _clear_staged(self) -> None:
        for table in self._tables.values():
            table.staged.clear()

    def _open(self, load: OpenLoad) -> None:
        table = self._tables.get(load.begin.table)
        if table is not None:
            staged = table.staged[load.begin.load] = StagedRows(table, load.begin)
            staged.is_sealed = load.sealed_at >= 0

    def _count_staged(self, begin: Begin, count: LoadCount, counts: ScanStepCounts) -> None:
        counts.add_segments(count, self._tables[begin.table].staged[begin.load])

    def _abort(self, begin: Begin, counts: ScanStepCounts) -> None:
        if (table := self._tables.get(begin.table)) is not None:
            counts.add_segments(LoadCount.DISCARDED, table.staged.pop(begin.load))
            table.schedule_gc()

    def _seal(self, begin: Begin, work: Seal, counts: ScanStepCounts) -> None:
        table = self._tables[begin.table]
        staged = table.staged[begin.load]
        replaced = self._replaced(work) if table.schema.primary_key else {}
        seal(table, staged, work.winners, self._prepared(staged, work.winners), replaced, counts)

    def _replaced(self, work: Seal | Publish) -> dict[Segment, Mask]:
        if work.deletion is None:
            return {}
        assert self.branches is not None
        return self.branches.replaced_rows(work.deletion, is_final=isinstance(work, Publish))

    def _prepared(self, staged: StagedRows, winners: Winners) -> LoadBranch | None:
        return None if self.branches is None else self.branches.load_branch(staged, winners)

    def _commit(self, begin: Begin, work: Commit | Publish, counts: ScanStepCounts) -> None:
        table = self._tables[begin.table]
        staged = table.staged[begin.load]
        n_rows_max = table.n_rows + staged.n_stored
        if isinstance(work, Publish):
            publish(table, staged, self._replaced(work), counts)
        else:
            commit(table, staged, work.winners, self._prepared(staged, work.winners), counts)
        del table.staged[begin.load]
        table.note_load(has_only_added=table.n_rows == n_rows_max)

    def _stage(self, begin: Begin, work: Stage, position: int, counts: ScanStepCounts) -> None:
        """Validate and stage a chunk's rows in the owned key ranges; rows staged before are only counted."""
        from crescando.engine.scan.bulk.intake import with_table_codes
        from crescando.engine.scan.write.inserts import row_errors

        table = self._tables[begin.table]
        schema = table.schema
        supplied = EncodedRows.of(work.columns)
        positions = row_positions(schema, begin.columns, work.columns)
        range_indexes = _range_indexes(table, positions)
        rows: I64 = np.arange(len(range_indexes))
        if len(range_indexes) and int(range_indexes.min()) < 0:
            rows = (range_indexes >= 0).nonzero()[0]
        staged = table.staged[work.load]
        part, first = pack_attempt(work.partition, work.attempt), pack_row(work.chunk, 0)
        if (part, work.chunk) in staged.chunks:
            is_duplicate = staged.already_staged(part, first + rows, positions[rows])
            counts.add(LoadCount.STAGED, range_indexes[rows[is_duplicate]])
            rows = rows[~is_duplicate]
        if len(rows) < supplied.n_rows:
            supplied, range_indexes, positions = supplied.take(rows), range_indexes[rows], positions[rows]
        values = with_table_codes(table, begin.columns, supplied)

        def decoded(column_id: int) -> Value:
            kind, data, valid, _ = values[column_id]
            return Value(kind, data[:], valid, None, table.dictionaries.get(column_id))

        for key_id in table.key_ids:
            if table.types[key_id].is_float:
                values[key_id] = values[key_id]._replace(data=normalise_zero(decoded(key_id)).data)
        checked = [
            column.id
            for column in schema.columns
            if column.id in values and _may_be_invalid(column, values[column.id], schema.partition_key)
        ]
        errors = row_errors(table, {column_id: decoded(column_id) for column_id in checked}, len(rows))
        values[STAGED_ATTEMPT] = EncodedValues(DataType.INT64, np.full(len(rows), part))
        values[STAGED_ROW] = EncodedValues(DataType.INT64, first + rows)
        if not schema.primary_key:
            values[HIDDEN_POSITION] = EncodedValues(DataType.INT64, np.full(len(rows), position))
            values[HIDDEN_ORDINAL] = EncodedValues(DataType.INT64, _encoded_ordinals(rows))
        if errors.any():
            bad, kept = errors.nonzero()[0], (errors == 0).nonzero()[0]
            keys = [decoded(key_id).take(bad) for key_id in table.declared_ids]
            counts.reject(LoadCount.STAGED, range_indexes[bad], keys, errors[bad])
            table.n_changed += len(bad)  # Their strings have been added.
            values = {column_id: value.take(kept) for column_id, value in values.items()}
            range_indexes, positions = range_indexes[kept], positions[kept]
        staged.add_rows(range_indexes, values, positions)
        if schema.primary_key and begin.write not in (LoadWrite.UPDATE, LoadWrite.DELETE):
            index_ahead(staged.all_segments(), table.key_ids)
        counts.add(LoadCount.STAGED, range_indexes)

    def _export(self, begin: Begin, key_range: KeyRange) -> Sequence[Column] | None:
        from crescando.engine.storage.export import export_staged

        table = self._tables.get(begin.table)
        return None if table is None else export_staged(table.staged[begin.load], key_range)


def _range_indexes(table: ScanTable, positions: U64) -> I64:
    """Like `ScanTable.range_index_of`, without a search for each row if the chunk lies in one key range."""
    if len(positions):
        index = containing(table.ranges, int(positions.min()))
        if index >= 0 and int(positions.max()) <= table.ranges[index].high:
            return np.full(len(positions), index)
    return table.range_index_of(positions)


def _encoded_ordinals(rows: I64) -> ColumnData:
    """Encode the ascending row numbers of all chunks in one frame, which segments then take unchanged."""
    base = 1 << 15
    if not len(rows) or rows[-1] >= 2 * base:
        return rows
    return FrameOfReference((rows - base).astype(np.int16), base, 1, rows.dtype)


def _may_be_invalid(column: ColumnDef, values: EncodedValues, partition_key: str) -> bool:
    """Return whether `row_errors` has anything to test in a column, which must then be decoded."""
    if values.valid is not None and not column.nullable:
        return True
    return column.type.descriptor.bounds is not None or (
        column.type.is_float and column.name == partition_key
    )
