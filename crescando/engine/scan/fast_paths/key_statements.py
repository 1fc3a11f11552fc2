"""Reads, updates and deletes of the few rows that `key_lists` or `lookups` find, as `by_key` executes them.

Benchmarks for the thresholds: ``bench-oltp`` and ``bench-application``.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from itertools import chain, compress
from operator import attrgetter, is_none, itemgetter
from typing import TYPE_CHECKING, Any

import numpy as np

from crescando.catalog.constraints import Check
from crescando.common.lazy import lazy_import
from crescando.compute.expressions.aggregate import integer_sum
from crescando.compute.expressions.row_hash import hash_each
from crescando.compute.kernels.lookups import POINTS
from crescando.compute.kernels.rows import ROW_BITS
from crescando.compute.scalar.ordering import sorted_rows
from crescando.compute.scalar.terms import prepare_assignment, prepare_term
from crescando.compute.statement.functions import Cause
from crescando.compute.statement.owned_ranges import containing
from crescando.compute.statement.partition import position_function
from crescando.compute.statement.shape import (
    Apply,
    ColumnRef,
    Kind,
    Operation,
    Parameter,
    Shape,
    Term,
)
from crescando.engine import index_keeper
from crescando.engine.base import Partials
from crescando.engine.plan import ShapePlan
from crescando.engine.scan.fast_paths.key_lists import KeyList
from crescando.engine.scan.results import ResultBuilder
from crescando.engine.storage.row_access import (
    ROWS_MAX,
    STRING_BYTES_MAX,
    RowReader,
    RowWriter,
    Values,
    by_segment,
)
from crescando.engine.storage.segment import Segment
from crescando.engine.storage.table import ScanTable
from crescando.engine.validate import columns_of, fits, scalar_checker
from crescando.schema import DataType

if TYPE_CHECKING:
    from crescando.engine.scan.lookups import search
    from crescando.engine.scan.lookups.conditions import Conditions
else:
    lazy_import(globals(), "crescando.engine.scan.lookups.conditions", "Conditions")
    lazy_import(globals(), "crescando.engine.scan.lookups", "search")

SEARCH_NS = 400_000
"""The time that a transaction's lookup, or one by a constrained column, may spend on scanning a table."""

COMPUTED_BYTES_MAX = 1 << 14
"""A statement that computes with strings is left to a cycle if it reads more bytes of them."""

_SPARE_ROWS = 8
"""A read with a limit first asks for twice its rows and so many more, if it must test them further."""

_Matches = tuple[list[Segment], list[int], list[Values], list[int]]
"""Segments, and for each row its place, its values and the index of its operation in the run."""

_PARAMETERS = attrgetter("parameters")


