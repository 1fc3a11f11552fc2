"""Inserts and upserts of a few rows, as `by_key` executes them.

Benchmark for the threshold: ``bench-follow``.
"""

from itertools import chain, repeat
from typing import Any

from crescando.compute.columns.system_columns import HIDDEN_ORDINAL, HIDDEN_POSITION
from crescando.compute.kernels.rows import ROW_BITS
from crescando.compute.statement.owned_ranges import containing
from crescando.compute.statement.partition import (
    carries_positions,
    position_function,
    position_of,
    position_rule,
)
from crescando.compute.statement.shape import ATOMIC, Column, Kind, Operation, Row, Shape
from crescando.engine.scan.fast_paths.key_lists import picker
from crescando.engine.scan.results import ResultBuilder
from crescando.engine.storage.row_access import RowReader, RowWriter, Values
from crescando.engine.storage.segment import Segment
from crescando.engine.storage.table import ScanTable
from crescando.engine.validate import StaleShape, validate_rows
from crescando.engine.write_batches import STEP_ROWS
from crescando.errors import StatementError
from crescando.schema import DataType
from crescando.types import FULL_RING, RING_MAX

ROWS_MAX, VALUES_MAX = 512, 4_096
"""An operation with more rows, or with several rows and more values, is cheaper in a cycle."""

_UPDATERS_MAX = 64

_WHOLE_RING = (FULL_RING,)


