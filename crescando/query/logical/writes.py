"""The operators of INSERT, UPDATE and DELETE. Each is the root of its statement's plan."""

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from crescando.catalog.constraints import Key
from crescando.compute.statement.shape import Kind
from crescando.expressions.expression import Expr
from crescando.query.logical import plan
from crescando.schema import ColumnDef

DEFAULT = object()
"""The keyword DEFAULT in a row."""


class Assignment(NamedTuple):
    """Sets a column to a value, or to its default if that is None. Several columns take a subquery's row."""

    columns: Sequence[ColumnDef]
    value: Expr | None


class Returning(NamedTuple):
    """The RETURNING list."""

    outputs: Sequence[plan.Output] = ()
    is_before: Mapping[plan.Field, bool] = {}
    """For each field of the written row, whether it has the value from before the write."""


class Conflict(NamedTuple):
    """What an INSERT does with a row that has the same value of one of the `keys` as another."""

    action: str
    """IGNORE, REPLACE, DO NOTHING or DO UPDATE."""
    keys: tuple[Key, ...]
    assignments: Sequence[Assignment] = ()
    condition: Expr | None = None
    excluded: Sequence[plan.Field] = ()
    """The columns of the proposed row."""
    has_target: bool = False
    """Whether the statement has named the `keys`."""


class Write(plan.Operator, frozen=True):
    """Writes to the table of `target`. Its `terms` do not include the RETURNING list."""

    target: plan.Scan
    returning: Returning
    location: plan.Location

    def columns(self) -> Sequence[plan.Output]:
        return self.returning.outputs


class Change(Write, frozen=True):
    """Updates or deletes, once each, the rows of the target that occur in `input`."""

    kind: Kind
    input: plan.Operator
    """The target, possibly joined to other items and filtered. It is the leftmost leaf."""
    assignments: Sequence[Assignment]

    @property
    def source(self) -> plan.Operator:
        """The input without its filter."""
        return self.input.input if isinstance(self.input, plan.Filter) else self.input

    @property
    def condition(self) -> Expr | None:
        """The condition of that filter."""
        return self.input.condition if isinstance(self.input, plan.Filter) else None

    def terms(self) -> Sequence[Expr]:
        return _terms(self.assignments, self.condition)


class Insert(Write, frozen=True):
    """Inserts `rows`, or else those of `query`. It numbers and returns them in that order."""

    targets: Sequence[ColumnDef]
    """The column of each value of a row."""
    query: plan.Query | None
    rows: Sequence[Sequence[Any]] = ()
    """A cell is a constant, an expression or `DEFAULT`."""
    computed: Sequence[int] = ()
    """The indexes of the rows that may have more than constants and parameters."""
    overriding: str = ""
    conflict: Conflict | None = None

    @property
    def is_ordered(self) -> bool:
        """Whether it can return several rows, whose order its executor must then preserve."""
        return bool(self.returning.outputs) and (self.query is not None or len(self.rows) > 1)

    def terms(self) -> Sequence[Expr]:
        found = _terms(self.conflict.assignments, self.conflict.condition) if self.conflict else []
        return found + [cell for at in self.computed for cell in self.rows[at] if cell is not DEFAULT]


def is_only_for_queries(subquery: plan.Subquery) -> bool:
    """Return whether a request has no constant or list that could replace a subquery."""
    compares_rows = len(subquery.tested) > 1 and subquery.form not in ("IN", "= ANY", "<> ALL")
    return compares_rows or subquery.form == "ARRAY"


def _terms(assignments: Sequence[Assignment], condition: Expr | None) -> list[Expr]:
    return [term for term in (*(each.value for each in assignments), condition) if term is not None]
