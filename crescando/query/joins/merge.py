"""The client's part of a shared join: joins the large table (the fact) to the small ones (the dimensions).

`rounds` passes in the fact's rows (`FactRows`), or its partial aggregates by join key (`FactGroups`), which
are regrouped by the query's own keys after the join.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from crescando.client.data.columns import concatenate
from crescando.client.execution.clauses import RowEvaluator, sort_and_slice
from crescando.client.execution.merge import rows_answer
from crescando.client.expressions.expression import ColumnName, Expr
from crescando.engine.columns.sort_keys import I64
from crescando.engine.expressions.aggregate import finish
from crescando.engine.expressions.distinct import equality_keys, factorise
from crescando.engine.expressions.values import Value, distinct_codes
from crescando.engine.statement.shape import Column
from crescando.protocol.requests import ReadOutcome
from crescando.query.joins.dimension import (
    Dimension,
    Keys,
    Translations,
    with_unique_strings,
)
from crescando.query.joins.layout import FactAccess, JoinLayout
from crescando.query.joins.query import columns_of
from crescando.query.joins.states import counted, merged, weighted
from crescando.query.plans import ParamValues
from crescando.schema import DataType


class _JoinedRows:
    """The rows of a join, as row numbers of its tables. Columns are gathered on demand."""

    is_partial = False
    """Whether the fact may have further rows. They all sort after the ones that were read."""

    def __init__(
        self,
        layout: JoinLayout,
        access: FactAccess,
        values: ParamValues,
        pages: Sequence[Sequence[Column]],
        n_rows: int,
    ) -> None:
        self._layout, self._access, self._values = layout, access, values
        self._pages = {name: [page[n] for page in pages] for n, name in enumerate(layout.read(access)[1])}
        self._fact: dict[str, Column] = {}
        self._others: list[tuple[Dimension, I64]] = []
        self.rows: I64 = np.arange(n_rows)
        """The fact's row or group in each row of the join, ascending."""

    def join(self, dimensions: Sequence[Dimension], translations: Translations) -> None:
        """Apply the joins and conditions that the fact's read has left to the client."""
        for link, dimension, is_probed in zip(
            self._layout.links, dimensions, self._access.probed, strict=True
        ):
            if not is_probed:
                continue
            parts = [
                self._codes(*pair, translations) for pair in zip(dimension.keys, link.probes, strict=True)
            ]
            if link.table.kind in ("inner", "left"):
                kept, rows = dimension.pairs(link.table.kind, parts)
                self._keep(kept)
                self._others.append((dimension, rows))
            else:
                self._keep(dimension.survivors(link.table.kind, parts))
        for condition in self._layout.residuals:
            self._keep(self._evaluator(condition).matching(condition))

    def _codes(self, keys: Keys, probe: Expr, translations: Translations) -> I64:
        if not isinstance(probe, ColumnName) or probe.name not in self._pages:
            return keys.codes(self._computed(probe), translations)
        # Page by page, because the reads of a batch share each page's dictionary.
        return np.concatenate([keys.codes(each, translations) for each in self._pages[probe.name]])[self.rows]

    def _keep(self, kept: I64) -> None:
        self.rows = self.rows[kept]
        self._others = [(dimension, rows[kept]) for dimension, rows in self._others]

    def _column(self, name: str) -> Column:
        if name not in self._pages:
            dimension, rows = next(each for each in self._others if name in each[0].columns)
            return _compact(_gathered(dimension.columns[name], rows))
        if name not in self._fact:
            self._fact[name] = with_unique_strings(concatenate(list(map(_compact, self._pages[name]))))
        return _gathered(self._fact[name], self.rows)

    def _evaluator(self, term: Expr) -> RowEvaluator:
        names = list(dict.fromkeys(columns_of(term)))
        columns = [Column(DataType.INT64, self.rows), *map(self._column, names)]
        return RowEvaluator(["", *names], columns, "a join", self._values, self._layout.bound)

    def _computed(self, term: Expr) -> Column:
        """Return an expression's value on every row. Equal strings have equal codes."""
        if isinstance(term, ColumnName):
            return self._column(term.name)
        return self._evaluator(term).compute(term)


