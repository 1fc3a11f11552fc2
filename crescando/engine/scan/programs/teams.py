"""Let one execution answer a *team* of joins of one shape, after CJOIN (Candea et al., 2009) and MQJoin.

The members may differ in the parameters of predicates. Each row then carries the *set* of the members that
accept it, one bit each, and a join intersects the sets. A row is *spread* into one for each of its members
only when it is aggregated or returned. Every table is thus scanned and looked up once for all members.

Benchmark for the thresholds: ``bench-joins``.
"""

from collections.abc import Hashable, Iterable, Sequence
from functools import partial, reduce
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec
import numpy as np

from crescando.common.lazy import lazy_import
from crescando.compute.columns.sort_keys import I64, KEY_MAX, KEY_MIN
from crescando.compute.expressions.constants import Constants
from crescando.compute.expressions.values import Value
from crescando.compute.kernels import program_format as ops
from crescando.compute.statement.relations import Grouped
from crescando.compute.statement.shape import Apply, ColumnRef, Parameter, Term
from crescando.engine.join_plan import JoinPlan, indexes_in
from crescando.engine.scan.programs.assembler import Assembler, Linear, wrapped
from crescando.engine.scan.programs.binding import Binding, Slots, check_errors
from crescando.engine.scan.programs.intervals import Strings, interval_of, listed_keys
from crescando.engine.scan.programs.parts import Operand, array_slots
from crescando.engine.scan.programs.scans import ProgramScan
from crescando.engine.validate import terms_of

if TYPE_CHECKING:
    from crescando.compute.expressions import patterns
else:
    lazy_import(globals(), "crescando.compute.expressions", "patterns")

MEMBERS_MIN, LONG_MEMBERS_MIN, MEMBERS_MAX = 4, 2, 64
"""Fewer reads, or fewer long ones, are faster one by one. A set has no more bits."""

_TABULATED_MAX = 1 << 16
"""The steps of a comparison are listed by key if they span no more keys, and are otherwise searched."""


class Sharing:
    """Which parameters the members of a team may differ in: those that occur only in predicates."""

    def __init__(self, plan: JoinPlan) -> None:
        others: list[Term | None] = [*terms_of(plan.output.shape), plan.shape.limit]
        for each in plan.relations:
            others += each.first_rows.terms() if each.first_rows else ()
            if isinstance(each.source, Grouped):
                others += *each.source.keys, *(total.term for total in each.source.aggregates)
            for join in each.joins:
                others += *join.probes, *join.keys
        self._common = sorted(set(indexes_in(others)))
        self._free = sorted({each.index for each in plan.parameters}.difference(self._common))

    def name(self, parameters: tuple[Any, ...]) -> Hashable:
        """Return what all members of a team have in common."""
        return msgspec.msgpack.encode([parameters[each] for each in self._common])

    def differing(self, members: Sequence[tuple[Any, ...]]) -> frozenset[int]:
        """Return the parameters in which some members differ."""
        return frozenset([each for each in self._free if len(variants(members, [each])) > 1])


def variants(members: Sequence[tuple[Any, ...]], indexes: Iterable[int]) -> dict[int, int]:
    """Return the sets of the members that agree in some parameters, by the number of their first member."""
    firsts, sets, own = dict[bytes, int](), dict[int, int](), list(indexes)
    for number, parameters in enumerate(members):
        # The encoding distinguishes the two zeros of a float.
        first = firsts.setdefault(msgspec.msgpack.encode([parameters[each] for each in own]), number)
        sets[first] = sets.get(first, 0) | 1 << number
    return sets


def variants_of(binding: Binding, indexes: Iterable[int]) -> list[tuple[Binding, int]]:
    """Like `variants`, with the binding of each first member and its set as an int64."""
    found = variants([each.parameters for each in binding.members], indexes)
    return [(binding.members[first], wrapped(members)) for first, members in found.items()]


class Truth(NamedTuple):
    """The masks, or the sets of members, for which a predicate is true and for which it is false."""

    true: Linear
    false: Linear


def combined(assembler: Assembler, op: str, arguments: Sequence[Truth]) -> Truth:
    """Return AND, OR or NOT of some predicates."""
    trues, falses = [each.true for each in arguments], [each.false for each in arguments]
    if op == "and":
        return Truth(reduce(assembler.both, trues), reduce(assembler.either, falses))
    if op == "or":
        return Truth(reduce(assembler.either, trues), reduce(assembler.both, falses))
    return Truth(falses[0], trues[0])


def compared(
    assembler: Assembler, keys: Linear, left: Operand, comparisons: Sequence[tuple[str, Term]]
) -> Linear:
    """Return, for each row, a set with one bit for each query of the team whose condition accepts the row.

    The condition compares `left` with one IN list or with several constants, which differ among the queries.
    For example, with ``x > 1`` as query 0 and ``x > 5`` as query 1, x = 3 gives 0b01, and x = 7 gives 0b11.
    """
    indexes, (op, first) = indexes_in([each for _, each in comparisons]), comparisons[0]
    if op == "in":
        assert isinstance(first, Parameter)
        intervals = partial(_listed, first, left.strings)
    else:
        interval = interval_of(comparisons, left.scale, left.strings, allows_null=False)
        intervals = partial(_single, interval)

    def bind(binding: Binding) -> tuple[int, int, int, int]:
        toggles: dict[int, int] = {}
        for member, members in variants_of(binding, indexes):
            for low, high in intervals(member):
                if low <= high:
                    toggles[low] = toggles.get(low, 0) ^ members
                    toggles[high + 1] = toggles.get(high + 1, 0) ^ members
        return _steps(binding, toggles)

    return assembler.emit(ops.STEPS, keys, steps=Slots(4, bind))


