"""Translate expressions: exact arithmetic and logic into instructions, the rest into `lookups` or `calls`.

Instructions are used only where they cannot fail on any row within the guarded bounds.

Benchmark for the threshold: ``bench-shared``.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial, reduce
from math import gcd
from typing import TYPE_CHECKING, Any

from crescando.catalog.datatypes.vardecimal import VARDECIMAL
from crescando.common.lazy import lazy_import
from crescando.compute.columns.dictionary import Dictionary
from crescando.compute.columns.scaled import UNITS_MAX
from crescando.compute.columns.sort_keys import I64, KEY_MAX, KEY_MIN
from crescando.compute.expressions.unpacked import unpacked
from crescando.compute.expressions.values import Value
from crescando.compute.functions.plugins import calls_last, has_call
from crescando.compute.kernels import program_format as ops
from crescando.compute.statement.relations import split_id
from crescando.compute.statement.shape import Apply, ColumnRef, Parameter, Term
from crescando.engine.join_plan import indexes_in
from crescando.engine.join_rules import all_of
from crescando.engine.plan import flattened, n_nodes
from crescando.engine.scan.programs import teams
from crescando.engine.scan.programs.assembler import FALSE, PLACES, TRUE, Assembler, Linear, constant, wrapped
from crescando.engine.scan.programs.binding import Binding, Slots
from crescando.engine.scan.programs.comparands import Comparands
from crescando.engine.scan.programs.facts import Facts, OutdatedError, with_room
from crescando.engine.scan.programs.intervals import Strings, are_comparable, interval_of, listed_keys
from crescando.engine.scan.programs.parts import Form, Operand, Part, plain_operand
from crescando.engine.scan.programs.scans import ProgramScan
from crescando.engine.scan.programs.teams import Truth
from crescando.engine.validate import columns_of
from crescando.schema import DataType

if TYPE_CHECKING:
    from crescando.engine.scan.programs import arithmetic, floats, lookups
    from crescando.engine.scan.programs.calls import EvaluatorCall, single_units
    from crescando.engine.scan.programs.grains import Grains
    from crescando.engine.scan.programs.lookups import Digit, MemoLookup
else:
    lazy_import(globals(), "crescando.engine.scan.programs", "arithmetic", "floats", "lookups")
    lazy_import(globals(), "crescando.engine.scan.programs.calls", "EvaluatorCall", "single_units")
    lazy_import(globals(), "crescando.engine.scan.programs.grains", "Grains")

NODES_MAX = 100
"""Larger expressions are left to the evaluator, since their translation can take quadratic time."""

_ARITHMETIC = "+", "-", "*", "%", "div", "floordiv", "neg", "cast", "widen"

_FLIPPED = {"=": "=", "<>": "<>", "<": ">", "<=": ">=", ">": "<", ">=": "<="}

_DIFFERENCES = {"=": (0, 0), "<": (KEY_MIN, -1), "<=": (KEY_MIN, 0), ">": (1, KEY_MAX), ">=": (0, KEY_MAX)}
"""The interval in which the difference of two numbers satisfies a comparison."""

_GUESSED_BOUNDS = 0, (1 << 16) - 1
"""Those of a number that is not stored, until a row exceeds them."""

_GRAINED_MAX = 1 << 61

_DOCUMENTS_MIN = 1 << 13
"""A memo of fewer strings is filled in a few milliseconds."""

_MEMOIZED_STRINGS_MAX = 1 << 20
"""A memo of more strings would exceed `memos.BYTES_MAX`, and so not serve a second execution."""

_FIRST_TEST = -(1 << 20)

_ALL_MEMBERS = Slots(1, lambda binding: (wrapped((1 << len(binding.members)) - 1),))


class OperandEmitter:
    """Translates the expressions of one scan.

    `sample` is the execution that has caused the compilation. The parameters whose values become part of the
    code are added to `pinned`. The members of a team may differ in the parameters `differing`, and `sets`
    then has those that accept each row.
    """

    def __init__(
        self,
        sample: Binding,
        facts: Facts,
        pinned: set[int],
        differing: frozenset[int],
        comparands: Comparands,
    ) -> None:
        self.assembler, self.facts, self.differing, self.sets = Assembler(), facts, differing, TRUE
        self.parts: dict[int, Part] = {}
        """By the number of the relation. -1 is the scanned table under its own column ids."""
        self._sample, self._pinned, self._comparands = sample, pinned, comparands
        self.numbering: list[MemoLookup] = []
        """The memos that number their results."""
        self._has_rejected = False
        self._memoized: dict[tuple[Term, bool, bool], Operand | None] = {}
        self._lookups: dict[Term, MemoLookup] = {}
        self._called: dict[tuple[Term, int | None], Operand] = {}
        self._bounded: dict[tuple[Linear, Linear], tuple[Linear, int, int]] = {}

    def column(self, term: ColumnRef) -> Operand:
        """Return a column in its stored form."""
        number, column = split_id(term.column)
        return self.parts[number].column(self.assembler, column, term.type)

    def columns(self, terms: Iterable[Term]) -> dict[int, Operand]:
        """Return the columns of some expressions by their ids."""
        return {each.column: self.column(each) for term in terms for each in references(term)}

    def pinned(self, parameter: Parameter) -> Any:
        """Return the value of a parameter, which all executions of the program must then have."""
        self._pinned.add(parameter.index)
        return self._sample.parameters[parameter.index]

    def operand(self, term: Term) -> Operand:
        """Return any expression. Unless it is a column, equal numbers stand for identical values."""
        if isinstance(term, ColumnRef):
            return self.column(term)
        found = None
        if n_nodes(term) <= NODES_MAX:
            found = self._computed(term) or self._float(term) or self._memo(term)
        return found or self._call(term, None)

    def validity(self, term: Term) -> Linear:
        """Return the mask of the rows on which an expression is not NULL, without keeping any strings."""
        if isinstance(term, Apply) and term.type.is_textual:
            return self.operand(Apply("is_null", (term,), DataType.BOOL)).numbers.plus(-1)
        return self.operand(term).valid

    def ready_string(self, term: Term) -> Operand | None:
        """Return a string that is a column or the memo of few strings, and None for any other.

        `operand` would keep every distinct result, which a scan that needs only the first ones can avoid.
        """
        if isinstance(term, ColumnRef):
            return self.column(term)
        has_many = any(len(each) > _MEMOIZED_STRINGS_MAX for each in self.stored_strings(term))
        return None if has_many or n_nodes(term) > NODES_MAX else self._memo(term)

    def stored_strings(self, term: Term) -> list[Dictionary]:
        """Return the current dictionaries of the stored columns of an expression."""
        columns = self.columns([term]).values()
        return [each.strings(self._sample) for each in columns if each.origin and each.strings]

    def key(self, term: Term) -> Operand:
        """Like `operand`, also for a column."""
        found = self.operand(term)
        return self._call(term, None) if found.form is Form.ROW else found

    def group_key(self, term: Term) -> Operand:
        """Like `key`, but the numbers may stand for the values. A period of time is sparse otherwise."""
        kind = term.type
        is_period = isinstance(term, Apply) and any(
            x.type.is_timestamp or x.type is DataType.DATE for x in references(term)
        )
        is_plain = not (kind.is_textual or kind.is_float or kind is DataType.BOOL)
        if is_period and is_plain and n_nodes(term) <= NODES_MAX and (found := self._memo(term, is_key=True)):
            return found
        return self.key(term)

    def coded(self, term: Term) -> Operand:
        """Like `key`, but a value that is stored as a string is always a code."""
        found = self.key(term)
        return self._call(term, None) if term.type.is_textual and found.form is not Form.CODE else found

    def search(self, first: Linear, end: Linear, condition: Term, pair: Callable[[Linear], None]) -> Linear:
        """Return the mask of the rows that satisfy a condition with one of the numbers of their range.

        `pair` adds the parts that the numbers stand for, which are removed again.
        """
        for each in self.parts.values():
            _ = each.places  # They must not first be computed within the loop.
        outer = self.parts.copy(), self._memoized.copy(), self._called.copy(), self._bounded.copy(), self.sets

        def test(numbers: Linear) -> Linear:
            self.sets = TRUE
            pair(numbers)
            self.keep([condition])
            return self.sets

        has_match = self.assembler.search(first, end, test)
        self.parts, self._memoized, self._called, self._bounded, self.sets = outer
        return has_match

    def summand(self, term: Term) -> Operand:
        """Return an exact number as units."""
        found = None
        if n_nodes(term) <= NODES_MAX:
            is_choice = (
                isinstance(term, Apply) and term.op in ("case", "coalesce") and term.type is VARDECIMAL
            )
            found = self._choice(term, allows_scales=True) if isinstance(term, Apply) and is_choice else None
            found = found or self.number(term)
        scale = self.facts.scales.get(term, term.type.scale) if term.type.is_wide_decimal else None
        return found or self._call(term, scale)

    def keep(self, conjuncts: Iterable[Term]) -> None:
        """Drop the rows on which a conjunct is not true. Those that need the evaluator come last."""
        left, own = list[Term](), list[Term]()
        for term in calls_last(flattened(conjuncts, "and")):
            if self.differs(term):
                own.append(term)
            elif n_nodes(term) <= NODES_MAX and (truth := self._truth(term)):
                self.assembler.keep(truth.true)
            else:
                left.append(term)
        if (rest := all_of(left)) is not None:
            self.assembler.keep(self._truth_of(self._call(rest, None)).true)
        if own:
            self.keep_sets(self._members_accepting("and", own).true)

    def string_test(self, conjunct: Term) -> tuple[int, Callable[[Binding], I64 | None]] | None:
        """If a kept conjunct is a memo of one stored string, return that column and the codes that pass."""
        lookup = self._lookups.get(conjunct)
        column = None if lookup is None else lookup.string_column
        return None if lookup is None or column is None else (column, lookup.accepted_codes)

    def differs(self, term: Term | None) -> bool:
        """Return whether an expression is not the same for all members of a team."""
        return bool(self.differing) and not self.differing.isdisjoint(indexes_in([term]))

    def keep_sets(self, sets: Linear) -> None:
        """Remove the other members from the set of each row, and drop the rows that are left without any."""
        self.intersect(
            self.assembler.both(sets, self.assembler.emit(ops.ARGUMENT, value=_ALL_MEMBERS))
            if self.sets == TRUE
            else sets
        )
        self.drop_rejected()

    def intersect(self, members: Linear) -> None:
        """Like `keep_sets`, but the caller must `drop_rejected` before it reads any joined column."""
        self.sets, self._has_rejected = self.assembler.both(self.sets, members), True

    def drop_rejected(self) -> None:
        """Drop the rows whose sets `intersect` has emptied."""
        if self._has_rejected:
            self.assembler.keep(self.sets)
            self._has_rejected = False

    def _members_accepting(self, op: str, terms: Sequence[Term]) -> Truth:
        """Translate AND, OR or NOT of predicates in which the members of a team may differ."""
        found, by_operand = list[Truth](), dict[Term, list[tuple[str, Term]]]()
        others: list[Term] = []
        for term in terms:
            if not self.differs(term):
                truth = self._truth(term) if n_nodes(term) <= NODES_MAX else None
                found.append(truth or self._truth_of(self._call(term, None)))
            elif isinstance(term, Apply) and term.op in ("and", "or", "not"):
                found.append(self._members_accepting(term.op, term.args))
            elif (comparison := self._comparison(term)) is None:
                others.append(term)
            elif op == "and" and comparison[1] not in ("in", "<>"):  # A range needs only one lookup.
                by_operand.setdefault(comparison[0], []).append(comparison[1:])
            else:
                found.append(self._members_comparing(comparison[0], [comparison[1:]]))
        found += [self._members_comparing(*each) for each in by_operand.items()]
        by_columns: dict[frozenset[int], list[Term]] = {}
        for term in others:
            by_columns.setdefault(frozenset(columns_of(term)), []).append(term)
        for own in by_columns.values():
            term = Apply(op, tuple(own), DataType.BOOL) if own[1:] else own[0]
            found.append(teams.evaluated(self.assembler, term, self.columns([term]), self._sample))
        return teams.combined(self.assembler, op, found)

    def _comparison(self, term: Term) -> tuple[Term, str, Term] | None:
        """Recognize a comparison of a common number or stored string with each member's constant."""
        if not (isinstance(term, Apply) and term.op in (*_FLIPPED, "in")):
            return None
        op, (left, right) = term.op, term.args
        if op in _FLIPPED and not columns_of(left):
            op, left, right = _FLIPPED[op], right, left
        if columns_of(right) or self.differs(left) or not columns_of(left):
            return None
        if (
            right in self.facts.failing
            or right in self.facts.nullable
            or not are_comparable(left.type, right.type)
        ):
            return None
        operand = self.column(left) if isinstance(left, ColumnRef) else self.number(left)
        return (left, op, right) if operand is not None and _has_keys(operand, op, right) else None

    def _members_comparing(self, term: Term, comparisons: list[tuple[str, Term]]) -> Truth:
        left = self.column(term) if isinstance(term, ColumnRef) else self.number(term)
        assert left is not None
        is_negated = comparisons[0][0] == "<>"
        keys = self.assembler.emit(ops.FLOAT_KEY, left.numbers) if left.form is Form.FLOAT else left.numbers
        holds = teams.compared(
            self.assembler, keys, left, [("=", comparisons[0][1])] if is_negated else comparisons
        )
        valid, (op, right) = left.valid, comparisons[0]
        if op == "in" and left.is_nullable:
            valid = self.assembler.either(
                valid, teams.with_empty_list(self.assembler, right, has_members=True)
            )
        return self._where_valid(~holds if is_negated else holds, valid)

    def number(self, term: Term) -> Operand | None:
        """Return an expression as units, if that needs no call."""
        kind = term.type
        if kind.is_float or (kind.is_textual and not kind.is_wide_decimal):
            return None
        if isinstance(term, ColumnRef) and not kind.is_textual:
            return self.column(term)
        return self._computed(term) or self._memo(term, as_units=kind.is_wide_decimal)

    def bounded(self, term: Term, operand: Operand) -> Operand:
        """Return an operand with bounds that are close to the data, and that a guard checks."""
        if operand.numbers.is_constant or operand.high - operand.low < 1 << 8:
            return operand
        if (known := self._bounded.get(name := (operand.numbers, operand.valid))) is None:
            if operand.origin is None:
                low, high = self.facts.bounds.get(term, _GUESSED_BOUNDS)
            else:
                low, high = with_room(*self._sample.states[operand.origin[0]].bounds(operand.origin[1]))
            inputs = name if operand.is_nullable else name[:1]
            handler = partial(_widen, self.facts, term, low, high)
            guarded = self.assembler.emit(ops.GUARD, *inputs, low=low, high=high, handler=handler)
            known = self._bounded[name] = guarded, max(low, operand.low), min(high, operand.high)
        return operand._replace(numbers=known[0], low=known[1], high=known[2])

    def _call(self, term: Term, scale: int | None, *, is_tentative: bool = False) -> Operand:
        if (term, scale) not in self._called:
            columns: dict[int, Operand] = {}
            rest = self._without_tests(term, columns) if n_nodes(term) <= NODES_MAX else term
            columns |= {x.column: self.column(x) for x in references(rest) if x.column not in columns}
            call = EvaluatorCall(term, rest, columns, scale, self.facts, is_tentative=is_tentative)
            self._called[term, scale] = call.emit(self.assembler, self._joined_places(term))
        return self._called[term, scale]

    def _joined_places(self, term: Term) -> Linear | None:
        """Return each row's place in a joined relation, if an expression depends on no other."""
        parts = {self.parts[split_id(each)[0]] for each in columns_of(term)}
        places = parts.pop().places if len(parts) == 1 else None
        return None if places == PLACES else places

    def _without_tests(self, term: Term, columns: dict[int, Operand]) -> Term:
        """Replace the arguments of AND and OR that need no call by new `columns`, which have negative ids."""
        if not (isinstance(term, Apply) and term.op in ("and", "or")):
            return term
        arguments: list[Term] = []
        for each in term.args:
            if (
                isinstance(each, Apply)
                and not has_call([each])
                and (test := self._boolean(self._truth(each)))
            ):
                arguments.append(ColumnRef(number := _FIRST_TEST - len(columns), DataType.BOOL))
                columns[number] = test
            else:
                arguments.append(self._without_tests(each, columns))
        return Apply(term.op, tuple(arguments), term.type)

    def _computed(self, term: Term) -> Operand | None:
        """Return a constant, a test or a sum that needs only instructions and the memos of its arguments."""
        kind = term.type
        if kind.is_float or (kind.is_textual and not kind.is_wide_decimal):
            return None
        if not columns_of(term):
            return self._constant_number(term)
        if not isinstance(term, Apply):
            return None
        if kind is DataType.BOOL:
            return self._boolean(self._truth(term))
        if (kind.is_timestamp or kind is DataType.DATE) and term.op in ("case", "coalesce"):
            return self._choice(term)
        return arithmetic.fitted(self._arithmetic(term), kind) if kind.is_numeric else None

    def _float(self, term: Term) -> Operand | None:
        """Return a float that is NULL where other values are, or a product of two such floats."""
        if not isinstance(term, Apply):
            return None
        if term.op in floats.PRODUCTS and all(map(floats.tested_for_null, term.args)):
            if (term, None) not in self._called:
                results = floats.exact_product(self.assembler, term, *map(self.operand, term.args))
                for op, result in zip(floats.PRODUCTS, results, strict=True):
                    self._called[Apply(op, term.args, term.type), None] = result
            return self._called[term, None]
        if not (tested := floats.tested_for_null(term)) or has_call([term]):
            return self._float_choice(term)
        _, branch, otherwise = term.args
        if (null := self._constant(otherwise)) is None or null.known()[0]:
            return None
        found = self.operand(branch if branch.type is term.type else Apply("cast", (branch,), term.type))
        valid = reduce(self.assembler.both, [self.operand(each).valid for each in tested])
        return found._replace(valid=valid, origin=None)

    def _float_choice(self, term: Apply) -> Operand | None:
        """Translate a CASE of one float column and NULL, as FILTER makes of an aggregate's argument."""
        match term:
            case Apply("case", (condition, ColumnRef() as branch, otherwise)) if branch.type is term.type:
                null = self._constant(otherwise) if term.type.is_float else None
                if null is not None and not null.known()[0] and (truth := self._truth(condition)):
                    found = self.column(branch)
                    return found._replace(valid=self.assembler.both(found.valid, truth.true), origin=None)
        return None

    def _constant(self, term: Term) -> Value | None:
        """Return the value of an expression without columns, unless it fails, and pin its parameters."""
        if columns_of(term):
            return None
        self._pinned.update(indexes_in([term]))
        value = self._sample.evaluate(term, {}, 1)
        return None if value.error is not None and value.error.any() else value

    def _constant_number(self, term: Term) -> Operand | None:
        kind = term.type
        if term in self.facts.failing:
            return None
        if not kind.is_textual and not self.facts.varying.isdisjoint(indexes_in([term])):
            valid = self._is_known(term)
            slots = Slots(1, partial(_argument, term, allows_null=valid != TRUE))
            return plain_operand(self.assembler.emit(ops.ARGUMENT, value=slots), valid, kind)
        if (value := self._constant(term)) is None:
            return None
        if not value.known()[0]:
            return Operand(FALSE, FALSE, kind, 0, 0, kind.scale)
        number, scale = int(value.data[0]), kind.scale
        if kind.is_wide_decimal:
            decimal = unpacked(value)
            scale = 0 if decimal is None else int(decimal.row_scales[0])
            if (found := single_units(value, scale)) is None:
                return None
            number = int(found[0][0])
        return Operand(constant(number), TRUE, kind, number, number, scale)

    def _is_known(self, constant_term: Term) -> Linear:
        """Return the mask that is set unless a constant is NULL. Its other use must guard `TRUE`."""
        if type(constant_term) is Parameter and self._sample.parameters[constant_term.index] is None:
            self.facts.nullable.add(constant_term)
        if constant_term not in self.facts.nullable:
            return TRUE
        return self.assembler.emit(
            ops.ARGUMENT, value=Slots(1, lambda x: (-(x.scalar(constant_term) is not None),))
        )

    def _numbers(self, terms: Sequence[Term]) -> list[Operand] | None:
        found = []
        for term in terms:
            if (operand := self.number(term)) is None:
                return None
            if operand.low < -(1 << 14) and not self._is_calculated(term, operand):
                operand = self.bounded(term, operand)
            if operand.magnitude > UNITS_MAX:
                return None
            found.append(operand)
        return found

    def _is_calculated(self, term: Term, operand: Operand) -> bool:
        """Return whether the bounds of an operand follow from guarded ones, rather than from its type."""
        return isinstance(term, Apply) and operand.low != -operand.high - 1

    def _arithmetic(self, term: Apply) -> Operand | None:
        op, assembler = term.op, self.assembler
        if op in ("case", "coalesce"):
            return self._choice(term)
        if op in arithmetic.FUNCTIONS:
            operands = self._numbers(term.args) if self._has_plain_arguments(term) else None
            return arithmetic.FUNCTIONS[op](assembler, *operands) if operands else None
        if op in ("date_diff", "micros_between"):
            op = "-"
        elif op not in _ARITHMETIC or not all(each.type.is_numeric for each in term.args):
            return None
        if op in ("%", "div", "floordiv") and not (term.type.is_integer and self._constant(term.args[1])):
            return None
        if (operands := self._numbers(term.args)) is None:
            return None
        if op == "cast" and term.type.is_decimal and term.type is not VARDECIMAL:
            return arithmetic.rounded("round", assembler, operands[0], term.type.scale)
        if len(operands) == 1:
            return arithmetic.negated(operands[0]) if op == "neg" else operands[0]
        a, b = operands
        if op == "*":
            return arithmetic.product_of(assembler, a, b)
        if op in ("+", "-"):
            return arithmetic.sum_of(assembler, a, b if op == "+" else arithmetic.negated(b))
        return arithmetic.quotient_of(assembler, a, b, is_remainder=op == "%")

    def _has_plain_arguments(self, term: Apply) -> bool:
        """Return whether the arguments are exact, and none needs a memo of wide decimals.

        A memo of the whole term is smaller, since it can skip the digits that are rounded off.
        """
        if not all(each.type.is_exact or each.type.is_wide_decimal for each in term.args):
            return False
        wide = [each for each in term.args if each.type.is_wide_decimal]
        return all(term.op.startswith("numeric_") and self._computed(each) for each in wide)

    def _choice(self, term: Apply, *, allows_scales: bool = False) -> Operand | None:
        """Translate CASE or COALESCE. Only the branches of a summand may have different scales."""
        args, assembler = term.args, self.assembler
        if has_call(args[1:]):  # A program computes every branch on all rows.
            return None
        results = [*args[1::2], args[-1]] if term.op == "case" else args
        operands = self._numbers(results) or []
        if term.type.is_numeric:
            branches = [fitted for each in operands if (fitted := arithmetic.fitted(each, term.type))]
        else:
            branches = [each for each in operands if each.type is term.type or each.valid == FALSE]
        scales = {each.scale for each in branches if each.valid != FALSE}
        if not scales or (len(scales) > 1 and not allows_scales) or len(branches) < len(operands):
            return None
        own_scales = [constant(each.scale) for each in branches]
        branches = [x if x.valid == FALSE else arithmetic.rescaled(x, max(scales)) for x in branches]
        if max([each.magnitude for each in branches]) > UNITS_MAX:
            return None
        numbers, valid, scale = branches[-1].numbers, branches[-1].valid, own_scales[-1]
        for index, branch in reversed(list(enumerate(branches[:-1]))):
            truth = self._truth(args[2 * index]) if term.op == "case" else Truth(branch.valid, ~branch.valid)
            if truth is None:
                return None
            numbers = assembler.choose(truth.true, branch.numbers, numbers)
            valid = assembler.choose(truth.true, branch.valid, valid)
            scale = assembler.choose(truth.true, own_scales[index], scale)
        low, high = min(each.low for each in branches), max(each.high for each in branches)
        return Operand(
            numbers, valid, term.type, low, high, max(scales), scales=scale if len(scales) > 1 else None
        )

    def _truth(self, term: Term) -> Truth | None:
        if isinstance(term, ColumnRef):
            return self._truth_of(self.column(term))
        if not columns_of(term):
            return self._truth_of(found) if (found := self._constant_number(term)) else None
        assert isinstance(term, Apply)
        if term.op in ("and", "or", "not"):
            return self._junction(term)
        if truth := self._test(term, is_plain=True) or self._test_of_comparand(term):
            return truth
        if found := self._memo(term):
            return self._truth_of(found)
        return self._test(term, is_plain=False)

    def _test_of_comparand(self, term: Apply) -> Truth | None:
        """Translate one of several comparisons of an expression with constants."""
        if (sides := self._comparands.sides(term)) is None or self.differs(term):
            return None
        left, right = sides
        if not are_comparable(left.type, right.type) or not self.facts.failing.isdisjoint(sides):
            return None
        if (operand := self._computed(left) or self._memo(left)) is None:
            if (first := self._comparands.first(left)) in self.facts.failing:
                return None
            operand = self._call(first, None, is_tentative=True)
        holds, valid = self._compared_with_constant("=" if term.op == "<>" else term.op, operand, right)
        return None if holds is None else self._where_valid(~holds if term.op == "<>" else holds, valid)

    def _truth_of(self, boolean: Operand) -> Truth:
        return self._where_valid(boolean.numbers.times(-1), boolean.valid)

    def _where_valid(self, holds: Linear, valid: Linear) -> Truth:
        return Truth(self.assembler.both(holds, valid), self.assembler.both(~holds, valid))

    def _boolean(self, truth: Truth | None) -> Operand | None:
        if truth is None:
            return None
        return Operand(truth.true.times(-1), self.assembler.either(*truth), DataType.BOOL, 0, 1)

    def _junction(self, term: Apply) -> Truth | None:
        if term.op != "not" and has_call(term.args):  # The evaluator skips the rows that are decided.
            return self._truth_of(memo) if (memo := self._memo(term)) else None
        found = []
        for each in term.args:
            if (truth := self._truth(each)) is None:
                return None
            found.append(truth)
        return teams.combined(self.assembler, term.op, found)

    def _test(self, term: Apply, *, is_plain: bool) -> Truth | None:
        """Translate a comparison, IN or IS NULL; if it `is_plain`, only one of columns and constants."""
        op, args = term.op, term.args
        if op not in (*_FLIPPED, "in", "is_null"):
            return None
        if is_plain and any(isinstance(each, Apply) and columns_of(each) for each in args):
            return None
        if op in _FLIPPED and not columns_of(args[0]):
            op, args = _FLIPPED[op], args[::-1]
        left = self.column(args[0]) if isinstance(args[0], ColumnRef) else self.number(args[0])
        if left is None:
            return None
        if op == "is_null":
            return Truth(~left.valid, left.valid)
        if columns_of(args[1]):
            holds, valid = self._compared("=" if op == "<>" else op, args)
        else:
            holds, valid = self._compared_with_constant("=" if op == "<>" else op, left, args[1])
        return None if holds is None else self._where_valid(~holds if op == "<>" else holds, valid)

    def _compared(self, op: str, args: Sequence[Term]) -> tuple[Linear | None, Linear]:
        # Wide decimals are compared by their stored form, which includes the scale.
        operands = None if any(each.type.is_textual for each in args) else self._numbers(args)
        if operands is None:
            return None, FALSE
        difference = arithmetic.sum_of(self.assembler, operands[0], arithmetic.negated(operands[1]))
        if difference is None:
            return None, FALSE
        return self.assembler.within(difference.numbers, *_DIFFERENCES[op]), difference.valid

    def _compared_with_constant(self, op: str, left: Operand, right: Term) -> tuple[Linear | None, Linear]:
        assembler, keys, strings = self.assembler, left.numbers, left.strings
        if not are_comparable(left.type, right.type) or right in self.facts.failing:
            return None, FALSE
        if not _has_keys(left, op, right):
            return None, FALSE
        is_known = self._is_known(right)
        valid, allows_null = assembler.both(left.valid, is_known), is_known != TRUE
        if op == "in":
            assert isinstance(right, Parameter)
            members = Slots(2, partial(_members, right, strings, allows_null=allows_null))
            holds = assembler.emit(ops.MEMBER, keys, members=members)
            if allows_null:  # A value that a list with NULL lacks may still be in it.
                is_complete = Slots(1, lambda x: (-(None not in (x.parameters[right.index] or ())),))
                valid = assembler.both(
                    valid, assembler.either(holds, assembler.emit(ops.ARGUMENT, value=is_complete))
                )
            if left.is_nullable:  # Not even NULL is in an empty list.
                valid = assembler.either(valid, teams.with_empty_list(assembler, right, has_members=False))
            return holds, valid
        if left.form is Form.FLOAT:
            keys = assembler.emit(ops.FLOAT_KEY, keys)
        interval = interval_of([(op, right)], left.scale, strings, allows_null=allows_null)
        return assembler.emit(ops.WITHIN, keys, interval=Slots(2, interval)), valid

    def _memo(self, term: Term, *, as_units: bool = False, is_key: bool = False) -> Operand | None:
        if (term, as_units, is_key) not in self._memoized:
            found, digits = None, None if term in self.facts.failing else self._digits(term)
            documents = self._documents(digits.values()) if digits else None
            is_skipped = documents in self.facts.skipped and term not in self.facts.dense
            if digits and lookups.can_be_memoized(list(digits.values())) and not is_skipped:
                on_digits = _substituted(term, {x: ColumnRef(n, x.type) for n, x in enumerate(digits)})
                scale = self.facts.scales.get(term, term.type.scale) if as_units else None
                lookup = lookups.MemoLookup(
                    term,
                    on_digits,
                    list(digits.values()),
                    scale,
                    self.facts,
                    is_key=is_key,
                    documents=documents,
                )
                found = lookup.emit(self.assembler)
                self._lookups[term] = lookup
                if lookup.numbers_results:
                    self.numbering.append(lookup)
            self._memoized[term, as_units, is_key] = found
        return self._memoized[term, as_units, is_key]

    def _documents(self, digits: Iterable[Digit]) -> tuple[int, int] | None:
        """Return the origin of an input that has many strings, and another one in most rows."""
        for operand, _ in digits:
            if operand.strings and operand.origin:
                n_rows = self._sample.states[operand.origin[0]].n_rows
                if len(operand.strings(self._sample)) > max(n_rows // 2, _DOCUMENTS_MIN):
                    return operand.origin
        return None

    def _digits(self, term: Term) -> dict[Term, Digit] | None:
        """Return the inputs of a memo. A constant has a single entry, which its first digit selects."""
        digits, pending, grains = (
            dict[Term, lookups.Digit](),
            [(term, 1)],
            Grains(self._column_bounds, self._constant),
        )
        if not columns_of(term):
            return {ColumnRef(0, DataType.BOOL): lookups.Digit(Operand(FALSE, TRUE, DataType.BOOL, 0, 0))}
        while pending:
            node, grain = pending.pop()
            if isinstance(node, ColumnRef):
                operand = self.column(node)
                if operand.form is not Form.UNITS and (operand.strings is None or operand.origin is None):
                    return None
                operand = self.bounded(node, operand)
                if operand.magnitude + 2 * grain >= _GRAINED_MAX:
                    return None
                digits[node] = lookups.Digit(
                    operand, gcd(grain, digits[node].grain) if node in digits else grain
                )
            elif isinstance(node, Apply) and columns_of(node):
                if node is not term and (test := self._boolean(self._test(node, is_plain=True))):
                    digits[node] = lookups.Digit(test)
                else:
                    pending += grains.arguments(node, grain)
        return digits

    def _column_bounds(self, term: ColumnRef) -> tuple[int, int]:
        operand = self.bounded(term, self.column(term))
        return operand.low, operand.high


def _has_keys(left: Operand, op: str, right: Term) -> bool:
    """Return whether a comparison with a constant holds for some intervals of an operand's numbers."""
    if left.type.is_textual:
        return left.strings is not None and op in ("=", "<>", "in")
    return op != "in" or not (left.type.is_float or left.type.scale != right.type.scale)


def _argument(term: Term, binding: Binding, *, allows_null: bool) -> tuple[int]:
    if (value := binding.scalar(term)) is None:
        binding.check_nullable(term, is_expected=allows_null)
    return (int(value or 0),)


def _members(
    listed: Parameter, strings: Strings | None, binding: Binding, *, allows_null: bool
) -> tuple[int, int]:
    keys = listed_keys(binding, listed, strings, allows_null=allows_null)
    return binding.address(keys), len(keys)


def _widen(facts: Facts, term: Term, low: int, high: int, scan: ProgramScan) -> None:
    """Handle a failed guard. The bounds grow faster than the data, so that they soon stop failing."""
    numbers = scan.registers()[0]
    least, greatest = int(numbers.min()), int(numbers.max())
    room = 4 * (max(greatest, high) - min(least, low))
    low = max(least - room, KEY_MIN) if least < low else low
    facts.bounds[term] = low, min(greatest + room, KEY_MAX) if greatest > high else high
    raise OutdatedError


def references(term: Term) -> list[ColumnRef]:
    """Return the distinct columns of an expression."""
    found, pending = dict[ColumnRef, None](), [term]
    while pending:
        if isinstance(node := pending.pop(), ColumnRef):
            found[node] = None
        elif isinstance(node, Apply):
            pending += node.args
    return list(found)


def _substituted(term: Term, replacements: Mapping[Term, Term]) -> Term:
    if term in replacements:
        return replacements[term]
    if not isinstance(term, Apply):
        return term
    return Apply(term.op, tuple([_substituted(each, replacements) for each in term.args]), term.type)
