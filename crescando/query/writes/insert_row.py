"""Builds the request of a one-row INSERT without arrays.

The first execution with some types of parameters evaluates each cell in the general way. Later ones copy its
constants, and run compiled expressions. What fails there is repeated in the general way, which reports it.
"""

from collections.abc import Callable, Sequence
from decimal import Decimal
from functools import partial
from types import NoneType
from typing import Any

import msgspec

from crescando.catalog.datatypes.datetimes import TIMESTAMP_MAX, TIMESTAMP_MIN, microseconds
from crescando.client.execution.clauses import BoundTerms
from crescando.client.execution.inserts import RowPlan, row_plan
from crescando.common.dates import dt
from crescando.compute.expressions.python_values import python_value
from crescando.compute.scalar.terms import prepare_term
from crescando.compute.statement.functions import Cause
from crescando.compute.statement.shape import Row, Shape
from crescando.errors import StatementError
from crescando.expressions.binder.bind import Binder
from crescando.expressions.binder.fast_bind import PHYSICAL_TYPES, FastFill, decimal_units, fast_fill
from crescando.expressions.binder.template import PLANS_MAX
from crescando.expressions.expression import Call, Expr, Literal, Placeholder
from crescando.expressions.parameters import Rebind
from crescando.expressions.values.coercion import coerced
from crescando.query.execute.plans import ParamValues, constant
from crescando.query.logical.writes import DEFAULT
from crescando.roles.protocol.requests import Request
from crescando.schema import ColumnDef, DataType, TableSchema
from crescando.sql.constant import AssumedUtc, normalise, to_stored

Convert = Callable[[Any], Any] | None


class _Compiled(msgspec.Struct):
    """The evaluation of a row for one combination of the parameters' types."""

    plan: RowPlan
    constants: list[Any]
    """A row that has the physical values of the constant cells."""
    copies: list[tuple[int, int, Convert]]
    """The position in the row, the position among the parameters and the conversion of each parameter."""
    terms: list[tuple[int, Callable[[Any, Any], Any], Convert]]
    fill: FastFill


class SingleRow:
    """The only row of an INSERT. `cells` has a value, an expression or `DEFAULT` for each column.

    The identity columns at the indexes `generated` take None. There is no lock: a race compiles twice.
    """

    def __init__(
        self,
        shape: Shape,
        schema: TableSchema,
        columns: tuple[ColumnDef, ...],
        cells: Sequence[Any],
        generated: Sequence[int],
        keys: Sequence[int | str],
        bytes_max: int,
    ) -> None:
        self._schema, self._columns, self._cells, self._generated = schema, columns, cells, generated
        self._new_plan = partial(row_plan, shape, schema, columns, bytes_max)
        self._plan = self._new_plan(generated)
        self._n_positional = len(keys) if set(keys) == set(range(len(keys))) else -1
        self._keys = dict.fromkeys(keys if self._n_positional < 0 else range(len(keys)))
        self._compiled: dict[tuple[type, ...], _Compiled | None] = {}
        self._bound: BoundTerms = {}

    def _given(self, params: Any) -> tuple[Any, ...] | None:
        """Return the caller's values in the order of `_keys`, if they are complete."""
        if type(params) in (tuple, list):
            return tuple(params) if len(params) == self._n_positional else None
        is_complete = type(params) is dict and params.keys() == self._keys.keys()
        return tuple(map(params.__getitem__, self._keys)) if is_complete else None

    def compiled_request(self, params: Any) -> Request | None:
        """Return the request, or None if it needs `request`."""
        given = self._given(params)
        if given is None or (compiled := self._compiled.get(tuple(map(type, given)))) is None:
            return None
        row = compiled.constants[:]
        try:
            for at, index, convert in compiled.copies:
                row[at] = given[index] if convert is None else convert(given[index])
            parameters = compiled.fill.fill(given) if compiled.terms else ()
            for at, evaluate, convert in compiled.terms:
                if type(value := evaluate((), parameters)) is Cause:
                    return None
                row[at] = value if convert is None else convert(value)
        except Rebind, StatementError:
            return None
        return compiled.plan.request(row)

    def request(self, params: Any, values: ParamValues) -> Request | None:
        """Return the request for `params`, whose `values` include the time; None if it needs arrays."""
        if self._plan is None:
            return None
        pairs = zip(self._cells, self._columns, strict=True)
        request = self._plan.request([cell_value(x, column.type, values, self._bound) for x, column in pairs])
        given = self._given(params)
        if (
            request is not None
            and given is not None
            and (types := tuple(map(type, given))) not in self._compiled
        ):
            if len(self._compiled) >= PLANS_MAX:
                self._compiled = {}
            assert isinstance(request.parameters, Row)
            self._compiled[types] = self._compile(types, values, request.parameters.values)
        return request

    def _compile(
        self, types: tuple[type, ...], values: ParamValues, stored: Sequence[Any]
    ) -> _Compiled | None:
        binder, keys = Binder(self._schema, values), list(self._keys)
        copies: list[tuple[int, int, Convert]] = []
        terms: list[tuple[int, Callable[[Any, Any], Any], Convert]] = []
        physical = list(self._generated)
        for at, (cell, column) in enumerate(zip(self._cells, self._columns, strict=True)):
            kind = column.type
            if isinstance(cell, Placeholder):
                index = keys.index(cell.key)
                if (convert := _to_physical(types[index], kind)) is not None:
                    copies.append((at, index, convert))
                    physical.append(at)
                    continue
                copies.append(
                    (at, index, None if _fits(types[index], kind) else partial(_from_parameter, kind))
                )
            elif isinstance(cell, Literal) or not isinstance(cell, Expr):
                physical.append(at)
            else:
                term, convert = binder.projection(cell), None
                if term.type.is_timestamp and kind.is_timestamp:
                    convert = _valid_timestamp
                    physical.append(at)
                elif not (term.type is kind and _fits(PHYSICAL_TYPES.get(kind), kind)):
                    convert = partial(_from_term, term.type, kind)
                terms.append((at, prepare_term(term, {}), convert))
        fill, plan = fast_fill(binder.slots, types, keys), self._new_plan(physical)
        if fill is None or plan is None or not binder.is_reusable:
            return None
        return _Compiled(plan, list(stored[: len(self._columns)]), copies, terms, fill)


