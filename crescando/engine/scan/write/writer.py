"""Apply writes to row images, in the order that `replay` chooses, and count their effects.

Invariants:

- A write's effect on a row depends only on that row and that write.
- If the predicate, an assignment, a conversion or a constraint fails on a row, that row is rejected and keeps
  *all* its values. The write still applies to its other rows.
- Counts are kept per key range, so that any replica can report any of its ranges.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from crescando.engine.columns.sort_keys import I64, Mask
from crescando.engine.expressions.casts import convert, domain_errors
from crescando.engine.expressions.evaluate import evaluate, null_error
from crescando.engine.expressions.frame import Frame
from crescando.engine.expressions.fused import Evaluator
from crescando.engine.expressions.values import Errors, Value, first_cause, recode, with_raised
from crescando.engine.returning import ReturnedRows
from crescando.engine.scan.match.group import Group
from crescando.engine.scan.match.row_errors import Failures
from crescando.engine.scan.write.capture import Recorder
from crescando.engine.scan.write.inserts import Incoming
from crescando.engine.scan.write.write_set import Images
from crescando.engine.statement.functions import Cause
from crescando.engine.statement.shape import Column, Kind
from crescando.engine.storage.table import Table
from crescando.engine.write_results import Rejection, Remark, Written
from crescando.types import KeyRange


class Tally:
    """The affected, rejected and returned rows of a batch, per *cell*: an operation and a key range."""

    def __init__(self, n_operations: int, arcs: Sequence[KeyRange]) -> None:
        self._arcs = arcs
        self._n_arcs = max(len(arcs), 1)
        self._affected: list[I64] = []
        self._counts: I64 | None = None
        self._n_operations = n_operations
        self._failures = Failures()
        self._returned: dict[int, ReturnedRows] = {}

    def returned(self, group: Group) -> ReturnedRows | None:
        """Return the buffer for a group's RETURNING rows, or None if its shape has no such clause."""
        outputs = group.plan.shape.returning
        return self._returned.setdefault(id(group), ReturnedRows(outputs)) if outputs else None

    def cells(self, group: Group, operations: I64, arcs: I64) -> I64:
        """Return the cell numbers of some local operation indices and key range indices."""
        return group.order[operations] * self._n_arcs + arcs

    def affected(self, order: I64, arcs: I64) -> None:
        """Count one affected row for each pair of a batch index and a key range index."""
        self._affected.append(order * self._n_arcs + arcs)

    def rejected(self, order: I64, arcs: I64, keys: list[Value], causes: Errors) -> None:
        """Count one rejected row for each such pair, given its key and cause."""
        if len(order):
            self._failures.add(order * self._n_arcs + arcs, keys, causes)

    def written(self, group: Group) -> Written:
        """Return the outcome of a group's writes for every key range. Nothing may be counted afterwards."""
        if self._counts is None:
            self._counts = self._sum()
        members = group.members
        return Written(
            members.number,
            members.position,
            np.maximum(members.step, 0),
            tuple(self._arcs),
            self._counts[members.order].ravel(),
            self._remarks(group),
        )

    def _sum(self) -> I64:
        size = self._n_operations * len(self._arcs)
        every = np.concatenate([np.zeros(0, np.int64), *self._affected])
        counted: I64 = np.bincount(every, minlength=size)[:size]
        return counted.reshape(self._n_operations, len(self._arcs))

    def _remarks(self, group: Group) -> tuple[Remark, ...]:
        """Return the rejections and RETURNING rows of a group's writes."""
        kept = self._returned.get(id(group))
        returned = {} if kept is None else kept.by_cell()
        if not (returned or self._failures.counts):
            return ()
        cells = np.array(sorted({*self._failures.counts, *returned}), np.int64)
        order = group.order
        write = np.minimum(np.searchsorted(order, cells // self._n_arcs), len(order) - 1)
        own = (order[write] * self._n_arcs + cells % self._n_arcs == cells).nonzero()[0]
        return tuple(
            self._remark(write, cell, returned.get(cell, ()))
            for write, cell in zip(write[own].tolist(), cells[own].tolist(), strict=True)
        )

    def _remark(self, write: int, cell: int, returned: tuple[Column, ...]) -> Remark:
        failure, arc = self._failures.smallest.get(cell), cell % self._n_arcs
        if failure is None:
            return Remark(write, arc, 0, None, returned)
        rejection = Rejection(failure.key, failure.cause.text)
        return Remark(write, arc, self._failures.counts[cell], rejection, returned)


def fit(table: Table, column_id: int, value: Value) -> Value:
    """Convert a value to a column's type and dictionary, and mark constraint violations as errors."""
    column = table.schema.column_by_id(column_id)
    assert column is not None
    fitted = convert(value, column.type)
    fitted = with_raised(fitted, column.type, fitted.data, domain_errors(column.type, fitted.data))
    if not column.nullable:
        # Expression errors have smaller cause codes, so this one never hides them.
        fitted.error = first_cause(fitted.error, null_error(fitted))
    pool = table.pools.get(column_id)
    return fitted if pool is None else recode(fitted, pool)


class Writer:
    """Applies writes to the row images of one batch; `recorder`, if given, captures every change."""

    def __init__(
        self,
        table: Table,
        images: Images,
        tally: Tally,
        evaluator: Evaluator,
        recorder: Recorder | None = None,
    ) -> None:
        self.recorder = recorder
        self._table = table
        self._images = images
        self._tally = tally
        self._evaluator = evaluator

    def reject(self, group: Group, images: I64, operations: I64, causes: Errors) -> None:
        """Count images as rejected by operations of a group."""
        keys = [self._images.column(key).take(images) for key in self._table.key_ids]
        self._tally.rejected(group.order[operations], self._images.arc[images], keys, causes)

    def apply(self, group: Group, images: I64, operations: I64) -> None:
        """Update or delete images, each by one operation; no image occurs twice."""
        if group.plan.shape.kind is Kind.DELETE:
            self._return(group, images, operations, self._look(group, images, True), there_is_after=False)
            self._images.alive[images] = False
            self._tally.affected(group.order[operations], self._images.arc[images])
            return
        frame = Frame(self._images, group.constants, images, operations, self._evaluator)
        values = {}
        error: Errors | None = None
        for assignment in group.plan.shape.assignments:
            value = fit(self._table, assignment.column, evaluate(assignment.term, frame).spread(len(images)))
            error = first_cause(error, value.error)
            values[assignment.column] = value
        if error is not None and error.any():
            bad = error.nonzero()[0]
            self.reject(group, images[bad], operations[bad], error[bad])
            kept = (error == 0).nonzero()[0]
            images, operations = images[kept], operations[kept]
            values = {column: value.take(kept) for column, value in values.items()}
        before = self._look(group, images, True)
        self._store(values, images)
        self._return(group, images, operations, before)
        self._tally.affected(group.order[operations], self._images.arc[images])

    def _look(self, group: Group, images: I64, exists: Mask | bool) -> dict[int, Value]:
        """Capture images before a write, and return the old values that its RETURNING clause needs."""
        if self.recorder is not None:
            self.recorder.before(self._images, images, exists)
        kept = self._tally.returned(group)
        return {} if kept is None else kept.look(self._images, images, exists, is_before=True)

    def _return(
        self,
        group: Group,
        images: I64,
        operations: I64,
        before: dict[int, Value],
        *,
        there_is_after: bool = True,
    ) -> None:
        """Capture images after a write, and buffer its RETURNING rows."""
        if self.recorder is not None:
            self.recorder.after(self._images, images, there_is_after, group.members.position[operations])
        kept = self._tally.returned(group)
        if kept is not None:
            after = kept.look(self._images, images, there_is_after, is_before=False)
            kept.add(self._tally.cells(group, operations, self._images.arc[images]), before, after)

    def count(self, order: I64, arcs: I64) -> None:
        """Count affected rows that were written elsewhere, by coalescing; see `WriteTally.affected`."""
        self._tally.affected(order, arcs)

    def _store(self, values: dict[int, Value], images: I64) -> None:
        if len(images) == 0:
            return
        for column_id, value in values.items():
            pool = self._table.pools.get(column_id)
            self._images.store(column_id, images, value if pool is None else recode(value, pool))

    def bring(self, rows: Incoming, images: I64, places: I64) -> None:
        """Insert or upsert the rows at `indices`, each into its image; no image occurs twice."""
        group = rows.group
        operations = rows.operation[places]
        alive = self._images.alive[images]
        causes = np.zeros(len(images), np.uint8)
        if group.plan.shape.kind is Kind.INSERT:
            causes[alive] = Cause.DUPLICATE_KEY
        elif rows.missing_not_null:
            causes[~alive] = Cause.NULL_VALUE
        if rows.reserved is not None:
            causes[~alive & rows.reserved[places] & (causes == 0)] = Cause.RESERVED_KEY
        if causes.any():
            bad = causes.nonzero()[0]
            self.reject(group, images[bad], operations[bad], causes[bad])
            kept = (causes == 0).nonzero()[0]
            images, places, operations, alive = images[kept], places[kept], operations[kept], alive[kept]
        given = rows.values
        before = self._look(group, images, alive)
        born = images[~alive]
        if len(born):
            for column_id in self._table.types:
                if column_id not in given:
                    self._images.clear(column_id, born)
        # An image's key is fixed, so only the other columns are written.
        keys = self._table.key_ids
        self._store({column: given[column].take(places) for column in given if column not in keys}, images)
        self._images.alive[images] = True
        self._return(group, images, operations, before)
        self._tally.affected(group.order[operations], self._images.arc[images])
