"""Decides whether a write can fail half way. Those that cannot need no guard; see `atomic.write`.

The analysis is conservative and cached per shape. Only expressions without columns are evaluated per request.
"""

import math
from collections.abc import Sequence
from typing import Any

from crescando.catalog.constraints import Unique
from crescando.client.execution.batches import rows_of, writes_of
from crescando.client.execution.dispatcher import Dispatcher
from crescando.compute.expressions.casts import domain_errors
from crescando.compute.scalar.terms import cast_for_column, compile_term
from crescando.compute.statement.functions import TEMPORAL, Cause
from crescando.compute.statement.shape import Apply, Column, ColumnRef, Parameter, Row, Shape, Term
from crescando.engine.fallible import CONVERTING, branches, fallible_parts, widens
from crescando.engine.validate import columns_of
from crescando.roles.protocol.requests import BatchStep, Request
from crescando.schema import ColumnDef, TableSchema


def conjuncts(where: Term | None) -> list[Term]:
    """Return the operands of a predicate's top-level AND."""
    if isinstance(where, Apply) and where.op == "and":
        return [term for each in where.args for term in conjuncts(each)]
    return [] if where is None else [where]


def fixed_columns(where: Term | None) -> set[int]:
    """Return the ids of the columns that a predicate requires to equal a parameter."""
    return {
        term.args[0].column
        for term in conjuncts(where)
        if isinstance(term, Apply) and term.op == "="
        if isinstance(term.args[0], ColumnRef) and isinstance(term.args[1], Parameter)
    }


def is_total(term: Term, constants: list[tuple[Term, ColumnDef | None]] | None = None) -> bool:
    """Return whether a term fails on no row, provided that the terms added to `constants` do not fail."""
    for part in fallible_parts(term):
        if constants is None or columns_of(part):
            return False
        constants.append((part, None))
    return True


def _key_lists(terms: Sequence[Term], schema: TableSchema) -> list[int] | None:
    """If ``=`` and ``IN`` restrict all columns of a unique key, return the parameters of the IN lists."""
    constants: dict[int, Parameter] = {}
    for term in terms:
        match term:
            case Apply(op="=" | "in", args=(ColumnRef(column=column), Parameter() as constant)):
                constants[column] = constant
    others = (x.columns for x in schema.established if isinstance(x, Unique) and x.is_on_columns)
    for key in (schema.declared_key, *others):
        ids = [schema.column(name).id for name in key]
        if ids and all(each in constants for each in ids):
            return [constants[each].index for each in ids if constants[each].many]
    return None


class _Analysis:
    """What the shape of an update or delete implies about the rows that it can reject."""

    def __init__(self, shape: Shape, schema: TableSchema) -> None:
        self.shape = shape  # Keeps the id, which is the cache key, from being reused.
        self._columns = {column.id: column for column in schema.columns}
        self._constants: list[tuple[Term, ColumnDef | None]] = []
        """The parts of expressions that can fail, but depend on no row."""
        self._assigned: list[tuple[Term, ColumnDef | None]] = []
        """The assigned constants. If one fails, it rejects every row."""
        terms = conjuncts(shape.where)
        fixed = {self._columns[each].name for each in fixed_columns(shape.where)}
        self.is_by_key = bool(schema.declared_key) and fixed.issuperset(schema.declared_key)
        self.key_lists = _key_lists(terms, schema) if shape.returning else None
        computed = [each for each in shape.assignments if columns_of(each.term)]
        self._assigned += [(x.term, self._columns[x.column]) for x in shape.assignments if x not in computed]
        self._is_safe = all(is_total(term, self._constants) for term in terms) and all(
            self._fits(each.term, self._columns[each.column]) for each in computed
        )
        self.depends_on_parameters = self._is_safe and not self.is_by_key and bool(self._constants)

    def _fits(self, term: Term, column: ColumnDef) -> bool:
        if not columns_of(term):
            self._constants.append((term, column))
            return True
        if not (widens(term.type, column.type) and is_total(term, self._constants)):
            return False
        if isinstance(term, ColumnRef):
            return column.nullable or not self._columns[term.column].nullable
        if isinstance(term, Apply) and (term.op == "case" or term.op in CONVERTING):
            return all(self._fits(each, column) for each in branches(term))
        return column.nullable and column.type not in TEMPORAL

    def may_reject(self, parameters: tuple[Any, ...]) -> bool:
        return not self._is_safe or _any_fails(self._constants + self._assigned, parameters)

    def is_all_or_nothing(self, parameters: tuple[Any, ...]) -> bool:
        return self.is_by_key or (self._is_safe and not _any_fails(self._constants, parameters))


