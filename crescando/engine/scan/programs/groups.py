"""Turn the scan of a grouped read into its pages, and divide it into *passes* if its groups do not fit.

A pass scans the same state again, and groups only the rows whose keys have a hash in its range. That helps if
little of each pass remains: after HAVING and a limit, or once distinct values have become their count.
"""

from collections.abc import Callable, Collection, Sequence
from itertools import pairwise
from typing import Any, NamedTuple, cast

from crescando.compute.columns.sort_keys import I64, KEY_MIN
from crescando.compute.expressions.aggregate import Accumulator, count_states, is_holistic
from crescando.compute.expressions.grouping import MERGING_FACTOR, merge_groups
from crescando.compute.expressions.states import States
from crescando.compute.expressions.values import Value, from_column, to_column
from crescando.compute.kernels import program_format as ops
from crescando.compute.statement.relations import split_id
from crescando.compute.statement.row_errors import LARGE_RESULT
from crescando.compute.statement.shape import Apply, Column, ColumnRef, Shape, Term, column_bytes
from crescando.engine import group_filters
from crescando.engine.group_filters import GroupColumns, GroupSelector, hashed_terms, take_groups
from crescando.engine.scan.programs.assembler import FALSE
from crescando.engine.scan.programs.binding import Binding, Slots
from crescando.engine.scan.programs.facts import MorePassesError, OverLimitError, ProgramDeclinedError
from crescando.engine.scan.programs.operands import OperandEmitter
from crescando.engine.scan.programs.pages import Page, group_pages
from crescando.engine.scan.programs.program import ScanRunner
from crescando.engine.scan.programs.scans import ProgramScan, Steps
from crescando.engine.scan.programs.totals import ProgramTotals, order_key
from crescando.errors import QueryMemoryError
from crescando.schema import DataType
from crescando.types import Scope

PASSES_FACTOR, PASSES_MAX = 4, 64
"""Each attempt has this many times the passes of the one before, up to the maximum."""

CAPPED_BYTES = 32 << 20
"""If a capped read has more in partial groups, its client reads and merges them in passes of its own."""

_MIXER = 0x2545_F491_4F6C_DD1D
"""With the multiplier of the kernel's hash table, all groups of a pass would crowd into a part of that."""

HasWholeGroups = Callable[[Scope, tuple[Any, ...]], bool]
"""See `ShapePlan.has_whole_groups`."""


class _Groups(NamedTuple):
    n_groups: int
    keys: list[Value]
    states: list[States]


