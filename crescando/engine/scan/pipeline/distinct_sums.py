"""Evaluate the arguments of ``sum(DISTINCT ...)`` without repeating work.

Such sums usually undo the duplicates of a one-to-many join, and come in pairs that share an expensive hash.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping

import numpy as np

from crescando.engine.columns.sort_keys import I64
from crescando.engine.expressions.distinct import stable_order
from crescando.engine.expressions.frame import Frame
from crescando.engine.expressions.values import Value, as_integers
from crescando.engine.join_plan import columns_in
from crescando.engine.scan.pipeline.rows import HeldRows, Queries, value_of
from crescando.engine.statement.shape import Apply, ColumnRef, Parameter, Term

_CONDITIONAL = "case", "coalesce", "and", "or"
"""Their arguments may fail on rows that do not need them."""


class DistinctArguments:
    """Some arguments, by the index of their aggregate. Common parts become columns with negative ids."""

    def __init__(self, terms: Mapping[int, Term], queries: Queries) -> None:
        self._queries, self._columns = queries, columns_in(terms.values())
        self._parameters: dict[str, Parameter] = {}
        self._common: dict[Term, ColumnRef] = {}
        unified = {index: self._unified(term) for index, term in terms.items()}
        uses = Counter(each for term in unified.values() for each in _calls(term))
        self._terms = {index: self._shared(term, uses) for index, term in unified.items()}

    def _unified(self, term: Term) -> Term:
        """Replace each parameter with the first one that has the same type and values."""
        if isinstance(term, Apply):
            return Apply(term.op, tuple(map(self._unified, term.args)), term.type)
        if isinstance(term, ColumnRef):
            return term
        values = [each[term.index] for each in self._queries.parameters if each]
        return self._parameters.setdefault(repr((term.type, values)), term) if values else term

    def _shared(self, term: Term, uses: Counter[Term]) -> Term:
        if not isinstance(term, Apply) or not columns_in([term]):
            return term
        if uses[term] > 1:
            return self._common.setdefault(term, ColumnRef(~len(self._common), term.type))
        return Apply(term.op, tuple([self._shared(each, uses) for each in term.args]), term.type)

    def evaluate(self, frame: Frame, rows: I64, owners: I64, slots: I64) -> tuple[I64, dict[int, Value]]:
        """Return the slots and arguments of the pairs that differ from the previous one of their query.

        `rows` is empty if each row of the frame is one pair, and `owners` if there is only one query.
        """
        columns = {column: frame.column(column) for column in self._columns}
        if len(owners):
            order = stable_order(owners, 64)
            owners, slots, rows = owners[order], slots[order], rows[order] if len(rows) else order
            columns = {column: value.take(rows) for column, value in columns.items()}
        differs = slots[1:] != slots[:-1]
        for value in columns.values():
            for each in (as_integers(value.data), value.valid):
                if each is not None:
                    differs |= each[1:] != each[:-1]
        kept = np.append(True, differs).nonzero()[0]
        columns = {column: value.take(kept) for column, value in columns.items()}
        source = HeldRows(columns, self._queries.sets, len(kept)).rows()
        is_shared = self._queries.agree_on(*self._common, *self._terms.values())
        frame = self._queries.frame(source, None, None if is_shared else owners[kept])
        for term, common in self._common.items():
            columns[common.column] = value_of(term, frame)
        return slots[kept], {index: value_of(term, frame) for index, term in self._terms.items()}


def _calls(term: Term) -> Iterator[Term]:
    """Yield the calls that every row needs."""
    if isinstance(term, Apply):
        yield term
        if term.op not in _CONDITIONAL:
            for each in term.args:
                yield from _calls(each)