def _any_fails(constants: Sequence[tuple[Term, ColumnDef | None]], parameters: tuple[Any, ...]) -> bool:
    for term, column in constants:
        value = compile_term(term, {}, parameters)(())
        if type(value if column is None else cast_for_column(column, value, term.type)) is Cause:
            return True
    return False


def _analysis(dispatcher: Dispatcher, shape: Shape, schema: TableSchema | None) -> _Analysis:
    key = "rejections", id(shape)
    found: _Analysis | None = dispatcher.statements.get(key)
    if found is None:
        assert schema is not None
        found = _Analysis(shape, schema)
        dispatcher.cache(key, found)
    return found


def may_reject(dispatcher: Dispatcher, write: Request) -> bool:
    """Return whether an update or delete may reject a row."""
    return _analysis(dispatcher, write.shape, write.schema).may_reject(write.parameters)


def is_by_key(dispatcher: Dispatcher, write: Request) -> bool:
    """Return whether an update or delete names one row by its primary key."""
    return _analysis(dispatcher, write.shape, write.schema).is_by_key


def depends_on_parameters(dispatcher: Dispatcher, write: Request) -> bool:
    """Return whether an update or delete `is_all_or_nothing` only with some parameters."""
    return _analysis(dispatcher, write.shape, write.schema).depends_on_parameters


def returns_one_row(dispatcher: Dispatcher, write: Request) -> bool:
    """Return whether an update or delete with RETURNING names one row, whatever its parameters are."""
    return _analysis(dispatcher, write.shape, write.schema).key_lists == []


def rows_named(dispatcher: Dispatcher, write: Request) -> int | None:
    """Return how many keys an update or delete with RETURNING names; None if any number of rows can match."""
    lists = _analysis(dispatcher, write.shape, write.schema).key_lists
    return None if lists is None else math.prod(len(write.parameters[index]) for index in lists)


def has_invalid_values(insert: Request | BatchStep) -> bool:
    """Return whether an insert has a date or timestamp outside the calendar, which binding lets pass."""
    if type(row := insert.parameters) is Row:  # Its columns need not be built.
        given = zip(row.types, row.values, strict=True)
        return not all(x is None or kind.descriptor.admits(x) for kind, x in given if kind in TEMPORAL)
    columns: Sequence[Column] = insert.parameters
    errors = (domain_errors(each.type, each.values) for each in columns if each.type in TEMPORAL)
    return any(each is not None and each.any() for each in errors)


def is_all_or_nothing(dispatcher: Dispatcher, request: Request) -> bool:
    """Return whether a request changes all its rows or none, even if storage skips those that fail."""
    if request.steps and not request.is_atomic:  # It is a write batch.
        return not any(each.shape.columns or may_reject(dispatcher, each) for each in writes_of(request))
    if type(request.parameters) is Row and not request.steps:
        return True
    if not request.steps and not request.shape.columns:
        return _analysis(dispatcher, request.shape, request.schema).is_all_or_nothing(request.parameters)
    steps: list[Any] = [request, *request.steps]
    inserts = [each for each in steps if each.shape.columns]
    if any(map(has_invalid_values, inserts)):
        return False
    # Even an upsert can reject a row, if a sealed load has reserved its key.
    assert request.schema is not None
    return not request.schema.declared_key or sum(map(rows_of, inserts)) <= 1
