"""End a scan with GROUP BY, and turn its groups into keys and partial states.

A group is a row of words, which sums, counts and extremes update in place. Any other aggregate has its
arguments listed, and an `Accumulator` receives them at the end. The lists of ``min`` and ``max`` of strings
are reduced whenever they are full.

Benchmark for the threshold: ``bench-functions``.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple

import numpy as np

from crescando.catalog.datatypes.vardecimal import VARDECIMAL
from crescando.compute import kernels
from crescando.compute.columns import limbs
from crescando.compute.columns.scaled import UNITS_MAX
from crescando.compute.columns.sort_keys import I64, KEY_MAX, Mask, key_floats
from crescando.compute.expressions.aggregate import Accumulator, accumulator_of, wide_result
from crescando.compute.expressions.distinct import stable_order
from crescando.compute.expressions.string_order import extreme_strings
from crescando.compute.expressions.unpacked import Unpacked
from crescando.compute.expressions.values import Value
from crescando.compute.expressions.wide_sums import POINT
from crescando.compute.kernels import program_format as ops
from crescando.compute.kernels.program_groups import count_distinct
from crescando.compute.statement.functions import DISTINCT_SUMS, SUMS, aggregate_type
from crescando.compute.statement.shape import Aggregate, Apply, ColumnRef, Term
from crescando.engine.group_filters import GroupColumns, GroupSelector
from crescando.engine.memory import UNRESERVED_BYTES
from crescando.engine.scan.programs.assembler import TRUE, Linear, constant, wrapped
from crescando.engine.scan.programs.binding import Binding, Slots
from crescando.engine.scan.programs.division import listed_pairs
from crescando.engine.scan.programs.evaluated_sums import EvaluatedSums, with_equal_terms
from crescando.engine.scan.programs.facts import Facts, OutdatedError, ProgramDeclinedError, UnsupportedError
from crescando.engine.scan.programs.operands import OperandEmitter
from crescando.engine.scan.programs.parts import Form, Operand
from crescando.engine.scan.programs.scans import Handler, ProgramScan
from crescando.engine.validate import columns_of
from crescando.errors import ReadFailedError
from crescando.schema import DataType

ROWS_MAX = 1 << 30
"""The rows that a scan can aggregate. More could overflow a sum of 32-bit digits."""

_SINGLE_WORD_MAX = 1 << 36
"""Greater summands are split into two digits."""

_FINISHING_FACTOR = 4
"""Turning groups and listed values into states takes up to this many times their memory."""

FILTERED_CHUNK_GROUPS = 1 << 17
"""A filter is applied to so many groups at a time, whose values stay in the cache."""

LISTED_STRINGS_MIN = 1 << 14
"""So many strings are reduced at a time, which amortizes the call and still fits the cache."""

_BITMAP_VALUES_MAX, _BITMAP_CODES_MAX = 1 << 24, 1 << 28
"""Distinct values within such a span can be counted in a bitmap. The codes of a dictionary are dense."""

_NUMBERED = Form.CODE, Form.ROW

_TOO_MANY_ROWS = f"a join can aggregate at most {ROWS_MAX} rows on one storage process; filter its tables"


class Groups(NamedTuple):
    """The result of a scan. `words` has a row for each word of a group.

    If they `are_final`, they will not be merged with those of other storage processes. If they `are_held`,
    the program itself needs their values.
    """

    scan: ProgramScan
    words: I64
    n_groups: int
    are_final: bool
    are_held: bool
    positions: I64 | None
    """The position of each of the scan's groups, if they have been reordered."""

    def moved(self, numbers: I64) -> I64:
        """Return the positions of some groups of the scan."""
        return numbers.copy() if self.positions is None else self.positions[numbers]


Total = I64 | Accumulator | Value
"""The counts of the groups, the states of another aggregate, or its values for groups that are held."""


def order_key(translator: OperandEmitter, operand: Operand) -> Linear:
    """Return integers that are equal where the values are, and sort like them unless they are codes."""
    if operand.form is Form.FLOAT:
        return translator.assembler.emit(ops.FLOAT_KEY, operand.numbers)
    return operand.numbers


def _value_of_keys(operand: Operand, binding: Binding, keys: I64, valid: Mask | None) -> Value:
    if operand.form is Form.FLOAT:
        keys = key_floats(np.ascontiguousarray(keys)).view(np.int64)
    return operand.value(binding, keys, valid)


