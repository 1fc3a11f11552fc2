"""The *tests* of a table: the intervals that the kernel checks on zones and on stored numbers.

Benchmarks for the thresholds: ``bench-joins`` and ``bench-dashboards``.
"""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

import numpy as np

from crescando.common.lazy import lazy_import
from crescando.compute import kernels
from crescando.compute.columns.sort_keys import I64, KEY_MAX, KEY_MIN
from crescando.compute.columns.system_columns import descriptor_indexes
from crescando.compute.kernels import program_format as ops
from crescando.compute.kernels.merging import ALL_ROWS, OR, merge_at
from crescando.compute.kernels.program_columns import estimate
from crescando.compute.statement.shape import Apply, ColumnRef, Parameter, Term
from crescando.engine import index_keeper
from crescando.engine.fallible import fallible_parts
from crescando.engine.plan import ComputedPath, ShapePlan, flattened
from crescando.engine.scan.match import monotonic
from crescando.engine.scan.programs.binding import Binding, Slots
from crescando.engine.scan.programs.intervals import (
    Interval,
    Strings,
    are_comparable,
    interval_of,
    listed_keys,
)
from crescando.engine.scan.programs.teams import variants_of
from crescando.engine.storage.table import ScanTable
from crescando.schema import DataType

if TYPE_CHECKING:
    from crescando.compute.expressions.evaluate import satisfied
    from crescando.compute.expressions.frame import RowFrame
    from crescando.engine.scan.programs.narrowing import Narrowing
else:
    lazy_import(globals(), "crescando.compute.expressions.evaluate", "satisfied")
    lazy_import(globals(), "crescando.compute.expressions.frame", "RowFrame")
    lazy_import(globals(), "crescando.engine.scan.programs.narrowing", "Narrowing")

IMPLIED_ROWS_MIN = 1 << 18
"""Deriving an interval from a function of a column costs about as much as scanning this many rows."""

KEY_TESTED_ROWS_MIN = 1 << 14
"""If fewer rows pass the comparisons, only the instructions look up their keys."""

_DENSITY_MAX, _SPAN_PER_ROW, _SPAN_MIN, _SPAN_MAX = 0.75, 64, 1 << 20, 1 << 29
"""Keys get a bitmap unless they fill most of their range, or that is far larger than the scan."""

_ALTERNATIVES_MAX = 16

_SAMPLED_ROWS_MIN, _GUESSED_SHARE = 1 << 12, 0.3
"""The conjuncts of a smaller table are not evaluated on its sample."""


def all_keys(binding: Binding) -> tuple[int, int]:
    """The interval that excludes nothing."""
    return KEY_MIN, KEY_MAX


class RangeTest(NamedTuple):
    """The test at a `position` that replaces the inequalities `terms` of a column."""

    column: int
    position: int
    terms: list[Apply]
    interval: Interval


