"""Compute the string outputs of a read that is limited to pages after its scan, a few rows at a time.

The scan collects their columns instead. It would otherwise keep every string that it has computed, and a tile
of long ones can exceed a page many times.
"""

from collections.abc import Iterator, Sequence

from crescando.compute.expressions import string_cost
from crescando.compute.expressions.batches import bounded_batches
from crescando.compute.expressions.evaluate import evaluate
from crescando.compute.expressions.frame import RowFrame
from crescando.compute.expressions.values import Value, concatenate, empty
from crescando.compute.functions.plugins import has_call
from crescando.compute.statement.row_errors import LARGE_RESULT
from crescando.compute.statement.shape import Apply, ColumnRef, Term
from crescando.engine import paging
from crescando.engine.scan.programs.binding import Binding, Rows, check_errors
from crescando.engine.scan.programs.facts import ProgramDeclinedError
from crescando.engine.scan.programs.operands import OperandEmitter, references

_SHORT_BYTES = paging.PAGE_BYTES // paging.PAGE_ROWS
"""Strings of up to this size fill a page with rows before they fill it with bytes."""


class LateStrings:
    """The outputs of a read, and the expressions that its scan collects for them."""

    def __init__(self, outputs: Sequence[Term], late: set[Term]) -> None:
        self.outputs, self.is_needed = outputs, bool(late)
        parts = [part for term in outputs for part in (references(term) if term in late else [term])]
        self.collected: list[Term] = list(dict.fromkeys(parts)) if late else list(outputs)


def late_outputs(translator: OperandEmitter, outputs: Sequence[Term]) -> set[Term]:
    """Return the computed strings among some outputs, except the short ones that a memo has."""
    late: set[Term] = set()
    for term in outputs:
        is_string = isinstance(term, Apply) and term.type.is_textual and not term.type.is_wide_decimal
        if not (is_string and references(term)) or has_call([term]):
            continue
        longest = max([each.longest for each in translator.stored_strings(term)], default=0)
        may_be_long = longest > _SHORT_BYTES or bool(string_cost.calls([term], string_cost.GROWING))
        if may_be_long or translator.ready_string(term) is None:
            late.add(term)
    return late


class PendingRows:
    """Some collected rows whose outputs are yet to be computed. It does not refer to their execution."""

    def __init__(self, late: LateStrings, binding: Binding, n_rows: int, collected: list[Value]) -> None:
        self._late, self.n_rows, self.collected = late, n_rows, collected
        self._constants, self._evaluator = binding.constants, binding.resources.evaluator

    def batches(self, first: int = 0) -> Iterator[tuple[int, list[Value]]]:
        """Yield the size and the outputs of each batch from some row on. A row error declines the read."""
        return bounded_batches(self._outputs, first, self.n_rows, paging.PAGE_ROWS)

    def _outputs(self, start: int, stop: int) -> tuple[int, list[Value]]:
        n_rows, values = stop - start, [each.slice(start, stop) for each in self.collected]
        if not self._late.is_needed:
            return n_rows, values
        found = dict(zip(self._late.collected, values, strict=True))
        columns = {term.column: value for term, value in found.items() if isinstance(term, ColumnRef)}
        frame = RowFrame(Rows(columns, n_rows), self._constants, None, 0, self._evaluator)
        for term in self._late.outputs:
            if term not in found:
                found[term] = evaluate(term, frame).broadcast(n_rows)
                check_errors(found[term])
        return n_rows, [found[term] for term in self._late.outputs]

    def capped(self) -> list[Value]:
        """Return all outputs, or decline the read as soon as they exceed a page."""
        if self.n_rows > paging.PAGE_ROWS:
            raise ProgramDeclinedError(LARGE_RESULT)
        if not self.n_rows:
            return [empty(term.type) for term in self._late.outputs]
        lengths, parts, n_bytes = list[int](), list[list[Value]](), 0
        for n_rows, values in self.batches():
            n_bytes += int(paging.string_sizes(values, n_rows).sum())
            if n_bytes > paging.PAGE_BYTES:
                raise ProgramDeclinedError(LARGE_RESULT)
            lengths.append(n_rows)
            parts.append(values)
        return [concatenate(each, lengths) for each in zip(*parts, strict=True)]
