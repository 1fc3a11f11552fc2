"""The query of a MERGE, whose pages become the rows to delete, update and insert.

It returns one row for each action. For example::

    MERGE INTO items USING offers o ON o.item = items.id
    WHEN MATCHED THEN UPDATE SET price = o.price / 2  WHEN NOT MATCHED THEN INSERT VALUES (o.item, 0)

has the following query. It omits constants, and evaluates other values only for the rows of their clause::

    SELECT id, clause, CASE WHEN clause = 0 THEN price / 2 END, item
    FROM (SELECT CASE WHEN items.id IS NULL THEN 1 ELSE 0 END AS clause, items.id, o.price, o.item
          FROM offers o LEFT JOIN items ON o.item = items.id)
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

import numpy as np
from msgspec.structs import replace

from crescando.client.bulk.rows import Rows
from crescando.client.data.answer import Answer
from crescando.client.execution.defaults import default_column, default_expression
from crescando.compute.columns.sort_keys import I64
from crescando.compute.statement.shape import Column, Kind
from crescando.expressions.expression import Call, Expr, InList, Literal, Placeholder
from crescando.expressions.parameters import NOW
from crescando.expressions.values.columns import column_from_list, take
from crescando.query.execute.plans import ParamValues
from crescando.query.logical import plan, walk
from crescando.query.logical.building import selecting
from crescando.query.logical.merge_into import ChosenRows, MergeInto, WhenClause
from crescando.query.logical.writes import Assignment
from crescando.query.writes.insert_row import cell_value
from crescando.query.writes.joined_input import as_stored, require_one_row, with_values
from crescando.schema import ColumnDef


class ChangedRows(NamedTuple):
    """Some rows of a page, with the same kind of action."""

    positions: I64
    """Their positions in the page."""
    old: dict[str, Column]
    values: dict[str, Column]
    """What an UPDATE assigns, in the types of the columns, or the values that an INSERT gives."""
    foreign: list[Column]
    """The columns of the source for RETURNING."""


class MergePage(NamedTuple):
    """The changes of one page. Deletes and updates are None if there are none."""

    deleted: ChangedRows | None
    updated: ChangedRows | None
    inserted: dict[int, ChangedRows]
    """By the index of their clause."""


def assigned_names(merge: MergeInto) -> list[str]:
    """Return the columns that any UPDATE clause assigns, in the table's order."""
    table = merge.target.schema
    assigned = set[str]().union(*map(_names, _updates(merge)))
    names = [each.name for each in table.columns if each.name in assigned and not each.generated]
    if names or not assigned:
        return names
    stored = [each.name for each in table.columns if not each.generated]
    return [next((each for each in stored if each not in table.declared_key), stored[0])]


def retained_names(merge: MergeInto) -> set[str]:
    """Return those of the `assigned_names` that some UPDATE clause leaves unchanged."""
    return {name for name in assigned_names(merge) if any(name not in _names(x) for x in _updates(merge))}


def _updates(merge: MergeInto) -> list[WhenClause]:
    return [each for each in merge.clauses if each.kind is Kind.UPDATE]


def _names(clause: WhenClause) -> set[str]:
    return {column.name for each in clause.assignments for column in each.columns}


def _is_selected(assignment: Assignment) -> bool:
    return not (assignment.value is None or isinstance(assignment.value, Literal | Placeholder))


