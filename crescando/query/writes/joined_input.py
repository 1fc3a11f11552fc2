"""The query that selects the rows of a joined write, with their identities and new values.

A *joined write* changes one table, its *target*, according to others. For example::

    UPDATE items SET price = o.price FROM offers o WHERE o.item = items.id RETURNING o.seller

has the following input. Its columns are the *identity*, an *assigned* value, and a *foreign* column, which
RETURNING needs from another table::

    SELECT DISTINCT ON (items.id) items.id, o.price, o.seller FROM items JOIN offers o ON o.item = items.id

A row is identified by its primary key or, in a merge, by its row key. Otherwise it is identified by all its
columns that the statement reads. Only a volatile function can distinguish rows that agree in those. With one,
the identity is the whole row and its number among equal rows; see `client.transactions.buffer.equal_rows`.
"""

from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import replace

from crescando.client.data.answer import Answer
from crescando.compute.statement.row_keys import identifying_key
from crescando.compute.statement.shape import Column
from crescando.errors import ReadFailedError
from crescando.expressions.expression import Expr, Literal
from crescando.expressions.values.coercion import coerced_column
from crescando.expressions.values.fitting import fitted_column
from crescando.query.logical import plan, walk
from crescando.query.logical.building import selecting, with_window
from crescando.query.logical.volatility import is_volatile
from crescando.query.logical.writes import Assignment, Change
from crescando.schema import ColumnDef, DataType, TableSchema


class SelectedRows(NamedTuple):
    """The result of a `JoinedInput`."""

    identity: list[Column]
    assigned: list[Column]
    """The new values, in the types of their columns."""
    foreign: list[Column]


def _used_columns(query: plan.Query, target: plan.Scan) -> tuple[str, ...]:
    used = set(query.operands)
    used.update(x.target for each in walk.children(query) for x in each.outer)
    return tuple(name for name, field in zip(target.names, target.fields, strict=True) if field in used)


def selecting_columns(change: Change) -> set[str]:
    """Return the columns of the target that decide whether a row is written."""
    return set(_used_columns(selecting(change.input, [Literal(True)], change.location), change.target))


class JoinedInput:
    """Selects the values of `assignments` and the `foreign` columns of RETURNING, once for each row.

    Attributes
    ----------
    query : Query
        Returns the `old_columns` of the target first. They begin with the `identity`.
    read, assigned_names : sequence of str
        The columns of the target that the query uses, and those whose values it selects.
    numbers_rows : bool
        Whether equal rows can have different outcomes, as they do if storage `draws_values`.
    """

    def __init__(
        self,
        change: Change,
        assignments: Sequence[Assignment],
        foreign: Sequence[Expr],
        *,
        draws_values: bool,
    ) -> None:
        target, location = change.target, change.location
        self._schema, self._assignments = target.schema, assignments
        source, values = with_values(change.source, assignments, location)
        source = walk.replaced(change.input, change.source, source)
        unidentified = selecting(source, values, location)
        read = _used_columns(unidentified, target) or (target.names[0],)

        key, is_stable = identifying_key(target.schema), not is_volatile(unidentified)
        self.numbers_rows = not key and (draws_values or not is_stable)
        self.identity = target.schema.column_names if self.numbers_rows else key or read
        self.old_columns = self.identity if is_stable else tuple(dict.fromkeys(self.identity + read))
        self.read, self.assigned_names = read, [x.name for each in assignments for x in each.columns]
        self._change, self._source, self._outputs = change, source, [*values, *foreign]
        self.query = self.query_of(self.old_columns, (), is_distinct=True)

    def query_of(self, old_columns: Sequence[str], extra: Sequence[Expr], *, is_distinct: bool) -> plan.Query:
        """Return `query` with other old columns and further outputs, and possibly with repeated rows."""
        target, location = self._change.target, self._change.location
        old = {name: plan.Reference(x, location) for name, x in zip(target.names, target.fields, strict=True)}
        query = selecting(self._source, [*(old[x] for x in old_columns), *self._outputs, *extra], location)
        if self._change.source is target or not is_distinct:
            return query
        # A row with several partners is written once.
        root, keys = query.root, [self._exact(name, old[name]) for name in self.identity]
        if self.numbers_rows:
            numbered = with_window(
                replace(target, fields=list(map(replace, target.fields))), "row_number", location
            )
            scan = plan.SubqueryScan.of(numbered, [plan.Field("row number", "", 0), *target.fields])
            root, keys = walk.replaced(root, target, scan), [plan.Reference(scan.fields[0], location)]
        query.rewrite(plan.Distinct(root, keys))
        return query

    def _exact(self, name: str, column: Expr) -> Expr:
        """Return a key that differs whenever the stored values of a column do, as for 5 and 5.0."""
        return (
            column.engine_cast(DataType.STRING)
            if self._schema.column(name).type.descriptor.canonical
            else column
        )

    def rows(self, answer: Answer) -> SelectedRows:
        """Divide the result of `query`."""
        identity = list(answer._columns[: len(self.identity)])
        return SelectedRows(identity, *self.values(answer._columns[len(self.old_columns) :]))

    def values(self, outputs: Sequence[Column]) -> tuple[list[Column], list[Column]]:
        """Divide the outputs that follow the old columns into the assigned values and all others."""
        columns, assigned = iter(outputs), list[Column]()
        for assignment in self._assignments:
            if len(assignment.columns) > 1:
                require_one_row(next(columns))
            assigned += (as_stored(self._schema, each, next(columns)) for each in assignment.columns)
        return assigned, list(columns)


def as_stored(table: TableSchema, column: ColumnDef, values: Column) -> Column:
    """Convert values to the type of their column. The write itself rejects NULL, as any other does."""
    target = replace(column, nullable=True)
    return fitted_column(table.name, target, coerced_column(values, target))


def with_values(
    source: plan.Operator, assignments: Sequence[Assignment], location: plan.Location
) -> tuple[plan.Operator, list[Expr]]:
    """Return the assigned values, and a source that provides them."""
    values: list[Expr] = []
    for columns, value in assignments:
        match value:
            case plan.Reference(target=plan.Subquery(query=query)) if len(columns) > 1:
                # One join, so that all values come from the same row; the count reveals a second one.
                counted = with_window(plan.SubqueryScan.of(query), "count", location)
                counted.outer = query.outer
                scan = replace(plan.SubqueryScan.of(counted), is_lateral=True)
                source = plan.Join(source, scan, "LEFT", Literal(True))
                values += (plan.Reference(each, location) for each in scan.fields)
            case Expr():
                values.append(value)
    return source, values


def require_one_row(counts: Column) -> None:
    """Raise if a subquery of `with_values` has returned several rows."""
    if (most := max(map(int, filter(None, counts.to_list())), default=0)) > 1:
        raise ReadFailedError(f"a subquery used as a row returned {most} rows; use LIMIT 1", sqlstate="21000")