def _key(operand: Operand, word: int, groups: Groups) -> Value:
    words, valid = groups.words, None
    if operand.is_nullable:
        valid = words[word] >= 0 if operand.form in _NUMBERED else words[word + 1] != 0
    return _value_of_keys(operand, groups.scan.binding, words[word], valid)


def value_of_total(total: Total, n_groups: int) -> Value:
    """Return the final value of each group."""
    if isinstance(total, Accumulator):
        return total.result(n_groups)
    return total if isinstance(total, Value) else Value(DataType.INT64, total)


class GroupKeys:
    """The words by which the rows of a scan are grouped. A team has the number of the member as the last.

    `placed` has each key with its word. If it can be NULL, that is -1 among numbered values, and otherwise
    the next word has its validity.
    """

    def __init__(self, translator: OperandEmitter, keys: Sequence[Term]) -> None:
        self._translator, self._inputs = translator, list[Linear]()
        self.placed: list[tuple[Operand, int]] = []
        assembler = translator.assembler
        for term in keys:
            operand = translator.group_key(term)
            self.placed.append((operand, len(self._inputs)))
            if operand.form in _NUMBERED:
                self._inputs.append(assembler.either(operand.numbers, ~operand.valid))
            else:
                self._inputs.append(assembler.both(order_key(translator, operand), operand.valid))
                self._inputs += [operand.valid] * operand.is_nullable
        self.has_members = translator.sets != TRUE
        self.n_words = len(self._inputs) + self.has_members
        if self.n_words > ops.KEYS_MAX:
            raise UnsupportedError
        assembler.output.n_keys, assembler.output.initial_group = self.n_words, [0] * (self.n_words + 1)

    def number(self) -> Linear:
        """Return the group of each row, after spreading the rows of a team."""
        assembler = self._translator.assembler
        if self.has_members:
            self._inputs.append(assembler.expand(self._translator.sets, None))
        return assembler.emit(ops.NUMBER, *self._inputs)


class Found(NamedTuple):
    """The groups of a scan. Those of a team are in the order of their members, which begin at `offsets`."""

    n_groups: int
    keys: list[Value]
    totals: list[Total]
    offsets: I64 | None


class ProgramTotals:
    """The instructions that group the rows of a scan, and the functions that read their results."""

    def __init__(
        self, translator: OperandEmitter, keys: Sequence[Term], aggregates: Sequence[Aggregate]
    ) -> None:
        group_keys = GroupKeys(translator, keys)
        self._keys, self._member_word = (
            group_keys.placed,
            group_keys.n_words - 1 if group_keys.has_members else None,
        )
        aggregates = with_equal_terms(translator, aggregates)
        emitter = _AggregateEmitter(translator, aggregates)
        # The arguments of a team are computed before its rows are spread. Otherwise few registers are needed.
        if not group_keys.has_members:
            emitter.begin(group_keys.number())
        self._totals = list(map(emitter.aggregate, aggregates))
        if group_keys.has_members:
            emitter.begin(group_keys.number())
        self.are_words = translator.assembler.output.n_regions == ops.LISTS and not emitter.has_evaluated_sums
        """Whether every total follows from the words of its group."""
        self._initial = np.array(translator.assembler.output.initial_group, np.int64)[:, None]

    def finish(
        self,
        scan: ProgramScan,
        *,
        are_final: bool,
        are_held: bool = False,
        selector: GroupSelector | None = None,
    ) -> Found:
        """Return the groups, or those that a `selector` keeps. That needs `are_words`, and no team."""
        words, positions, offsets = scan.region(ops.GROUPS).reshape(-1, len(self._initial)).T, None, None
        if scan.frame[ops.N_NUMBERED] > ROWS_MAX:
            raise ProgramDeclinedError(_TOO_MANY_ROWS)
        regions = ops.GROUPS, *range(ops.LISTS, scan.code.output.n_regions, 2)
        n_bytes = 8 * sum([scan.frame.item(ops.REGIONS + ops.REGION_WORDS * x + ops.USED) for x in regions])
        if selector is not None:
            words = self._remaining(scan, words, selector)
        elif n_bytes > UNRESERVED_BYTES // _FINISHING_FACTOR:
            scan.binding.charge((2 if are_held and self.are_words else _FINISHING_FACTOR) * n_bytes)
        if self._member_word is not None:
            words, positions, offsets = self._by_member(words, self._member_word, len(scan.binding.members))
        elif not (words.size or self._keys):
            words = self._initial.copy()
        groups = Groups(scan, words, words.shape[1], are_final, are_held, positions)
        keys = [_key(operand, word, groups) for operand, word in self._keys]
        return Found(groups.n_groups, keys, [each(groups) for each in self._totals], offsets)

    def _remaining(self, scan: ProgramScan, words: I64, selector: GroupSelector) -> I64:
        """Return the words of the groups that a filter keeps. Only those will need states and strings."""

        def kept(own: I64) -> I64:
            groups = Groups(scan, own, own.shape[1], True, True, None)
            return own[:, selector.remaining(GroupColumns(groups.n_groups, partial(self._column, groups)))]

        chunks = []
        for first in range(0, words.shape[1], FILTERED_CHUNK_GROUPS):
            chunks.append(kept(words[:, first : first + FILTERED_CHUNK_GROUPS]))
            scan.binding.check()
            scan.binding.charge(_FINISHING_FACTOR * chunks[-1].nbytes)
        words = np.concatenate([words[:, :0], *chunks], axis=1)
        return kept(words) if chunks[1:] and words.size and selector.clauses.limit is not None else words

    def _column(self, groups: Groups, index: int) -> Value:
        if index < len(self._keys):
            return _key(*self._keys[index], groups)
        return value_of_total(self._totals[index - len(self._keys)](groups), groups.n_groups)

    def _by_member(self, words: I64, word: int, n_members: int) -> tuple[I64, I64, I64]:
        """Order the groups; also return their new positions, and the first of each member."""
        members = words[word].copy()
        if not self._keys:  # A member without rows has a group too.
            padded = self._initial.repeat(n_members, axis=1)
            padded[:, members] = words
            return padded, members, np.arange(n_members + 1)
        order, positions = stable_order(members, n_members), np.empty_like(members)
        positions[order] = np.arange(len(order))
        return (
            words.T.take(order, axis=0).T,
            positions,
            members[order].searchsorted(np.arange(n_members + 1)),
        )


