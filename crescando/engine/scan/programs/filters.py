"""The *tests* of a table: the intervals that the kernel checks on zones and on stored numbers."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

import numpy as np

from crescando.engine import kernels
from crescando.engine.columns.sort_keys import KEY_MAX, KEY_MIN
from crescando.engine.kernels import programs as ops
from crescando.engine.plan import ShapePlan
from crescando.engine.scan.programs.binding import Binding, Slots
from crescando.engine.scan.programs.intervals import Interval, Strings, interval_of, listed_keys
from crescando.engine.statement.shape import Apply, ColumnRef, Parameter, Term
from crescando.engine.storage.table import ScanTable
from crescando.schema import DataType


def all_keys(binding: Binding) -> tuple[int, int]:
    """The interval that excludes nothing."""
    return KEY_MIN, KEY_MAX


def slots_of_test(table: ScanTable, column: int, interval: Interval, *, needs_zones: bool = False) -> Slots:
    """Return the slots of a test. One that `needs_zones` passes all rows of a column without them."""
    table_id, index = table.schema.id, sorted(table.types).index(column)

    def bind(binding: Binding) -> tuple[int, int, int, int]:
        zones = binding.states[table_id].zones(column)
        low, high = interval(binding) if zones or not needs_zones else (KEY_MIN, KEY_MAX)
        return index, low, high, zones

    return Slots(ops.TEST_WORDS, bind)


class Filter:
    """The predicate of a table as `tests`, and the conjuncts that are left, in its own column ids."""

    def __init__(self, table: ScanTable, plan: ShapePlan | None) -> None:
        self._table = table.schema.id
        self.tests: list[Slots] = []
        self.residual: list[Term] = []
        if plan is None:
            return
        for path in plan.comparisons:
            kind = table.types[path.column]
            if kind.is_float or any(each.type.is_float for _, each in path.comparisons):
                column = ColumnRef(path.column, kind)
                self.residual += [Apply(op, (column, each), DataType.BOOL) for op, each in path.comparisons]
            else:
                interval = interval_of(path.comparisons, kind.scale, self._strings(path.column, kind))
                self.tests.append(slots_of_test(table, path.column, interval))
        for path in plan.column_paths:
            (op, parameter), kind = path.comparisons[0], table.types[path.column]
            if op == "in" and parameter.type is kind and not kind.is_float:
                hull = partial(_hull, parameter, self._strings(path.column, kind))
                self.tests.append(slots_of_test(table, path.column, hull))
        self.residual += plan.residual

    def _strings(self, column: int, kind: DataType) -> Strings | None:
        table = self._table
        return (lambda binding: binding.states[table].dictionaries[column]) if kind.is_textual else None

    def words(self, binding: Binding) -> Sequence[int]:
        """Return the arguments of all tests."""
        if self not in binding.products:
            binding.products[self] = [word for each in self.tests for word in each.bind(binding)]
        words: list[int] = binding.products[self]
        return words

    def estimate(self, binding: Binding) -> tuple[int, int]:
        """Return the rows in the zones that the tests select, and about how many of them pass."""
        state = binding.states[self._table]
        if not self.tests:
            return state.n_rows, state.n_rows
        estimate = kernels.compiled("program_columns").estimate
        counts: tuple[int, int] = estimate(state.layout, np.array(self.words(binding), np.int64))
        return counts


def _hull(parameter: Parameter, strings: Strings | None, binding: Binding) -> tuple[int, int]:
    keys = listed_keys(binding, parameter, strings)
    return (int(keys[0]), int(keys[-1])) if len(keys) else (1, 0)
