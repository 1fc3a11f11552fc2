"""Compile predicates into query-set programs for `compute.kernels.comparing`, a whole shape at a time.

`query_sets` calls the compiler once per conjunct. NOT is pushed down to the individual tests, where NULL
satisfies neither a test nor its negation. A program therefore keeps exactly the rows on which the predicate
is TRUE, except on rows that an operand reports as *doubtful* (possibly an ERROR).

Each test takes its cheapest strategy: a direct comparison, a lookup table over the column's possible values
(`domains`), or evaluation on every row. Costs are estimates in nanoseconds per stored row, for all operations
together.

Benchmark for the thresholds: ``bench-shared``.
"""

from collections.abc import Callable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

import numpy as np

from crescando.common.lazy import lazy_import
from crescando.compute.columns.dictionary import Dictionary
from crescando.compute.columns.frame_of_reference import FrameOfReference
from crescando.compute.columns.sort_keys import I64, Mask, key_intervals
from crescando.compute.expressions.constants import Constants
from crescando.compute.expressions.evaluate import matches
from crescando.compute.expressions.fused import Evaluator
from crescando.compute.expressions.values import Value
from crescando.compute.kernels import comparing
from crescando.compute.kernels.comparing import HAS_BIT, INSIDE, IS_NULL, NOT_NULL, OUTSIDE
from crescando.compute.statement.shape import Apply, ColumnRef, Parameter, Term
from crescando.engine.plan import ColumnPath, calls_in, comparison_of, n_nodes
from crescando.engine.scan.match import bitmaps, operands
from crescando.engine.scan.match.comparisons import intervals
from crescando.engine.scan.match.join import bounds_of
from crescando.engine.scan.match.operands import (
    BoundTerm,
    ColumnOperand,
    DomainLookup,
    Patterns,
    SharedSource,
    StoredColumn,
)
from crescando.engine.storage.table import ScanTable
from crescando.engine.validate import columns_of, parameters_in
from crescando.schema import DataType

if TYPE_CHECKING:
    from crescando.compute.expressions import patterns, string_cost
    from crescando.compute.expressions.in_list import list_keys
    from crescando.compute.functions import vectors
    from crescando.engine.scan.match import pattern_tests
    from crescando.engine.scan.match.computed import variants
    from crescando.engine.scan.match.domains import Domain, small_domain
    from crescando.engine.scan.match.pattern_tests import PatternTest
else:
    lazy_import(globals(), "crescando.compute.expressions", "patterns", "string_cost")
    lazy_import(globals(), "crescando.compute.expressions.in_list", "list_keys")
    lazy_import(globals(), "crescando.compute.functions", "vectors")
    lazy_import(globals(), "crescando.engine.scan.match", "pattern_tests")
    lazy_import(globals(), "crescando.engine.scan.match.computed", "variants")
    lazy_import(globals(), "crescando.engine.scan.match.domains", "small_domain")

STRING_BYTES_MAX = 256
"""Functions of a column with a longer string are evaluated block by block, which can be cancelled sooner."""

DOMAIN_CALLS_MAX = 1 << 17
"""The same holds for a predicate that may need more calls of Python functions on its domain."""

LIST_MAX = 32
"""The longest IN list that may become a union of equalities; longer ones need another strategy."""

NODES_MAX = 512
"""The size limit of a conjunct; larger ones are left to the evaluator."""

TABLE_BYTES_MAX = 32 << 20
"""The limit on the lookup tables of one scan; further tests use another strategy."""

TEST_COST, LOOKUP_COST, NODE_COST, STRING_COST = 0.03, 0.7, 1.0, 100.0
"""Per row: one test of one operation, a lookup table, an operator in NumPy, and a function of a string."""

CACHED_COST = 10.0
"""Replaces `STRING_COST` for a function whose results later scans reuse (a guess)."""

PATTERN_COST = 25.0
"""Per row: running the automata for up to a few dozen patterns over one string."""

