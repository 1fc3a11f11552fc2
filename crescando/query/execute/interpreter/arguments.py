"""Evaluates the arguments and clauses of an aggregate."""

from collections.abc import Callable, Sequence
from contextlib import suppress

import numpy as np

from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.expressions.values import Value
from crescando.compute.functions.plugins import has_call
from crescando.expressions.expression import Expr, Ordering
from crescando.query.execute.interpreter.expressions import Expressions, coerced
from crescando.query.execute.interpreter.members import Members
from crescando.query.execute.interpreter.vectors import (
    DeclinedError,
    UnimplementedError,
    VectorRows,
    keys_of,
    padded,
)
from crescando.query.logical import plan
from crescando.query.logical.tie_breakers import is_costly_key
from crescando.query.typer import TypedExpression
from crescando.schema import DataType


class Arguments:
    """A call in some rows. `is_kept` is the result of its FILTER, or None."""

    def __init__(self, expressions: Expressions, call: plan.Aggregation, rows: VectorRows) -> None:
        if call.ignores_nulls:
            raise UnimplementedError
        self._expressions, self._rows, self.call = expressions, rows, call
        self._typed, self._kinds, self.result = expressions.typing.call(call)
        self.is_kept: Mask | None = None
        if call.filter is not None:
            self.is_kept = expressions.holds(expressions.typing.expression(call.filter, DataType.BOOL), rows)

    def value(self) -> Value:
        """Return the first argument."""
        first = self._typed[0]
        found = self._guarded(self._expressions.typed, first)
        return coerced(found, first.column, self._kinds[0], self._rows.n_rows)

    def summand(self) -> Value:
        """Return the argument of a sum or mean; see `Expressions.summand`."""
        return self._guarded(self._expressions.summand, self._typed[0])

    def constant(self) -> Value:
        """Return the second argument, which must be the same for all rows and not NULL."""
        if plan.operands(self.call.arguments[1:]):
            raise UnimplementedError
        second = self._typed[1]
        found = coerced(self._expressions.typed(second, VectorRows({}, 1)), second.column, self._kinds[1], 1)
        if not found.known()[0]:
            raise DeclinedError
        return found

    def sort_keys(self, order: Sequence[Ordering], members: Members) -> list[I64]:
        """Return the keys of an ORDER BY clause. A costly one is arbitrary where earlier ones decide."""
        keys: list[I64] = []
        for each in order:
            if keys and is_costly_key(each.term):
                self._value_of(each.term.children()[0])  # The string can fail in any row.
                if not len(tied := members.where(self.is_kept).tied_rows(keys)):
                    continue
                places = np.zeros(self._rows.n_rows, np.int64)
                places[tied] = np.arange(len(tied))
                value = self._expressions.value(each.term, self._rows.take(tied)).take(places)
            else:
                value = self._value_of(each.term)
            keys += keys_of(value, is_descending=each.is_descending, are_nulls_first=each.are_nulls_first)
        return keys

    def _value_of(self, term: Expr) -> Value:
        return self._guarded(self._expressions.typed, self._expressions.typing.expression(term))

    def _guarded(
        self, evaluate: Callable[[TypedExpression, VectorRows], Value], typed: TypedExpression
    ) -> Value:
        """Evaluate an expression, which may fail in the rows that FILTER rejects. That is rare."""
        if self.is_kept is None:
            return evaluate(typed, self._rows)
        if not has_call([typed.term]):  # A function plug-in may be expensive on the rejected rows.
            with suppress(DeclinedError):
                return evaluate(typed, self._rows)
        kept = evaluate(typed, self._rows.take(self.is_kept.nonzero()[0]))
        return padded(kept, np.where(self.is_kept, self.is_kept.cumsum() - 1, -1))
