"""Aggregate joined rows for all queries of a pass.

Each distinct combination of keys is a *cell*. Cells and arguments are computed once per row, and then each
query of the row's set adds them to its own group, the *slot* of that cell and query.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import numpy as np

from crescando.engine import kernels
from crescando.engine.columns.dictionary import Dictionary
from crescando.engine.columns.sort_keys import I64
from crescando.engine.expressions.aggregate import Accumulator
from crescando.engine.expressions.frame import Frame
from crescando.engine.expressions.values import (
    Value,
    concatenate,
    empty,
    new_dictionary,
    normalise_zero,
    recode,
)
from crescando.engine.join_plan import indexes_in
from crescando.engine.kernels.grouping import group_order
from crescando.engine.kernels.joining import ALL_ROWS
from crescando.engine.scan.joins.rows import JoinedRows, PassFailed, Queries, value_of
from crescando.engine.scan.read.numbering import Numbering
from crescando.engine.scan.read.totals import ROW_COUNT, SlotTotals
from crescando.engine.statement.shape import Aggregate, ColumnRef, Term
from crescando.schema import DataType

ROWS_MAX = 1 << 30
"""The rows that one scan task can aggregate. More could overflow a sum of 32-bit digits."""

_ONE: I64 = np.ones(1, np.int64)


class SetTotals(SlotTotals):
    """The groups that one scan task has found."""

    def __init__(self, keys: Sequence[Term], aggregates: Sequence[Aggregate], queries: Queries) -> None:
        super().__init__(aggregates)
        self._keys, self._queries = keys, queries
        self._terms = [*keys, *(each.term for each in aggregates)]
        self._is_shared = len(queries.variants(indexes_in(self._terms))) == 1
        self._dictionaries: dict[int, Dictionary] = {}
        self._numberings = [Numbering() for _ in keys]
        self._cell_keys: list[list[Value]] = []
        self._n_cells, self._n_rows = int(not keys), 0
        self._pairs = Numbering() if len(queries.numbers) > 1 else None
        """Numbers the (cell, query) pairs. With one query, the slots are the cells."""
        self._slot_pairs: list[tuple[I64, I64]] = [(ALL_ROWS, ALL_ROWS)]
        if not keys:
            self._slots(np.zeros(len(queries.numbers), np.int64), np.array(queries.numbers))

    @property
    def n_bytes(self) -> int:
        """The estimated memory, including what `finish` needs."""
        n_values = len(self._keys) + 4 * len(self._aggregates)
        return 8 * (self.n_entries * (n_values + 6) + self._n_cells * 6 * len(self._keys))

    def add(self, rows: JoinedRows) -> None:
        """Add rows."""
        self._n_rows += rows.n_rows
        if self._n_rows > ROWS_MAX:
            raise PassFailed(f"the join aggregates more than {ROWS_MAX} rows; check its conditions")
        if self._pairs is None:
            self._add(self._queries.frame(rows), [(ALL_ROWS, ALL_ROWS)])
        elif self._is_shared:
            self._add(self._queries.frame(rows), rows.pairs())
        else:
            for at, owners in rows.pairs():
                if len(at):
                    self._add(self._queries.frame(rows, at, owners), [(ALL_ROWS, owners)])

    def _add(self, frame: Frame, chunks: Iterable[tuple[I64, I64]]) -> None:
        values = [
            None if x is None else self._stable(n, value_of(x, frame)) for n, x in enumerate(self._terms)
        ]
        n_keys = len(self._keys)
        cells = self._cells([each for each in values[:n_keys] if each is not None], frame.n_rows)
        found, others = self._split(values[n_keys:], splits_floats=True)
        fields = {ROW_COUNT: _ONE} | {x: np.require(each, np.int64, "C") for x, each in found.items()}
        for at, owners in chunks:
            if self._pairs is not None and not len(owners):
                continue
            slots = self._slots(cells.take(at) if len(at) else cells, owners)
            for field, numbers in fields.items():
                self._merge(field, slots, numbers, at)
            self._add_others(slots, {n: each.take(at) if len(at) else each for n, each in others.items()})

    def _stable(self, index: int, value: Value) -> Value:
        """Recode computed strings, which come with a new dictionary each time."""
        if not value.type.is_textual or isinstance(self._terms[index], ColumnRef):
            return value
        if index >= len(self._keys) and not self._takes_distinct[index - len(self._keys)]:
            return value
        return recode(value, self._dictionaries.setdefault(index, new_dictionary(value.type)))

    def _cells(self, keys: Sequence[Value], n_rows: int) -> I64:
        cells, firsts, n_cells = np.zeros(n_rows, np.int64), ALL_ROWS, 1
        for numbering, key in zip(self._numberings, keys, strict=True):
            cells, firsts = numbering.number(cells, n_cells, key)
            n_cells = numbering.size
        if len(firsts):
            self._cell_keys.append([normalise_zero(key.take(firsts)) for key in keys])
            self._n_cells = n_cells
        return cells

    def _slots(self, cells: I64, owners: I64) -> I64:
        if self._pairs is None:
            self._n_slots = self._n_cells
            return cells
        slots, firsts = self._pairs.number(cells, self._n_cells, Value(DataType.INT64, owners))
        if len(firsts):
            self._slot_pairs.append((cells[firsts], owners[firsts]))
            self._n_slots = self._pairs.size
        return slots

    def _groups(self) -> tuple[list[Value], I64, I64]:
        """Return the keys of each cell, and the cell and the query of each slot."""
        lengths = [len(each[0].data) for each in self._cell_keys]
        keys = [concatenate(each, lengths) for each in zip(*self._cell_keys, strict=True)]
        keys = keys or [empty(each.type) for each in self._keys]
        if self._pairs is None:
            return keys, np.arange(self._n_slots), np.full(self._n_slots, self._queries.numbers[0])
        cells, owners = map(np.concatenate, zip(*self._slot_pairs, strict=True))
        return keys, cells, owners

    def merge(self, other: SetTotals) -> None:
        """Add the groups of another task, consuming it."""
        if not other._n_slots:
            return
        keys, cells, owners = other._groups()
        own_cells = self._cells([self._stable(n, each) for n, each in enumerate(keys)], other._n_cells)
        slots = self._slots(own_cells[cells], owners)
        for field in list(other._fields):
            self._merge(field, slots, other._field(field))
        for accumulator, theirs in zip(self._accumulators, other._accumulators, strict=True):
            theirs.renumber(slots)
            accumulator.join(theirs, 0)
        self._distinct = other._distinct | self._distinct

    def finish(self) -> tuple[I64, list[Value], list[Accumulator]]:
        """Return the query, the keys and the aggregates of each group, ordered by query."""
        keys, cells, owners = self._groups()
        if self._pairs is not None:
            order = kernels.selected(group_order)(owners, 64)[0]
            cells, owners, ranks = cells[order], owners[order], np.empty_like(order)
            ranks[order] = np.arange(len(order))
            keys = [each.take(cells) for each in keys]
            self._fields = {field: self._field(field)[order] for field in list(self._fields)}
            for accumulator in self._accumulators:
                if accumulator.n_entries:
                    accumulator.renumber(ranks, merges=False)
        return owners, keys, self._finished()
