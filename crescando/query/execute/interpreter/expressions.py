"""Evaluates the typed expressions of a plan on the interpreter's rows."""

import sys
from collections.abc import Callable, Iterable, Sequence
from functools import lru_cache

import numpy as np

from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.expressions import wide
from crescando.compute.expressions.constants import as_value
from crescando.compute.expressions.ties import ties_of
from crescando.compute.expressions.values import Value
from crescando.compute.functions.registry import FAMILY_OF, FUNCTIONS
from crescando.compute.statement.shape import Apply, Term
from crescando.engine.plan import calls_in
from crescando.expressions.expression import Expr, Ordering
from crescando.expressions.parameters import UNBOUND
from crescando.query.execute.interpreter.vectors import (
    DeclinedError,
    UnimplementedError,
    VectorRows,
    converted,
    evaluated,
    keys_of,
)
from crescando.query.logical import plan
from crescando.query.logical.tie_breakers import is_costly_key
from crescando.query.typer import Typing
from crescando.query.typer.columns import TypedColumn, typed_constant
from crescando.query.typer.expressions import TypedExpression
from crescando.schema import DataType

_STRING_BYTES_MAX, _INLINE_STRING_BYTES_MAX = 1 << 26, 1 << 22
"""What one string operand can amount to in all rows."""

_SLOW_FAMILIES = "regexes", "arrays", "plug-ins"
_CHEAP_SCALARS = "parse_date", "parse_timestamp", "parse_instant"
_EXPANDING = "lpad", "rpad", "replace"
"""They are vectorised, but short arguments can have very long results."""

_LIST_FUNCTIONS = {"array_to_string": 256, "collation_key": 256, "instant_series": 1, "timestamp_series": 1}
"""Their results have size limits, so each ends soon for this many rows."""


def _is_fast(term: Term) -> bool:
    """Return whether a term ends soon enough for an event loop."""
    if not isinstance(term, Apply):
        return True
    if (function := FUNCTIONS.get(term.op)) and term.op not in (*_CHEAP_SCALARS, *_LIST_FUNCTIONS):
        family = FAMILY_OF[term.op]
        is_vectorised = function.vector or (family == "wide decimals" and term.op in wide.OPERATORS)
        if not is_vectorised or family in _SLOW_FAMILIES or term.op in _EXPANDING:
            return False
    return all(map(_is_fast, term.args))


@lru_cache(maxsize=1_024)
def _inline_rows_max(term: Term) -> int:
    """Return the number of rows on which an event loop can evaluate a term."""
    if not _is_fast(term):
        return 0
    return min(
        (_LIST_FUNCTIONS[x.op] for x in calls_in([term]) if x.op in _LIST_FUNCTIONS), default=sys.maxsize
    )


def coerced(value: Value, column: TypedColumn, kind: DataType, n_rows: int) -> Value:
    """Convert a column to the type that `shared_type` chose for it."""
    if value.type is not kind and column.constant is not UNBOUND:
        own, stored = typed_constant(column.constant, kind)
        value = as_value([stored], kind if stored is None else own).take(np.zeros(n_rows, np.int64))
    return converted(value, kind, n_rows)


class Expressions:
    """Evaluates expressions. `subquery` evaluates a subquery in some rows, and `check` raises to cancel.

    If it `is_inline`, it declines what could take long.
    """

    def __init__(
        self,
        typing: Typing,
        subquery: Callable[[plan.Subquery, VectorRows], Value],
        check: Callable[[], None],
        *,
        is_inline: bool = False,
    ) -> None:
        self.typing, self._subquery, self._check, self._is_inline = typing, subquery, check, is_inline

    def value(self, term: Expr, rows: VectorRows) -> Value:
        """Return an expression's value in each row."""
        if isinstance(term, plan.Reference) and term.target in rows.values:
            return rows.values[term.target]
        return self.typed(self.typing.expression(term), rows)

    def typed(self, expression: TypedExpression, rows: VectorRows) -> Value:
        """Like `value`, for an expression that is already typed."""
        return self.part(expression, expression.term, range(len(expression.inputs)), rows)

    def summand(self, expression: TypedExpression, rows: VectorRows) -> Value:
        """Like `typed`, without widening exact numbers, since the interpreter's sums cannot overflow."""
        term = expression.term
        if isinstance(term, Apply) and term.op == "widen" and term.args[0].type.is_exact:
            term = term.args[0]
        return self.part(expression, term, range(len(expression.inputs)), rows)

    def part(
        self, expression: TypedExpression, term: Term, columns: Iterable[int], rows: VectorRows
    ) -> Value:
        """Evaluate a part of an expression's term, which reads these of its inputs."""
        self._check()
        if self._is_inline and rows.n_rows > _inline_rows_max(term):
            raise DeclinedError
        wanted, inputs, longest = list(expression.inputs.values()), {}, 0
        for n in columns:
            value = inputs[n] = self._operand(wanted[n].source, rows)
            if value.type is not wanted[n].column.type:
                raise UnimplementedError
            if value.type.is_textual and not value.type.is_numeric:
                longest = max(longest, value.get_dictionary().longest)
        for each in expression.constants:
            if isinstance(each, str | bytes):
                longest = max(longest, len(each))
        if longest * rows.n_rows > (_INLINE_STRING_BYTES_MAX if self._is_inline else _STRING_BYTES_MAX):
            raise DeclinedError
        return evaluated(term, inputs, rows.n_rows, expression.constants)

    def _operand(self, source: plan.Operand | TypedExpression, rows: VectorRows) -> Value:
        if not isinstance(source, TypedExpression) and source in rows.values:
            return rows.values[source]
        if isinstance(source, plan.Output):
            return self.value(source.term, rows)
        if isinstance(source, plan.Subquery):
            value = rows.values[source] = self._subquery(source, rows)
            return value
        raise UnimplementedError

    def holds(self, condition: TypedExpression, rows: VectorRows) -> Mask:
        """Return the rows in which a predicate is true."""
        value = self.typed(condition, rows)
        return value.data if value.valid is None else value.data & value.valid

    def filtered(self, conditions: Sequence[TypedExpression], rows: VectorRows) -> VectorRows:
        """Return the `matching` rows."""
        for each in conditions:
            rows = rows.take(self.holds(each, rows).nonzero()[0])
        return rows

    def sort_keys(self, order: Sequence[Ordering], rows: VectorRows, first: Sequence[I64] = ()) -> list[I64]:
        """Return some `first` keys and those of ORDER BY. A costly one is arbitrary where others decide."""
        keys = list(first)
        for each in order:
            if keys and is_costly_key(each.term):
                self.value(each.term.children()[0], rows)  # The string can fail in any row.
                ties = ties_of(keys, rows.n_rows)
                if not len(ties.rows):
                    continue
                value = self.value(each.term, rows.take(ties.rows)).take(ties.places)
            else:
                value = self.value(each.term, rows)
            keys += keys_of(value, is_descending=each.is_descending, are_nulls_first=each.are_nulls_first)
        return keys

    def row_count(self, term: Expr) -> int:
        """Return a limit or an offset."""
        count = self.typing.column(term).constant
        if type(count) is int and 0 <= count < 1 << 32:
            return count
        value = self.value(term, VectorRows({}, 1))
        if not (value.type.is_integer and value.known()[0] and 0 <= value.data[0] < 1 << 32):
            raise DeclinedError
        return int(value.data[0])