class MergeInput:
    """Selects the `old_columns` of the target, the values of the clauses, and the `foreign` columns.

    Attributes
    ----------
    query : Query
        Returns the `old_columns` first. Its last column is the row number in the `numbered` leaf, if any.
    """

    def __init__(
        self,
        merge: MergeInto,
        old_columns: Sequence[str],
        foreign: Sequence[Expr],
        numbered: plan.Leaf | None = None,
    ) -> None:
        self._merge, self._table, self._old_columns = merge, merge.target.schema, old_columns
        self._assigned, location = assigned_names(merge), merge.location
        rows, stored = ChosenRows(merge, numbered), merge.target_copies
        choice = plan.Reference(merge.choice, location)
        self._outputs: list[Expr] = [*(plan.Reference(stored[x], location) for x in old_columns), choice]
        self._field_outputs = {walk.as_field(each): at for at, each in enumerate(self._outputs)}
        self._value_outputs: dict[int, list[int]] = {}
        """For each clause with an action, the outputs that have its selected values."""
        source: plan.Operator = rows.scan
        for index, clause in enumerate(merge.clauses):
            if clause.kind:
                selected = list(filter(_is_selected, clause.assignments))
                source, values = with_values(source, selected, location)
                self._value_outputs[index] = [self._output(each, choice == index) for each in values]
            for each in clause.assignments:
                if each.value is None and not each.columns[0].generated:
                    default_expression(each.columns[0])  # It refuses a default that needs a sequence.
        self._foreign_outputs = [self._output(each, Literal(True)) for each in foreign]
        if rows.number is not None:
            self._outputs.append(plan.Reference(rows.number, location))
        has_action = InList(choice, tuple(self._value_outputs)) if self._value_outputs else Literal(False)
        self.query = selecting(walk.filtered(source, [has_action], location), self._outputs, location)

    def _output(self, value: Expr, is_needed: Expr) -> int:
        """Select a value, and return its position. A plain column cannot fail, so clauses share it."""
        field = walk.as_field(value)
        if field is not None and field in self._field_outputs:
            return self._field_outputs[field]
        if field is None:
            value = Call("case", (is_needed, value, Literal(None)))
        else:
            self._field_outputs[field] = len(self._outputs)
        self._outputs.append(value)
        return len(self._outputs) - 1

    def positions(self, page: Answer, *kinds: Kind) -> I64:
        """Return the rows of a page that have some actions."""
        indexes = [at for at, each in enumerate(self._merge.clauses) if each.kind in kinds]
        return np.flatnonzero(np.isin(self._choices(page), indexes))

    def _choices(self, page: Answer) -> np.ndarray:
        return page._columns[len(self._old_columns)].values

    def foreign(self, page: Answer, positions: I64) -> list[Column]:
        """Return the foreign columns of some rows."""
        return [take(page._columns[at], positions) for at in self._foreign_outputs]

    def changes(self, page: Answer, values: ParamValues) -> MergePage:
        """Divide a page of `query`."""
        choices, updates, inserted = self._choices(page), list[ChangedRows](), {}
        for index, clause in enumerate(self._merge.clauses):
            positions = np.flatnonzero(choices == index)
            if not len(positions) or clause.kind not in (Kind.UPDATE, Kind.INSERT):
                continue
            given = self._values(page, index, positions, values)
            if clause.kind is Kind.INSERT:
                inserted[index] = ChangedRows(positions, {}, given, self.foreign(page, positions))
            else:
                updates.append(ChangedRows(positions, {}, given, []))
        deleted = self.positions(page, Kind.DELETE)
        return MergePage(
            self._stored_rows(page, deleted, {}) if len(deleted) else None,
            self._updated(page, updates) if updates else None,
            inserted,
        )

    def _old(self, page: Answer, name: str, positions: I64) -> Column:
        return take(page._columns[self._old_columns.index(name)], positions)

    def _stored_rows(self, page: Answer, positions: I64, values: dict[str, Column]) -> ChangedRows:
        old = {name: self._old(page, name, positions) for name in self._old_columns}
        return ChangedRows(positions, old, values, self.foreign(page, positions))

    def _updated(self, page: Answer, updates: Sequence[ChangedRows]) -> ChangedRows:
        """Combine the rows of several clauses, which then all assign the same columns."""
        parts = []
        for each in updates:
            columns = {}
            for name in self._assigned:
                is_assigned = name in each.values
                columns[name] = each.values[name] if is_assigned else self._old(page, name, each.positions)
            parts.append(Rows(columns))
        positions = np.concatenate([each.positions for each in updates])
        return self._stored_rows(page, positions, dict(Rows.join(parts).columns))

    def _values(self, page: Answer, index: int, positions: I64, values: ParamValues) -> dict[str, Column]:
        """Return the values of one clause for its rows."""
        selected: Iterator[Column] = (take(page._columns[at], positions) for at in self._value_outputs[index])
        found = {}
        for assignment in self._merge.clauses[index].assignments:
            if len(assignment.columns) > 1:
                require_one_row(next(selected))
            for column in (each for each in assignment.columns if not each.generated):
                if _is_selected(assignment):
                    given = next(selected)
                else:
                    given = _constant(column, assignment.value, len(positions), values)
                found[column.name] = as_stored(self._table, column, given)
        return found


def _constant(column: ColumnDef, value: Expr | None, n_rows: int, values: ParamValues) -> Column:
    """Return a literal, a parameter or else the default, for some rows."""
    nullable = replace(column, nullable=True)
    if value is None:
        return default_column(nullable, n_rows, values[NOW.key])
    one = column_from_list([cell_value(value, column.type, values)], nullable)
    return take(one, np.zeros(n_rows, np.int64))