def with_empty_list(assembler: Assembler, parameter: Term, *, has_members: bool) -> Linear:
    """Return whether a list is empty: as a mask, or as the set of the members for which it is."""
    assert isinstance(parameter, Parameter)

    def is_empty(binding: Binding) -> bool:
        values = binding.parameters[parameter.index]
        return values is not None and not len(values)

    def bind(binding: Binding) -> tuple[int]:
        if not has_members:
            return (-is_empty(binding),)
        return (wrapped(sum([is_empty(each) << number for number, each in enumerate(binding.members)])),)

    return assembler.emit(ops.ARGUMENT, value=Slots(1, bind))


def _single(interval: Any, member: Binding) -> list[tuple[int, int]]:
    low, high = interval(member)
    return [(int(low), int(high))]


def _listed(parameter: Parameter, strings: Strings | None, member: Binding) -> list[tuple[int, int]]:
    return [(each, each) for each in set(listed_keys(member, parameter, strings, allows_null=False).tolist())]


def _steps(binding: Binding, toggles: dict[int, int]) -> tuple[int, int, int, int]:
    """Return the slots of `STEPS`, given the members that begin or cease to accept the keys from each on."""
    toggles.pop(int(KEY_MAX) + 1, None)
    before, starts = toggles.pop(int(KEY_MIN), 0), sorted(toggles)
    sets: I64 = np.bitwise_xor.accumulate(np.array([before, *map(toggles.get, starts)], np.int64))
    if starts and starts[-1] - starts[0] > _TABULATED_MAX:
        return binding.address(sets), binding.address(np.array(starts, np.int64)), 0, len(starts)
    low = starts[0] - 1 if starts else 0
    table = sets.repeat(np.diff([low, *starts, starts[-1] + 1])) if starts else sets
    return binding.address(table), 0, low, low + len(table) - 1


def evaluated(assembler: Assembler, term: Term, columns: dict[int, Operand], sample: Binding) -> Truth:
    """Return any predicate, which the evaluator computes once for each variant of its parameters."""
    if len(columns) == 1:
        ((column, operand),) = columns.items()
        if operand.origin and operand.strings and len(operand.strings(sample)) <= _TABULATED_MAX:
            return _tabulated(assembler, term, column, operand)
    true, false = assembler.scratch(), assembler.scratch()

    def run(scan: ProgramScan) -> None:
        binding, (_, trues, falses, *inputs) = scan.binding, scan.registers()
        values = {
            column: operand.value(binding, numbers, mask != 0 if operand.is_nullable else None)
            for (column, operand), numbers, mask in zip(
                columns.items(), inputs[::2], inputs[1::2], strict=True
            )
        }
        trues[:], falses[:] = _accepting(binding, term, values, len(trues))
        scan.count_evaluated(len(trues) * len(binding.products[term]) // 4)
        scan.skip()

    inputs = [register for each in columns.values() for register in (each.numbers, each.valid)]
    assembler.emit(ops.CALL, true, false, *inputs, handler=run)
    return Truth(true, false)


def _tabulated(assembler: Assembler, term: Term, column: int, strings: Operand) -> Truth:
    """Return a predicate of a stored string, which is evaluated on its dictionary and on NULL."""

    def table(binding: Binding) -> I64:
        assert strings.strings is not None
        codes = np.append(np.arange(len(strings.strings(binding))), -1)
        value = strings.value(binding, codes, codes >= 0)
        return np.stack(_accepting(binding, term, {column: value}, len(codes)), axis=1)

    slots, codes = array_slots(table, 2), assembler.either(strings.numbers, ~strings.valid)
    return Truth(*(assembler.emit(ops.ELEMENT, codes, array=slots, stride=2, word=word) for word in (0, 1)))


def _accepting(binding: Binding, term: Term, columns: dict[int, Value], n_rows: int) -> tuple[I64, I64]:
    """Return for each row the members for which a predicate is true, and those for which it is false."""
    if term not in binding.products:
        binding.products[term] = variants_of(binding, indexes_in([term]))
    if (matched := _matching(binding, term, columns)) is not None:
        return matched
    trues, unknowns = np.zeros(n_rows, np.int64), np.zeros(n_rows, np.int64)
    for member, members in binding.products[term]:
        check_errors(value := member.evaluate(term, columns, n_rows))
        trues |= (value.data & value.known()) * members
        if value.valid is not None:
            unknowns |= ~value.valid * members
    return trues, ~(trues | unknowns)


def _matching(binding: Binding, term: Term, columns: dict[int, Value]) -> tuple[I64, I64] | None:
    """Like `_accepting`, if one pass of automata can match a column with the patterns of all members."""
    from crescando.engine.scan.match import pattern_tests

    if not (
        isinstance(term, Apply) and term.op in pattern_tests.OPERATORS and type(term.args[0]) is ColumnRef
    ):
        return None
    strings, own = columns[term.args[0].column], binding.products[term]
    if (term, Constants) not in binding.products:
        constants = Constants([[member.parameters for member, _ in own]])
        test = pattern_tests.recognized(term, constants, binding.resources.evaluator)
        binding.products[term, Constants] = (
            None if test is None or test.n_calls else test.automata(0, len(own))
        )
    automata, dictionary = binding.products[term, Constants], strings.get_dictionary()
    if automata is None or not 0 < dictionary.longest <= patterns.STRING_BYTES_MAX:
        return None
    finals, trues = automata.run(dictionary, strings.data), np.zeros(len(strings.data), np.int64)
    for number, (_, members) in enumerate(own):
        trues[automata.matches(finals, number).nonzero()[0]] |= members
    known = -strings.known().astype(np.int64)
    return trues & known, ~trues & known
