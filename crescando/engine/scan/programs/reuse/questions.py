"""Decide which scans can keep their partial results, and derive the cache key of those results.

That key is called a *question*. It consists of the scan's code and its parameters, except for the parameters
that change between the refreshes of a dashboard. For example::

    SELECT kind, count(*) FILTER (WHERE due < $3) FROM orders WHERE shop = $1 AND created >= $2 GROUP BY kind

- ``$1`` is part of the question, so each shop has its own results.
- ``$2`` bounds the *period*, a range of one column of the scanned table. It is not part of the question, so a
  refresh can reuse results where its period overlaps an earlier one.
- ``$3`` is a `MovingBound`. The question has only its rounded value.

Settings such as the time zone reach storage as constants or operators, so the key already covers them.

Benchmark for the thresholds: ``bench-refresh``.
"""

from collections.abc import Hashable, Mapping, Sequence
from hashlib import sha256
from typing import TYPE_CHECKING

import msgspec
import numpy as np
from msgspec.structs import replace

from crescando.compute.columns.sort_keys import KEY_MAX, KEY_MIN
from crescando.compute.kernels import program_format as ops
from crescando.compute.statement.functions import AGGREGATES, DISTINCT_SUMS
from crescando.compute.statement.relations import COPY_IDS, Relation, RelationJoin, split_id
from crescando.compute.statement.shape import Aggregate, Apply, ColumnRef, Parameter, Term
from crescando.engine.join_plan import columns_in, terms_below
from crescando.engine.scan.programs.binding import Binding
from crescando.engine.scan.programs.filters import RangeTest, TableFilter
from crescando.engine.scan.programs.reuse.changes import Basis, Bounds, JoinLink, MovingBound, SourceTable
from crescando.engine.scan.programs.routes import stored_column
from crescando.engine.scan.programs.scans import Code
from crescando.engine.scan.programs.states import TableState, TableStates

if TYPE_CHECKING:
    from crescando.engine.scan.programs.lookups import MemoLookup

STEP_ZONES = 2
"""The bounds of a period are rounded to a step that spans about this many zones."""

_BOUND_STEPS = 16
"""A column's range has about this many steps. Moving bounds within one step share a question."""

UNBOUNDED: Bounds = KEY_MIN, KEY_MAX


