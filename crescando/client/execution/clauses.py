"""Evaluate HAVING, ORDER BY, OFFSET and LIMIT in the client, on the output columns of a merged result.

Groups are complete only after the partial results of all scopes have been merged, so storage processes cannot
apply these clauses to them. The engine's own evaluator is used, so that three-valued logic and errors agree.

The sort order is also the engine's: NULL is first ascending and last descending, NaN is above +inf, -0.0
equals 0.0, and strings compare by code point. Callers append tie-breaking keys to make it deterministic.
"""

from collections.abc import Hashable, Mapping, Sequence
from contextlib import suppress
from operator import attrgetter
from typing import TYPE_CHECKING, Any

import numpy as np

from crescando.catalog.datatypes.vardecimal import VARDECIMAL
from crescando.client.data.column_rows import ROW_NUMBER, ColumnRows
from crescando.client.data.sorting import permuted, sort_order
from crescando.common.lazy import lazy_import
from crescando.compute import kernels
from crescando.compute.columns.sort_keys import order_keys
from crescando.compute.columns.string_heap import StringArray
from crescando.compute.expressions.python_values import python_value
from crescando.compute.expressions.unpacked import BRIEF_ROWS_MAX, column_of, value_of
from crescando.compute.expressions.values import Value, from_column, to_column
from crescando.compute.statement.functions import Cause
from crescando.compute.statement.row_errors import read_failed
from crescando.compute.statement.shape import Column, Term
from crescando.errors import TypeMismatchError
from crescando.expressions.binder.bind import Binder
from crescando.expressions.expression import ColumnName, Expr, Ordering
from crescando.expressions.parameters import NOW, Rebind, Slot, fill
from crescando.expressions.values.columns import take
from crescando.roles.protocol.result_block import FEW_ROWS
from crescando.schema import ColumnDef, DataType, TableSchema

if TYPE_CHECKING:
    from crescando.compute.expressions.evaluate import matches
    from crescando.compute.scalar.terms import compile_term
    from crescando.expressions.values.spellings import sortable_column
else:
    lazy_import(globals(), "crescando.compute.expressions.evaluate", "matches")
    lazy_import(globals(), "crescando.compute.scalar.terms", "compile_term")
    lazy_import(globals(), "crescando.expressions.values.spellings", "sortable_column")

_BRIEF_SORT_ROWS = 2_048
_BRIEF_SELECTION_ROWS = 32_768
"""A kernel sorts up to `_BRIEF_SORT_ROWS` by comparison, or selects an eighth of that from this many."""

_BRIEF_COPY_ROWS = 256
"""A kernel that keeps the GIL copies the strings of up to this many rows."""

_NO_MASK, _NO_BYTES, _NO_OFFSETS = np.zeros(0, np.bool_), np.zeros(0, np.uint8), np.zeros(0, np.int64)

_SCALE_BYTES = 2
"""The end of a stored vardecimal, which alone distinguishes equal numbers."""


def sort_and_slice(
    columns: Sequence[Column],
    keys: Sequence[tuple[Column, bool]],
    limit: int | None,
    offset: int = 0,
    n_by_value: int = 0,
) -> tuple[Column, ...]:
    """Sort rows, skip `offset` of them and return at most `limit`.

    `keys` are (column, is_descending) pairs, most significant first. Without keys the order is kept. In the
    first `n_by_value` keys, equal values tie even if they are stored differently, as 1.0 and 1.00 are.
    """
    if not keys:
        if not offset and limit is None:
            return tuple(columns)
        return tuple([x.slice(offset, x.values.size if limit is None else offset + limit) for x in columns])
    n_rows = columns[0].values.size
    stop = n_rows if limit is None or offset + limit > n_rows else offset + limit
    is_brief = n_rows <= (_BRIEF_SELECTION_ROWS if 8 * stop <= _BRIEF_SORT_ROWS else _BRIEF_SORT_ROWS)
    if is_brief and (compiled := kernels.compiled("sorting")):
        return _rows_of(columns, _order_by_kernel(compiled, keys, n_by_value, stop)[offset:stop])
    keys = [(sortable_column(x) if n < n_by_value else x, order) for n, (x, order) in enumerate(keys)]
    if n_rows <= FEW_ROWS:
        return _rows_of(columns, np.array(_order_of_few(keys)[offset:stop], np.int64))
    return _rows_of(columns, sort_order(keys, offset, stop))