class GroupOutput:
    """The end of the last scan of a grouped read. `stored` has the numbers of its stored relations."""

    def __init__(
        self,
        translator: OperandEmitter,
        shape: Shape,
        has_whole_groups: HasWholeGroups,
        stored: Collection[int],
        n_passes: int,
    ) -> None:
        self._shape, self._has_whole_groups = shape, has_whole_groups
        clauses = shape.group_filter
        self._filter = clauses if clauses is not None and clauses.terms() else None
        functions = [each.function for each in shape.aggregates]
        self._lists_values = "count_distinct" in functions or any(map(is_holistic, functions))
        self._hashed = [_with_stable_numbers(each, stored) for each in hashed_terms(shape)]
        if n_passes > 1:
            self._keep_range(translator)
        self._totals = ProgramTotals(translator, shape.group_by, shape.aggregates)
        self._counted = [DataType.INT64 if x.term is None else x.term.type for x in shape.aggregates]

    def _keep_range(self, translator: OperandEmitter) -> None:
        assembler, hashes = translator.assembler, FALSE
        for operand in map(translator.key, self._hashed):
            number = assembler.both(order_key(translator, operand), operand.valid)
            hashes = assembler.add(hashes, number).times(_MIXER)
        assembler.keep(assembler.emit(ops.WITHIN, hashes, interval=Slots(2, _hash_range)))

    def run(self, scan: ScanRunner, binding: Binding) -> Steps[list[list[Page]]]:
        """Return the pages of an execution's read, or those of each member of its team."""
        found = yield from (self._one_pass if binding.n_passes == 1 else self._all_passes)(scan, binding)
        members = binding.members or (binding,)
        for each, own in zip(members, found, strict=True):
            is_large = each.request.is_capped and _n_bytes(own) > CAPPED_BYTES
            if is_large and self._leaves_passes_to_client(each):
                raise ProgramDeclinedError(LARGE_RESULT)
        return [group_pages(each.request, *own) for each, own in zip(members, found, strict=True)]

    def _one_pass(self, scan: ScanRunner, binding: Binding) -> Steps[list[_Groups]]:
        try:
            return self._finish((yield from scan(binding)))
        except QueryMemoryError, MemoryError, OverLimitError:
            if binding.n_passes < PASSES_MAX and self._gains_by_passes(binding):
                raise MorePassesError(PASSES_FACTOR * binding.n_passes) from None
            if binding.request.is_capped and self._leaves_passes_to_client(binding):
                raise ProgramDeclinedError(LARGE_RESULT) from None
            raise

    def _gains_by_passes(self, binding: Binding) -> bool:
        if binding.members or not self._hashed:
            return False
        return self._selector(binding) is not None or (self._lists_values and binding.request.is_final)

    def _leaves_passes_to_client(self, binding: Binding) -> bool:
        is_partial = not binding.request.is_final and self._selector(binding) is None
        return is_partial and bool(self._hashed) and self._shape.group_filter is not None

    def _all_passes(self, scan: ScanRunner, binding: Binding) -> Steps[list[_Groups]]:
        parts: list[tuple[int, list[Column], list[States]]] = []
        products, n_held, n_kept = binding.products, binding.n_bytes, 0
        for number in range(binding.n_passes):
            binding.pass_number, binding.products = number, products.copy()
            ((n_groups, keys, states),) = yield from self._one_pass(scan, binding)
            columns, states = list(map(to_column, keys)), [each.compacted() for each in states]
            parts.append((n_groups, columns, states))
            n_kept += sum(map(column_bytes, columns)) + sum(each.n_bytes for each in states)
            # If the result will not fit, this fails after the first pass.
            binding.n_bytes = n_held
            binding.charge(MERGING_FACTOR * n_kept * binding.n_passes // len(parts))
            binding.n_bytes = n_held + n_kept
        n_groups, columns, states = merge_groups(parts)
        return [self._filtered(binding, _Groups(n_groups, list(map(from_column, columns)), states))]

    def _finish(self, scan: ProgramScan) -> list[_Groups]:
        binding, selector = scan.binding, None
        is_large = scan.frame[ops.N_GROUPS] >= group_filters.FILTERED_GROUPS_MIN
        if is_large and self._totals.are_words and not binding.members:
            selector = self._selector(binding)
        found = self._totals.finish(scan, are_final=binding.request.is_final, selector=selector)
        states = [
            total.states() if isinstance(total, Accumulator) else count_states(cast(I64, total), kind)
            for total, kind in zip(found.totals, self._counted, strict=True)
        ]
        if found.offsets is None:
            groups = _Groups(found.n_groups, found.keys, states)
            return [self._filtered(binding, groups) if is_large and selector is None else groups]
        return [
            self._filtered(member, _slice(found.keys, states, first, end))
            for member, (first, end) in zip(binding.members, pairwise(found.offsets.tolist()), strict=True)
        ]

    def _selector(self, binding: Binding) -> GroupSelector | None:
        """Return the filter of a read, if it has one that this process can apply."""
        if self._filter is None or not self._has_whole_groups(binding.request.scope, binding.parameters):
            return None
        return GroupSelector(self._filter, binding.constants, 0, binding.resources.evaluator)

    def _filtered(self, binding: Binding, groups: _Groups) -> _Groups:
        is_large = groups.n_groups >= group_filters.FILTERED_GROUPS_MIN
        if not is_large or (selector := self._selector(binding)) is None:
            return groups
        n_groups, keys, states = take_groups(*groups, selector.remaining(GroupColumns.of(*groups)))
        return _Groups(n_groups, keys, [each.compacted() for each in states])


def _n_bytes(groups: _Groups) -> int:
    """Estimate the size of the pages of some groups."""
    dictionaries = [x.dictionary for x in groups.keys if x.type.is_textual and not x.type.is_wide_decimal]
    string_bytes = sum([x.string_bytes // max(len(x), 1) for x in dictionaries if x is not None])
    return groups.n_groups * (8 * len(groups.keys) + string_bytes) + sum([x.n_bytes for x in groups.states])


def _slice(keys: Sequence[Value], states: Sequence[States], first: int, end: int) -> _Groups:
    own = [each.of_groups(first, end).compacted() for each in states]
    return _Groups(end - first, [each.slice(first, end) for each in keys], own)


def _with_stable_numbers(term: Term, stored: Collection[int]) -> Term:
    """Return a term that has the same integer in each pass. The codes of computed strings would not."""
    is_stable = not term.type.is_textual or (type(term) is ColumnRef and split_id(term.column)[0] in stored)
    return term if is_stable else Apply("hash_row", (term,), DataType.INT64)


def _hash_range(binding: Binding) -> tuple[int, int]:
    width = (1 << 64) // binding.n_passes
    low = int(KEY_MIN) + binding.pass_number * width
    return low, low + width - 1
