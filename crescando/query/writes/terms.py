"""Turns the expressions of a write into those of a request, with typed constants for its subqueries."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from crescando.client.data.answer import Answer
from crescando.client.execution.defaults import default_expression
from crescando.errors import TypeMismatchError
from crescando.expressions.binder.bind import Binder
from crescando.expressions.binder.template import ReturnedColumn
from crescando.expressions.expression import (
    Call,
    ColumnName,
    Expr,
    Literal,
    Placeholder,
    ResolvedColumn,
    call,
    connect,
)
from crescando.expressions.values.coercion import coerced
from crescando.query.execute.plans import ParamValues
from crescando.query.logical import plan, walk
from crescando.query.logical.building import standalone
from crescando.query.logical.writes import Assignment, Insert, Returning, Write, is_only_for_queries
from crescando.query.typer import GenericTyping
from crescando.query.writes.conflict import Excluded
from crescando.query.writes.failures import Failure
from crescando.query.writes.quantified import LeftOperand, quantified
from crescando.query.writes.subqueries import subquery_keys
from crescando.schema import ColumnDef, DataType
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
    is_compared: bool = False
    """Whether it is compared with a plain column."""
    is_stored: bool = False
    """Whether it is a whole value to store, which is converted to the type of its column."""


class RequestTerms(_Terms):
    """Converts the other expressions. Without the `results` of the subqueries, parameters stand for those."""

    def __init__(self, write: Write, results: ParamValues | None) -> None:
        super().__init__()
        self._schema, self._results = write.target.schema, results
        self._excluded = write.conflict.excluded if isinstance(write, Insert) and write.conflict else ()
        self.keys: Mapping[plan.Query, str] = subquery_keys(write)
        self.failure = next((x for x in (results or {}).values() if isinstance(x, Failure)), None)
        self._places: dict[plan.Operand, _Place] = {}
        self._are_results_typed = results is not None

    def value(self, term: Expr) -> Expr:
        """Convert a cell of VALUES."""
        return self._clause(term, _Place(is_stored=True), Binder.projection)

    def condition(self, term: Expr | None) -> Expr | None:
        """Convert a WHERE clause, if there is one."""
        return None if term is None else self._clause(term, _Place(is_filter=True), Binder.predicate)

    def assignments(self, assignments: Sequence[Assignment]) -> dict[str, Expr]:
        """Convert the assignments of single columns."""
        return {column.name: self._assigned(column, value) for (column,), value in assignments}

    def _assigned(self, column: ColumnDef, value: Expr | None) -> Expr:
        if value is None:
            return ColumnName(column.name) if column.generated else default_expression(column)
        term = self._clause(value, _Place(is_stored=True), lambda binder, x: binder.assignment(column, x))
        return Literal(coerced(term.value, column.type)) if isinstance(term, Literal) else term

    def _clause(self, term: Expr, place: _Place, bind: Callable[[Binder, Expr], object]) -> Expr:
        """Convert an expression, in which the result of a subquery has the type that it has in a query.

        Where those types do not fit, the results adapt as literals do. The parameters that stand for results
        adapt first, because the types of a subquery can depend on its own parameters.
        """
        converted = self._converted(term, place)
        subqueries = [each for each in plan.operands([term]) if isinstance(each, plan.Subquery)]
        if not subqueries or isinstance(converted, Literal | Placeholder):
            return converted
        binder = Binder(self._schema, self._results or {})
        with suppress(TypeMismatchError):
            bind(binder, converted)
            return converted
        if self._results is None and binder.has_guessed:  # The mismatch may be due to the guess.
            return converted
        for each in subqueries:
            self._known.pop(each, None)
        self._are_results_typed = not self._are_results_typed
        converted = self._converted(term, place)
        self._are_results_typed = not self._are_results_typed
        return converted

    def _converted(self, term: Expr, place: _Place) -> Expr:
        if self._results is not None:
            self._find_places(term, place)
        return plan.substituted(term, self._replacement)

    def _find_places(self, term: Expr, place: _Place) -> None:
        if isinstance(term, plan.Reference):
            self._places.setdefault(term.target, place)
        op = term.op if isinstance(term, Call) else ""
        inner = _Place(
            is_filter=place.is_filter and op in ("and", "or"),
            is_compared=op in COMPARISON_SYMBOLS and any(map(walk.as_field, term.children())),
        )
        for child in term.children():
            self._find_places(child, inner)

    def _operand(self, reference: plan.Reference) -> Expr:
        target = reference.target
        if isinstance(target, plan.Field):
            column = self._schema.column(target.name)
            return Excluded(column) if target in self._excluded else ResolvedColumn(column)
        if not isinstance(target, plan.Subquery):
            return super()._operand(reference)
        if is_only_for_queries(target):
            problem = "this comparison of a row with a subquery is not supported; use IN"
            raise reference.location.unsupported(problem)
        tested = [self._converted(each, _Place()) for each in target.tested]
        if self._results is None:
            return connect("and", *(each.is_null() for each in tested)) if tested else self._stand_in(target)
        result: Answer | Failure = self._results[self.keys[target.query]]
        if isinstance(result, Failure):
            return result.replacement(target)
        if tested:
            return self._quantified(target, tested, result, Binder(self._schema, self._results))
        if target.form == "EXISTS":
            return Literal(len(result) > 0)
        return self._scalar(result, self._places[target])

    def _stand_in(self, subquery: plan.Subquery) -> Expr:
        parameter = Placeholder(self.keys[subquery.query])
        if subquery.form != "VALUE" or not self._are_results_typed:
            return parameter
        return parameter.engine_cast(GenericTyping().statement(standalone(subquery.query))[0].type)

    def _scalar(self, answer: Answer, place: _Place) -> Expr:
        kind = answer.types[0]
        value = Literal(answer.rows()[0][0] if len(answer) else None)
        if kind.is_packed and not kind.is_number:  # No literal has such a type.
            return value.engine_cast(kind)
        if kind is DataType.STRING and place.is_compared:
            # A query compares this value exactly, whereas a constant would match its normal form too.
            rules = filter(None, map(input_of, self._schema.columns))
            if any(each.form and len(each.spellings(value.value)) > 1 for each in rules):
                return call("concat", value, "")
        # Only a float compares differently without its type, and a cast would prevent a lookup by key.
        needs_no_type = place.is_stored or (place.is_compared and not kind.is_float)
        return value.engine_cast(kind) if self._are_results_typed and not needs_no_type else value

    def _quantified(
        self, subquery: plan.Subquery, tested: Sequence[Expr], answer: Answer, binder: Binder
    ) -> Expr:
        typed = []
        for term in tested:
            kind = binder.projection(term).type
            # The cast keeps the subquery's strings from being normalised as constants are.
            is_string_column = kind is DataType.STRING and isinstance(term, ColumnName)
            typed.append(LeftOperand(term.engine_cast(kind) if is_string_column else term, kind))
        op, quantifier = ("= ANY" if subquery.form == "IN" else subquery.form).split()
        return quantified(typed, op, quantifier == "ALL", answer, is_filter=self._places[subquery].is_filter)
