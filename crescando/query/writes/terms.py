"""Turns the expressions of a write into those of a request, with typed constants for its subqueries."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from crescando.client.data.answer import Answer
from crescando.client.execution.defaults import default_expression
from crescando.errors import ReadFailedError
from crescando.expressions.binder.bind import Binder
from crescando.expressions.binder.template import ReturnedColumn
from crescando.expressions.expression import (
    Call,
    ColumnName,
    Expr,
    InList,
    Literal,
    Placeholder,
    call,
    connect,
)
from crescando.expressions.values.coercion import coerced
from crescando.query.execute.plans import ParamValues
from crescando.query.logical import plan
from crescando.query.logical.writes import Assignment, Insert, Returning, Write
from crescando.query.writes.conflict import Excluded
from crescando.query.writes.quantified import LeftOperand, quantified
from crescando.query.writes.subqueries import subquery_keys
from crescando.schema import DataType
from crescando.sql.column_input import input_of
from crescando.sql.tree import COMPARISON_SYMBOLS


class _Terms:
    """Replaces each operand once, since storage draws one random value for each object."""

    def __init__(self) -> None:
        self._known: dict[plan.Operand, Expr] = {}

    def _replacement(self, reference: plan.Reference) -> Expr:
        if reference.target not in self._known:
            self._known[reference.target] = self._operand(reference)
        return self._known[reference.target]

    def _operand(self, reference: plan.Reference) -> Expr:
        target = reference.target
        assert isinstance(target, plan.Invocation)
        if target.routine:
            problem = f"this expression ({target.routine.name}) is supported only in a query"
            raise reference.location.unsupported(problem)
        return call(target.name)


class ReturnedTerms(_Terms):
    """The `outputs` of RETURNING, over the `columns` from storage and the `foreign` ones of a join."""

    def __init__(self, returning: Returning) -> None:
        super().__init__()
        self._is_before = returning.is_before
        self.columns: dict[str, ReturnedColumn] = {}
        self.foreign: dict[str, plan.Reference] = {}
        self.outputs = [(x.name, plan.substituted(x.term, self._replacement)) for x in returning.outputs]

    def column(self, field: plan.Field) -> Expr:
        """Have storage return a column of the written row."""
        label = f"{'old' if self._is_before[field] else 'new'}.{field.name}"
        self.columns[label] = ReturnedColumn(label, field.name, self._is_before[field])
        return ColumnName(label)

    def _operand(self, reference: plan.Reference) -> Expr:
        if not isinstance(field := reference.target, plan.Field):
            return super()._operand(reference)
        if field in self._is_before:
            return self.column(field)
        label = f"{len(self.foreign)}.{field.name}"
        self.foreign[label] = reference
        return ColumnName(label)


class _Place(NamedTuple):
    """Where an operand is in its expression."""

    is_filter: bool = False
    """Whether NULL has the same effect as FALSE."""
    is_in_predicate: bool = False
    is_compared: bool = False
    is_argument: bool = False
    """Whether it is the direct operand of anything but a comparison."""


class RequestTerms(_Terms):
    """Converts the other expressions. Without the `results` of the subqueries, parameters stand for those."""

    def __init__(self, write: Write, results: ParamValues | None, *, is_postgres: bool) -> None:
        super().__init__()
        self._schema, self._results, self._is_postgres = write.target.schema, results, is_postgres
        self._excluded = write.conflict.excluded if isinstance(write, Insert) and write.conflict else ()
        self.keys: Mapping[plan.Query, str] = subquery_keys(write)
        self._places: dict[plan.Operand, _Place] = {}

    def value(self, term: Expr) -> Expr:
        """Convert a value to store."""
        return self._converted(term, _Place())

    def condition(self, term: Expr | None) -> Expr | None:
        """Convert a WHERE clause, if there is one."""
        return None if term is None else self._converted(term, _Place(is_filter=True, is_in_predicate=True))

    def assignments(self, assignments: Sequence[Assignment]) -> dict[str, Expr]:
        """Convert the assignments of single columns."""
        found: dict[str, Expr] = {}
        for (column,), value in assignments:
            if value is None:
                term = ColumnName(column.name) if column.generated else default_expression(column)
            elif isinstance(term := self.value(value), Literal):
                term = Literal(coerced(term.value, column.type))
            found[column.name] = term
        return found

    def _converted(self, term: Expr, place: _Place) -> Expr:
        if self._results is not None:
            self._find_places(term, place)
        return plan.substituted(term, self._replacement)

    def _find_places(self, term: Expr, place: _Place) -> None:
        if isinstance(term, plan.Reference):
            self._places.setdefault(term.target, place)
        op = term.op if isinstance(term, Call) else ""
        is_comparison = isinstance(term, InList) or op in COMPARISON_SYMBOLS
        inner = _Place(
            is_filter=place.is_filter and op in ("and", "or"),
            is_in_predicate=place.is_in_predicate or is_comparison,
            is_compared=is_comparison,
            is_argument=not is_comparison,
        )
        for child in term.children():
            self._find_places(child, inner)

    def _operand(self, reference: plan.Reference) -> Expr:
        target = reference.target
        if isinstance(target, plan.Field):
            return Excluded(target.name) if target in self._excluded else ColumnName(target.name)
        if not isinstance(target, plan.Subquery):
            return super()._operand(reference)
        if target.tested:
            return self._quantified(target, reference.location)
        if self._results is None:
            return Placeholder(self.keys[target.query])
        answer = self._results[self.keys[target.query]]
        return (
            Literal(len(answer) > 0)
            if target.form == "EXISTS"
            else self._scalar(answer, self._places[target])
        )

    def _scalar(self, answer: Answer, place: _Place) -> Expr:
        if len(answer) > 1:
            raise ReadFailedError(
                f"a subquery used as a value returned {len(answer)} rows; use IN or LIMIT 1", sqlstate="21000"
            )
        value, kind = Literal(answer.rows()[0][0] if len(answer) else None), answer.types[0]
        is_null_argument = value.value is None and place.is_argument and self._is_postgres
        if is_null_argument or (kind.is_packed and not kind.is_number):
            # The Python value does not determine the type.
            return value.cast(kind)
        # A predicate must see the type that it has in a query, whereas a stored value adapts to its column.
        # An exact number that is only compared needs no cast, which would prevent a lookup by key.
        if kind.is_number and place.is_in_predicate and value.value is not None:
            return value.cast(kind) if kind.is_float or not place.is_compared else value
        if kind is DataType.STRING and place.is_compared:
            # A query compares this value exactly, whereas a constant would match its normal form too.
            rules = filter(None, map(input_of, self._schema.columns))
            if any(each.form and len(each.spellings(value.value)) > 1 for each in rules):
                return call("concat", value, "")
        return value

    def _quantified(self, subquery: plan.Subquery, location: plan.Location) -> Expr:
        form = "= ANY" if subquery.form == "IN" else subquery.form
        if len(subquery.tested) > 1 and form not in ("= ANY", "<> ALL"):
            raise location.unsupported("this comparison of a row with a subquery is not supported; use IN")
        terms = [self._converted(x, _Place(is_in_predicate=True, is_compared=True)) for x in subquery.tested]
        if self._results is None:
            return connect("and", *(term.is_null() for term in terms))
        binder, typed = Binder(self._schema, self._results), []
        for term in terms:
            kind = binder.projection(term).type
            # The cast keeps the subquery's strings from being normalised as constants are.
            is_string_column = kind is DataType.STRING and isinstance(term, ColumnName)
            typed.append(LeftOperand(term.cast(kind) if is_string_column else term, kind))
        (op, quantifier), answer = form.split(), self._results[self.keys[subquery.query]]
        return quantified(typed, op, quantifier == "ALL", answer, is_filter=self._places[subquery].is_filter)