class ReusableScan:
    """A scan that groups the rows of a stored `relation` by the expressions `outputs`.

    `numbering` lists the memos that assign the codes in its groups. Results are valid only with those memos.
    """

    def __init__(
        self,
        code: Code,
        relation: Relation,
        outputs: Sequence[Term | None],
        numbering: Sequence[MemoLookup],
        filters: Mapping[int, TableFilter],
        states: TableStates,
    ) -> None:
        self.code, self._numbering, self._identity = code, numbering, object()
        self.is_short: bool | None = None
        """Whether every execution so far was too cheap to be worth caching; None before the first."""
        tables = {x.number: states[filters[x.number].key] for x in relation.walk() if x.number in filters}
        self._period = period = _period(filters[relation.number], tables[relation.number])
        self._steps: dict[tuple[int, int, bool], int] = {}
        uses = _ParameterUses(tables)
        uses.add(outputs)
        for each in relation.walk():
            uses.add((replace(each, where=None) if each.number in tables else each).terms())
        for number in tables:
            own, of_period = filters[number], period.terms if period and number == relation.number else []
            uses.add([*own.residual, *(each for each in own.tested if each not in of_period)], number)
        self._parameters = sorted(uses.fixed)
        used = list(map(split_id, columns_in([*terms_below(relation), *outputs])))
        links = _links(relation, list(tables))
        self.sources = [
            SourceTable(
                state=filters[number].key,
                columns=frozenset([column for owner, column in used if owner == number]),
                bounds=tuple(sorted(uses.moving[number])),
                links=links.get(number, ()),
            )
            for number in tables
        ]
        self.tables = frozenset([each.table for each in relation.walk()])
        self._copies = [each.state for each in self.sources if each.state >= COPY_IDS]
        self.period_column = None if period is None else period.column
        self.period_slot: int | None = None
        """The index of the program argument with the period's lower bound. The upper bound follows it."""
        if period is not None:
            n_later = code.template.item(ops.N_TESTS) - period.position
            self.period_slot = code.template.item(ops.N_ARGUMENTS) - n_later * ops.TEST_WORDS + ops.LOW

    def basis(self, binding: Binding) -> Basis:
        """Return the table versions and the values of the moving bounds that an execution uses."""
        bounds = [tuple([binding.parameters[x.parameter] for x in each.bounds]) for each in self.sources]
        return Basis(tuple([binding.states[each.state].version for each in self.sources]), tuple(bounds))

    def key(self, binding: Binding, basis: Basis) -> Hashable:
        """Return the question of an execution whose scan has been bound."""
        # The encoding distinguishes the two zeros of a float.
        constants = sha256(msgspec.msgpack.encode([binding.parameters[x] for x in self._parameters])).digest()
        memos = [binding.products[each].identity for each in self._numbering]
        # Distant values of a moving bound would only invalidate each other's results.
        coarse = [
            value and value // self._step(binding, source, bound.column, is_period=False)
            for source, values in zip(self.sources, basis.bounds, strict=True)
            for bound, value in zip(source.bounds, values, strict=True)
        ]
        # So would the copies of a table that different clients have sent.
        copies = tuple([binding.states[each].version for each in self._copies])
        return self._identity, constants, binding.request.scope, tuple(memos), tuple(coarse), copies

    def period(self, binding: Binding) -> Bounds:
        """Return the exact period of an execution."""
        return UNBOUNDED if self._period is None else self._period.interval(binding)

    def step(self, binding: Binding) -> int:
        """Return the power of two to which the period is rounded. It never changes."""
        column = self.period_column
        return 1 if column is None else self._step(binding, self.sources[0], column, is_period=True)

    def _step(self, binding: Binding, source: SourceTable, column: int, *, is_period: bool) -> int:
        if (name := (source.state, column, is_period)) not in self._steps:
            state = binding.states[source.state]
            n_steps = max(len(state.zone_numbers) // STEP_ZONES, 1) if is_period else _BOUND_STEPS
            width = max(_usual_range(state, column) // n_steps, 1)
            self._steps.setdefault(name, 1 << width.bit_length() - 1)
        return self._steps[name]


class _ParameterUses:
    """Separates the moving bounds of each stored relation from the parameters that have any other use."""

    def __init__(self, tables: Mapping[int, TableState]) -> None:
        self._tables = tables
        self.moving: dict[int, set[MovingBound]] = {number: set() for number in tables}
        self.fixed: set[int] = set()

    def add(self, terms: Sequence[Term | None], owner: int | None = None) -> None:
        """Classify the parameters of expressions. With an `owner`, column ids refer to its table."""
        pending = list(terms)
        while pending:
            term = pending.pop()
            if isinstance(term, Parameter):
                self.fixed.add(term.index)
            elif isinstance(term, Apply) and not self._adds_bound(term, owner):
                pending += term.args

    def _adds_bound(self, term: Apply, owner: int | None) -> bool:
        if term.op not in ("<", "<=", ">", ">="):
            return False
        stored, constant = term.args if isinstance(term.args[0], ColumnRef) else term.args[::-1]
        if not (isinstance(stored, ColumnRef) and isinstance(constant, Parameter)):
            return False
        number, column = split_id(stored.column) if owner is None else (owner, stored.column)
        if number not in self._tables:
            return False
        is_time = stored.type.is_timestamp and constant.type is stored.type
        is_serial = stored.type.is_integer and constant.type.is_integer and self._tables[number].zones(column)
        if not (is_time or is_serial):
            return False
        self.moving[number].add(MovingBound(column, constant.index))
        return True


def can_be_kept(code: Code, keys: Sequence[Term], aggregates: Sequence[Aggregate], stored: set[int]) -> bool:
    """Return whether the groups of a scan have the same meaning in each execution, and can be merged.

    Groups that contain a string from a grouped subquery cannot be kept, since each execution assigns new
    codes to those strings. Percentiles cannot be merged, since they need every value.
    """
    pending = [*keys, *(each.term for each in aggregates)]
    while pending:
        term = pending.pop()
        if isinstance(term, Apply):
            pending += term.args
        elif isinstance(term, ColumnRef) and term.type.is_textual and split_id(term.column)[0] not in stored:
            return False
    are_mergeable = all(each.function in AGGREGATES or each.function in DISTINCT_SUMS for each in aggregates)
    return are_mergeable and code.output.is_divisible


def _period(own: TableFilter, state: TableState) -> RangeTest | None:
    """Choose the period among the range tests. Prefer timestamps, then columns that follow the row order."""
    ordered = [each for each in own.ranges if state.zones(each.column)]
    times = [each for each in (*ordered, *own.ranges) if state.table.types[each.column].is_timestamp]
    return next(iter(times or ordered), None)


def _usual_range(state: TableState, column: int) -> int:
    """Return the width of a column's values, without the zones that have the most extreme ones."""
    lows, highs = state.zone_map.bounds(column)
    has_values = lows <= highs
    lows, highs = np.sort(lows[has_values]), np.sort(highs[has_values])
    n_ignored = len(lows) // 16
    return int(highs[-1 - n_ignored]) - int(lows[n_ignored]) if len(lows) else 0


def _links(root: Relation, stored: list[int]) -> dict[int, tuple[JoinLink, ...]]:
    """Return the pairs of stored columns on which each relation is joined, by its driving table."""
    relations = {each.number: each for each in root.walk()}

    def links_of(join: RelationJoin) -> tuple[JoinLink, ...]:
        found = []
        # One NULL among the keys of NOT IN rejects all rows.
        for term, joined in zip(join.probes, join.keys, strict=True) if join.kind != "not in" else ():
            if isinstance(term, ColumnRef):
                probe = stored_column(relations[split_id(term.column)[0]], term)
                key = stored_column(join.relation, joined)
                # The plan has checked `can_be_keys`, so only a scale can make their numbers differ.
                if probe and key and probe.type.scale == key.type.scale:
                    owner, column = split_id(probe.column)
                    found.append(JoinLink(stored.index(owner), column, split_id(key.column)[1]))
        return tuple(found)

    return {join.relation.driving.number: links_of(join) for each in root.walk() for join in each.joins}
