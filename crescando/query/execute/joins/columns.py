"""Column references in a join that storage executes, and the binder that types expressions over them.

The plain `Binder` looks up a column by name in one table. A join numbers its tables and subqueries, so a
`JoinColumn` carries that number and its own definition. For example, ``o.id`` and ``s.id`` in ``FROM orders o
JOIN shops s`` have the same name, but different table numbers, and therefore different ids in the shape.
"""

from collections.abc import Iterator, Mapping
from typing import Any

from crescando.compute.statement.functions import aggregate_type
from crescando.compute.statement.relations import column_id
from crescando.compute.statement.shape import Aggregate
from crescando.expressions.binder.bind import Binder
from crescando.expressions.binder.template import AggregateCall
from crescando.expressions.expression import Call, ColumnName, Expr, references
from crescando.schema import ColumnDef, DataType

SCALAR = "scalar"
"""The name of a call that wraps the value of a scalar subquery.

The binder types the argument by itself, so that its constants do not take the type of an enclosing operator.
"""


class JoinColumn(ColumnName):
    """A reference to a column of the join's table with the number `table`.

    `source` defines it: a stored column, or else a grouping key or an aggregate of a subquery. The type of
    a key or an aggregate can depend on the statement's parameters, so `JoinBinder` derives it.
    """

    __slots__ = ("id", "source", "table")

    def __init__(self, table: int, column: int, name: str, source: ColumnDef | Expr | AggregateCall) -> None:
        super().__init__(name)
        self.table, self.id, self.source = table, column_id(table, column), source

    def __repr__(self) -> str:
        return f"col({self.table}, {self.name!r})"


def tables_of(term: Expr) -> set[int]:
    """Return the numbers of the tables that an expression reads."""
    return {each.table for each in references(term) if isinstance(each, JoinColumn)}


class JoinBinder(Binder):
    """Binds expressions over `JoinColumn`. The value of a scalar subquery is bound as if it were a column."""

    def __init__(self, values: Mapping[int | str, Any], known: dict[int, ColumnDef] | None = None) -> None:
        super().__init__(None, values)
        self._known = {} if known is None else known

    def trial(self) -> JoinBinder:
        """Return a scratch binder, which types an expression without adding parameters to this one."""
        return JoinBinder(self._values, self._known)

    def aggregate(self, name: str, call: AggregateCall) -> Aggregate:
        """Bind an aggregate."""
        bind = self.key if call.function == "count_distinct" else self.projection
        return Aggregate(call.function, None if call.term is None else bind(call.term), name)

    def _definition(self, column: ColumnName) -> ColumnDef:
        assert isinstance(column, JoinColumn)
        if column.id not in self._known:
            self._known[column.id] = self._defined(column)
        return self._known[column.id]

    def _defined(self, column: JoinColumn) -> ColumnDef:
        name, source = column.name, column.source
        if isinstance(source, ColumnDef):
            return ColumnDef(
                name,
                source.type,
                True,
                column.id,
                declared=source.declared,
                is_normalised=source.is_normalised,
            )
        if isinstance(source, Expr):
            return ColumnDef(name, self.trial().projection(source).type, True, column.id)
        argument = self.trial().aggregate(name, source).term
        kind = aggregate_type(source.function, None if argument is None else argument.type)
        return ColumnDef(name, kind, True, column.id)

    def _call(self, expression: Call) -> Any:
        if expression.op != SCALAR:
            return super()._call(expression)
        outer, self._scale = self._scale, None
        try:
            return self.projection(expression.args[0])
        finally:
            self._scale = outer

    def _operand_types(self, expression: Expr) -> Iterator[DataType]:
        if isinstance(expression, Call) and expression.op == SCALAR:
            return iter([self.trial().projection(expression).type])
        return super()._operand_types(expression)
