"""Evaluates the outputs of a read that can fail in the client, after its LIMIT and OFFSET.

Each storage process evaluates a projection before it chooses its first rows, so

    SELECT 100 / visits FROM (SELECT * FROM pages ORDER BY visits DESC LIMIT 2) best

would divide by the zero of a row that is not returned. The read fetches ``visits`` instead.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from crescando.client.data.answer import Answer
from crescando.client.execution.clauses import BoundTerms, RowEvaluator
from crescando.client.execution.merge import Finish, Resent
from crescando.expressions.expression import ColumnName, Expr, ResolvedColumn, with_columns
from crescando.query.execute.plans import ParamValues
from crescando.query.logical.laziness import may_fail
from crescando.roles.protocol.requests import ReadOutcome


class LateOutputs:
    """Divides the outputs of a read.

    Attributes
    ----------
    inputs : list of (str, Expr)
        What storage returns: the outputs that cannot fail, and the columns that the others use.
    terms : dict
        The other outputs by position, over the `inputs`.
    """

    def __init__(self, items: Sequence[tuple[str, Expr]]) -> None:
        self._names = tuple(name for name, _ in items)
        self.inputs = [(name, term) for name, term in items if not may_fail(term)]
        self._n_early = len(self.inputs)
        self._columns: dict[str, Expr] = {}
        self._bound: BoundTerms = {}
        self.terms = {at: with_columns(x, self._input) for at, (_, x) in enumerate(items) if may_fail(x)}

    def _input(self, column: ColumnName) -> Expr:
        assert isinstance(column, ResolvedColumn)
        if column.name not in self._columns:
            name = f"\0operand {column.name}"
            self._columns[column.name] = ResolvedColumn(
                replace(column.definition, name=name, id=len(self.inputs))
            )
            self.inputs.append((name, column))
        return self._columns[column.name]

    def finish(self, finish_inputs: Finish[Answer], values: ParamValues, outcome: ReadOutcome) -> Answer:
        """Build the result of the read."""
        answer = finish_inputs(outcome)
        if isinstance(outcome, Resent):  # Another plan has completed it.
            return answer
        rows = RowEvaluator(answer.names, answer._columns, "SELECT", values, self._bound)
        early = iter(answer._columns[: self._n_early])
        columns = [
            rows.compute(self.terms[at]) if at in self.terms else next(early)
            for at in range(len(self._names))
        ]
        return Answer.of(answer.position, self._names, columns, outcome.latest)
