"""Bulk loads in the reference engine: rows are staged in dicts and committed one at a time.

`engine.statement.load_steps` specifies the steps, and `LoadExecutor` checks them before calling this code.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any, Self

from crescando.engine.base import Piece
from crescando.engine.expressions.constants import as_value
from crescando.engine.expressions.values import to_column
from crescando.engine.kv.rows import Key, Row
from crescando.engine.kv.table import KvTable, identity, lies_in, rank, reported
from crescando.engine.load_executor import LoadExecutor, StepCounts
from crescando.engine.load_state import part_of, place
from crescando.engine.statement.functions import Cause
from crescando.engine.statement.load_steps import (
    Begin,
    Commit,
    LoadCount,
    LoadRule,
    LoadWork,
    LoadWrite,
    OpenLoad,
    Publish,
    Seal,
    Stage,
)
from crescando.engine.statement.partition import row_positions
from crescando.engine.statement.shape import Column
from crescando.engine.validate import validate_staged
from crescando.engine.write_results import Rejection
from crescando.errors import InvariantError
from crescando.schema import DataType, TableSchema
from crescando.types import KeyRange, Scope

_Place = tuple[int, int, int]
"""Identifies a staged row, and sorts in load order: (`pack_attempt`, `pack_row`, ring position)."""


@dataclass(slots=True)
class HiddenRows:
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
    rows: dict[_Place, dict[int, Any]] = field(default_factory=dict)
    hidden_keys: dict[_Place, Key] = field(default_factory=dict)
    is_sealed: bool = False

    @property
    def n_values(self) -> int:
        """The number of stored values, counting three per row id."""
        return len(self.rows) * (len(self.column_ids) + 3)

    def kinds(self, schema: TableSchema) -> list[tuple[int, DataType]]:
        """Return the (id, type) of each transferred column.

        As in `engine.storage.table`, ids -1 and -2 are the hidden key, and -3 and -4 the load order.
        """
        kinds = []
        for column_id in self.column_ids:
            column = schema.column_by_id(column_id)
            assert column is not None
            kinds.append((column_id, column.type))
        hidden = [] if schema.primary_key else [-1, -2]
        return kinds + [(column_id, DataType.INT64) for column_id in (*hidden, -3, -4)]

    def keep(self, places: Iterable[_Place]) -> None:
        """Drop all rows except these."""
        kept = set(places)
        self.rows = {at: row for at, row in self.rows.items() if at in kept}
        self.hidden_keys = {at: key for at, key in self.hidden_keys.items() if at in kept}

    def drop_losers(self, winners: Iterable[tuple[int, int]]) -> None:
        """Keep only the rows of the winning (partition, attempt) pairs."""
        parts = {part_of(*winner) for winner in winners}
        self.keep(at for at in self.rows if at[0] in parts)

    def within(self, scope: Scope) -> list[_Place]:
        """Return the ids of the rows in a scope."""
        return [at for at in self.rows if lies_in(at[2], scope)]

    def columns(self, schema: TableSchema, places: Sequence[_Place]) -> tuple[Column, ...]:
        """Return these rows as the columns listed by `stored_columns`."""
        lists: dict[int, list[Any]] = {
            column_id: [self.rows[at][column_id] for at in places] for column_id in self.column_ids
        }
        if not schema.primary_key:
            lists[-1], lists[-2] = ([self.hidden_keys[at][n] for at in places] for n in (0, 1))
        lists[-3], lists[-4] = ([at[n] for at in places] for n in (0, 1))
        return tuple(to_column(as_value(lists[i], kind)) for i, kind in self.kinds(schema))


class _Shares(StepCounts):
    """The counts of one load step, added a row at a time."""

    def __init__(self, ranges: tuple[KeyRange, ...]) -> None:
        super().__init__(ranges)
        self._failures: dict[int, list[tuple[Any, Cause, Key]]] = {}

    def add(self, count: LoadCount, arc: int) -> None:
        self._affected[count, arc] += 1

    def reject(self, count: LoadCount, arc: int, key: Key, cause: Cause) -> None:
        cell = int(count) * len(self._ranges) + arc
        self._failures.setdefault(cell, []).append((rank(key), cause, key))

    def _rejected(self) -> dict[int, tuple[int, Rejection]]:
        rejected = {}
        for cell, failures in self._failures.items():
            _, cause, key = min(failures, key=lambda failure: failure[:2])
            rejected[cell] = len(failures), Rejection(key, cause.text)
        return rejected


class KvLoads(LoadExecutor[KvTable, _Shares]):
    """The bulk loads of one `KvEngine`."""

    def __init__(self, tables: dict[int, KvTable]) -> None:
        super().__init__(tables, _Shares)
        self._hidden: dict[str, HiddenRows] = {}

    @property
    def n_rows(self) -> int:
        """The number of staged rows."""
        return sum(len(hidden.rows) for hidden in self._hidden.values())

    @property
    def n_values(self) -> int:
        """The number of staged values, for size estimates."""
        return sum(hidden.n_values for hidden in self._hidden.values())

    def set_arcs(self, ranges: tuple[KeyRange, ...]) -> None:
        """Set the key ranges that the engine owns and drop the rows staged outside them."""
        super().set_arcs(ranges)
        for hidden in self._hidden.values():
            hidden.keep(hidden.within(ranges))
        self._reserve()

    def _clear_staged(self) -> None:
        self._hidden = {}

    def _open(self, load: OpenLoad) -> None:
        schema = self._schema(load.begin.table)
        if schema is not None:
            given = [i for i in load.begin.columns if schema.column_by_id(i) is not None]
            self._hidden[load.begin.load] = HiddenRows(given, is_sealed=load.sealed_at >= 0)

    def merge(self, shadow: Self) -> None:
        """Take over the records and the staged rows of a shadow engine that is being adopted."""
        super().merge(shadow)
        for load, hidden in shadow._hidden.items():
            self._hidden[load].rows.update(hidden.rows)
            self._hidden[load].hidden_keys.update(hidden.hidden_keys)

    def changed(self, table: int) -> None:
        """Update the staged rows after a table was altered or dropped."""
        schema = self._schema(table)
        for load in self._records.loads.values():
            if load.begin.table != table:
                continue
            if schema is None:
                self._hidden.pop(load.begin.load, None)
                continue
            hidden = self._hidden[load.begin.load]
            hidden.column_ids = [i for i in hidden.column_ids if schema.column_by_id(i) is not None]
        self._reserve()

    def _reserve(self) -> None:
        """Recompute each table's reserved keys from the sealed loads."""
        for table in self._tables.values():
            table.reserved = set()
        for load in self._records.loads.values():
            hidden = self._hidden.get(load.begin.load)
            if hidden is not None and hidden.is_sealed:
                table = self._tables[load.begin.table]
                if table.schema.primary_key:
                    table.reserved.update(identity(self._key(table, x, at)) for at, x in hidden.rows.items())

    def _key(self, table: KvTable, row: dict[int, Any], at: _Place) -> Key:
        key = tuple(row[table.schema.column(name).id] for name in table.schema.primary_key)
        return table.key_at(key, at[2])

    def _apply(self, work: LoadWork, position: int, counts: _Shares) -> None:
        super()._apply(work, position, counts)
        self._reserve()

    def _count_staged(self, begin: Begin, count: LoadCount, counts: _Shares) -> None:
        for at in self._hidden[begin.load].rows:
            counts.add(count, self._arc_of(at))

    def _abort(self, begin: Begin, counts: _Shares) -> None:
        if begin.load in self._hidden:
            self._count_staged(begin, LoadCount.DISCARDED, counts)
            del self._hidden[begin.load]

    def _arc_of(self, at: _Place) -> int:
        return next(n for n, arc in enumerate(self._ranges) if arc.low <= at[2] <= arc.high)

    def _stage(self, begin: Begin, work: Stage, position: int, counts: _Shares) -> None:
        table, hidden = self._tables[begin.table], self._hidden[begin.load]
        schema = table.schema
        given = dict(zip(begin.columns, work.columns, strict=False))
        positions = row_positions(schema, begin.columns, work.columns).tolist()
        lists = {column_id: column.to_list() for column_id, column in given.items()}
        for row, ring in enumerate(positions):
            at = part_of(work.partition, work.attempt), place(work.chunk, row), ring
            if not lies_in(ring, self._ranges):
                continue
            if at in hidden.rows:
                counts.add(LoadCount.STAGED, self._arc_of(at))
                continue
            values = {column_id: items[row] for column_id, items in lists.items()}
            key = self._key(table, values, at) or (position, row)
            cause = table.fault_of_given(values)
            if cause is not None:
                counts.reject(LoadCount.STAGED, self._arc_of(at), reported(table.schema, key), cause)
                continue
            hidden.rows[at] = values
            if not schema.primary_key:
                hidden.hidden_keys[at] = key
            counts.add(LoadCount.STAGED, self._arc_of(at))

    def _commit(self, begin: Begin, work: Commit | Publish, counts: _Shares) -> None:
        table, hidden = self._tables[begin.table], self._hidden[begin.load]
        if isinstance(work, Commit):
            hidden.drop_losers(work.winners)
        # The load's own reservations must not reject its rows.
        hidden.is_sealed = False
        self._reserve()
        if begin.write is LoadWrite.OVERWRITE:
            for ring in table.clear():
                counts.add(LoadCount.DELETED, self._arc_of((0, 0, ring)))
        for at in sorted(hidden.rows):
            self._show_row(table, begin, hidden, at, counts)
        del self._hidden[begin.load]

    def _seal(self, begin: Begin, work: Seal, counts: _Shares) -> None:
        table, hidden = self._tables[begin.table], self._hidden[begin.load]
        hidden.drop_losers(work.winners)
        seen: set[Key] = set()
        kept: list[_Place] = []
        for at in sorted(hidden.rows):
            arc, row = self._arc_of(at), hidden.rows[at]
            if table.schema.primary_key:
                key = self._key(table, row, at)
                known = identity(key)
                if known in seen:
                    counts.reject(LoadCount.DUPLICATE, arc, reported(table.schema, key), Cause.DUPLICATE_KEY)
                    continue
                seen.add(known)
                cause = Cause.DUPLICATE_KEY if table.get(key) is not None else None
                if cause is None and known in table.reserved:
                    cause = Cause.RESERVED_KEY
                if cause is not None:
                    counts.reject(LoadCount.CLASHING, arc, reported(table.schema, key), cause)
                    continue
            kept.append(at)
            counts.add(LoadCount.RESERVED, arc)
        hidden.keep(kept)
        hidden.is_sealed = True

    def _show_row(
        self, table: KvTable, begin: Begin, hidden: HiddenRows, at: _Place, counts: _Shares
    ) -> None:
        arc, row = self._arc_of(at), hidden.rows[at]
        key = self._key(table, row, at) or hidden.hidden_keys[at]
        known, write = table.get(key), begin.write
        if write in (LoadWrite.UPDATE, LoadWrite.DELETE):
            if known is None:
                counts.add(LoadCount.MISSING, arc)
            elif write is LoadWrite.UPDATE:
                table.put(known, row)
                counts.add(LoadCount.UPDATED, arc)
            else:
                table.remove(key)
                counts.add(LoadCount.DELETED, arc)
            return
        if known is None:
            cause = table.fault_of_birth(row, key)
            if cause is not None:
                counts.reject(LoadCount.INSERTED, arc, reported(table.schema, key), cause)
                return
            table.add([Row(table.values_of(row), key, at[2])])
            counts.add(LoadCount.INSERTED, arc)
        elif write is LoadWrite.UPSERT:
            table.put(known, row)
            counts.add(LoadCount.UPDATED, arc)
        elif write is LoadWrite.INSERT and begin.rule is not LoadRule.REPLACE:
            counts.add(LoadCount.KEPT, arc)
        else:
            table.remove(key)
            table.add([Row(table.values_of(row), key, at[2])])
            counts.add(LoadCount.REPLACED, arc)

    def pieces(self, scope: Scope) -> list[tuple[TableSchema, str, HiddenRows]]:
        """Return the schema, load id and a copy of the staged rows for each load with rows in a scope."""
        found = []
        for load, hidden in self._hidden.items():
            schema = self._tables[self._records.loads[load].begin.table].schema
            places = hidden.within(scope)
            if places:
                some = HiddenRows(list(hidden.column_ids), dict(hidden.rows), dict(hidden.hidden_keys))
                some.keep(places)
                found.append((schema, load, some))
        return found

    def take_in(self, piece: Piece) -> None:
        """Add staged rows transferred from another engine.

        Raises `InvariantError` if their load is not open, or they do not fit the schema or the key ranges.
        """
        hidden = self._hidden.get(piece.load)
        schema = self._schema(piece.table)
        if hidden is None or schema is None:
            raise InvariantError(f"received rows of load {piece.load!r}, which is not open")
        kinds = hidden.kinds(schema)
        validate_staged(piece, schema, kinds)
        columns = zip(kinds, piece.columns, strict=True)
        lists = {column_id: column.to_list() for (column_id, _), column in columns}
        for row, ring in enumerate(piece.position.tolist()):
            if not lies_in(ring, self._ranges):
                raise InvariantError(
                    f"staged rows of table {schema.name!r} are outside the expected key ranges"
                )
            values: dict[int, Any] = {column_id: items[row] for column_id, items in lists.items()}
            at = values.pop(-3), values.pop(-4), ring
            if not schema.primary_key:
                hidden.hidden_keys[at] = values.pop(-1), values.pop(-2)
            hidden.rows[at] = values
        self._reserve()

    def _export(self, begin: Begin, key_range: KeyRange) -> Sequence[Column] | None:
        hidden, schema = self._hidden.get(begin.load), self._schema(begin.table)
        if hidden is None or schema is None:
            return None
        return hidden.columns(schema, hidden.within((key_range,)))
