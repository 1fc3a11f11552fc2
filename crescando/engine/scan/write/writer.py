"""Apply writes to row images (see `write_set`), in the order that `replay` chooses, and count their effects.

Invariants:

- A write's effect on a row depends only on that row and that write.
- If the predicate, an assignment, a conversion or a constraint fails on a row, that row is rejected and keeps
  *all* its values. The write still applies to its other rows, unless `rehearsal` takes it to be failing.
- Counts are kept per key range, so that any replica can report any of its ranges.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING

import numpy as np

from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.expressions.casts import convert, domain_errors
from crescando.compute.expressions.evaluate import evaluate, null_error
from crescando.compute.expressions.frame import RowFrame
from crescando.compute.expressions.fused import Evaluator
from crescando.compute.expressions.values import Errors, Value, merge_errors, recode, with_errors
from crescando.compute.statement.functions import Cause
from crescando.compute.statement.shape import Column, Kind, Shape
from crescando.engine.atomic_writes import checked_columns
from crescando.engine.returning import ReturnedRows
from crescando.engine.scan.match.group import ShapeGroup
from crescando.engine.scan.match.row_errors import RowFailures
from crescando.engine.scan.write.inserts import InsertRows
from crescando.engine.scan.write.write_set import RowImages
from crescando.engine.storage.table import ScanTable
from crescando.engine.write_results import Rejection, Remark, Written
from crescando.types import KeyRange

if TYPE_CHECKING:
    from crescando.engine.scan.write.capture import ChangeRecorder


class WriteTally:
    """The affected, rejected and returned rows of a batch, per *cell*: an operation and a key range."""

    def __init__(self, n_operations: int, ranges: Sequence[KeyRange]) -> None:
        self._ranges = ranges
        self._n_ranges = max(len(ranges), 1)
        self._affected: list[I64] = []
        self._affected_in: list[tuple[int, int]] = []
        self._counts: I64 | None = None
        self._n_operations = n_operations
        self._failures = RowFailures()
        self._returned: dict[int, ReturnedRows] = {}

    def returned(self, group: ShapeGroup) -> ReturnedRows | None:
        """Return the buffer for a group's RETURNING rows, or None if its shape has no such clause."""
        outputs = group.plan.shape.returning
        return self._returned.setdefault(id(group), ReturnedRows(outputs)) if outputs else None

    def cells(self, group: ShapeGroup, operations: I64, range_indexes: I64) -> I64:
        """Return the cell numbers of some local operation indices and key range indices."""
        return group.order[operations] * self._n_ranges + range_indexes

    def affected(self, order: I64, range_indexes: I64) -> None:
        """Count one affected row for each pair of a batch index and a key range index."""
        self._affected.append(order * self._n_ranges + range_indexes)

    def affected_in(self, order: int, range_index: int, n_rows: int) -> None:
        """Count the rows that one write has affected in one key range."""
        self._affected_in.append((order * self._n_ranges + range_index, n_rows))

    def rejected(
        self, order: I64, range_indexes: I64, keys: list[Value], causes: Errors, checked: Sequence[Value] = ()
    ) -> None:
        """Count one rejected row for each such pair, given its key, cause and `checked_columns`."""
        if len(order):
            self._failures.add(order * self._n_ranges + range_indexes, keys, causes, checked)

    def rejecting(self) -> Mask:
        """Return by batch index whether an operation has rejected a row."""
        found = np.zeros(self._n_operations, np.bool_)
        found[[cell // self._n_ranges for cell in self._failures.counts]] = True
        return found

    def written(self, group: ShapeGroup) -> Written:
        """Return the outcome of a group's writes for every key range. Nothing may be counted afterwards."""
        if self._counts is None:
            self._counts = self._sum()
        members = group.members
        return Written(
            members.number,
            members.position,
            np.maximum(members.step, 0),
            tuple(self._ranges),
            self._counts[members.order].ravel(),
            self._remarks(group),
        )

    def _sum(self) -> I64:
        size = self._n_operations * len(self._ranges)
        every = np.concatenate([np.zeros(0, np.int64), *self._affected])
        counted: I64 = np.bincount(every, minlength=size)[:size]
        for cell, n_rows in self._affected_in:
            counted[cell] += n_rows
        return counted.reshape(self._n_operations, len(self._ranges))

    def _remarks(self, group: ShapeGroup) -> tuple[Remark, ...]:
        """Return the rejections and RETURNING rows of a group's writes."""
        kept = self._returned.get(id(group))
        returned = {} if kept is None else kept.by_cell()
        if not (returned or self._failures.counts):
            return ()
        cells = np.array(sorted({*self._failures.counts, *returned}), np.int64)
        order = group.order
        write = np.minimum(np.searchsorted(order, cells // self._n_ranges), len(order) - 1)
        own = (order[write] * self._n_ranges + cells % self._n_ranges == cells).nonzero()[0]
        return tuple(
            self._remark(write, cell, returned.get(cell, ()))
            for write, cell in zip(write[own].tolist(), cells[own].tolist(), strict=True)
        )

    def _remark(self, write: int, cell: int, returned: tuple[Column, ...]) -> Remark:
        failure, range_index = self._failures.smallest.get(cell), cell % self._n_ranges
        if failure is None:
            return Remark(write, range_index, 0, None, returned)
        rejection = Rejection(failure.key, failure.cause.message, failure.row)
        return Remark(write, range_index, self._failures.counts[cell], rejection, returned)


def fit_to_column(table: ScanTable, column_id: int, value: Value) -> Value:
    """Convert a value to a column's type and dictionary, and mark constraint violations as errors."""
    column = table.schema.column_by_id(column_id)
    assert column is not None
    fitted = convert(value, column.type)
    fitted = with_errors(fitted, column.type, fitted.data, domain_errors(column.type, fitted.data))
    if not column.nullable:
        fitted.error = merge_errors(fitted.error, null_error(fitted))
    dictionary = table.dictionaries.get(column_id)
    return fitted if dictionary is None else recode(fitted, dictionary)


def assigned_values(
    table: ScanTable, shape: Shape, frame: RowFrame
) -> tuple[dict[int, Value], Errors | None]:
    """Return an update's new values by column id, and the cause for each row that it must reject."""
    values = {}
    error: Errors | None = None
    for assignment in shape.assignments:
        computed = evaluate(assignment.term, frame).broadcast(frame.n_rows)
        value = values[assignment.column] = fit_to_column(table, assignment.column, computed)
        error = merge_errors(error, value.error)
    return values, error


class RowWriter:
    """Applies writes to the row images of one batch; `recorder`, if given, captures every change.

    The operations that `is_failing` marks by batch index count their rejected rows, and store no others.
    """

    def __init__(
        self,
        table: ScanTable,
        images: RowImages,
        tally: WriteTally,
        evaluator: Evaluator,
        recorder: ChangeRecorder | None = None,
        is_failing: Mask | None = None,
    ) -> None:
        self.recorder = recorder
        self.tally = tally
        self.is_failing = is_failing
        self._table = table
        self._images = images
        self._evaluator = evaluator

    def reject(self, group: ShapeGroup, images: I64, operations: I64, causes: Errors) -> None:
        """Count images as rejected by operations of a group."""
        keys = [self._images.column(key).take(images) for key in self._table.declared_ids]
        checked = [self._images.column(each).take(images) for each in checked_columns(group.plan.shape)]
        self.tally.rejected(group.order[operations], self._images.range_index[images], keys, causes, checked)

    def _accept(self, group: ShapeGroup, images: I64, operations: I64, causes: Errors | None) -> I64 | None:
        """Reject the images that have a cause. Return the indices of those to write, or None for all."""
        is_left_out = None if self.is_failing is None else self.is_failing[group.order[operations]]
        if causes is not None and causes.any():
            bad = causes.nonzero()[0]
            self.reject(group, images[bad], operations[bad], causes[bad])
            is_left_out = causes != 0 if is_left_out is None else is_left_out | (causes != 0)
        return None if is_left_out is None or not is_left_out.any() else (~is_left_out).nonzero()[0]

    def apply(self, group: ShapeGroup, images: I64, operations: I64) -> None:
        """Update or delete images, each by one operation; no image occurs twice."""
        if group.plan.shape.kind is Kind.DELETE:
            if (kept := self._accept(group, images, operations, None)) is not None:
                images, operations = images[kept], operations[kept]
            self._after_write(
                group, images, operations, self._before_write(group, images, True), exists_after=False
            )
            self._images.alive[images] = False
            self.tally.affected(group.order[operations], self._images.range_index[images])
            return
        frame = RowFrame(self._images, group.constants, images, operations, self._evaluator)
        values, error = assigned_values(self._table, group.plan.shape, frame)
        if (kept := self._accept(group, images, operations, error)) is not None:
            images, operations = images[kept], operations[kept]
            values = {column: value.take(kept) for column, value in values.items()}
        before = self._before_write(group, images, True)
        self._store(values, images)
        self._after_write(group, images, operations, before)
        self.tally.affected(group.order[operations], self._images.range_index[images])

    def _before_write(self, group: ShapeGroup, images: I64, exists: Mask | bool) -> dict[int, Value]:
        """Capture images before a write, and return the old values that its RETURNING clause needs."""
        if self.recorder is not None:
            self.recorder.before(self._images, images, exists)
        kept = self.tally.returned(group)
        return {} if kept is None else kept.outputs_from(self._images, images, exists, is_before=True)

    def _after_write(
        self,
        group: ShapeGroup,
        images: I64,
        operations: I64,
        before: dict[int, Value],
        *,
        exists_after: bool = True,
    ) -> None:
        """Capture images after a write, and buffer its RETURNING rows."""
        if self.recorder is not None:
            positions, order = group.members.position[operations], group.order[operations]
            range_indexes = self._images.range_index[images]
            self.recorder.after(self._images, images, exists_after, positions, order, range_indexes)
        kept = self.tally.returned(group)
        if kept is not None:
            after = kept.outputs_from(self._images, images, exists_after, is_before=False)
            kept.add(self.tally.cells(group, operations, self._images.range_index[images]), before, after)

    def count(self, order: I64, range_indexes: I64) -> None:
        """Count affected rows that were written elsewhere, by coalescing; see `WriteTally.affected`."""
        self.tally.affected(order, range_indexes)

    def _store(self, values: dict[int, Value], images: I64) -> None:
        if len(images) == 0:
            return
        for column_id, value in values.items():
            dictionary = self._table.dictionaries.get(column_id)
            self._images.store(column_id, images, value if dictionary is None else recode(value, dictionary))

    def insert(self, rows: InsertRows, images: I64, indices: I64) -> None:
        """Insert or upsert the rows at `indices`, each into its image; no image occurs twice."""
        group = rows.group
        operations = rows.operation[indices]
        alive = self._images.alive[images]
        causes = np.zeros(len(images), np.uint8)
        if group.plan.shape.kind is Kind.INSERT:
            causes[alive] = Cause.DUPLICATE_KEY
            if self.is_failing is not None and rows.is_repeated is not None:
                # A failing insert has not stored the earlier row with that key.
                is_failing = self.is_failing[group.order[operations]]
                causes[is_failing & rows.is_repeated[indices]] = Cause.DUPLICATE_KEY
        elif rows.missing_not_null:
            causes[~alive] = Cause.NULL_VALUE
        if rows.reserved is not None:
            causes[~alive & rows.reserved[indices] & (causes == 0)] = Cause.RESERVED_KEY
        if (kept := self._accept(group, images, operations, causes)) is not None:
            images, indices, operations, alive = images[kept], indices[kept], operations[kept], alive[kept]
        values = rows.values
        before = self._before_write(group, images, alive)
        inserted = images[~alive]
        if len(inserted):
            for column_id in self._table.types:
                if column_id not in values:
                    self._images.clear(column_id, inserted)
        # An image's key is fixed, so only the other columns are written.
        keys = self._table.key_ids
        self._store({column: values[column].take(indices) for column in values if column not in keys}, images)
        self._images.alive[images] = True
        self._after_write(group, images, operations, before)
        self.tally.affected(group.order[operations], self._images.range_index[images])