def _rows_of(columns: Sequence[Column], rows: np.ndarray) -> tuple[Column, ...]:
    """Like `take` for each column, with fewer calls for few rows, and without copying strings for most."""
    if rows.size > _BRIEF_COPY_ROWS and 2 * rows.size >= columns[0].values.size:
        return tuple([permuted(column, rows) for column in columns])
    compiled = kernels.compiled("sorting") if rows.size <= _BRIEF_COPY_ROWS else None
    found: list[Column] = []
    for column in columns:
        strings: Any = column.dictionary
        has_many_strings = strings.offsets.size - 1 > FEW_ROWS
        if has_many_strings and not compiled:
            found.append(take(column, rows))
            continue
        values, valid = column.values[rows], None if column.valid is None else column.valid[rows]
        if has_many_strings and compiled:
            heap, offsets = compiled.copy_strings(
                values.astype(np.int64), _NO_MASK if valid is None else valid, strings.heap, strings.offsets
            )
            values, strings = np.arange(rows.size, dtype=np.int32), StringArray(heap, offsets, strings.binary)
        found.append(Column(column.type, values, valid, strings))
    return tuple(found)


def _order_by_kernel(
    compiled: Any, keys: Sequence[tuple[Column, bool]], n_by_value: int, stop: int
) -> np.ndarray:
    """Return at least the first `stop` rows in order, by comparing rows."""
    n_rows = keys[0][0].values.size
    order, is_first = np.arange(n_rows), np.zeros(n_rows, np.bool_)
    for n, (key, is_descending) in enumerate(keys):
        column, n_ignored = key, 0
        if n < n_by_value and key.type is VARDECIMAL:
            n_ignored = _SCALE_BYTES
        elif n < n_by_value and key.type.descriptor.canonical:
            column = sortable_column(key)
        strings: Any = column.dictionary
        n_rows, has_ties = compiled.break_ties(
            order,
            is_first,
            n_rows,
            stop,
            column.values if column.values.dtype == np.int64 else order_keys(column.values),
            _NO_MASK if column.valid is None else column.valid,
            strings.heap if column.type.is_textual else _NO_BYTES,
            strings.offsets.astype(np.int64) if column.type.is_textual else _NO_OFFSETS,
            n_ignored,
            -1 if is_descending else 1,
        )
        if not has_ties:
            break
    return order


def _order_of_few(keys: Sequence[tuple[Column, bool]]) -> list[int]:
    """Sort a few rows in Python, reading only as many keys as it takes to break all ties."""
    ranks = [0] * len(keys[0][0])
    for column, is_descending in keys:
        if len(set(ranks)) == len(ranks):
            break
        values: list[Any] = [(0, 0) if x is None else (1, x) if x == x else (2, 0) for x in column.to_list()]
        rank_of = {value: rank for rank, value in enumerate(sorted(set(values), reverse=is_descending))}
        ranks = [rank * len(ranks) + rank_of[value] for rank, value in zip(ranks, values, strict=True)]
    return sorted(range(len(ranks)), key=ranks.__getitem__)


class Clauses:
    """The HAVING, ORDER BY, OFFSET and LIMIT of a grouped read.

    The first `n_keys` columns are the grouping keys, which break ties.
    """

    def __init__(
        self,
        having: Expr | None = None,
        orderings: Sequence[Ordering] = (),
        offset: int = 0,
        limit: int | None = None,
        n_keys: int = 0,
    ) -> None:
        self._having = having
        self._orderings = [key for each in orderings for key in each.sort_keys(each.term)]
        self._offset = offset
        self._limit = limit
        self._n_keys = n_keys

    def check(self, columns: Sequence[ColumnDef]) -> None:
        """Raise `StatementError` unless the clauses are valid for these output columns."""
        binder = _binder(columns, {})
        if self._having is not None:
            binder.predicate(self._having)
        for term, _ in self._orderings:
            binder.projection(term)

    def apply(self, names: Sequence[str], columns: Sequence[Column]) -> tuple[Column, ...]:
        """Filter, sort and slice the groups; raise `ReadFailedError` if an expression fails on one."""
        rows = RowEvaluator(names, columns, "HAVING or ORDER BY of groups", {}).where(self._having)
        keys = [(rows.compute(term), is_descending) for term, is_descending in self._orderings]
        if keys or self._limit is not None or self._offset:
            keys.extend((column, False) for column in rows.columns[: self._n_keys])
        return sort_and_slice(rows.columns, keys, self._limit, self._offset, len(self._orderings))


def _binder(columns: Sequence[ColumnDef], values: Mapping[int | str, Any]) -> Binder:
    return Binder(TableSchema("answer", tuple(columns), columns[0].name), values, (ROW_NUMBER,))


