"""Match any AND, OR and NOT of tests for many operations in one kernel (SharedDB's query sets).

`BatchMatcher` uses this on large tables where it is cheaper than an index. Whatever the operations have in
common is computed once per block, as an operand. Each operation then has a short program of vectorized tests
of these operands, whose result is a bitmap of its rows.

Benchmark for the thresholds: ``bench-shared``.
"""

from collections.abc import Iterator
from functools import partial

import msgspec
import numpy as np

from crescando.compute import kernels
from crescando.compute.columns.sort_keys import I64, Mask, sorted_distinct
from crescando.compute.expressions.evaluate import satisfied
from crescando.compute.expressions.frame import RowFrame, RowSource
from crescando.compute.expressions.fused import Evaluator
from crescando.compute.functions.plugins import has_call
from crescando.compute.kernels.comparing import OR_BEGIN, Encoded, select
from crescando.compute.statement.shape import Term
from crescando.engine.plan import ShapePlan
from crescando.engine.scan.match import operands, programs
from crescando.engine.scan.match.bitmaps import Bitmaps, packed, slices
from crescando.engine.scan.match.group import ShapeGroup
from crescando.engine.scan.match.programs import OperandRegistry, ProgramCompiler, Strategy
from crescando.engine.scan.match.sampling import TableSample
from crescando.engine.storage.table import ScanTable

ROWS_MIN = 1 << 15
"""On a smaller table, compiling the programs costs more than evaluating the predicates."""

PAIR_COST = 15.0
"""The nanoseconds to list a pair and gather its values; see `programs` for the other costs."""

SAMPLING_NS = 200_000
"""A program that takes less time than this per conjunct is not worth ordering by the sample."""

CONJUNCTS_MAX = 64

_OPERAND_BYTES_MAX = 16 << 20
"""Blocks are made smaller if the derived operands of one kernel call would exceed this."""


_EVALUATED = (operands.ComputedValue, operands.ComputedString, operands.TruthOperand, operands.Patterns)
_BYTES: dict[type, float] = {
    operands.DomainLookup: 4,
    operands.Patterns: 4,
    operands.Sum: 4,
    operands.ComputedString: 4,
    operands.ComputedValue: 8,
    operands.TruthOperand: 1 / 8,
}
"""The bytes per row of each kind of derived operand."""


class Choice(msgspec.Struct, frozen=True):
    """How a shape is matched: the conjuncts in its program, those left to check on pairs, and the cost."""

    strategies: list[tuple[Term, Strategy]]
    undecided: tuple[Term, ...]
    cost: float


class Doubtful(msgspec.Struct, frozen=True):
    """Rows on which some operations may hit an ERROR. Their bitmaps omit these, and a `Matcher` decides."""

    operations: I64
    rows: I64