class RowInsert:
    """A prepared shape; see `KeyStatement` for the interface."""

    may_orphan_strings = True
    is_read = False

    @staticmethod
    def of(table: ScanTable, shape: Shape) -> RowInsert | None:
        """Return None for shapes that return replaced rows, or omit a required column or a key."""
        if shape.returning and shape.kind is Kind.UPSERT:
            return None
        omitted = [each for each in table.schema.columns if each.id not in shape.columns]
        is_complete = all(each.nullable and each.name != table.schema.partition_key for each in omitted)
        return RowInsert(table, shape) if is_complete else None

    def __init__(self, table: ScanTable, shape: Shape) -> None:
        self._shape, self._schema, given = shape, table.schema, shape.columns
        schema, self.joins_runs = table.schema, not shape.returning
        self._n_given, self._rejects_duplicates = len(given), shape.kind is Kind.INSERT
        self._types = tuple(table.types[column] for column in given)
        self._required = picker([given.index(x.id) for x in schema.columns if not x.nullable])
        self._bounds = [
            (index, *x.descriptor.bounds) for index, x in enumerate(self._types) if x.descriptor.bounds
        ]
        self._partition = (
            None if carries_positions(schema) else given.index(schema.column(schema.partition_key).id)
        )
        self._position = None if self._partition is None else position_function(schema)
        self._row_types = self._types if self._position else (*self._types, DataType.INT64)
        self._derives_positions = position_rule(schema) is not None
        self._key = picker([*map(given.index, table.key_ids)]) if schema.primary_key else None
        # A new row is stored as its given values, NULL for the other columns, and any hidden key.
        omitted = [x.id for x in schema.columns if x.id not in given]
        stored = [*given, *omitted, *(() if self._key else (HIDDEN_POSITION, HIDDEN_ORDINAL))]
        self._nulls = (None,) * len(omitted)
        self._returned = [None if x.is_before else stored.index(x.column.column) for x in shape.returning]
        self._reader = RowReader(table, ())
        self._old_values, self._appender = RowReader(table, given), RowWriter(table, stored)
        self._updaters: dict[tuple[int, ...], RowWriter] = {}
        """By the indices of the given columns that they write."""

    def accepts(self, parameters: Any) -> bool:
        """Return whether the parameters are valid, and few."""
        if type(parameters) is Row:
            return parameters.types == self._row_types and (
                self._position is not None or parameters.values[-1] is not None
            )
        if not parameters or type(parameters[0]) is not Column:
            return False
        if parameters[0].values.size > min(ROWS_MAX, VALUES_MAX // len(parameters) or 1):
            return False
        try:
            validate_rows(self._shape.columns, self._schema, parameters)
        except StaleShape, StatementError:
            return False
        return True

    def _rows(self, run: list[Operation]) -> tuple[list[Values], list[tuple[int, int]]] | None:
        """Return the rows, and for each its index in the run and in its operation.

        Return None if they are many, or one has a value that its column does not admit.
        """
        rows: list[Values] = []
        owners: list[tuple[int, int]] = []
        for owner, each in enumerate(run):
            given: Any = each.parameters
            if type(given) is Row:
                rows += (given.values,)
                owners += ((owner, 0),)
                continue
            rows += zip(*map(Column.to_list, given), strict=True)
            owners += zip(repeat(owner), range(len(rows) - len(owners)))
            if len(rows) > ROWS_MAX:
                return None
        for index, low, high in self._bounds:
            for row in rows:
                if row[index] is not None and not low <= row[index] <= high:
                    return None
        return None if None in chain.from_iterable(map(self._required, rows)) else (rows, owners)

    def can_execute(self, table: ScanTable) -> bool:
        """Return True; see `KeyStatement`."""
        return True

    def execute(self, table: ScanTable, run: list[Operation], results: ResultBuilder) -> int | None:
        """Return the number of stored rows changed; or None, having changed none, if a cycle is needed."""
        if table.staged and any(each.is_sealed for each in table.staged.values()):
            return None
        if (listed := self._rows(run)) is None:
            return None
        (rows, owners), ranges = listed, table.ranges
        segments = table.segments[0] if len(ranges) == 1 else [*chain.from_iterable(table.segments)]
        if self._key is None:
            keys: list[Values] = [
                (run[x].position, max(run[x].step, 0) * STEP_ROWS + ordinal) for x, ordinal in owners
            ]
            places = [-1] * len(rows)
        elif found := self._reader.read(table, segments, keys := [*map(self._key, rows)]):
            places = found[0]
        else:
            return None
        n_ranges, has_one_range = len(ranges), ranges == _WHOLE_RING
        needs_positions = not (has_one_range and self._derives_positions)
        affected = [0] * (n_ranges * len(run))
        duplicates: dict[int, list[Values]] = {}
        existing: dict[int, Values] = {}
        new: dict[int, tuple[dict[Values, Values], list[int]]] = {}
        for row, key, place, (owner, _) in zip(rows, keys, places, owners, strict=True):
            position = 0
            if place >= 0:
                range_index = segments[place >> ROW_BITS].range_index
            else:
                if self._position is None or self._partition is None:
                    position = row[-1] & RING_MAX
                elif needs_positions:
                    value = row[self._partition]
                    position = position_of(self._schema, None) if value is None else self._position(value)
                if (range_index := 0 if has_one_range else containing(ranges, position)) < 0:
                    continue
                if range_index not in new:
                    new[range_index] = {}, []
                added, positions = new[range_index]
            cell = n_ranges * owner + range_index
            if self._rejects_duplicates and (place >= 0 or key in added):
                if run[owner].step == ATOMIC:
                    return None
                duplicates.setdefault(cell, []).append(key)
                continue
            affected[cell] += 1
            if place >= 0:
                existing[place] = row
                continue
            if key not in added:
                positions += (position,)
            added[key] = row[: self._n_given] + self._nulls + (() if self._key else key)
        if existing:
            self._update(table, segments, existing)
        returned: list[tuple[int, Values]] = []
        for range_index, (added, positions) in new.items():
            self._appender.append(
                table, range_index, [*added.values()], positions if needs_positions else None
            )
            for row in added.values() if self._returned else ():
                returned.append((range_index, tuple([None if x is None else row[x] for x in self._returned])))
        results.add_counts(run, ranges, affected, returned, duplicates)
        return len(existing)

    def _update(self, table: ScanTable, segments: list[Segment], existing: dict[int, Values]) -> None:
        """Write only the columns that change, so that the others keep their bounds and lookups."""
        assert self._key is not None
        rows, changed = [*existing.values()], tuple(range(self._n_given))
        if found := self._old_values.read(table, segments, [*map(self._key, rows)]):
            old, new = [*zip(*found[1], strict=True)], [*zip(*rows, strict=True)]
            # Equal zeros can differ in sign.
            changed = tuple(
                [x for x in changed if old[x] != new[x] or (self._types[x].is_float and 0 in new[x])]
            )
        if not changed:
            return
        if changed not in self._updaters:
            if len(self._updaters) >= _UPDATERS_MAX:
                self._updaters.clear()
            self._updaters[changed] = RowWriter(table, [self._shape.columns[x] for x in changed])
        self._updaters[changed].update(table, segments, [*existing], [*map(picker(changed), rows)])
