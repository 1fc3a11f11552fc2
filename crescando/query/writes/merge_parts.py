"""What both ways to run a MERGE need: the columns that it reads, its RETURNING list, and its inserts."""

import numpy as np

from crescando.client.data.answer import Answer
from crescando.client.execution.generated import formulas_of
from crescando.compute.statement.shape import Column, Kind
from crescando.errors import ReadFailedError
from crescando.expressions.expression import Literal
from crescando.expressions.parameters import NOW
from crescando.query.execute.plans import ParamValues, PlanContext
from crescando.query.execute.running import StatementRun
from crescando.query.logical import plan, walk
from crescando.query.logical.building import outputs_of, selecting
from crescando.query.logical.merge_into import MergeInto, WhenClause
from crescando.query.logical.writes import Insert, Returning
from crescando.query.writes.insert import InsertPlan
from crescando.query.writes.merge_input import ChangedRows, assigned_names, retained_names
from crescando.query.writes.merge_returning import MergeReturning
from crescando.schema import DataType, TableSchema
from crescando.sql.clock import current_time
from crescando.types import Position


class MergeParts:
    """A MERGE for one version of its table.

    Attributes
    ----------
    assigned : list of str
        See `assigned_names`.
    needed : set of str
        The columns of the stored rows that the client needs, to keep them unchanged or to return them.
    read : set of str
        Those, and the columns of the target on which the query depends.
    inserts : dict
        By the index of its clause, the plan of each INSERT.
    """

    def __init__(self, context: PlanContext, merge: MergeInto) -> None:
        self.context, self.merge, self.table = context, merge, merge.target.schema
        self.assigned, self.returning = assigned_names(merge), MergeReturning(merge)
        self.needed = retained_names(merge) | set(self.returning.names)
        self.formulas = [x for x in formulas_of(self.table) if x.column.name in self.returning.names]
        """Those of the generated columns in RETURNING."""
        self.needed.update(column.name for each in self.formulas for column in each.inputs)
        used, target = walk.fields(merge.terms()), merge.target
        self.read = set(self.needed)
        for name, field in zip(target.names, target.fields, strict=True):
            if field in used or merge.copies[field] in used:
                self.read.add(name)
        self.inserts = {
            index: self._insert(clause)
            for index, clause in enumerate(merge.clauses)
            if clause.kind is Kind.INSERT
        }

    def _insert(self, clause: WhenClause) -> InsertPlan:
        """Plan an INSERT of the rows of a query, which returns the columns that RETURNING needs."""
        target, location = self.merge.target, self.merge.location
        fields = [target.fields[target.names.index(name)] for name in self.returning.names]
        insert = Insert(
            target,
            Returning(outputs_of(fields, location), dict.fromkeys(fields, False)),
            location,
            [each.columns[0] for each in clause.assignments],
            selecting(plan.OneRow(()), [Literal(True)], location),  # `inserted` supplies the rows instead.
            overriding=clause.overriding,
        )
        return InsertPlan(self.context, insert, ParamValues())

    def inserted(self, run: StatementRun, index: int, rows: ChangedRows, values: ParamValues) -> ParamValues:
        """Return the parameters with which the plan of a clause inserts some rows."""
        n_rows = len(rows.positions)
        given = rows.values or {"": Column(DataType.BOOL, np.ones(n_rows, np.bool_))}
        answer = Answer.of(Position(0), tuple(given), list(given.values()))
        return self.inserts[index].with_rows(run, values, answer)


def with_time(values: ParamValues) -> ParamValues:
    """Return parameters with the time of the statement, which all its defaults share."""
    return ParamValues({NOW.key: current_time(), **values})


def repeated_row_error(table: TableSchema) -> ReadFailedError:
    """Return the error for a row of the target that two rows of the source would change."""
    return ReadFailedError(
        f"MERGE command cannot affect row a second time; make each row of table {table.name!r} match at "
        "most one row of the source",
        sqlstate="21000",
    )