_CALL_COST = 40_000.0
"""The fixed cost of one call of the evaluator, in nanoseconds."""

_LINEAR = frozenset({"=", "<>", "<", "<=", ">", ">="})

Code = list[I64]
"""A program: each instruction is an array with a row (operand slot, low, high, opcode) per operation."""


class Strategy(NamedTuple):
    """One way to compile a predicate, with its cost. `emit` returns None if it proves impossible."""

    cost: float
    emit: Callable[[], Code | None]


class OperandRegistry:
    """The operands, domains and shared expressions of all programs of one scan."""

    def __init__(self, table: ScanTable, evaluator: Evaluator) -> None:
        self.table, self.evaluator = table, evaluator
        self.operands: list[ColumnOperand] = []
        self.shared: list[BoundTerm] = []
        self.table_bytes = 0
        self._slots: dict[object, int] = {}
        self._domains: dict[int, Domain | None] = {}
        self._lookups: dict[int, DomainLookup] = {}

    def slot(self, operand: ColumnOperand, key: object = None) -> int:
        """Return the index of an operand; operands with equal keys are the same."""
        index = self._slots.setdefault(operand if key is None else key, len(self.operands))
        if index == len(self.operands):
            self.operands.append(operand)
        return index

    def domain(self, column_id: int) -> Domain | None:
        """Return a column's domain, if it is small."""
        if column_id not in self._domains:
            self._domains[column_id] = small_domain(self.table, column_id)
        return self._domains[column_id]

    def add_set(self, domain: Domain, passing: Mask | I64) -> tuple[int, int]:
        """Put the values that pass a test into a lookup table; return its slot and the test's bit."""
        lookup = self._lookups.get(domain.column_id)
        if lookup is None or lookup.n_sets == operands.SETS_PER_TABLE:
            lookup = self._lookups[domain.column_id] = DomainLookup(domain)
            self.table_bytes += lookup.table.nbytes
        return self.slot(lookup), lookup.add(passing)

    def lookup_cost(self, column_id: int, n_sets: int) -> float:
        """Estimate the cost of further tests by lookup."""
        lookup = self._lookups.get(column_id)
        n_free = 0 if lookup is None else operands.SETS_PER_TABLE - lookup.n_sets
        return -(-max(n_sets - n_free, 0) // operands.SETS_PER_TABLE) * LOOKUP_COST + 2 * TEST_COST * n_sets


class ProgramCompiler:
    """Compiles predicates with the constants of all operations of one shape."""

    def __init__(self, registry: OperandRegistry, constants: Constants) -> None:
        self._registry, self._constants, self._n = registry, constants, constants.n
        self._table = registry.table
        self._pattern_tests: dict[Term, PatternTest | None] = {}

    def strategy(self, term: Term, is_negated: bool = False, depth: int = 0) -> Strategy | None:
        """Return the cheapest way to keep the rows where a predicate is TRUE, or FALSE if `is_negated`."""
        if isinstance(term, Apply) and term.op == "not":
            return self.strategy(term.args[0], not is_negated, depth)
        strategies = sorted(self._strategies(term, is_negated, depth), key=lambda each: each.cost)
        if not strategies:
            return None
        return Strategy(
            strategies[0].cost,
            lambda: next((x for each in strategies if (x := each.emit()) is not None), None),
        )

    def _strategies(self, term: Term, is_negated: bool, depth: int) -> Iterator[Strategy]:
        """Yield the applicable strategies, stopping early after one that is cheap enough."""
        parts = None
        if isinstance(term, Apply) and term.op in ("and", "or") and depth < comparing.DEPTH_MAX - 1:
            is_union = (term.op == "or") != is_negated
            parts = [x for each in term.args if (x := self.strategy(each, is_negated, depth + is_union))]
            if len(parts) < len(term.args):
                return
            cost = sum(each.cost for each in parts)
            yield Strategy(cost, partial(self._junction, parts, is_union))
            if cost < LOOKUP_COST:
                return
        elif (plain := self._plain(term, is_negated)) is not None:
            yield plain
            if plain.cost <= 2 * TEST_COST * self._n:
                return
        columns = columns_of(term)
        listed = _listed(term)
        if listed is None and not self._is_bounded(term):
            if parts is None and self._n > 1 and not string_cost.calls((term,), string_cost.SEARCHING):
                yield from self._computed(term, is_negated)
            return
        domain = self._registry.domain(min(columns)) if len(columns) == 1 else None
        if (
            domain is not None
            and self._registry.table_bytes + domain.n_rows * self._n // 8 <= TABLE_BYTES_MAX
        ):
            cost = self._registry.lookup_cost(domain.column_id, self._n)
            if listed is not None and not is_negated:
                yield Strategy(cost, partial(self._listed_sets, domain, listed))
            elif self._is_bounded(term) and self._n_calls(term) * domain.n_rows <= DOMAIN_CALLS_MAX:
                cost += self._evaluation_cost(term, domain.n_rows) / self._table.n_stored
                yield Strategy(cost, partial(self._evaluated_sets, domain, term, is_negated))
        if parts is None and self._is_bounded(term):
            yield from self._computed(term, is_negated)
            n_rows = self._table.n_stored
            yield Strategy(
                self._evaluation_cost(term, n_rows) / n_rows, partial(self._truths, term, is_negated)
            )

    def _n_calls(self, term: Term) -> int:
        """Count the calls of Python functions that a predicate may need per value, for all operations."""
        like = self._like(term)
        calls = filter(vectors.interpreted, calls_in((like.subject if like else term,)))
        return sum(len(self._variants(x)) for x in calls if columns_of(x)) + (like.n_calls if like else 0)

    def _is_bounded(self, term: Term, bytes_max: int = STRING_BYTES_MAX) -> bool:
        """Whether evaluating an expression on a block or a domain takes little time and memory."""
        dictionaries = self._table.dictionaries
        return not string_cost.calls((term,), string_cost.GROWING) and all(
            dictionaries[each].longest <= bytes_max for each in columns_of(term) if each in dictionaries
        )

    def _junction(self, parts: list[Strategy], is_union: bool) -> Code | None:
        codes = [code for each in parts if (code := each.emit()) is not None]
        if len(codes) < len(parts):
            return None
        return self._union(codes) if is_union else [each for code in codes for each in code]

    def _union(self, codes: list[Code]) -> Code:
        if len(codes) == 1:
            return codes[0]
        begin, or_next = self._instruction(0, comparing.OR_BEGIN), self._instruction(0, comparing.OR_NEXT)
        body = [each for code in codes for each in (or_next, *code)]
        return [begin, *body[1:], self._instruction(0, comparing.OR_END)]

    def _instruction(self, slot: Any, kind: Any, low: Any = 1, high: Any = 0) -> I64:
        """Return an instruction from scalars or arrays; by default the interval is empty."""
        instruction = np.empty((self._n, 4), np.int64)
        instruction[:, 0], instruction[:, 1], instruction[:, 2], instruction[:, 3] = slot, low, high, kind
        return instruction

    # Comparisons with constants.

    def _plain(self, term: Term, is_negated: bool) -> Strategy | None:
        """Return a direct test of a stored column, if the predicate is no more than that."""
        if isinstance(term, Apply) and term.op == "is_null" and isinstance(term.args[0], ColumnRef):
            operand, kind = StoredColumn(term.args[0].column), NOT_NULL if is_negated else IS_NULL
            return Strategy(
                TEST_COST * self._n, lambda: [self._instruction(self._registry.slot(operand), kind)]
            )
        found = _compared(term)
        if found is None or not isinstance(column := found[0], ColumnRef):
            return None
        if column.type.is_textual and found[1] not in ("=", "<>", "in"):
            return None
        return self._comparison(
            *found, is_negated, 0.0, lambda: self._registry.slot(StoredColumn(column.column))
        )

    def _comparison(
        self,
        left: Term,
        op: str,
        right: Parameter,
        is_negated: bool,
        cost: float,
        slots: Callable[[], Any],
        dictionary: Dictionary | None = None,
    ) -> Strategy | None:
        """Return the comparison of an operand, which `slots` registers at some cost, with a parameter."""
        dictionary = self._table.dictionaries.get(left.column) if isinstance(left, ColumnRef) else dictionary
        constants = self._constants

        def compare() -> Code:
            comparisons = (("=" if op == "<>" else op, right),)
            if isinstance(left, ColumnRef):
                access = ColumnPath(left.column, comparisons, (), ())
                low, high = np.array(intervals(self._table, [(access, constants)]), np.int64)
            else:
                low, high, _ = bounds_of(comparisons, left.type, dictionary, constants)
            return self._interval(
                slots(), low, high, is_negated != (op == "<>"), constants.scalar(right).valid
            )

        def search() -> Code:
            keys, _, owners = bounds_of((("in", right),), left.type, dictionary, constants)
            ranks, slot = np.arange(len(owners)) - owners.searchsorted(owners), slots()
            low, high = np.ones((width, self._n), np.int64), np.zeros((width, self._n), np.int64)
            low[ranks, owners] = high[ranks, owners] = keys
            # NOT IN is never TRUE of a list with a NULL.
            kind = np.where(lists.has_null, INSIDE, OUTSIDE) if is_negated else INSIDE
            if is_negated:
                low[:, lists.has_null], high[:, lists.has_null] = 1, 0
            tests = [self._instruction(slot, kind, *each) for each in zip(low, high, strict=True)]
            return [
                *(tests if is_negated else self._union([[x] for x in tests])),
                self._instruction(slot, NOT_NULL),
            ]

        if op != "in":
            return Strategy(cost + TEST_COST * self._n, compare)
        lists = constants.in_lists(right)
        lengths = np.diff(lists.offsets)
        width = max(int(lengths.max()), 1)
        # NULL NOT IN () is TRUE, unlike every other test of NULL.
        if width > LIST_MAX or (is_negated and not (lengths + lists.has_null).all()):
            return None
        return Strategy(cost + TEST_COST * width * self._n, search)

    def _interval(self, slot: Any, low: I64, high: I64, is_outside: bool, valid: Mask | None) -> Code:
        kind: Any = OUTSIDE if is_outside else INSIDE
        if valid is not None:  # A comparison with NULL keeps no row, negated or not.
            kind, low, high = np.where(valid, kind, INSIDE), np.where(valid, low, 1), np.where(valid, high, 0)
        return [self._instruction(slot, kind, low, high), self._instruction(slot, NOT_NULL)]

    # Tests of one column, evaluated on its domain.

    def _listed_sets(self, domain: Domain, parameter: Parameter) -> Code:
        keys, owners = list_keys(domain.column(domain.column_id), self._constants.in_lists(parameter))
        kept = (keys >= domain.low) & (keys <= domain.low + domain.n_rows - 2)
        indices = np.split(keys[kept] - domain.low, owners[kept].searchsorted(np.arange(1, self._n)))
        slots, bits = zip(*(self._registry.add_set(domain, each) for each in indices), strict=True)
        stored = self._registry.slot(StoredColumn(domain.column_id))
        return [self._instruction(slots, HAS_BIT, bits), self._instruction(stored, NOT_NULL)]

    def _evaluated_sets(self, domain: Domain, term: Term, is_negated: bool) -> Code | None:
        stored = self._registry.slot(StoredColumn(domain.column_id))
        test, passes_null = self._instruction(stored, INSIDE), np.zeros(self._n, np.bool_)
        for subset, value in self._on_domain(domain, term):
            if value.error is not None and value.error.any():
                return None
            passing = matches(
                Value(value.type, ~value.data, value.valid) if is_negated else value, domain.n_rows
            )[0]
            passes_null[subset], found = passing[-1], passing[:-1].nonzero()[0]
            if len(found) and found[-1] - found[0] >= len(found):
                slot, bit = self._registry.add_set(
                    domain, found if 8 * len(found) < len(passing) else passing
                )
                test[subset] = slot, bit, 0, HAS_BIT
            elif len(found):
                test[subset] = stored, domain.low + int(found[0]), domain.low + int(found[-1]), INSIDE
        code = [test, self._instruction(stored, NOT_NULL)]
        if not passes_null.any():
            return code
        return self._union([code, [self._instruction(stored, np.where(passes_null, IS_NULL, INSIDE))]])

    def _on_domain(self, domain: Domain, term: Term) -> Iterator[tuple[I64, Value]]:
        """Yield the operations with equal constants in a predicate, and its value for them."""
        shared: list[BoundTerm] = []
        hoisted, source = self._hoisted(term, shared), SharedSource(domain, shared)
        like = self._like(term)
        if like is None:
            for subset in self._variants(term):
                yield subset, self._bound(hoisted, int(subset[0])).on(source)
            return
        strings = self._bound(like.subject, 0).on(domain)
        for start in range(0, self._n, operands.SETS_PER_TABLE):
            automata = like.automata(start, start + operands.SETS_PER_TABLE)
            finals = automata.run(strings.get_dictionary(), strings.data)
            for index in range(len(automata.words)):
                found = automata.matches(finals, index)
                yield np.array([start + index]), Value(term.type, found, strings.valid, strings.error)

    def _like(self, term: Term) -> PatternTest | None:
        """Recognize a test of a string that all operations share, with patterns that automata can match."""
        if not isinstance(term, Apply) or term.op not in pattern_tests.OPERATORS:
            return None
        if term not in self._pattern_tests:
            is_shared = len(self._variants(term.args[0])) == 1 and self._is_bounded(
                term.args[0], patterns.STRING_BYTES_MAX
            )
            found = (
                pattern_tests.recognized(term, self._constants, self._registry.evaluator)
                if is_shared
                else None
            )
            self._pattern_tests[term] = found
        return self._pattern_tests[term]

    # Expressions that are evaluated on every row.

    def _patterns(self, like: PatternTest, is_negated: bool) -> Code:
        slots, bits, subject = list[int](), list[int](), self._bound(like.subject, 0)
        for start in range(0, self._n, bitmaps.OPERATIONS_MAX):
            automata = like.automata(start, start + bitmaps.OPERATIONS_MAX)
            slots += [
                self._registry.slot(Patterns(subject, automata, x), (automata, x)) for x in automata.words
            ]
            bits += automata.bits
        return [self._instruction(slots, HAS_BIT, bits, int(is_negated)), self._instruction(slots, NOT_NULL)]

    def _computed(self, term: Term, is_negated: bool) -> Iterator[Strategy]:
        """Yield comparisons of constants with an expression that several operations may share."""
        if (linear := self._linear(term, is_negated)) is not None:
            yield linear
        if (like := self._like(term)) is not None:
            cost = self._row_cost(like.subject) + PATTERN_COST * (1 + self._n / 64)
            yield Strategy(cost, partial(self._patterns, like, is_negated))
        found = _compared(term)
        if found is None or not isinstance(left := found[0], Apply):
            return
        each = self._row_cost(left) + _CALL_COST / self._table.n_stored + 3 * NODE_COST * left.type.is_textual
        cost = len(self._variants(left)) * each + 3 * TEST_COST * self._n
        if left.type.is_textual:
            strategy = self._string_comparison(*found, is_negated, cost)
        else:
            slots = partial(self._slots, left, lambda x: operands.ComputedValue(self._bound(left, x)))
            strategy = self._comparison(*found, is_negated, cost, slots)
        if strategy:
            yield strategy

    def _string_comparison(
        self, left: Term, op: str, right: Parameter, is_negated: bool, cost: float
    ) -> Strategy | None:
        """Return the comparison of a computed string, which is looked up among the constants once per row."""
        value = self._constants.in_lists(right).values if op == "in" else self._constants.scalar(right)
        strings, is_ordered = value.get_dictionary(), op not in ("=", "<>", "in")

        def slots() -> I64:
            return self._slots(
                left, lambda x: operands.ComputedString(self._bound(left, x), strings, is_ordered)
            )

        def compare() -> Code:
            low, high = key_intervals(False, op, 2 * value.keys().astype(np.int64) + 1)
            return self._interval(slots(), low, high, is_negated, value.valid)

        if is_ordered:
            return Strategy(cost + TEST_COST * self._n, compare)
        return self._comparison(left, op, right, is_negated, cost, slots, strings)

    def _linear(self, term: Term, is_negated: bool) -> Strategy | None:
        """Return a comparison of sums of whole numbers, with all parameters moved to one side."""
        if not isinstance(term, Apply) or term.op not in _LINEAR:
            return None
        addends = [*_addends(term.args[0], False), *_addends(term.args[1], True)]
        left = [(each, sign) for each, sign in addends if not isinstance(each, Parameter)]
        if not left or not 2 <= len(addends) <= operands.ADDENDS_MAX:
            return None
        if not all(each.type.is_integer or self._is_whole(each) for each, _ in addends):
            return None
        has_floats = any(each.type.is_float for each, _ in addends)
        bound = operands.WHOLE_FLOAT_MAX if has_floats else operands.INTEGER_MAX
        right, valid = np.zeros(self._n, np.int64), np.ones(self._n, np.bool_)
        for each, is_subtracted in addends:
            if isinstance(each, Parameter):
                value = self._constants.scalar(each)
                if not all(-bound < x < bound for x in (value.data.min().item(), value.data.max().item())):
                    return None
                numbers = value.data.astype(np.int64)
                right, valid = right + numbers if is_subtracted else right - numbers, valid & value.known()
        # Stands for the sum in keys and costs; it is never evaluated.
        whole = Apply(
            f"sum {[sign for _, sign in left]}",
            tuple(each for each, _ in left),
            DataType.FLOAT64 if has_floats else DataType.INT64,
        )

        def operand(operation: int) -> ColumnOperand:
            return operands.Sum(
                tuple(
                    (x.column if isinstance(x, ColumnRef) else self._bound(x, operation), s) for x, s in left
                ),
                bound,
            )

        def emit() -> Code:
            low, high = key_intervals(False, "=" if term.op == "<>" else term.op, right)
            return self._interval(
                self._slots(whole, operand), low, high, is_negated != (term.op == "<>"), valid
            )

        each_cost = sum(0.3 if isinstance(x, ColumnRef) else self._row_cost(x) for x, _ in left)
        return Strategy(len(self._variants(whole)) * each_cost + 2 * TEST_COST * self._n, emit)

    def _is_whole(self, term: Term) -> bool:
        """Whether an expression is a float column or parameter that holds only whole numbers."""
        if term.type is not DataType.FLOAT64 or isinstance(term, Apply):
            return False
        if isinstance(term, Parameter):
            numbers = self._constants.scalar(term).data
            return bool((numbers == np.trunc(numbers)).all())
        lanes = (each.data[term.column] for each in self._table.all_segments() if each.n_rows)
        return all(isinstance(lane, FrameOfReference) and lane.scale == -1 for lane in lanes)

    def _truths(self, term: Term, is_negated: bool) -> Code:
        hoisted = self._hoisted(term, self._registry.shared)
        slots = np.zeros(self._n, np.int64)
        for subset in self._variants(term):
            slots[subset] = self._registry.slot(
                operands.TruthOperand(self._bound(hoisted, int(subset[0])), is_negated)
            )
        return [self._instruction(slots, NOT_NULL)]

    def _slots(self, term: Term, make: Callable[[int], ColumnOperand]) -> I64:
        """Register an operand per variant of an expression; other shapes share one without constants."""
        slots, key = (
            np.zeros(self._n, np.int64),
            None if term.type.is_textual or parameters_in((term,)) else term,
        )
        for subset in self._variants(term):
            slots[subset] = self._registry.slot(make(int(subset[0])), key)
        return slots

    def _bound(self, term: Term, operation: int) -> BoundTerm:
        return BoundTerm(term, self._constants, operation, self._registry.evaluator)

    def _variants(self, term: Term) -> list[I64]:
        every = np.arange(self._n)
        if self._n == 1 or any(each.many for each in parameters_in((term,))):
            return list(every[:, None])
        return variants(term, self._constants, every)

    def _hoisted(self, term: Term, shared: list[BoundTerm]) -> Term:
        """Replace the subexpressions that are equal for all operations by columns of `SharedSource`."""
        if not isinstance(term, Apply) or self._n == 1:
            return term
        if columns_of(term) and len(self._variants(term)) == 1:
            shared.append(self._bound(term, 0))
            return ColumnRef(-len(shared), term.type)
        return Apply(term.op, tuple(self._hoisted(each, shared) for each in term.args), term.type)

    def _evaluation_cost(self, term: Term, n_rows: int) -> float:
        """Estimate the nanoseconds to evaluate an expression on some rows for every operation."""
        if (like := self._like(term)) is not None and n_rows < self._table.n_stored:
            each = n_rows * (NODE_COST + PATTERN_COST / operands.SETS_PER_TABLE) + _CALL_COST
            return n_rows * (self._row_cost(like.subject, n_rows) + PATTERN_COST) + self._n * each
        shared: list[BoundTerm] = []
        own = self._row_cost(self._hoisted(term, shared), n_rows)
        once = sum(self._row_cost(each.term, n_rows) for each in shared)
        return n_rows * once + len(self._variants(term)) * (n_rows * own + _CALL_COST)

    def _row_cost(self, term: Term, n_rows: int = 1 << 16) -> float:
        return row_cost(term, self._table, n_rows)


def row_cost(term: Term, table: ScanTable, n_rows: int) -> float:
    """Estimate the nanoseconds per row to evaluate an expression on `n_rows` rows."""
    if not isinstance(term, Apply):
        return NODE_COST / 2 if isinstance(term, ColumnRef) else 0.0
    cost = NODE_COST + sum(row_cost(each, table, n_rows) for each in term.args)
    if term.op not in ("=", "<>", "in", "is_null") and any(each.type.is_textual for each in term.args):
        # A function of strings is computed once per distinct string.
        n_strings = max((len(table.dictionaries.get(each, ())) for each in columns_of(term)), default=0)
        cost += 3 * NODE_COST + (CACHED_COST if vectors.interpreted(term) else STRING_COST) * min(
            n_strings / max(n_rows, 1), 1.0
        )
    return cost + 10 * NODE_COST * (term.op == "in")


def is_small(term: Term) -> bool:
    """Whether a conjunct may be compiled."""
    return n_nodes(term) <= NODES_MAX


def _compared(term: Term) -> tuple[Term, str, Parameter] | None:
    if isinstance(term, Apply) and term.op == "<>":
        found = comparison_of(Apply("=", term.args, term.type))
        return found and (found[0], "<>", found[2])
    return comparison_of(term)


def _listed(term: Term) -> Parameter | None:
    """Return the list of ``column IN list``."""
    found = comparison_of(term)
    return found[2] if found and found[1] == "in" and isinstance(found[0], ColumnRef) else None


def _addends(term: Term, is_subtracted: bool) -> Iterator[tuple[Term, bool]]:
    if (
        isinstance(term, Apply)
        and term.op in ("+", "-", "float8pl", "float8mi")
        and (term.type.is_integer or term.type is DataType.FLOAT64)
    ):
        yield from _addends(term.args[0], is_subtracted)
        yield from _addends(term.args[1], is_subtracted != (term.op in ("-", "float8mi")))
    else:
        yield term, is_subtracted