def bind_outputs(
    inputs: Sequence[tuple[str, DataType]], outputs: Sequence[Expr], values: Mapping[int | str, Any]
) -> tuple[list[Term], tuple[Any, ...]]:
    """Return the terms that a `RowEvaluator` would evaluate on these columns, and their parameters."""
    binder = _binder([ColumnDef(name, kind, True, at) for at, (name, kind) in enumerate(inputs)], values)
    terms = list(map(binder.projection, outputs))
    return terms, tuple(slot.stored for slot in binder.slots)


BOUND_MAX = 1024
"""Entries in `BoundTerms`, one per expression and types. Further ones are bound at every use."""

BoundTerms = dict[Hashable, tuple[Term, Sequence[Slot]]]
"""A plan's bound expressions. The keys hold their identities, so the plan must keep the expressions alive."""

_TYPE_OF = attrgetter("type")


class RowEvaluator(ColumnRows):
    """Evaluates expressions on the rows of a result; a `ReadFailedError` names `clause`."""

    columns: Sequence[Column]

    def __init__(
        self,
        names: Sequence[str],
        columns: Sequence[Column],
        clause: str,
        values: Mapping[int | str, Any],
        bound: BoundTerms | None = None,
    ) -> None:
        super().__init__(columns, columns[0].values.size)
        self._bound = bound
        self._names, self._clause, self._parameters = names, clause, values

    def where(self, predicate: Expr | None) -> RowEvaluator:
        """Return the rows on which a predicate is true."""
        if predicate is None:
            return self
        columns = _rows_of(self.columns, self.matching(predicate))
        return RowEvaluator(self._names, columns, self._clause, self._parameters, self._bound)

    def take(self, rows: np.ndarray) -> RowEvaluator:
        """Return some of the rows."""
        columns = _rows_of(self.columns, rows)
        return RowEvaluator(self._names, columns, self._clause, self._parameters, self._bound)

    def matching(self, predicate: Expr) -> np.ndarray:
        """Return the numbers of the rows on which a predicate is true."""
        mask, error = matches(self.evaluated(*self._term(predicate, is_predicate=True)), self.n_rows)
        self._raise_if_failed(error)
        return mask.nonzero()[0]

    def compute(self, expression: Expr) -> Column:
        """Return an expression's value on every row."""
        if isinstance(expression, ColumnName) and expression.name in self._names:
            return self.columns[self._names.index(expression.name)]
        value = self.evaluated(*self._term(expression, is_predicate=False))
        self._raise_if_failed(value.error)
        return column_of(value) if 1 < self.n_rows <= BRIEF_ROWS_MAX else to_column(value)

    def scalar(self, expression: Expr) -> Any:
        """Return the Python value of an expression without columns."""
        term, parameters = self._term(expression, is_predicate=False)
        value = compile_term(term, {ROW_NUMBER.id: 0}, parameters)((0,))
        if type(value) is Cause:
            raise read_failed(value.message, f", in {self._clause}")
        try:
            return python_value(term.type, value)
        except OverflowError:  # The offset of a parameter can move it beyond the year 9999.
            raise read_failed(Cause.DATETIME_OVERFLOW.message, f", in {self._clause}") from None

    def _value_of(self, column: Column) -> Value:
        # The wide decimals of a result are mostly sums, which rarely repeat and so need no dictionary.
        if column.type.is_wide_decimal and 1 < len(column.dictionary) <= max(self.n_rows, FEW_ROWS):
            return value_of(column)
        return from_column(column)

    def _term(self, expression: Expr, is_predicate: bool) -> tuple[Term, tuple[Any, ...]]:
        """Return a bound expression and its parameters."""
        bound, values = self._bound, self._parameters
        key = id(expression), is_predicate, *map(_TYPE_OF, self.columns), *map(type, values.values())
        if bound is not None and (found := bound.get(key)) is not None:
            with suppress(Rebind, TypeMismatchError):
                return found[0], fill(found[1], values)
        definitions = [
            ColumnDef(name, self.columns[at].type, True, at) for at, name in enumerate(self._names)
        ]
        binder = _binder(definitions, self._parameters)
        term: Term = binder.predicate(expression) if is_predicate else binder.projection(expression)
        is_reusable = binder.is_reusable and (
            NOW.key in values or all(x.source is not NOW for x in binder.slots)
        )
        if bound is not None and is_reusable and len(bound) < BOUND_MAX:
            bound[key] = term, binder.slots
        return term, tuple(slot.stored for slot in binder.slots)

    def _raise_if_failed(self, error: np.ndarray | None) -> None:
        if error is not None and error.any():
            raise read_failed(Cause(int(error[error > 0].min())).message, f", in {self._clause}")