class TableFilter:
    """The predicate of a table as tests, and the conjuncts that are left, in its own column ids.

    `key` names the state of the table. `plan` may have the order and the limit of the whole read.
    """

    def __init__(self, key: int, table: ScanTable, plan: ShapePlan | None) -> None:
        self.plan = plan
        self._narrowing: Narrowing | None = None
        self.key, self._indexes = key, descriptor_indexes(table.types)
        self._columns = {index: column for column, index in self._indexes.items()}
        self._tests: list[Slots] = []
        self.ranges: list[RangeTest] = []
        self.residual: list[Term] = []
        self.tested: list[Term] = []
        """The conjuncts that the tests replace."""
        self.parameters = [each.index for each in plan.parameters] if plan else []
        self.further_tests: list[Slots] = []
        """Those that `slots` does not include, and that a team cannot use."""
        for path in plan.comparisons if plan else ():
            kind = table.types[path.column]
            terms = [
                Apply(op, (ColumnRef(path.column, kind), each), DataType.BOOL)
                for op, each in path.comparisons
            ]
            if kind.is_float or any(each.type.is_float for _, each in path.comparisons):
                self.residual += terms
            else:
                self.tested += terms
                strings = self._strings(path.column, kind)
                interval = interval_of(path.comparisons, kind.scale, strings, allows_null=True)
                if not path.is_point:
                    self.ranges.append(RangeTest(path.column, len(self._tests), terms, interval))
                self._tests.append(self.test(path.column, interval))
        self._n_exact = len(self._tests)
        for path in plan.column_paths if plan else ():
            (op, parameter), kind = path.comparisons[0], table.types[path.column]
            has_its_keys = parameter.type is kind or (parameter.type.is_integer and kind.is_integer)
            if op == "in" and has_its_keys and not kind.is_float:
                hull = partial(_hull, parameter, self._strings(path.column, kind))
                self._tests.append(self.test(path.column, hull))
                listed = partial(
                    listed_keys,
                    parameter=parameter,
                    strings=self._strings(path.column, kind),
                    allows_null=True,
                )
                self.further_tests.append(self.key_test(path.column, listed))
        for computed in plan.computed if plan else ():
            if (growing := monotonic.growing(computed.term)) is not None:
                self._tests.append(
                    self.test(growing.column.column, partial(self._implied, computed, growing))
                )
        self.residual += plan.residual if plan else ()
        self.further_tests += next(filter(None, map(self._alternatives, self.residual)), [])
        self.slots = Slots(ops.TEST_WORDS * len(self._tests), self._words)
        """The arguments of all tests."""

    def test(self, column: int, interval: Interval, *, is_alternative: bool = False) -> Slots:
        """Return the slots of a test."""
        key, index = self.key, self._indexes[column]

        def bind(binding: Binding) -> tuple[int, ...]:
            low, high = interval(binding)
            return index, low, high, binding.states[key].zones(column), 0, 0, 0, is_alternative

        return Slots(ops.TEST_WORDS, bind)

    def key_test(self, column: int, keys_of: Callable[[Binding], I64 | None]) -> Slots:
        """Return the slots of a test that drops the rows without one of some keys, if that seems to pay."""
        key, index = self.key, self._indexes[column]

        def bind(binding: Binding) -> tuple[int, ...]:
            n_passing = self.estimate(binding)[1]
            keys = keys_of(binding) if n_passing >= KEY_TESTED_ROWS_MIN else None
            if keys is None or len(keys) > n_passing:
                return ops.NO_COLUMN, KEY_MIN, KEY_MAX, 0, 0, 0, 0, 0
            if not len(keys):
                return index, 1, 0, 0, 0, 0, 0, 0
            low, high, members = int(keys.min()), int(keys.max()), 0
            if len(keys) < _DENSITY_MAX * (high - low) and high - low < min(
                _SPAN_PER_ROW * n_passing + _SPAN_MIN, _SPAN_MAX
            ):
                bitmap, offsets = np.zeros((high - low + 1) // 64 + 1, np.int64), keys - low
                kernels.selected(merge_at)(bitmap, offsets >> 6, 1 << (offsets & 63), ALL_ROWS, OR)
                members = binding.address(bitmap)
            return index, low, high, binding.states[key].zones(column), members, 0, 0, 0

        return Slots(ops.TEST_WORDS, bind)

    def chosen_zones(self, binding: Binding, joins: list[tuple[int, Callable[[Binding], I64]]]) -> I64 | None:
        """See `Narrowing.zones`."""
        state = binding.states[self.key]
        if state.n_rows < index_keeper.INDEXED_ROWS_MIN or state.table.keeper is None:
            return None
        if self._narrowing is None:
            self._narrowing = Narrowing(
                self.key, state.table.schema, self.plan, is_ordered=not binding.is_join
            )
        return self._narrowing.zones(binding, joins)

    def _alternatives(self, conjunct: Term) -> list[Slots]:
        """Return a test for each argument of an OR, if all of them have one."""
        if not (isinstance(conjunct, Apply) and conjunct.op == "or"):
            return []
        arguments, tests = flattened([conjunct], "or"), list[Slots]()
        if len(arguments) > _ALTERNATIVES_MAX or any(fallible_parts(conjunct)):
            return []
        for argument in arguments:
            if (found := next(filter(None, map(_comparison, flattened([argument], "and"))), None)) is None:
                return []
            column, op, constant = found
            strings = self._strings(column.column, column.type)
            interval = interval_of([(op, constant)], column.type.scale, strings, allows_null=True)
            tests.append(self.test(column.column, interval, is_alternative=True))
        return tests

    def _strings(self, column: int, kind: DataType) -> Strings | None:
        key = self.key
        return (lambda binding: binding.states[key].dictionaries[column]) if kind.is_textual else None

    def _implied(self, path: ComputedPath, growing: monotonic.Growing, binding: Binding) -> tuple[int, int]:
        state, column, found = binding.states[self.key], growing.column.column, None
        if state.n_rows >= IMPLIED_ROWS_MIN and state.zones(column):
            found = monotonic.implied_intervals(
                path, growing, binding.constants, state.zone_map.bounds(column)
            )
        return (KEY_MIN, KEY_MAX) if found is None else (found[0].item(0), found[1].item(0))

    def _words(self, binding: Binding) -> list[int]:
        if binding.members and self not in binding.products:
            binding.products[self] = self._of_team(binding)
        elif self not in binding.products:
            binding.products[self] = [word for each in self._tests for word in each.bind(binding)]
        words: list[int] = binding.products[self]
        return words

    def _of_team(self, binding: Binding) -> list[int]:
        """Return the least tests that pass every row which a member of a team accepts."""
        own = [self._words(member) for member, _ in variants_of(binding, self.parameters)]
        words = own[0].copy()
        for low in range(ops.LOW, len(words), ops.TEST_WORDS):
            intervals = [each[low : low + 2] for each in own if each[low] <= each[low + 1]] or [[1, 0]]
            words[low : low + 2] = min(x for x, _ in intervals), max(x for _, x in intervals)
        return words

    def estimate(self, binding: Binding) -> tuple[int, int]:
        """Return the rows in the zones that the tests select, and about how many of them pass."""
        state = binding.states[self.key]
        if not self._tests:
            return state.n_rows, state.n_rows
        if self.slots not in binding.products:
            tests = np.array(self._words(binding), np.int64)
            binding.products[self.slots] = kernels.selected(estimate)(state.layout, tests)
        counts: tuple[int, int] = binding.products[self.slots]
        return counts

    def residual_share(self, binding: Binding) -> float:
        """Estimate the share of the rows that pass the other conjuncts, among those that pass the tests."""
        state = binding.states[self.key]
        if not self.residual or state.n_rows < _SAMPLED_ROWS_MIN:
            return _GUESSED_SHARE if self.residual else 1.0
        sample, words = state.zone_map.sample, self._words(binding)
        frame = RowFrame(sample, binding.constants, None, 0, binding.resources.evaluator)
        passes, is_tested = satisfied(tuple(self.residual), frame)[0], np.ones(sample.n_rows, np.bool_)
        # The tests of lists and of functions repeat a part of these conjuncts.
        for first in range(ops.TEST_WORDS * self._n_exact, len(words), ops.TEST_WORDS):
            keys = sample.column(self._columns[words[first + ops.COLUMN]]).data
            is_tested &= (keys >= words[first + ops.LOW]) & (keys <= words[first + ops.HIGH])
        return (int(np.count_nonzero(passes & is_tested)) + 0.5) / (int(np.count_nonzero(is_tested)) + 0.5)


def _comparison(term: Term) -> tuple[ColumnRef, str, Parameter] | None:
    """Recognize a comparison that holds for an interval of a column's stored numbers."""
    match term:
        case Apply("=" | "<" | "<=" | ">" | ">=" as op, (ColumnRef() as column, Parameter() as constant)):
            is_exact = not column.type.is_float and are_comparable(column.type, constant.type)
            if is_exact and column.column >= 0 and (op == "=" or not column.type.is_textual):
                return column, op, constant
    return None


def _hull(parameter: Parameter, strings: Strings | None, binding: Binding) -> tuple[int, int]:
    keys = listed_keys(binding, parameter, strings, allows_null=True)
    return (int(keys[0]), int(keys[-1])) if len(keys) else (1, 0)
