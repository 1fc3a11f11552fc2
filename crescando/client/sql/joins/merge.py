"""Joins the groups or rows of the fact to the dimensions, and builds the result."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from crescando.client.data.columns import take, unite
from crescando.client.execution.clauses import Rows, ordered
from crescando.client.execution.merge import rows_answer
from crescando.client.expressions.expression import ColumnName, Expr
from crescando.client.sql.joins.dimension import (
    Dimension,
    Keys,
    Translations,
    expanded,
    with_unique_strings,
)
from crescando.client.sql.joins.layout import Access, Layout
from crescando.client.sql.joins.query import Unshared, columns_of
from crescando.client.sql.plans import Values
from crescando.engine.columns.sort_keys import I64
from crescando.engine.expressions.aggregate import Accumulator, States, finish, merge_states
from crescando.engine.expressions.distinct import factorise, words
from crescando.engine.expressions.values import Value, from_column
from crescando.engine.statement.functions import aggregate_type
from crescando.engine.statement.shape import Column
from crescando.protocol.requests import ReadOutcome
from crescando.schema import DataType

_CLAUSE = "a join"


class Joined:
    """The rows of a join, as row numbers of its tables. Columns are gathered on demand."""

    def __init__(
        self, names: Sequence[str], pages: Sequence[Sequence[Column]], n_rows: int, values: Values
    ) -> None:
        self._pages = {name: [page[n] for page in pages] for n, name in enumerate(names)}
        self._values = values
        self._fact: dict[str, Column] = {}
        self._others: list[tuple[Dimension, I64]] = []
        self.rows: I64 = np.arange(n_rows)
        """The fact's row or group in each row of the join, ascending."""

    def join(
        self, layout: Layout, access: Access, dimensions: Sequence[Dimension], known: Translations
    ) -> None:
        """Apply the joins and conditions that the fact's read has left to the client."""
        for link, dimension, is_probed in zip(layout.links, dimensions, access.probed, strict=True):
            if not is_probed:
                continue
            parts = [self._codes(*pair, known) for pair in zip(dimension.keys, link.probes, strict=True)]
            if link.table.kind in ("inner", "left"):
                kept, rows = dimension.pairs(link.table.kind, parts)
                self._keep(kept)
                self._others.append((dimension, rows))
            else:
                self._keep(dimension.survivors(link.table.kind, parts))
        for condition in layout.residuals:
            self._keep(self._evaluator(condition).where(condition).columns[0].values)

    def _codes(self, keys: Keys, probe: Expr, known: Translations) -> I64:
        if not isinstance(probe, ColumnName) or probe.name not in self._pages:
            return keys.codes(self.computed(probe), known)
        # Page by page, because the reads of a batch share each page's dictionary.
        return np.concatenate([keys.codes(each, known) for each in self._pages[probe.name]])[self.rows]

    def _keep(self, kept: I64) -> None:
        self.rows = self.rows[kept]
        self._others = [(dimension, rows[kept]) for dimension, rows in self._others]

    def _column(self, name: str) -> Column:
        if name not in self._pages:
            return next(_gathered(x.columns[name], rows) for x, rows in self._others if name in x.columns)
        if name not in self._fact:
            pages = [
                x if len(x.texts) <= 2 * len(x) else take(x, np.arange(len(x))) for x in self._pages[name]
            ]
            self._fact[name] = with_unique_strings(unite(pages))
        return _gathered(self._fact[name], self.rows)

    def _evaluator(self, term: Expr) -> Rows:
        """Return the columns that an expression reads, after one of row numbers."""
        names, numbers = list(dict.fromkeys(columns_of(term))), np.arange(len(self.rows))
        columns = [Column(DataType.INT64, numbers), *map(self._column, names)]
        return Rows(["", *names], columns, _CLAUSE, self._values)

    def computed(self, term: Expr) -> Column:
        """Return an expression's value on every row. Equal strings have equal codes."""
        return (
            self._column(term.name) if isinstance(term, ColumnName) else self._evaluator(term).computed(term)
        )


def _gathered(column: Column, rows: I64) -> Column:
    valid = None if column.valid is None else column.valid[rows]
    return Column(column.type, column.values[rows], valid, column.dictionary)


def _words(columns: Sequence[Column]) -> list[I64]:
    """Return integers that are equal where rows are, for columns without duplicate strings."""
    return [word for each in columns for word in words(Value(each.type, each.values, each.valid))]