class QuerySets:
    """The programs of one scan, by batch index. They match only stored rows, never row images."""

    def __init__(
        self, table: ScanTable, n_operations: int, evaluator: Evaluator, sample: TableSample
    ) -> None:
        self._table, self._evaluator, self._sample = table, evaluator, sample
        self._registry = OperandRegistry(table, evaluator)
        self._n_operations = n_operations
        self._parts: list[tuple[I64, I64]] = []
        self.cost = 0.0
        self.operations = self._starts = self._owners = self._code = np.zeros(0, np.int64)

    def choose(self, group: ShapeGroup) -> Choice:
        """Put each conjunct into the program, unless checking it on the surviving pairs is cheaper."""
        compiler, n = ProgramCompiler(self._registry, group.constants), group.constants.n
        conjuncts = group.plan.conjuncts
        # A program calls a function plug-in on all rows, which pays only if operations share the results.
        strategies = {
            i: x
            for i, term in enumerate(conjuncts)
            if programs.is_small(term) and (n > 1 or not has_call([term])) and (x := compiler.strategy(term))
        }
        total = sum([each.cost for each in strategies.values()])
        if len(strategies) == len(conjuncts) and total * self._table.n_stored <= SAMPLING_NS * len(conjuncts):
            return Choice([(conjuncts[i], each) for i, each in strategies.items()], (), total)
        n_pairs, cost, shares = float(n), 0.0, dict[int, float]()
        for index, strategy in sorted(strategies.items(), key=lambda each: each[1].cost):
            if shares and strategy.cost > n_pairs * self._pair_cost(conjuncts[index], n_pairs):
                continue
            shares[index] = self._share(conjuncts[index], group) if len(conjuncts) > 1 else 1.0
            n_pairs, cost = n_pairs * shares[index], cost + strategy.cost
        undecided = tuple(term for index, term in enumerate(conjuncts) if index not in shares)
        cost += n_pairs * sum(self._pair_cost(term, n_pairs) for term in undecided)
        return Choice(
            [(conjuncts[i], strategies[i]) for i in sorted(shares, key=shares.__getitem__)], undecided, cost
        )

    def _pair_cost(self, term: Term, n_pairs: float) -> float:
        return PAIR_COST + 2 * programs.row_cost(term, self._table, int(n_pairs * (1 << 17)))

    def _share(self, term: Term, group: ShapeGroup) -> float:
        """Estimate the share of rows that pass a conjunct, on average over the operations."""
        rows = np.arange(self._sample.n_rows)
        operations = rows % min(group.constants.n, 16) if group.constants.n > 1 else 0
        frame = RowFrame(self._sample, group.constants, rows, operations, self._evaluator)
        return (np.count_nonzero(satisfied((term,), frame)[0]) + 0.5) / (len(rows) + 1)

    def add(self, group: ShapeGroup, choice: Choice) -> bool:
        """Compile a group's programs; return False if that fails and the group needs another method."""
        codes = [code for _, strategy in choice.strategies if (code := strategy.emit()) is not None]
        if not codes or len(codes) < len(choice.strategies):
            return False
        self._parts.append((group.order, np.stack([each for code in codes for each in code], axis=1)))
        self.cost += choice.cost
        return True

    def finish(self) -> None:
        """Lay out the programs, after the last `add`."""
        lengths = np.zeros(self._n_operations + 1, np.int64)
        for order, code in self._parts:
            lengths[order + 1] = code.shape[1]
        self._starts = lengths.cumsum()
        self._code = np.empty((int(self._starts[-1]), 4), np.int64)
        for order, code in self._parts:
            self._code[self._starts[order, None] + np.arange(code.shape[1])] = code
        self._owners = np.arange(self._n_operations).repeat(lengths[1:])
        self.operations = np.concatenate([order for order, _ in self._parts])

    @property
    def block_rows(self) -> int:
        """The number of rows to match at a time."""
        n_bytes = sum(_BYTES.get(type(each), 0) for each in self._registry.operands)
        n_bytes = n_bytes * min(256 / len(self.operations), 1) + 8 * len(self._registry.shared)
        if n_bytes == 0:
            return 1 << 20
        limit = 1 << 16 if any(type(x) in _EVALUATED for x in self._registry.operands) else 1 << 19
        return int(max(min(_OPERAND_BYTES_MAX / n_bytes, limit), 4_096))

    def match(
        self, source: RowSource, wanted: Mask | None, visible: Mask | None
    ) -> Iterator[Bitmaps | Doubtful]:
        """Yield the visible rows that the wanted operations match."""
        chosen = self.operations if wanted is None else self.operations[wanted[self.operations]]
        if len(chosen) == 0 or source.n_rows == 0:
            return
        shared, among = (
            operands.SharedSource(source, self._registry.shared),
            None if visible is None else packed(visible),
        )
        is_test = self._code[:, 3] < OR_BEGIN
        for subset in slices(chosen):
            is_chosen = np.zeros(self._n_operations, np.bool_)
            is_chosen[subset] = True
            tests = (is_chosen[self._owners] & is_test).nonzero()[0]
            slots = self._code[tests, 0]
            columns: list[Encoded | None] = [None] * len(self._registry.operands)
            doubtful_by_slot: dict[int, Mask] = {}
            stored: list[int | None] = [None] * len(columns)
            for slot in np.bincount(slots).nonzero()[0].tolist():
                operand = self._registry.operands[slot]
                columns[slot], doubtful = operand.load(shared)
                if isinstance(operand, operands.StoredColumn):
                    stored[slot] = operand.column
                if doubtful is not None:
                    doubtful_by_slot[slot] = doubtful
            zones = self._sample.zones_of(source, stored)
            run = partial(
                kernels.selected(select), columns, source.n_rows, self._starts, self._code, zones=zones
            )
            if doubtful_by_slot:
                affected = sorted_distinct(self._owners[tests[np.isin(slots, list(doubtful_by_slot))]])
                doubtful = np.logical_or.reduce(list(doubtful_by_slot.values()))
                yield Doubtful(affected, (doubtful if visible is None else doubtful & visible).nonzero()[0])
                yield Bitmaps(
                    affected, *run(affected, packed(~doubtful if visible is None else visible & ~doubtful))
                )
                subset = subset[~np.isin(subset, affected)]
            if len(subset):
                yield Bitmaps(subset, *run(subset, among))


def qualifies(plan: ShapePlan, table: ScanTable) -> bool:
    """Whether a shape may be matched by query sets."""
    return 0 < len(plan.conjuncts) <= CONJUNCTS_MAX and not plan.fixes_key and table.n_stored >= ROWS_MIN