def cell_value(cell: Any, kind: DataType, values: ParamValues, bound: BoundTerms | None = None) -> Any:
    """Return the Python value that a cell stores in a column of type `kind`."""
    if isinstance(cell, Expr):
        value = constant(cell, values, "VALUES", bound)
        # now() fits both timestamp types, as it does in SET.
        is_instant = (
            kind is DataType.TIMESTAMP_NTZ and isinstance(cell, Call) and getattr(value, "tzinfo", None)
        )
        cell = AssumedUtc.of(value) if is_instant else value
    return None if cell is DEFAULT else coerced(cell, kind)


def column_values(
    cells: Sequence[Any], kind: DataType, sets: Sequence[ParamValues], bound: BoundTerms | None
) -> list[Any]:
    """Return the `cell_value` of each cell of a column, for each set of parameters."""
    if set(map(type, cells)) != {Placeholder}:
        return [cell_value(cell, kind, values, bound) for values in sets for cell in cells]
    given = [values[cell.key] for values in sets for cell in cells]
    if all(_fits(each, kind) for each in set(map(type, given))):
        return given
    return [coerced(each, kind) for each in given]


def _fits(value_type: type | None, kind: DataType) -> bool:
    """Return whether values of a Python type need no coercion for a column."""
    if value_type is str:
        return kind is DataType.STRING
    return value_type is NoneType or (
        value_type in (int, float, bool) and PHYSICAL_TYPES.get(kind) is value_type
    )


def _to_physical(value_type: type, kind: DataType) -> Convert:
    """Return the direct conversion of a parameter for a column, if there is one."""
    if value_type is Decimal and kind.is_decimal:
        return partial(decimal_units, kind, lambda value: to_stored(_from_parameter(kind, value), kind))
    if value_type is dt.datetime and kind.is_timestamp:
        zone = dt.UTC if kind is DataType.TIMESTAMP else None
        return lambda value: _valid_timestamp(
            microseconds(value) if value.tzinfo is zone else to_stored(_from_parameter(kind, value), kind)
        )
    return None


def _from_parameter(kind: DataType, value: Any) -> Any:
    return coerced(normalise(value), kind)


def _from_term(own: DataType, kind: DataType, value: Any) -> Any:
    return coerced(python_value(own, value), kind)


def _valid_timestamp(value: Any) -> Any:
    if value is None or not TIMESTAMP_MIN <= value <= TIMESTAMP_MAX:
        raise Rebind
    return value
