"""Reads, updates and deletes whose predicate lists keys (`key_lists`), as `by_key` executes them.

Benchmarks for the thresholds: ``bench-oltp`` and ``bench-application``.
"""

from bisect import bisect_left
from itertools import chain, compress
from operator import attrgetter

import numpy as np

from crescando.catalog.constraints import Check
from crescando.compute.expressions.aggregate import integer_sum
from crescando.compute.expressions.row_hash import hash_each
from crescando.compute.kernels.rows import ROW_BITS
from crescando.compute.scalar.terms import prepare_assignment, prepare_term
from crescando.compute.statement.functions import Cause
from crescando.compute.statement.owned_ranges import WHOLE, containing, coverage
from crescando.compute.statement.partition import position_function
from crescando.compute.statement.shape import (
    Apply,
    ColumnRef,
    Kind,
    Operation,
    Parameter,
    Shape,
    Term,
    column_of,
)
from crescando.engine import paging
from crescando.engine.base import Partials, Rows
from crescando.engine.plan import ShapePlan
from crescando.engine.scan.fast_paths.key_lists import KeyList
from crescando.engine.scan.results import ResultBuilder
from crescando.engine.storage.row_access import STRING_BYTES_MAX, RowReader, RowWriter, Values, by_segment
from crescando.engine.storage.segment import Segment
from crescando.engine.storage.table import ScanTable
from crescando.engine.validate import columns_of, fits, scalar_checker
from crescando.schema import DataType

SEARCH_NS = 400_000
"""The time that a transaction's lookup, or one by a constrained column, may spend on searching a table."""

BRIEF_SEARCH_NS = 30_000
"""That of other reads, which share a scan if they arrive together."""

COMPUTED_BYTES_MAX = 1 << 14
"""A statement that computes with strings is left to a cycle if it reads more bytes of them."""

_Matches = tuple[list[Segment], list[int], list[Values], list[int]]
"""Segments, and for each row its place, its values and the index of its operation in the run."""

_PARAMETERS, _HEAD, _SCOPE = attrgetter("parameters"), attrgetter("number", "position"), attrgetter("scope")


