"""Bulk loads in the reference engine: rows are staged in dicts, then applied row by row in one commit step.

`compute.statement.load_steps` specifies the steps, and `LoadExecutor` checks them before calling this code.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any, Self

import numpy as np
from msgspec.structs import replace

from crescando.compute.columns.system_columns import (
    HIDDEN_ORDINAL,
    HIDDEN_POSITION,
    STAGED_ATTEMPT,
    STAGED_ROW,
)
from crescando.compute.expressions.constants import as_value
from crescando.compute.expressions.values import to_column
from crescando.compute.statement.functions import Cause
from crescando.compute.statement.load_steps import (
    REMOVALS,
    Begin,
    Commit,
    Deletion,
    LoadCount,
    LoadRule,
    LoadWork,
    LoadWrite,
    OpenLoad,
    Publish,
    Seal,
    Stage,
)
from crescando.compute.statement.partition import row_positions
from crescando.compute.statement.shape import Column
from crescando.engine.base import TransferChunk
from crescando.engine.kv.rows import Key, KvRow
from crescando.engine.kv.table import KvTable, hashable_key, in_scope, reported_key, sort_key
from crescando.engine.load_executor import LoadExecutor, StepCounts
from crescando.engine.load_state import pack_attempt, pack_row
from crescando.engine.validate import validate_staged
from crescando.engine.write_results import Rejection
from crescando.errors import InvariantError
from crescando.schema import DataType, TableSchema
from crescando.types import KeyRange, Scope

_RowId = tuple[int, int, int]
"""Identifies a staged row, and sorts in load order: (`pack_attempt`, `pack_row`, ring position)."""


@dataclass(slots=True)
class KvStagedRows:
    """The staged rows of one load.

    Attributes
    ----------
    column_ids : list of int
        The supplied columns that still exist.
    rows : dict
        Each row's values by column id. The values are never modified, so snapshots can share them.
    hidden_keys : dict
        Each row's generated key, if the table has no primary key.
    is_sealed : bool
        Whether the keys of these rows are reserved.
    """

    column_ids: list[int]
    rows: dict[_RowId, dict[int, Any]] = field(default_factory=dict)
    hidden_keys: dict[_RowId, Key] = field(default_factory=dict)
    is_sealed: bool = False

    @property
    def n_values(self) -> int:
        """The number of stored values, counting three per row id."""
        return len(self.rows) * (len(self.column_ids) + 3)

    def stored_columns(self, schema: TableSchema) -> list[tuple[int, DataType]]:
        """Return the (id, type) of each transferred column, including any hidden key and the load order."""
        kinds = []
        for column_id in self.column_ids:
            column = schema.column_by_id(column_id)
            assert column is not None
            kinds.append((column_id, column.type))
        key_ids = [] if schema.primary_key else [HIDDEN_POSITION, HIDDEN_ORDINAL]
        return kinds + [(column_id, DataType.INT64) for column_id in (*key_ids, STAGED_ATTEMPT, STAGED_ROW)]

    def keep(self, row_ids: Iterable[_RowId]) -> None:
        """Drop all rows except these."""
        kept = set(row_ids)
        self.rows = {row_id: row for row_id, row in self.rows.items() if row_id in kept}
        self.hidden_keys = {row_id: key for row_id, key in self.hidden_keys.items() if row_id in kept}

    def drop_losers(self, winners: Iterable[tuple[int, int]]) -> None:
        """Keep only the rows of the winning (partition, attempt) pairs."""
        parts = {pack_attempt(*winner) for winner in winners}
        self.keep(row_id for row_id in self.rows if row_id[0] in parts)

    def within(self, scope: Scope) -> list[_RowId]:
        """Return the ids of the rows in a scope."""
        return [row_id for row_id in self.rows if in_scope(row_id[2], scope)]

    def columns(self, schema: TableSchema, row_ids: Sequence[_RowId]) -> tuple[Column, ...]:
        """Return these rows as the columns listed by `stored_columns`."""
        lists: dict[int, list[Any]] = {
            column_id: [self.rows[row_id][column_id] for row_id in row_ids] for column_id in self.column_ids
        }
        if not schema.primary_key:
            lists[HIDDEN_POSITION], lists[HIDDEN_ORDINAL] = (
                [self.hidden_keys[row_id][n] for row_id in row_ids] for n in (0, 1)
            )
        lists[STAGED_ATTEMPT], lists[STAGED_ROW] = ([row_id[n] for row_id in row_ids] for n in (0, 1))
        return tuple(to_column(as_value(lists[i], kind)) for i, kind in self.stored_columns(schema))

    def chunk(self, schema: TableSchema, load: str) -> TransferChunk:
        """Return all rows in the form in which they are transferred."""
        row_ids = list(self.rows)
        positions = np.array([row_id[2] for row_id in row_ids], np.uint64)
        return TransferChunk(schema.id, schema.version, positions, self.columns(schema, row_ids), load)


class _KvStepCounts(StepCounts):
    """The counts of one load step, added a row at a time."""

    def __init__(self, ranges: tuple[KeyRange, ...]) -> None:
        super().__init__(ranges)
        self._failures: dict[int, list[tuple[Any, Cause, Key]]] = {}

    def add(self, count: LoadCount, range_index: int) -> None:
        self._affected[count, range_index] += 1

    def reject(self, count: LoadCount, range_index: int, key: Key, cause: Cause) -> None:
        cell = int(count) * len(self._ranges) + range_index
        self._failures.setdefault(cell, []).append((sort_key(key), cause, key))

    def _rejected(self) -> dict[int, tuple[int, Rejection]]:
        rejected = {}
        for cell, failures in self._failures.items():
            _, cause, key = min(failures, key=lambda failure: failure[:2])
            rejected[cell] = len(failures), Rejection(key, cause.message)
        return rejected


def _replaced_rows(table: KvTable, deletion: Deletion | None) -> list[KvRow]:
    if deletion is None or deletion.shape.where is None:
        return []
    return table.rows_where(deletion.shape.where, deletion.parameters)


class KvLoads(LoadExecutor[KvTable, _KvStepCounts]):
    """The bulk loads of one `KvEngine`."""

    def __init__(self, tables: dict[int, KvTable]) -> None:
        super().__init__(tables, _KvStepCounts)
        self._staged: dict[str, KvStagedRows] = {}

    @property
    def n_rows(self) -> int:
        """The number of staged rows."""
        return sum(len(staged.rows) for staged in self._staged.values())

    @property
    def n_values(self) -> int:
        """The number of staged values, for size estimates."""
        return sum(staged.n_values for staged in self._staged.values())

    def set_ranges(self, ranges: tuple[KeyRange, ...]) -> None:
        """Set the key ranges that the engine owns and drop the rows staged outside them."""
        super().set_ranges(ranges)
        for staged in self._staged.values():
            staged.keep(staged.within(ranges))
        self._update_reservations()

    def _clear_staged(self) -> None:
        self._staged = {}

    def _open(self, load: OpenLoad) -> None:
        schema = self._schema(load.begin.table)
        if schema is not None:
            supplied = [i for i in load.begin.columns if schema.column_by_id(i) is not None]
            self._staged[load.begin.load] = KvStagedRows(supplied, is_sealed=load.sealed_at >= 0)

    def merge(self, shadow: Self) -> None:
        """Take over the records and the staged rows of a shadow engine that is being adopted."""
        super().merge(shadow)
        for load, staged in shadow._staged.items():
            self._staged[load].rows.update(staged.rows)
            self._staged[load].hidden_keys.update(staged.hidden_keys)

    def table_changed(self, table: int) -> None:
        """Update the staged rows after a table was altered or dropped."""
        schema = self._schema(table)
        for load in self._records.loads.values():
            if load.begin.table != table:
                continue
            if schema is None:
                self._staged.pop(load.begin.load, None)
                continue
            staged = self._staged[load.begin.load]
            staged.column_ids = [i for i in staged.column_ids if schema.column_by_id(i) is not None]
        self._update_reservations()

    def _update_reservations(self) -> None:
        """Recompute each table's reserved keys from the sealed loads."""
        for table in self._tables.values():
            table.reserved = set()
        for load in self._records.loads.values():
            staged = self._staged.get(load.begin.load)
            if staged is not None and staged.is_sealed:
                table = self._tables[load.begin.table]
                if table.schema.primary_key:
                    table.reserved.update(
                        hashable_key(self._key(table, x, row_id)) for row_id, x in staged.rows.items()
                    )

    def _key(self, table: KvTable, row: dict[int, Any], row_id: _RowId) -> Key:
        key = tuple(row[table.schema.column(name).id] for name in table.schema.primary_key)
        return table.storage_key(key, row_id[2])

    def _apply(self, work: LoadWork, position: int, counts: _KvStepCounts) -> None:
        super()._apply(work, position, counts)
        self._update_reservations()

    def _count_staged(self, begin: Begin, count: LoadCount, counts: _KvStepCounts) -> None:
        for row_id in self._staged[begin.load].rows:
            counts.add(count, self._range_index_of(row_id))

    def _abort(self, begin: Begin, counts: _KvStepCounts) -> None:
        if begin.load in self._staged:
            self._count_staged(begin, LoadCount.DISCARDED, counts)
            del self._staged[begin.load]

    def _range_index_of(self, row_id: _RowId) -> int:
        return next(
            n for n, key_range in enumerate(self._ranges) if key_range.low <= row_id[2] <= key_range.high
        )

    def _stage(self, begin: Begin, work: Stage, position: int, counts: _KvStepCounts) -> None:
        table, staged = self._tables[begin.table], self._staged[begin.load]
        schema = table.schema
        supplied = dict(zip(begin.columns, work.columns, strict=False))
        positions = row_positions(schema, begin.columns, work.columns).tolist()
        lists = {column_id: column.to_list() for column_id, column in supplied.items()}
        for row, ring_position in enumerate(positions):
            row_id = pack_attempt(work.partition, work.attempt), pack_row(work.chunk, row), ring_position
            if not in_scope(ring_position, self._ranges):
                continue
            if row_id in staged.rows:
                counts.add(LoadCount.STAGED, self._range_index_of(row_id))
                continue
            values = {column_id: items[row] for column_id, items in lists.items()}
            key = self._key(table, values, row_id) or (position, row)
            cause = table.value_error(values)
            if cause is not None:
                key = table.declared_key(KvRow(table.values_of(values), key, ring_position))
                counts.reject(
                    LoadCount.STAGED, self._range_index_of(row_id), reported_key(table.schema, key), cause
                )
                continue
            staged.rows[row_id] = values
            if not schema.primary_key:
                staged.hidden_keys[row_id] = key
            counts.add(LoadCount.STAGED, self._range_index_of(row_id))

    def _commit(self, begin: Begin, work: Commit | Publish, counts: _KvStepCounts) -> None:
        table, staged = self._tables[begin.table], self._staged[begin.load]
        if isinstance(work, Commit):
            staged.drop_losers(work.winners)
        else:
            for row in _replaced_rows(table, work.deletion):
                table.remove(row.key)
                counts.add(LoadCount.DELETED, self._range_index_of((0, 0, row.position)))
        # The load's own reservations must not reject its rows.
        staged.is_sealed = False
        self._update_reservations()
        if begin.write is LoadWrite.OVERWRITE:
            for ring_position in table.clear():
                counts.add(LoadCount.DELETED, self._range_index_of((0, 0, ring_position)))
        if table.schema.global_key and isinstance(work, Commit) and work.has_removals:
            self._match_global_keys(table, staged, counts)
            if begin.write is LoadWrite.UPDATE:
                begin = replace(begin, write=LoadWrite.UPSERT)
        for row_id in sorted(staged.rows):
            self._commit_row(table, begin, staged, row_id, counts)
        del self._staged[begin.load]

    def _match_global_keys(self, table: KvTable, staged: KvStagedRows, counts: _KvStepCounts) -> None:
        """Apply the partition `REMOVALS`, and give one hidden key to the rows with one key and position."""
        ids = [table.schema.column(name).id for name in table.schema.global_key]
        identities = {
            row_id: hashable_key((*(row[each] for each in ids), row_id[2]))
            for row_id, row in sorted(staged.rows.items())
        }
        removed = {each for row_id, each in identities.items() if row_id[0] >= pack_attempt(REMOVALS, 0)}
        hidden_keys: dict[Key, Key] = {}
        for stored in list(table.rows_in(self._ranges)):
            identity = hashable_key((*table.declared_key(stored), stored.position))
            if identity in removed:
                table.remove(stored.key)
            else:
                hidden_keys[identity] = stored.key
        for row_id, identity in identities.items():
            if identity in removed:
                counts.add(LoadCount.MISSING, self._range_index_of(row_id))
                del staged.rows[row_id]
            else:
                staged.hidden_keys[row_id] = hidden_keys.setdefault(identity, staged.hidden_keys[row_id])

    def _seal(self, begin: Begin, work: Seal, counts: _KvStepCounts) -> None:
        table, staged = self._tables[begin.table], self._staged[begin.load]
        staged.drop_losers(work.winners)
        replaced = {hashable_key(row.key) for row in _replaced_rows(table, work.deletion)}
        seen: set[Key] = set()
        kept: list[_RowId] = []
        for row_id in sorted(staged.rows):
            range_index, row = self._range_index_of(row_id), staged.rows[row_id]
            if table.schema.primary_key:
                key = self._key(table, row, row_id)
                hashable = hashable_key(key)
                if hashable in seen:
                    counts.reject(
                        LoadCount.DUPLICATE, range_index, reported_key(table.schema, key), Cause.DUPLICATE_KEY
                    )
                    continue
                seen.add(hashable)
                is_stored = table.get(key) is not None and hashable not in replaced
                cause = Cause.DUPLICATE_KEY if is_stored else None
                if cause is None and hashable in table.reserved:
                    cause = Cause.RESERVED_KEY
                if cause is not None:
                    counts.reject(LoadCount.CLASHING, range_index, reported_key(table.schema, key), cause)
                    continue
            kept.append(row_id)
            counts.add(LoadCount.RESERVED, range_index)
        staged.keep(kept)
        staged.is_sealed = True

    def _commit_row(
        self, table: KvTable, begin: Begin, staged: KvStagedRows, row_id: _RowId, counts: _KvStepCounts
    ) -> None:
        """Apply one staged row according to the load's kind of write and its rule for duplicate keys."""
        range_index, row = self._range_index_of(row_id), staged.rows[row_id]
        key = self._key(table, row, row_id) or staged.hidden_keys[row_id]
        existing, write = table.get(key), begin.write
        if write in (LoadWrite.UPDATE, LoadWrite.DELETE):
            if existing is None:
                counts.add(LoadCount.MISSING, range_index)
            elif write is LoadWrite.UPDATE:
                table.put(existing, row)
                counts.add(LoadCount.UPDATED, range_index)
            else:
                table.remove(key)
                counts.add(LoadCount.DELETED, range_index)
            return
        if existing is None:
            cause = table.insert_error(row, key)
            if cause is not None:
                counts.reject(LoadCount.INSERTED, range_index, reported_key(table.schema, key), cause)
                return
            table.add([KvRow(table.values_of(row), key, row_id[2])])
            counts.add(LoadCount.INSERTED, range_index)
        elif write is LoadWrite.UPSERT:
            table.put(existing, row)
            counts.add(LoadCount.UPDATED, range_index)
        elif write is LoadWrite.INSERT and begin.rule is not LoadRule.REPLACE:
            counts.add(LoadCount.KEPT, range_index)
        else:
            table.remove(key)
            table.add([KvRow(table.values_of(row), key, row_id[2])])
            counts.add(LoadCount.REPLACED, range_index)

    def snapshot(self, scope: Scope) -> list[tuple[TableSchema, str, KvStagedRows]]:
        """Return the schema, load id and a copy of the staged rows for each load with rows in a scope."""
        found = []
        for load, staged in self._staged.items():
            schema = self._tables[self._records.loads[load].begin.table].schema
            row_ids = staged.within(scope)
            if row_ids:
                copy = KvStagedRows(list(staged.column_ids), dict(staged.rows), dict(staged.hidden_keys))
                copy.keep(row_ids)
                found.append((schema, load, copy))
        return found

    def import_chunk(self, chunk: TransferChunk) -> None:
        """Add staged rows transferred from another engine.

        Raises `InvariantError` if their load is not open, or they do not fit the schema or the key ranges.
        """
        staged = self._staged.get(chunk.load)
        schema = self._schema(chunk.table)
        if staged is None or schema is None:
            raise InvariantError(f"received rows of load {chunk.load!r}, which is not open")
        kinds = staged.stored_columns(schema)
        validate_staged(chunk, schema, kinds)
        columns = zip(kinds, chunk.columns, strict=True)
        lists = {column_id: column.to_list() for (column_id, _), column in columns}
        for row, ring_position in enumerate(chunk.position.tolist()):
            if not in_scope(ring_position, self._ranges):
                raise InvariantError(
                    f"staged rows of table {schema.name!r} are outside the expected key ranges"
                )
            values: dict[int, Any] = {column_id: items[row] for column_id, items in lists.items()}
            row_id = values.pop(STAGED_ATTEMPT), values.pop(STAGED_ROW), ring_position
            if not schema.primary_key:
                staged.hidden_keys[row_id] = values.pop(HIDDEN_POSITION), values.pop(HIDDEN_ORDINAL)
            staged.rows[row_id] = values
        self._update_reservations()

    def _export(self, begin: Begin, key_range: KeyRange) -> Sequence[Column] | None:
        staged, schema = self._staged.get(begin.load), self._schema(begin.table)
        if staged is None or schema is None:
            return None
        return staged.columns(schema, staged.within((key_range,)))