class FactGroups:
    """The partial aggregates of a fact read. A group may occur once per storage process."""

    is_partial = False

    def __init__(self, outcome: ReadOutcome, names: Sequence[str], values: Values) -> None:
        self._pages = [each.block.partials.of_read(each.index) for each in outcome.groups]
        self.size = sum(page[0] for page in self._pages)
        self.joined, self._values = (
            Joined(names, [page[1] for page in self._pages], self.size, values),
            values,
        )

    def result(self, layout: Layout, offset: int, limit: int | None) -> Sequence[Column]:
        """Return the output columns, once `joined` is complete."""
        joined, clauses = self.joined, layout.groups
        assert clauses is not None
        counts = np.concatenate([finish(states[0], n).values for n, _, states in self._pages])[joined.rows]
        columns = list(map(joined.computed, layout.keys))
        if columns:
            first, groups = factorise(_words(columns))
            n_groups, columns = len(first), [_group_key(each, first) for each in columns]
        else:
            n_groups, groups = 1, np.zeros(len(counts), np.int64)
        stored = list(layout.aggregates)
        for name, call in clauses.aggregates.items():
            if call.term is None:
                columns.append(_totals(groups, counts, n_groups))
            elif name in stored:
                columns.append(finish(self._merged(stored.index(name), groups), n_groups))
            else:
                argument = joined.computed(layout.arguments[name])
                columns.append(_weighted(call.function, argument, counts, groups, n_groups))
        return clauses.apply(self._values, offset, limit, columns)

    def _merged(self, aggregate: int, groups: I64) -> States:
        """Merge the states of the fact's groups, once for each row of the join that they occur in."""
        parts, numbers, start, rows = [], [], 0, self.joined.rows
        for n_groups, _, page in self._pages:
            low, high = rows.searchsorted((start, start + n_groups)).tolist()
            states, own = page[aggregate], rows[low:high] - start
            counts = np.bincount(states.group, minlength=n_groups)
            owners, at = expanded((counts.cumsum() - counts)[own], counts[own])
            if states.values is not None:
                entries = states.limb, states.digit, take(states.values, at)
            else:
                entries = states.limb[at], states.digit[at], None
            parts.append(States(states.function, states.type, owners, *entries))
            numbers.append(groups[low:high])
            start += n_groups
        return merge_states(parts, numbers)


def _group_key(column: Column, rows: I64) -> Column:
    key = take(column, rows) if column.type.is_textual else _gathered(column, rows)
    return Column(key.type, key.values + 0, key.valid) if key.type.is_float else key  # -0.0 becomes 0.0.


def _totals(groups: I64, counts: I64, n_groups: int) -> Column:
    totals = np.zeros(n_groups, np.int64)
    np.add.at(totals, groups, counts)
    return Column(DataType.INT64, totals)


def _weighted(function: str, argument: Column, counts: I64, groups: I64, n_groups: int) -> Column:
    """Aggregate values of which each stands for `counts` rows."""
    if function == "count":
        return _totals(groups, counts if argument.valid is None else counts * argument.valid, n_groups)
    aggregate_type(function, argument.type)  # Rejects, for example, a sum of strings.
    accumulator, value = Accumulator(function, argument.type), from_column(argument)
    if accumulator.keeps_values:
        accumulator.add(groups, n_groups, value)
        return finish(accumulator.states(), n_groups)
    # A sum is exact as a list of digits, and so is its product with a count.
    accumulator.add(np.arange(len(counts)), len(counts), value)
    each = accumulator.states()
    if int(np.abs(each.digit).max(initial=0)) * int(counts.sum()) >> 62:
        raise Unshared
    weighted = States(function, each.type, each.group, each.limb, each.digit * counts[each.group])
    return finish(merge_states([weighted], [groups]), n_groups)


class FactRows:
    """The rows of a fact read, of which `fetched` were requested from each storage process.

    Attributes
    ----------
    is_partial : bool
        Whether the fact may have further rows. They all sort after the ones in `joined`.
    """

    def __init__(
        self,
        outcome: ReadOutcome,
        names: Sequence[str],
        values: Values,
        layout: Layout,
        fetched: int,
        *,
        is_sorted: bool,
    ) -> None:
        pages = [piece.columns for piece in outcome.pieces]
        self.size = n_rows = sum(map(len, outcome.pieces))
        self.is_partial = n_rows >= fetched
        if self.is_partial and is_sorted and layout.order:
            order = [(names.index(name), is_descending) for name, is_descending in layout.order]
            pages = [rows_answer(None, order, 0, fetched)(outcome)._columns]
            n_rows = len(pages[0][0])
            if not layout.is_order_complete:
                # Rows that tie with the last one may be missing, and could precede it in the result.
                peers = _words([with_unique_strings(pages[0][n]) for n, _ in order])
                n_rows -= int(np.all([word == word[-1] for word in peers], axis=0).sum())
        self.joined = Joined(names, pages, n_rows, values)

    def result(self, layout: Layout, offset: int, limit: int | None) -> Sequence[Column]:
        """Return the output columns, once `joined` is complete."""
        keys = [(self.joined.computed(term), is_descending) for term, is_descending in layout.sort_keys]
        return ordered(list(map(self.joined.computed, layout.outputs)), keys, limit, offset)
