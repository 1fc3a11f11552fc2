"""Evaluate the arguments of the sums that the kernel cannot add, and add them tile by tile.

These are sums of long decimals or extreme floats, and ``sum(DISTINCT ...)``. Distinct sums usually undo the
duplicates of a one-to-many join, and come in pairs that share an expensive hash. The extremes of computed
strings, intervals and long decimals take the same path, so that only those of a tile exist at a time.

Benchmark for the threshold: ``bench-functions``.
"""

from collections import Counter
from collections.abc import Iterator, Sequence

import numpy as np
from msgspec.structs import replace

from crescando.compute.expressions.aggregate import Accumulator, accumulator_of
from crescando.compute.kernels import program_format as ops
from crescando.compute.statement.shape import Aggregate, Apply, ColumnRef, Parameter, Term
from crescando.engine.scan.programs.assembler import Linear
from crescando.engine.scan.programs.binding import Binding, check_errors
from crescando.engine.scan.programs.operands import OperandEmitter
from crescando.engine.scan.programs.scans import ProgramScan
from crescando.engine.validate import columns_of

_CONDITIONAL = "case", "coalesce", "and", "or"
"""Their arguments may fail on rows that do not need them."""

_TILE_ROWS = 1 << 15
"""A tile of this size amortizes the calls of the evaluator."""


class EvaluatedSums:
    """Some sums of one scan. Common parts of their arguments become columns with negative ids."""

    def __init__(
        self, translator: OperandEmitter, aggregates: Sequence[Aggregate], *, are_distinct: bool
    ) -> None:
        self._assembler, self._aggregates, self._are_distinct = translator.assembler, aggregates, are_distinct
        self._common: dict[Term, ColumnRef] = {}
        terms, parameters = [each.term for each in aggregates if each.term], dict[str, Parameter]()
        self._columns = translator.columns(terms)
        unified = [_unified(each, translator, parameters) for each in terms] if are_distinct else terms
        uses = Counter(each for term in unified for each in _calls(term))
        self._terms = [self._shared(each, uses) for each in unified]

    def _shared(self, term: Term, uses: Counter[Term]) -> Term:
        if not isinstance(term, Apply) or not columns_of(term):
            return term
        if uses[term] > 1:
            return self._common.setdefault(term, ColumnRef(~len(self._common), term.type))
        return Apply(term.op, tuple([self._shared(each, uses) for each in term.args]), term.type)

    def emit(self, group: Linear) -> None:
        """Add the rows of each group to the sums."""
        inputs = [register for each in self._columns.values() for register in (each.numbers, each.valid)]
        summands = tuple([each.term for each in self._aggregates if each.term])
        self._assembler.emit(ops.CALL, group, *inputs, handler=self._add, subject=summands)
        self._assembler.output.is_divisible, self._assembler.output.tile_rows = False, _TILE_ROWS

    def accumulator(self, aggregate: Aggregate, binding: Binding) -> Accumulator:
        """Return the values that an execution has found for one of the sums."""
        if (self, aggregate) not in binding.products:
            binding.products[self, aggregate] = accumulator_of(aggregate)
        found: Accumulator = binding.products[self, aggregate]
        return found

    def _add(self, scan: ProgramScan) -> None:
        binding, (_, *registers) = scan.binding, scan.registers()
        kept = np.arange(len(registers[0]))
        if self._are_distinct:  # A row that repeats the previous one adds nothing.
            kept = kept[np.append(True, np.logical_or.reduce([each[1:] != each[:-1] for each in registers]))]
            binding.charge(32 * len(kept) * len(self._terms))
        groups, *inputs = (each[kept] for each in registers)
        columns = {
            column: operand.value(binding, numbers, mask != 0 if operand.is_nullable else None)
            for (column, operand), numbers, mask in zip(
                self._columns.items(), inputs[::2], inputs[1::2], strict=True
            )
        }
        for term, common in self._common.items():
            check_errors(columns.setdefault(common.column, binding.evaluate(term, columns, len(kept))))
        for aggregate, term in zip(self._aggregates, self._terms, strict=True):
            check_errors(value := binding.evaluate(term, columns, len(kept)))
            self.accumulator(aggregate, binding).add(groups, int(scan.frame[ops.N_GROUPS]), value)
        scan.count_evaluated(4 * len(kept) * len(self._terms))
        scan.skip()


def with_equal_terms(translator: OperandEmitter, aggregates: Sequence[Aggregate]) -> Sequence[Aggregate]:
    """Let the sums of variances share the arguments that they repeat, whose constants were bound apart."""
    if all(each.function != "sum_remainder" for each in aggregates):
        return aggregates
    known: dict[str, Parameter] = {}
    return [replace(x, term=_unified(x.term, translator, known)) if x.term else x for x in aggregates]


def _unified(term: Term, translator: OperandEmitter, known: dict[str, Parameter]) -> Term:
    """Replace each parameter with the first one that has the same type and value."""
    if isinstance(term, Apply):
        return Apply(term.op, tuple([_unified(each, translator, known) for each in term.args]), term.type)
    if isinstance(term, ColumnRef):
        return term
    return known.setdefault(repr((term.type, translator.pinned(term))), term)


def _calls(term: Term) -> Iterator[Term]:
    """Yield the calls that every row needs."""
    if isinstance(term, Apply):
        yield term
        if term.op not in _CONDITIONAL:
            for each in term.args:
                yield from _calls(each)