class _AggregateEmitter:
    """Emits the aggregates. Each method returns the function that computes the total."""

    def __init__(self, translator: OperandEmitter, aggregates: Sequence[Aggregate]) -> None:
        self._translator, self._assembler = translator, translator.assembler
        self._group: Linear | None = None
        self._waiting: list[Callable[[Linear], object]] = []
        self._output = translator.assembler.output
        self._words: dict[tuple[int, Linear], int] = {(ops.ADD, constant(1)): self._output.n_keys}
        unique, irregular = list(dict.fromkeys(aggregates)), translator.facts.irregular
        self._evaluated: dict[Aggregate, EvaluatedSums] = {}
        for are_distinct, own in (
            (True, [each for each in unique if each.function in DISTINCT_SUMS and type(each.term) is Apply]),
            (False, [each for each in unique if each.function in SUMS and each.term in irregular]),
            (False, [each for each in unique if _is_extreme_of_call(translator, each)]),
        ):
            if own:
                sums = EvaluatedSums(translator, own, are_distinct=are_distinct)
                self._evaluated |= dict.fromkeys(own, sums)
                self._waiting.append(sums.emit)
        self.has_evaluated_sums = bool(self._evaluated)

    def begin(self, group: Linear) -> None:
        """Set the group of each row, and emit the instructions that have waited for it."""
        self._group = group
        for emit in self._waiting:
            emit(group)

    def _merge(self, emit: Callable[[Linear], object]) -> None:
        if self._group is None:
            self._waiting.append(emit)
        else:
            emit(self._group)

    def aggregate(self, aggregate: Aggregate) -> Callable[[Groups], Total]:
        translator, function, term = self._translator, aggregate.function, aggregate.term
        if term is None or function == "count":
            word = self._count(TRUE if term is None else translator.validity(term))
            return lambda groups: groups.words[word].copy()
        if function == "count_distinct":
            return self._distinct_count(aggregate, term, translator.key(term))
        if aggregate in self._evaluated:
            return partial(_evaluated_sum, self._evaluated[aggregate], aggregate)
        if function in SUMS:
            return self._float_sum(aggregate, term) if term.type.is_float else self._sum(aggregate, term)
        is_wide_extreme = function in ("min", "max") and term.type.is_wide_decimal
        operand = (translator.number(term) if is_wide_extreme else None) or translator.operand(term)
        if function in ("min", "max") and operand.form in (Form.UNITS, Form.FLOAT):
            return self._extreme(aggregate, operand)
        region = self._list(operand.numbers, operand.valid)
        if function in ("min", "max") and operand.form is Form.CODE:
            self._output.when_full[region] = partial(_keep_extremes, operand, region, function == "max")
        return partial(_accumulated, aggregate, operand, region)

    def _word(
        self, operation: int, numbers: Linear, initial: Sequence[int], handler: Handler | None = None
    ) -> int:
        if (operation, numbers) not in self._words:
            word = self._words[operation, numbers] = len(self._output.initial_group)
            self._output.initial_group += initial
            self._merge(
                lambda group: self._assembler.emit(operation, group, numbers, word=word, handler=handler)
            )
        return self._words[operation, numbers]

    def _added(self, numbers: Linear, valid: Linear) -> int:
        return self._word(ops.ADD, self._assembler.both(numbers, valid), [0])

    def _least(self, keys: Linear, valid: Linear) -> int:
        return self._word(ops.LEAST, self._assembler.choose(valid, keys, constant(KEY_MAX)), [KEY_MAX])

    def _count(self, valid: Linear) -> int:
        return self._added(valid.times(-1), TRUE)

    def _sum(self, aggregate: Aggregate, term: Term) -> Callable[[Groups], Total]:
        operand, kind = self._translator.summand(term), term.type
        if operand.magnitude > _SINGLE_WORD_MAX and (isinstance(term, ColumnRef) or kind.is_wide_decimal):
            operand = self._translator.bounded(term, operand)
        if kind.is_wide_decimal and operand.magnitude > UNITS_MAX:
            self._translator.facts.irregular.add(term)
            raise OutdatedError
        place, step, base = (POINT - operand.scale, limbs.DIGITS, limbs.BASE)
        if not kind.is_wide_decimal:
            place, step, base = 0, 1, 1 << 32
        # Sums that differ only in a constant factor or addend share their word.
        numbers = operand.numbers
        factor, offset = (1, 0) if numbers.is_constant else (numbers.factor, numbers.offset)
        count = self._count(operand.valid)
        whole = self._added(numbers if numbers.is_constant else Linear(numbers.node), operand.valid)
        bias, upper, scale = -(operand.low // base), None, None
        if operand.magnitude > _SINGLE_WORD_MAX or term in self._translator.facts.split:
            upper = self._added(
                self._assembler.divide(operand.numbers.plus(bias * base), base), operand.valid
            )
        if operand.scales is not None:
            scale = self._least(~operand.scales, operand.valid)

        def total(groups: Groups) -> Total:
            words, accumulator = groups.words, accumulator_of(aggregate)
            wholes = words[whole] * factor + words[count] * offset if factor != 1 or offset else words[whole]
            sums, scales = {place: wholes}, None
            if upper is not None:  # The whole sum may have wrapped around, but the rest of it cannot.
                high = words[upper] - wrapped(bias) * words[count]
                sums = {place: wholes - high * base, place + step: high}
            elif int(groups.scan.frame[ops.N_NUMBERED]) * operand.magnitude > UNITS_MAX:
                groups.scan.binding.facts.split.add(term)
                raise OutdatedError
            elif groups.are_held and scale is None:
                found = _sum_of_words(aggregate, term, wholes.copy(), operand.scale, words[count].copy())
                if found is not None:
                    return found
            if kind is VARDECIMAL:
                scales = np.where(words[count] > 0, operand.scale if scale is None else ~words[scale], 0)
            accumulator.add_totals(words[count], sums, scales)
            return accumulator

        return total

    def _float_sum(self, aggregate: Aggregate, term: Term) -> Callable[[Groups], Total]:
        operand = self._translator.operand(term)
        numbers, handler = (
            self._assembler.both(operand.numbers, operand.valid),
            partial(_demote, self._translator.facts, term),
        )
        count, first = (
            self._count(operand.valid),
            self._word(ops.ADD_FLOAT, numbers, [0] * len(ops.FLOAT_LIMBS), handler),
        )

        def total(groups: Groups) -> Total:
            digits, accumulator = (
                groups.words[first : first + len(ops.FLOAT_LIMBS)],
                accumulator_of(aggregate),
            )
            sums = {ops.FLOAT_LIMBS[each]: digits[each] for each in np.flatnonzero(digits.any(axis=1))}
            accumulator.add_totals(groups.words[count], sums, None)
            return accumulator

        return total

    def _extreme(self, aggregate: Aggregate, operand: Operand) -> Callable[[Groups], Total]:
        keys, flip = order_key(self._translator, operand), -(aggregate.function == "max")
        count, word = self._count(operand.valid), self._least(~keys if flip else keys, operand.valid)

        def total(groups: Groups) -> Total:
            accumulator, present = accumulator_of(aggregate), groups.words[count].nonzero()[0]
            extremes = _value_of_keys(operand, groups.scan.binding, groups.words[word][present] ^ flip, None)
            accumulator.set_entries(present, extremes)
            return accumulator

        return total

    def _list(self, numbers: Linear, valid: Linear, n_values: int = 0) -> int:
        region, self._output.n_regions = self._output.n_regions, self._output.n_regions + 2
        slots = Slots(1, lambda _: (n_values,))
        masks = [] if valid == TRUE else [valid]
        self._merge(
            lambda group: self._assembler.emit(ops.LIST, group, numbers, *masks, region=region, bound=slots)
        )
        return region

    def _distinct_count(
        self, aggregate: Aggregate, term: Term, operand: Operand
    ) -> Callable[[Groups], Total]:
        if operand.origin is not None and operand.form is not Form.FLOAT:
            operand = self._translator.bounded(term, operand)
        keys, size = order_key(self._translator, operand), operand.high - operand.low + 1
        has_bitmap = size <= (_BITMAP_CODES_MAX if operand.form is Form.CODE else _BITMAP_VALUES_MAX)
        low = operand.low if has_bitmap else 0
        region = self._list(keys.plus(-low), operand.valid, size if has_bitmap else 0)

        def total(groups: Groups) -> Total:
            if not groups.are_final:
                (owners, numbers), accumulator = (
                    listed_pairs(groups.scan, region).T,
                    accumulator_of(aggregate),
                )
                values = _value_of_keys(operand, groups.scan.binding, numbers + low, None)
                accumulator.add(groups.moved(owners), groups.n_groups, values)
                return accumulator
            counts: I64 = kernels.selected(count_distinct)(groups.scan.address, region)
            if len(counts) and groups.positions is None:
                return counts
            placed = np.zeros(groups.n_groups, np.int64)
            placed[groups.moved(np.arange(len(counts)))] = counts
            return placed

        return total


def _sum_of_words(aggregate: Aggregate, term: Term, sums: I64, scale: int, counts: I64) -> Value | None:
    """Return the values of sums with at most 18 digits, or None if they need the general states."""
    kind = aggregate_type(aggregate.function, term.type)
    if not len(sums) or (scale != term.type.scale and term.type is not VARDECIMAL):
        return None
    if kind.is_wide_decimal:
        return wide_result(aggregate.function, Unpacked(kind, [sums], scale), counts)
    return Value(kind, sums, None if counts.all() else counts > 0) if aggregate.function == "sum" else None


def _is_extreme_of_call(translator: OperandEmitter, aggregate: Aggregate) -> bool:
    term = aggregate.term
    if aggregate.function not in ("min", "max") or term is None or not columns_of(term):
        return False
    if term.type.is_wide_decimal and translator.number(term) is not None:
        return False
    return term.type.is_textual and translator.ready_string(term) is None


def _keep_extremes(operand: Operand, region: int, is_greatest: bool, scan: ProgramScan) -> bool:
    """Reduce the strings in a list to the extreme of each group; return False if it should grow instead."""
    pairs, n_groups = scan.region(region).reshape(-1, 2), scan.frame.item(ops.N_GROUPS)
    if len(pairs) < max(LISTED_STRINGS_MIN, 4 * n_groups):
        return False
    strings = operand.view(scan.binding, pairs[:, 1], None)
    kept = pairs[extreme_strings(pairs[:, 0], n_groups, strings, greatest=is_greatest)].reshape(-1)
    words = scan.region(region, with_room=True)
    words[: len(kept)] = kept
    scan.set_region(region, words, len(kept))
    scan.count_evaluated(len(pairs) // 2)
    return True


def _accumulated(aggregate: Aggregate, operand: Operand, region: int, groups: Groups) -> Total:
    owners, numbers = groups.scan.region(region).reshape(-1, 2).T
    accumulator = accumulator_of(aggregate)
    accumulator.add(groups.moved(owners), groups.n_groups, operand.value(groups.scan.binding, numbers, None))
    return _completed(accumulator, groups)


def _evaluated_sum(sums: EvaluatedSums, aggregate: Aggregate, groups: Groups) -> Total:
    accumulator = sums.accumulator(aggregate, groups.scan.binding)
    if groups.positions is not None:
        accumulator.renumber(groups.positions, merges=False)
    return _completed(accumulator, groups)


def _completed(accumulator: Accumulator, groups: Groups) -> Accumulator:
    if groups.are_final:
        with suppress(ReadFailedError):  # The client reports an overflow.
            return accumulator.completed(groups.n_groups)
    return accumulator


def _demote(facts: Facts, term: Term, scan: ProgramScan) -> None:
    facts.irregular.add(term)
    raise OutdatedError
