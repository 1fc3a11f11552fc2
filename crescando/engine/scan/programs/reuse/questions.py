"""Decide which scans can keep results, and derive the key under which they do.

A *question* is a scan's code with everything that an execution binds, apart from the rows and the *periods*.
The period of a table is the interval of one of its columns, usually a time, which moves between refreshes.
Settings such as the time zone reach storage as constants or operators, so they need no place of their own.
"""

from __future__ import annotations

from collections.abc import Hashable, Mapping, Sequence
from hashlib import sha256

import msgspec
import numpy as np
from msgspec.structs import replace

from crescando.engine.columns.sort_keys import KEY_MAX, KEY_MIN
from crescando.engine.join_plan import columns_in, indexes_in, terms_below
from crescando.engine.kernels import program_format as ops
from crescando.engine.scan.programs.binding import Binding
from crescando.engine.scan.programs.filters import RangeTest, TableFilter
from crescando.engine.scan.programs.lookups import MemoLookup
from crescando.engine.scan.programs.reuse.changes import Basis, Bounds, JoinLink, SourceTable
from crescando.engine.scan.programs.routes import stored_column
from crescando.engine.scan.programs.scans import Code
from crescando.engine.scan.programs.states import TableState, TableStates
from crescando.engine.statement.functions import AGGREGATES, DISTINCT_SUMS
from crescando.engine.statement.relations import Relation, RelationJoin, split_id
from crescando.engine.statement.shape import Aggregate, Apply, ColumnRef, Term

STEP_ZONES = 4
"""The bounds of a period are rounded to about so many zones. Check with ``bench-refresh``."""

_JOINED_STEPS = 32
"""The period of a joined table is another question after this fraction of its column's range.
Check with ``bench-refresh``."""

UNBOUNDED: Bounds = KEY_MIN, KEY_MAX


class ReusableScan:
    """A scan that groups the rows of a stored `relation` by the expressions `outputs`.

    `numbering` has the memos whose own numbers can occur in its groups.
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
        """Whether all its executions have done too little work to be worth a key; None before the first."""
        stored = [each.number for each in relation.walk() if each.number in filters]
        self._periods = [_period(filters[x], states[filters[x].key]) for x in stored]
        self._steps: dict[int, int] = {}
        used = list(map(split_id, columns_in([*terms_below(relation), *outputs])))
        links, fixed = _links(relation, stored), [*outputs]
        for each in relation.walk():
            fixed += (replace(each, where=None) if each.number in filters else each).terms()
        self.sources: list[SourceTable] = []
        for number, period in zip(stored, self._periods, strict=True):
            own, columns = filters[number], frozenset([column for x, column in used if x == number])
            fixed += [*own.residual, *(x for x in own.tested if period is None or x not in period.terms)]
            column = None if period is None else period.column
            self.sources.append(SourceTable(own.key, columns, column, links.get(number, ())))
        self._parameters = indexes_in(fixed)
        self.period_slot: int | None = None
        """The first of the two arguments that have the period of the scanned table."""
        if (period := self._periods[0]) is not None:
            n_later = code.template.item(ops.N_TESTS) - period.position
            self.period_slot = code.template.item(ops.N_ARGUMENTS) - n_later * ops.TEST_WORDS + ops.LOW

    def basis(self, binding: Binding) -> Basis:
        """Return what an execution reads."""
        periods = [None if each is None else each.interval(binding) for each in self._periods[1:]]
        return Basis(tuple([binding.states[each.state].version for each in self.sources]), (None, *periods))

    def key(self, binding: Binding, basis: Basis) -> Hashable:
        """Return the question of an execution whose scan has been bound."""
        # The encoding distinguishes the two zeros of a float.
        constants = sha256(msgspec.msgpack.encode([binding.parameters[x] for x in self._parameters])).digest()
        memos = [binding.products[each].identity for each in self._numbering]
        # Distant periods of a joined table would only invalidate each other's results.
        coarse = [x // self.step(binding, n) for n, period in enumerate(basis.periods) for x in period or ()]
        return self._identity, constants, binding.request.scope, tuple(memos), tuple(coarse)

    def period(self, binding: Binding) -> Bounds:
        """Return that of the scanned table."""
        return UNBOUNDED if self._periods[0] is None else self._periods[0].interval(binding)

    def step(self, binding: Binding, number: int = 0) -> int:
        """Return the power of two to which the period of a source is rounded."""
        if number not in self._steps:
            source, width = self.sources[number], 0
            if source.period is not None:
                state = binding.states[source.state]
                n_steps = _JOINED_STEPS if number else max(len(state.zone_numbers) // STEP_ZONES, 1)
                width = _usual_range(state, source.period) // n_steps
            self._steps.setdefault(number, 1 << max(width.bit_length() - 1, 0))
        return self._steps[number]


def can_be_kept(code: Code, keys: Sequence[Term], aggregates: Sequence[Aggregate], stored: set[int]) -> bool:
    """Return whether the groups of a scan have the same meaning in each execution, and can be merged.

    Those with a string of a grouped subquery do not, since each execution numbers these anew. A percentile
    needs every value.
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
    """Choose a time over another column, and one that follows the order of the rows."""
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
    """Return the links of the driving table of each joined relation."""
    relations = {each.number: each for each in root.walk()}

    def links_of(join: RelationJoin) -> tuple[JoinLink, ...]:
        found = []
        # One NULL among the keys of NOT IN rejects all rows.
        for term, joined in zip(join.probes, join.keys, strict=True) if join.kind != "not in" else ():
            if isinstance(term, ColumnRef):
                probe = stored_column(relations[split_id(term.column)[0]], term)
                key = stored_column(join.relation, joined)
                if probe and key and probe.type.scale == key.type.scale:
                    owner, column = split_id(probe.column)
                    found.append(JoinLink(stored.index(owner), column, split_id(key.column)[1]))
        return tuple(found)

    return {join.relation.driving.number: links_of(join) for each in root.walk() for join in each.joins}