class KeyStatement:
    """A prepared shape. If the predicate is a parameter, only FALSE is handled.

    Attributes
    ----------
    accepts : callable
        Returns whether an operation's parameters are valid.
    searches : bool
        Whether its keys are not the primary key.
    has_result : bool
        Whether `execute` may be called, and not only `read`.
    joins_runs : bool
        Whether it executes several operations at once.
    """

    @staticmethod
    def of(table: ScanTable, plan: ShapePlan) -> KeyStatement | None:
        """Return None for shapes that list no keys, or that compute strings."""
        keys = KeyList(table, plan)
        if any(x.type.is_textual and not isinstance(x, ColumnRef) for x in _outputs(plan.shape)):
            return None
        return (
            KeyStatement(table, plan, keys)
            if keys.columns or isinstance(plan.shape.where, Parameter)
            else None
        )

    def __init__(self, table: ScanTable, plan: ShapePlan, keys: KeyList) -> None:
        shape, schema, outputs = plan.shape, table.schema, _outputs(plan.shape)
        self._shape, self._keys, self.is_read = shape, keys, plan.is_read
        self.accepts = scalar_checker(shape, plan.parameters)
        self.may_orphan_strings = shape.may_grow or shape.kind is Kind.DELETE
        self._names, self._types = tuple(x.name for x in shape.projections), [x.type for x in outputs]
        self._seed: int | None = None
        match outputs:
            case [Apply("hash_row", (Parameter() as seed, *hashed))] if _is_integer_sum(shape):
                self._seed, outputs = seed.index, [*hashed]
        # A row starts with the plain outputs or the assigned columns.
        plain = [x.column for x in outputs if isinstance(x, ColumnRef)]
        assigned = [x.column for x in shape.assignments]
        first = plain if outputs and len(plain) == len(outputs) else assigned
        terms = (
            *outputs,
            *keys.rest,
            *(x.term for x in shape.assignments),
            *(x.column for x in shape.returning),
        )
        columns = [*first, *sorted(set().union(*map(columns_of, terms)).difference(first))]
        self._indices = indices = {column: index for index, column in enumerate(columns)}
        are_plain = len(plain) == len(outputs) == len(columns)
        self._outputs = None if are_plain else [prepare_term(each, indices) for each in outputs]
        rest = Apply("and", keys.rest, DataType.BOOL) if len(keys.rest) > 1 else next(iter(keys.rest), None)
        self._test = None if rest is None else prepare_term(rest, indices)
        by_id = {each.id: each for each in schema.columns}
        self._assignments = [prepare_assignment(by_id[x.column], x.term, indices) for x in shape.assignments]
        self._writer = RowWriter(table, assigned)
        constraints = [x.columns for x in schema.enforced if not isinstance(x, Check)]
        is_lookup = shape.names == -1 or any(
            {schema.column(x).id for x in each} <= {*keys.columns} for each in constraints
        )
        # A scan limits the work on strings.
        computed = set().union(*(columns_of(x) for x in terms if isinstance(x, Apply)))
        n_bytes = STRING_BYTES_MAX if computed.isdisjoint(table.dictionaries) else COMPUTED_BYTES_MAX
        search_ns = SEARCH_NS if is_lookup else BRIEF_SEARCH_NS
        self._reader = RowReader(table, keys.columns, columns, search_ns, n_bytes)
        is_primary = self._reader.is_primary
        self.searches = bool(keys.columns) and not is_primary
        self.has_result = (
            (is_lookup or not self.searches)
            and not keys.has_interval
            and (not shape.is_grouped or _is_integer_sum(shape))
        )
        self._one = keys.one if is_primary else None
        self.joins_runs = self._one is not None and not (plan.reduces_rows or shape.returning)
        if is_primary:
            self._partition, self._position = (
                schema.primary_key.index(schema.partition_key),
                position_function(schema),
            )

    def read(self, table: ScanTable, parameters: Values) -> list[Values] | None:
        """Return the outputs of a valid read for each row, before any aggregation or limit."""
        one = self._keys.one
        keys = self._list(parameters) if one is None else [one(parameters)]
        if not keys:
            return keys
        ranges = table.segments
        segments = ranges[0] if len(ranges) == 1 else self._segments(table, keys)
        if (found := self._reader.read(table, segments, keys, may_index=False)) is None:
            return None
        rows = found[1]
        if self._test is not None or self._outputs is not None:
            computed = self._compute(rows, [parameters] * len(rows))
            if computed is None:
                return None
            rows = computed[0]
        return rows if self._seed is None else [*zip(hash_each(parameters[self._seed], rows))]

    def is_brief(self, parameters: Values) -> bool:
        """Return whether an operation lists few primary keys."""
        return not self.searches and (self._one is not None or self._list(parameters) is not None)

    def _list(self, parameters: Values) -> list[Values] | None:
        if self._keys.columns:
            return self._keys.all(parameters)
        assert isinstance(self._shape.where, Parameter)
        return [] if parameters[self._shape.where.index] is False else None

    def _segments(self, table: ScanTable, keys: list[Values]) -> list[Segment]:
        """Return the segments of a table with several key ranges that may hold the keys."""
        if len(keys) == 1 and self._reader.is_primary:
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
        columns = [[*map(output, rows, parameters)] for output in self._outputs]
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
        if self.searches:
            is_whole = all(coverage(run[0].scope, each) == WHOLE for each in owned)
            return (segments, places, rows, owners) if is_whole else None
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
        if (matches := self._find(table, run)) is None:
            return None
        if not self.is_read:
            return self._write(table, run, matches, results)
        (_, _, rows, owners), first, limit = matches, run[0], self._shape.limit
        if self._test is not None or self._outputs is not None:
            if (computed := self._compute(rows, [run[x].parameters for x in owners])) is None:
                return None
            rows, owners = computed[0], owners if computed[1] is None else [*compress(owners, computed[1])]
        if limit is not None and len(rows) > min(1, first.parameters[limit.index]):
            return None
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
        columns = tuple(
            map(column_of, self._types, zip(*rows, strict=True) if rows else [()] * len(self._types))
        )
        if sum([8 * len(rows) + each.strings.heap.size for each in columns]) > paging.PAGE_BYTES:
            return None
        n, offsets = len(run), [bisect_left(owners, x) for x in range(len(run) + 1)]
        head = np.array([*chain(*zip(*map(_HEAD, run), strict=True)), *range(n), *offsets], np.int64)
        common = head[:n], head[n : 2 * n], head[2 * n : 3 * n], tuple(map(_SCOPE, run)), head[3 * n :]
        results.add(first.sender, Rows(*common, self._names, columns))
        return 0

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


def _is_integer_sum(shape: Shape) -> bool:
    """Return whether a read has the form of a commit's check."""
    kinds = [(each.function, each.term and each.term.type) for each in shape.aggregates]
    return kinds == [("sum", DataType.INT64)] and not shape.group_by
