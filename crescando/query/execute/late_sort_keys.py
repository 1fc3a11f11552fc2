"""Sorts the result of a read by collated strings, whose keys it computes only for the rows that tie."""

from collections.abc import Sequence

from crescando.client.data.answer import Answer
from crescando.client.execution.clauses import BoundTerms, RowEvaluator, sort_and_slice
from crescando.client.execution.merge import Resent, rows_answer
from crescando.compute.expressions.ties import ties_of
from crescando.compute.expressions.values import from_column, sort_keys
from crescando.compute.statement.shape import Column
from crescando.expressions.expression import Call, ColumnName, Expr, Literal
from crescando.expressions.values.columns import take
from crescando.expressions.values.spellings import sortable_column
from crescando.query.logical.tie_breakers import is_costly_key
from crescando.roles.protocol.requests import ReadOutcome
from crescando.schema import DataType

_ROWS_MIN = 16
"""The keys of fewer rows cost less than finding their ties."""


def sort_column(
    term: Expr, earlier: Sequence[tuple[Column, bool]], rows: RowEvaluator, n_wanted: int | None
) -> Column:
    """Compute a sort key. A costly one is arbitrary where the earlier ones decide the wanted rows."""
    if not (earlier and is_costly_key(term)) or rows.n_rows < _ROWS_MIN:
        return rows.compute(term)
    rows.compute(term.children()[0])  # The string can fail in any row.
    words = [
        word
        for column, is_descending in earlier
        for word in sort_keys(from_column(sortable_column(column)), is_descending=is_descending)
    ]
    ties = ties_of(words, rows.n_rows, n_wanted)
    if not len(ties.rows):
        return Column(DataType.INT64, ties.places)
    return take(rows.take(ties.rows).compute(term), ties.places)


class LateSortKeys:
    """The sort of a read without a limit. `order` has indexes of `outputs`, and `n_shown` are returned.

    Attributes
    ----------
    outputs : list of (str, Expr)
        What storage returns, with strings in place of the costly keys that follow another key.
    terms : dict
        Those keys by index, over the returned columns.
    """

    def __init__(
        self, outputs: Sequence[tuple[str, Expr]], order: Sequence[tuple[int, bool]], n_shown: int
    ) -> None:
        self.outputs, self._order, self._n_shown = list(outputs), order, n_shown
        self.terms: dict[int, Expr] = {}
        self._bound: BoundTerms = {}
        follows_key = False
        for at, _ in order:
            name, term = outputs[at]
            match term:
                case Call(op="is_null", args=(key,)) if is_costly_key(key):
                    self.outputs[at] = name, key.children()[0].is_null()
                case Call(args=(string, Literal() as collation)) if follows_key and is_costly_key(term):
                    if at >= n_shown:
                        self.outputs[at] = name, string
                        self.terms[at] = Call(term.op, (ColumnName(str(at)), collation))
                case _:
                    follows_key = True

    def finish(self, offset: int, outcome: ReadOutcome) -> Answer:
        """Build the result of the read."""
        answer = rows_answer()(outcome)
        if isinstance(outcome, Resent):  # Another plan has completed it.
            return answer
        columns, keys = answer._columns, list[tuple[Column, bool]]()
        for at, is_descending in self._order:
            column = columns[at]
            if at in self.terms:
                strings = RowEvaluator([str(at)], [column], "ORDER BY", {}, self._bound)
                column = sort_column(self.terms[at], keys, strings, None)
            keys.append((column, is_descending))
        if offset:  # The skipped rows must not depend on which process holds them.
            keys += [(each, False) for each in columns]
        shown = sort_and_slice(columns[: self._n_shown], keys, None, offset)
        return Answer.of(answer.position, answer.names[: self._n_shown], shown, outcome.latest)