class FactGroups(_JoinedRows):
    """The join of a grouped read. A group may occur once per storage process."""

    def __init__(
        self, layout: JoinLayout, access: FactAccess, values: ParamValues, outcome: ReadOutcome
    ) -> None:
        pages = [each.block.partials.of_read(each.index) for each in outcome.groups]
        self._sizes, keys, self._states = zip(*pages, strict=True)
        self.size: int = sum(self._sizes)
        super().__init__(layout, access, values, keys, self.size)

    def result(self, offset: int, limit: int | None) -> Sequence[Column]:
        """Return the output columns, after `join`."""
        layout, pages = self._layout, list(zip(self._sizes, self._states, strict=True))
        assert layout.groups is not None
        counts = np.concatenate([finish(states[0], n).values for n, states in pages])[self.rows]
        columns = list(map(self._computed, layout.keys))
        if columns:
            first, groups = factorise(_words(columns))
            n_groups, columns = len(first), [_group_key(each, first) for each in columns]
        else:
            n_groups, groups = 1, np.zeros(len(counts), np.int64)
        stored = list(layout.aggregates)
        for name, call in layout.groups.aggregates.items():
            if call.term is None:
                columns.append(counted(counts, groups, n_groups))
            elif name in stored:
                own = [(n, states[stored.index(name)]) for n, states in pages]
                columns.append(merged(own, self.rows, groups, n_groups))
            else:
                argument = self._computed(layout.arguments[name])
                columns.append(weighted(call.function, argument, counts, groups, n_groups))
        return layout.groups.apply(self._values, offset, limit, columns)


class FactRows(_JoinedRows):
    """The join of a read that has requested `limit` rows from each storage process."""

    def __init__(
        self, layout: JoinLayout, access: FactAccess, values: ParamValues, outcome: ReadOutcome, limit: int
    ) -> None:
        pages = [page.columns for page in outcome.pages]
        self.size = n_rows = sum(map(len, outcome.pages))
        self.is_partial = n_rows >= limit
        if self.is_partial and access.is_sorted and layout.order:
            names = layout.read(access)[1]
            order = [(names.index(name), is_descending) for name, is_descending in layout.order]
            pages, n_rows = [rows_answer(None, order, 0, limit)(outcome)._columns], limit
            if not layout.is_order_complete:
                # Rows that tie with the last one may be missing, and could precede it in the result.
                peers = _words([with_unique_strings(_compact(pages[0][n])) for n, _ in order])
                n_rows -= int(np.all([word == word[-1] for word in peers], axis=0).sum())
        super().__init__(layout, access, values, pages, n_rows)

    def result(self, offset: int, limit: int | None) -> Sequence[Column]:
        """Return the output columns, after `join`."""
        keys = [(self._computed(term), is_descending) for term, is_descending in self._layout.sort_keys]
        return sort_and_slice(list(map(self._computed, self._layout.outputs)), keys, limit, offset)


def _gathered(column: Column, rows: I64) -> Column:
    valid = None if column.valid is None else column.valid[rows]
    return Column(column.type, column.values[rows], valid, column.dictionary)


def _compact(column: Column) -> Column:
    """Drop the unused strings of a dictionary, if they are many. Unlike `take`, it never repeats a string."""
    if len(column.strings) <= 2 * len(column):
        return column
    codes = column.values if column.valid is None else column.values * column.valid
    used, codes = distinct_codes(codes, len(column.strings))
    return Column(column.type, codes.astype(np.int32), column.valid, column.strings.take(used))


def _words(columns: Sequence[Column]) -> list[I64]:
    """Return integers that are equal where rows are, for columns without duplicate strings."""
    return [word for each in columns for word in equality_keys(Value(each.type, each.values, each.valid))]


def _group_key(column: Column, rows: I64) -> Column:
    key = _compact(_gathered(column, rows))
    return Column(key.type, key.values + 0, key.valid) if key.type.is_float else key  # -0.0 becomes 0.0.