class KeyStatement:
    """A prepared shape. If the predicate is a parameter, only FALSE is handled.

    Attributes
    ----------
    accepts : callable
        Returns whether an operation's parameters are valid.
    searches : bool
        Whether it finds its rows by a lookup, and not by their primary keys.
    has_result : bool
        Whether `execute` may be called, and not only `read`.
    needs_index : bool
        Whether `execute` is only worth calling on a table that is large enough for indexes.
    joins_runs : bool
        Whether it executes several operations at once.
    """

    @staticmethod
    def of(table: ScanTable, plan: ShapePlan) -> KeyStatement | None:
        """Return None for shapes that list no keys and that no index can serve, or that compute strings."""
        keys = KeyList(table, plan)
        if any(x.type.is_textual and not isinstance(x, ColumnRef) for x in _outputs(plan.shape)):
            return None
        if keys.columns or isinstance(plan.shape.where, Parameter):
            return KeyStatement(table, plan, keys, None)
        conditions = Conditions.of(plan, is_ordered=True)
        return KeyStatement(table, plan, keys, conditions) if conditions.leads else None

    def __init__(
        self, table: ScanTable, plan: ShapePlan, keys: KeyList, conditions: Conditions | None
    ) -> None:
        shape, schema, outputs = plan.shape, table.schema, _outputs(plan.shape)
        self._shape, self._keys, self.is_read = shape, keys, plan.is_read
        self.accepts = scalar_checker(shape, plan.parameters)
        self.may_orphan_strings = shape.may_grow or shape.kind is Kind.DELETE
        self._names, self._types = tuple(x.name for x in shape.projections), tuple(x.type for x in outputs)
        self._seed: int | None = None
        match outputs:
            case [Apply("hash_row", (Parameter() as seed, *hashed))] if _is_integer_sum(shape):
                self._seed, outputs = seed.index, [*hashed]
        untested = keys.rest if conditions is None else conditions.rest
        # A row starts with the plain outputs or the assigned columns.
        plain = [x.column for x in outputs if isinstance(x, ColumnRef)]
        assigned = [x.column for x in shape.assignments]
        first = plain if outputs and len(plain) == len(outputs) else assigned
        terms = (
            *outputs,
            *untested,
            *(x.term for x in shape.assignments),
            *(x.column for x in shape.returning),
        )
        columns = [*first, *sorted(set().union(*map(columns_of, terms)).difference(first))]
        self._indices = indices = {column: index for index, column in enumerate(columns)}
        are_plain = len(plain) == len(outputs) == len(columns)
        self._outputs = None if are_plain else [_column_function(each, indices) for each in outputs]
        rest = Apply("and", untested, DataType.BOOL) if len(untested) > 1 else next(iter(untested), None)
        self._test = None if rest is None else prepare_term(rest, indices)
        by_id = {each.id: each for each in schema.columns}
        self._assignments = [prepare_assignment(by_id[x.column], x.term, indices) for x in shape.assignments]
        self._writer = RowWriter(table, assigned)
        # A scan limits the work on strings.
        computed = set().union(*(columns_of(x) for x in terms if isinstance(x, Apply)))
        n_bytes = STRING_BYTES_MAX if computed.isdisjoint(table.dictionaries) else COMPUTED_BYTES_MAX
        self._reader, self._lookup = RowReader(table, columns, n_bytes), None
        self.searches, self.needs_index, is_primary = conditions is not None, False, bool(keys.columns)
        if conditions is not None:
            self._lookup = search.Lookup(conditions, columns, n_bytes)
            equal = {each.test.column for each in conditions.tests if each.test.kind == POINTS}
            constraints = [x.columns for x in schema.enforced if not isinstance(x, Check)]
            is_constrained = any({schema.column(x).id for x in each} <= equal for each in constraints)
            self.needs_index = not (equal and (shape.names == -1 or is_constrained))
            self._scan_ns = search.BRIEF_SEARCH_NS if self.needs_index else SEARCH_NS
        self.has_result = not keys.has_interval and (not shape.is_grouped or _is_integer_sum(shape))
        self._one = keys.one if is_primary else None
        self.joins_runs = self._one is not None and not (plan.reduces_rows or shape.returning)
        if is_primary:
            self._partition, self._position = (
                schema.primary_key.index(schema.partition_key),
                position_function(schema),
            )

    def read(self, table: ScanTable, parameters: Values, *, is_crowded: bool = False) -> list[Values] | None:
        """Return the outputs of a valid read for each row, before any aggregation.

        With a limit, they are unsorted, and may be fewer than all rows but include the first.
        """
        ranges, one = table.segments, self._keys.one
        if self._lookup is not None:
            segments = ranges[0] if len(ranges) == 1 else [*chain.from_iterable(ranges)]
            rows = self._search(
                self._lookup, table, segments, parameters, may_index=False, is_crowded=is_crowded
            )
        else:
            keys = self._list(parameters) if one is None else [one(parameters)]
            if not keys:
                return keys
            segments = ranges[0] if len(ranges) == 1 else self._segments(table, keys)
            if (found := self._reader.read(table, segments, keys, may_index=False)) is None:
                return None
            rows = found[1]
            if self._test is not None or self._outputs is not None:
                rows = computed[0] if (computed := self._compute(rows, [parameters] * len(rows))) else None
        return rows if self._seed is None or rows is None else [*zip(hash_each(parameters[self._seed], rows))]

    def _search(
        self,
        lookup: search.Lookup,
        table: ScanTable,
        segments: list[Segment],
        parameters: Values,
        *,
        may_index: bool,
        is_crowded: bool = False,
    ) -> list[Values] | None:
        """Return the outputs of a read that `searches`."""
        if (index := lookup.conditions.limit) is None:
            n_needed = n_wanted = search.ALL_ROWS
        else:
            n_needed = n_wanted = parameters[index]
            if self._test is not None and n_needed < ROWS_MAX:
                n_wanted = min(2 * n_needed + _SPARE_ROWS, ROWS_MAX)
        while True:
            found = lookup.find(
                table,
                segments,
                (parameters,),
                ROWS_MAX,
                n_wanted=n_wanted,
                scan_ns=self._scan_ns,
                is_crowded=is_crowded,
                may_index=may_index,
            )
            if found is None or (self._test is None and self._outputs is None):
                return None if found is None else found.rows
            if (computed := self._compute(found.rows, [parameters] * len(found.rows))) is None:
                return None
            if len(found.rows) < n_wanted or len(computed[0]) >= n_needed:
                return computed[0]
            if n_wanted >= ROWS_MAX:
                return None
            n_wanted = ROWS_MAX

    def can_execute(self, table: ScanTable) -> bool:
        """Return whether `execute` may be called."""
        return self.has_result and not (self.needs_index and table.n_stored < index_keeper.INDEXED_ROWS_MIN)

    @property
    def is_served(self) -> bool:
        """Whether an index has served its latest search."""
        return self._lookup is not None and self._lookup.is_served

    def is_brief(self, table: ScanTable, parameters: Values) -> bool:
        """Return whether an operation lists few primary keys, or can expect that an index serves it."""
        if self._lookup is None:
            return self._one is not None or self._list(parameters) is not None
        if not self.is_served and table.n_stored >= index_keeper.INDEXED_ROWS_MIN:
            return self.read(table, parameters) is not None and self.is_served
        return self.is_served

    def _list(self, parameters: Values) -> list[Values] | None:
        if self._keys.columns:
            return self._keys.all(parameters)
        assert isinstance(self._shape.where, Parameter)
        return [] if parameters[self._shape.where.index] is False else None

    def _segments(self, table: ScanTable, keys: list[Values]) -> list[Segment]:
        """Return the segments of a table with several key ranges that may hold the keys."""
        if len(keys) == 1:
            value = keys[0][self._partition]
            is_possible = fits(table.types[table.key_ids[self._partition]], value)
            index = containing(table.ranges, self._position(value)) if is_possible else -1
            return [] if index < 0 else table.segments[index]
        return [*chain.from_iterable(table.segments)]

    def _compute(
        self, rows: list[Values], parameters: list[Values]
    ) -> tuple[list[Values], list[bool] | None] | None:
        """Return the outputs of the rows that pass the test, and which do; None on a row error."""
        truths = None
        if self._test is not None:
            truths = [*map(self._test, rows, parameters)]
            if Cause in map(type, truths):
                return None
            rows, parameters = [*compress(rows, truths)], [*compress(parameters, truths)]
        if self._outputs is None:
            return rows, truths
        columns = [[*output(rows, parameters)] for output in self._outputs]
        if Cause in map(type, chain.from_iterable(columns)):
            return None
        return [*zip(*columns, strict=True)] if columns else [()] * len(rows), truths

    def _find(self, table: ScanTable, run: list[Operation]) -> _Matches | None:
        """Return the rows that have the keys of a run; for reads, only those in their scopes."""
        one = self._one
        keys = self._list(run[0].parameters) if one is None else [*map(one, map(_PARAMETERS, run))]
        if not keys:
            return None if keys is None else ([], [], [], [])
        ranges = table.segments
        segments = ranges[0] if len(ranges) == 1 else self._segments(table, keys)
        if (found := self._reader.read(table, segments, keys)) is None:
            return None
        places, rows = found
        owners = [0] * len(places) if one is None else [*range(len(run))]
        if len(rows) < len(places):
            exist = [*map((-1).__lt__, places)]
            places, owners, keys = (
                [*compress(places, exist)],
                [*compress(owners, exist)],
                [*compress(keys, exist)],
            )
        owned = table.ranges
        if not (self.is_read and rows) or (len(run) == 1 and run[0].scope == owned):
            return segments, places, rows, owners
        inside: list[bool] = []
        for key, owner in zip(keys, owners, strict=True):
            scope = run[owner].scope
            inside += (scope == owned or containing(scope, self._position(key[self._partition])) >= 0,)
        if False in inside:
            return (
                segments,
                [*compress(places, inside)],
                [*compress(rows, inside)],
                [*compress(owners, inside)],
            )
        return segments, places, rows, owners

    def execute(self, table: ScanTable, run: list[Operation], results: ResultBuilder) -> int | None:
        """Return the number of stored rows changed; or None, having changed none, if a cycle is needed."""
        if self._lookup is not None:
            return self._execute_search(self._lookup, table, run[0], results)
        if (matches := self._find(table, run)) is None:
            return None
        if not self.is_read:
            return self._write(table, run, matches, results)
        _, _, rows, owners = matches
        if self._test is not None or self._outputs is not None:
            if (computed := self._compute(rows, [run[x].parameters for x in owners])) is None:
                return None
            rows, owners = computed[0], owners if computed[1] is None else [*compress(owners, computed[1])]
        return self._report(run, rows, owners, results)

    def _execute_search(
        self, lookup: search.Lookup, table: ScanTable, operation: Operation, results: ResultBuilder
    ) -> int | None:
        parameters, scope = operation.parameters, operation.scope
        is_whole = not self.is_read or scope == table.ranges
        segments = [*chain.from_iterable(table.segments)] if is_whole else search.segments_in(table, scope)
        if segments is None:
            return None
        if self.is_read:
            rows = self._search(lookup, table, segments, parameters, may_index=True)
            return None if rows is None else self._report([operation], rows, [0] * len(rows), results)
        if (found := lookup.find(table, segments, (parameters,), ROWS_MAX, scan_ns=self._scan_ns)) is None:
            return None
        return self._write(
            table, [operation], (segments, found.places, found.rows, [0] * len(found.rows)), results
        )

    def _report(
        self, run: list[Operation], rows: list[Values], owners: list[int], results: ResultBuilder
    ) -> int | None:
        """Add the result of reads with some outputs and return 0, or None if it exceeds a page."""
        first, shape = run[0], self._shape
        if shape.limit is not None and rows:
            order = [(x.output, x.is_descending) for x in shape.order]
            order += [(output, False) for output in range(len(self._types))]
            rows = sorted_rows(rows, order, first.parameters[shape.limit.index], 0)
            owners = owners[: len(rows)]
        if self._shape.aggregates:
            if self._seed is None:
                numbers = [x for (x,) in rows if x is not None]
            else:
                numbers = hash_each(first.parameters[self._seed], rows)
            head = np.array((first.number, first.position, 0, 0, 1), np.int64)
            sums = (integer_sum(numbers),)
            results.add_sum(
                first.sender, Partials(head[:1], head[1:2], head[2:3], (first.scope,), head[3:], (), sums)
            )
            return 0
        counts = [*map(Counter(owners).__getitem__, range(len(run)))] if run[1:] else [len(rows)]
        return 0 if results.add_rows(run, (self._names, self._types), counts, rows) else None

    def _write(
        self, table: ScanTable, run: list[Operation], matches: _Matches, results: ResultBuilder
    ) -> int | None:
        segments, places, rows, owners = matches
        test, assignments, returning = self._test, self._assignments, self._shape.returning
        n_ranges, n_assigned = len(table.segments), len(assignments)
        affected = [0] * (n_ranges * len(run))
        changed: dict[int, Values] = {}
        returned: list[tuple[int, Values]] = []
        for place, stored, owner in zip(places, rows, owners, strict=True):
            old, parameters = stored, run[owner].parameters
            if place in changed:
                if not assignments:
                    continue
                old = changed[place] + stored[n_assigned:]
            if test is not None and (truth := test(old, parameters)) is not True:
                if type(truth) is Cause:
                    return None
                continue
            new: Values = ()
            for assignment in assignments:
                new += (assignment(old, parameters),)
            if Cause in map(type, new):
                return None
            changed[place], range_index = new, segments[place >> ROW_BITS].range_index
            affected[n_ranges * owner + range_index] += 1
            if returning:
                after = new + old[n_assigned:] if assignments else (None,) * len(old)
                values = [(old if x.is_before else after)[self._indices[x.column.column]] for x in returning]
                returned.append((range_index, tuple(values)))
        if assignments and changed:
            self._writer.update(table, segments, [*changed], [*changed.values()])
        elif changed:
            for number, (_, deleted) in by_segment([*changed]).items():
                segments[number].mark_deleted(np.array(deleted, np.int64))
        results.add_counts(run, table.ranges, affected, returned, {})
        return len(changed)


def _outputs(shape: Shape) -> list[Term]:
    return [x.term for x in shape.projections] or [
        *shape.group_by,
        *(x.term for x in shape.aggregates if x.term),
    ]


def _column_function(
    term: Term, indices: Mapping[int, int]
) -> Callable[[list[Values], list[Values]], Iterable[Any]]:
    """Return the function that computes an output from some rows and their parameters.

    A column, and the test that places its NULLs in an order, cost no call of Python for each row.
    """
    match term:
        case ColumnRef(column):
            return lambda rows, _: map(itemgetter(indices[column]), rows)
        case Apply("is_null", (ColumnRef(column),)):
            return lambda rows, _: map(is_none, map(itemgetter(indices[column]), rows))
    return partial(map, prepare_term(term, indices))


def _is_integer_sum(shape: Shape) -> bool:
    """Return whether a read has the form of a commit's check."""
    kinds = [(each.function, each.term and each.term.type) for each in shape.aggregates]
    return kinds == [("sum", DataType.INT64)] and not shape.group_by
