"""Execute the steps of bulk loads in the scan engine.

Staged rows are validated and encoded on arrival, and kept in segments that scans do not see. The `publish`
module makes them visible.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from crescando.engine.columns.sort_keys import I64
from crescando.engine.expressions.values import Value, one_zero
from crescando.engine.load_executor import LoadExecutor
from crescando.engine.load_state import part_of, place
from crescando.engine.scan.bulk.publish import Shares, drop_losers, publish, seal, show
from crescando.engine.scan.write.inserts import own, row_errors
from crescando.engine.statement.load_steps import (
    Begin,
    Commit,
    LoadCount,
    OpenLoad,
    Publish,
    Seal,
    Stage,
)
from crescando.engine.statement.partition import row_positions
from crescando.engine.statement.shape import Column
from crescando.engine.storage.export import export_hidden
from crescando.engine.storage.table import (
    HIDDEN_ORDINAL,
    HIDDEN_POSITION,
    STAGED_PART,
    STAGED_ROW,
    Hidden,
    Table,
)
from crescando.schema import DataType
from crescando.types import KeyRange


class Loads(LoadExecutor[Table, Shares]):
    """The open loads of one scan engine. `LoadExecutor` tracks their state and calls these methods."""

    def __init__(self, tables: dict[int, Table]) -> None:
        super().__init__(tables, Shares)

    def _clear_staged(self) -> None:
        for table in self._tables.values():
            table.hidden.clear()

    def _open(self, load: OpenLoad) -> None:
        table = self._tables.get(load.begin.table)
        if table is not None:
            given = [column_id for column_id in load.begin.columns if column_id in table.types]
            hidden = table.hidden[load.begin.load] = Hidden(table, given)
            hidden.is_sealed = load.sealed_at >= 0

    def _count_staged(self, begin: Begin, count: LoadCount, counts: Shares) -> None:
        counts.add_segments(count, self._tables[begin.table].hidden[begin.load])

    def _abort(self, begin: Begin, counts: Shares) -> None:
        if (table := self._tables.get(begin.table)) is not None:
            counts.add_segments(LoadCount.DISCARDED, table.hidden.pop(begin.load))
            table.look_for_texts()

    def _seal(self, begin: Begin, work: Seal, counts: Shares) -> None:
        table = self._tables[begin.table]
        drop_losers(table.hidden[begin.load], work.winners)
        seal(table, table.hidden[begin.load], counts)

    def _commit(self, begin: Begin, work: Commit | Publish, counts: Shares) -> None:
        table = self._tables[begin.table]
        hidden = table.hidden[begin.load]
        if isinstance(work, Publish):
            publish(table, hidden, counts)
        else:
            drop_losers(hidden, work.winners)
            show(table, hidden, begin, counts)
        del table.hidden[begin.load]
        table.look_for_texts()

    def _stage(self, begin: Begin, work: Stage, position: int, counts: Shares) -> None:
        table = self._tables[begin.table]
        schema = table.schema
        given = dict(zip(begin.columns, work.columns, strict=False))
        positions = row_positions(schema, begin.columns, work.columns)
        arcs = table.arc_of(positions)
        rows: I64 = np.arange(len(arcs))
        if len(arcs) and int(arcs.min()) < 0:
            rows = (arcs >= 0).nonzero()[0]
        hidden = table.hidden[work.load]
        part, first = part_of(work.partition, work.attempt), place(work.chunk, 0)
        known = hidden.knows(part, first + rows, positions[rows])
        if known.any():
            counts.add(LoadCount.STAGED, arcs[rows[known]])
            rows = rows[~known]
        every: I64 | slice = slice(None) if len(rows) == len(arcs) else rows
        values = {i: own(column, every, table.pools.get(i)) for i, column in given.items()}
        for key_id in table.key_ids if schema.primary_key else ():
            values[key_id] = one_zero(values[key_id])
        arcs, positions = arcs[every], positions[every]
        errors = row_errors(table, values, len(rows))
        values[STAGED_PART] = Value(DataType.INT64, np.full(len(rows), part))
        values[STAGED_ROW] = Value(DataType.INT64, first + rows)
        if not schema.primary_key:
            values[HIDDEN_POSITION] = Value(DataType.INT64, np.full(len(rows), position))
            values[HIDDEN_ORDINAL] = Value(DataType.INT64, rows)
        if errors.any():
            bad, kept = errors.nonzero()[0], (errors == 0).nonzero()[0]
            keys = [values[key_id].take(bad) for key_id in table.key_ids]
            counts.reject(LoadCount.STAGED, arcs[bad], keys, errors[bad])
            values = {column_id: value.take(kept) for column_id, value in values.items()}
            arcs, positions = arcs[kept], positions[kept]
        hidden.take_in(arcs, values, positions)
        counts.add(LoadCount.STAGED, arcs)

    def _export(self, begin: Begin, key_range: KeyRange) -> Sequence[Column] | None:
        table = self._tables.get(begin.table)
        return None if table is None else export_hidden(table.hidden[begin.load], key_range)
