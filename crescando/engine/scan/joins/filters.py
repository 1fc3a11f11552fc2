"""The filter of one table for all queries of a pass: its estimate, and its form as a step of a program.

A *variant* is a distinct combination of the filter's parameters.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from math import prod

import numpy as np

from crescando.engine.expressions.constants import Constants
from crescando.engine.expressions.evaluate import satisfied
from crescando.engine.expressions.frame import Frame
from crescando.engine.kernels.base import U64
from crescando.engine.kernels.pipelines import Lane
from crescando.engine.plan import ShapePlan
from crescando.engine.scan.joins.steps import Condition, KeySets
from crescando.engine.scan.match.comparisons import intervals
from crescando.engine.scan.match.sampling import SampledTable
from crescando.engine.scan.pipeline.program import FALSE, Linear, constant
from crescando.engine.scan.pipeline.rows import Queries, StoredColumns
from crescando.engine.scan.pipeline.stages import Pipeline
from crescando.engine.statement.shape import Apply, ColumnRef, Term
from crescando.schema import DataType

TABULATED_MAX = 1 << 14
"""The variants of a comparison become a table of sets, if they accept a range of at most this many values."""

_SAMPLED_VARIANTS = 8


class TableFilter:
    """The predicate of `plan`, on the relation whose column ids begin at `first_id`."""

    def __init__(self, plan: ShapePlan, source: SampledTable, first_id: int, queries: Queries) -> None:
        self.plan, self._source, self._first_id, self._queries = plan, source, first_id, queries
        variants = queries.variants([each.index for each in plan.parameters])
        self.sets = list(variants.values())
        self.parameters = [queries.parameters[n] for n in variants]
        self.constants = Constants([self.parameters])
        self._intervals = [(x, *intervals(source.table, [(x, self.constants)])) for x in plan.comparisons]
        self.is_plain = not plan.residual and not any(source.table.types[x].is_float for x in plan.tested)
        """Whether it only compares integers or codes with constants."""

    @property
    def share(self) -> float:
        """The estimated share of the rows that some query accepts."""
        (table, sample), n_variants = self._source, len(self.sets)
        if self.plan.fixes_key:
            return min(n_variants / table.n_stored, 1.0)
        size = sample.n_rows
        if not self.plan.residual:
            shares = [1.0] * n_variants
            for each in self._intervals:
                shares = [
                    x * min((y + 0.5) / size, 1) for x, y in zip(shares, sample.counts(*each), strict=True)
                ]
            return 1 - prod([1 - each for each in shares])
        n = min(n_variants, _SAMPLED_VARIANTS)
        rows, variants = np.tile(np.arange(size), n), np.arange(n).repeat(size)
        frame = Frame(sample, self.constants, rows, variants if n > 1 else 0, self._queries.evaluator)
        accepted = satisfied(self.plan.conjuncts, frame)[0].reshape(n, size).any(axis=0)
        return min((np.count_nonzero(accepted) + 0.5) / size * n_variants / n, 1.0)

    def emit(self, pipeline: Pipeline, share: float) -> None:
        """Keep the `share` of the rows that pass. Unless it `is_plain`, the domains must cover all rows."""
        rest = self.plan.residual
        for access, lows, highs in self._intervals:
            is_float = self._source.table.types[access.column].is_float
            if is_float or (column := pipeline.raw_column(self._first_id + access.column)) is None:
                rest = self.plan.conjuncts
            else:
                numbers, valid = column
                pipeline.keep(
                    pipeline.program.both(self._accepted(pipeline, numbers, lows, highs), valid), share
                )
        if rest:
            term = rest[0] if len(rest) == 1 else Apply("and", rest, DataType.BOOL)
            Condition(_renumbered(term, self._first_id), self._queries).emit(pipeline)

    def _accepted(self, pipeline: Pipeline, numbers: Linear, lows: list[int], highs: list[int]) -> Linear:
        program, accepted = pipeline.program, FALSE
        if len(set(lows)) == len(set(highs)) == 1:
            return program.within(numbers, lows[0], highs[0])
        if (table := self._tabulated(lows, highs, min(lows), max(highs))) is not None:
            return program.load(program.lane(Lane(table)), numbers.plus(-min(lows)))
        for low, high, queries in zip(lows, highs, self.sets, strict=True):
            accepted = program.either(
                accepted, program.both(program.within(numbers, low, high), constant(queries))
            )
        return accepted

    def _tabulated(self, lows: Sequence[int], highs: Sequence[int], first: int, last: int) -> U64 | None:
        """Return the queries that accept each value from `first` to `last`, and a final 0."""
        if not 0 <= last - first < TABULATED_MAX:
            return None
        table = np.zeros(last - first + 2, np.uint64)
        for low, high, queries in zip(lows, highs, self.sets, strict=True):
            if max(low, first) <= min(high, last):
                table[max(low, first) - first : min(high, last) - first + 1] |= np.uint64(queries)
        return table

    def key_sets(self, columns: StoredColumns) -> Iterator[KeySets]:
        """Yield the comparisons that accept few values; see `Step.key_sets`."""
        for access, lows, highs in self._intervals:
            if not self._source.table.types[access.column].is_float:
                first, last = columns.extent.bounds(access.column)
                if (table := self._tabulated(lows, highs, first, last)) is not None:
                    yield KeySets(
                        self._first_id + access.column, np.arange(len(table) - 1) + first, table[:-1]
                    )


def _renumbered(term: Term, first_id: int) -> Term:
    if isinstance(term, ColumnRef):
        return ColumnRef(first_id + term.column, term.type)
    if isinstance(term, Apply):
        return Apply(term.op, tuple([_renumbered(each, first_id) for each in term.args]), term.type)
    return term
