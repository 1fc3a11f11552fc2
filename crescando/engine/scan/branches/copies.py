"""Execute a `CopyShape`, which fills an empty table, the *copy*, with the rows of a *source* table.

For example, ``ALTER TABLE t ALTER price TYPE BIGINT`` on a long table computes only the new ``price``. The
copy shares the arrays, dictionaries and key indexes of all other columns with the source.

A `CopyBranch` prepares the computed columns in short steps, with one *revision* for each segment of the
source. `CopyBranch.fill` then catches up with the later writes, and gives the copy its segments.
"""

from collections.abc import Mapping
from typing import Any

import numpy as np
from msgspec.structs import replace

from crescando.compute.columns.dictionary import Dictionary
from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.columns.sort_keys import I64
from crescando.compute.expressions.fused import Evaluator
from crescando.compute.expressions.values import Value
from crescando.compute.statement.shape import Assignment, ColumnRef, CopyShape
from crescando.engine.plan import make_plan
from crescando.engine.scan.branches.matching import BoundStatement
from crescando.engine.scan.branches.revisions import SegmentRevision
from crescando.engine.scan.branches.writes import WriteBranch
from crescando.engine.scan.write.writer import WriteTally
from crescando.engine.storage.segment import Segment
from crescando.engine.storage.table import ScanTable
from crescando.engine.validate import validate_parameters, validated_copy
from crescando.errors import StatementError
from crescando.schema import ColumnDef, TableSchema


class _CopyRevision(SegmentRevision):
    """The computed columns of a segment. They are NULL in deleted and rejected rows."""

    def store(self, rows: I64, values: dict[int, Value]) -> None:
        columns = self.columns_upto(rows.item(0))
        span = slice(columns.n_rows, columns.n_rows + len(rows))
        if (rows.item(0), rows.item(-1) + 1) != (span.start, span.stop):
            super().store(rows, values)
            return
        for key, value in values.items():
            columns.store(key, span, np.ascontiguousarray(value.data, PHYSICAL[value.type]), value.valid)
        columns.n_rows = span.stop

    def _copy(self, columns: Segment, rows: I64 | slice) -> None:
        n_rows = rows.stop - rows.start if isinstance(rows, slice) else len(rows)
        for key, kind in self._assigned.items():
            columns.store(key, rows, np.zeros(n_rows, PHYSICAL[kind]), np.zeros(n_rows, np.bool_))


class CopyBranch(WriteBranch):
    """Computes the assigned columns of a copy.

    The branch can begin before the copy is created, when its columns have no ids yet. Assignments and
    `dictionaries` therefore name a column by its index.

    Raises `StaleShape` or `StatementError` if the statement does not suit the source.
    """

    revision_type = _CopyRevision

    def __init__(
        self,
        source: ScanTable,
        shape: CopyShape,
        parameters: tuple[Any, ...],
        evaluator: Evaluator,
        dictionaries: Mapping[int, Dictionary],
    ) -> None:
        read = validated_copy(shape, source.schema)
        validate_parameters(read, source.schema, parameters)
        columns = tuple(
            ColumnDef(str(x.column), x.term.type, x.column not in shape.required, x.column)
            for x in shape.assignments
        )
        target = ScanTable(TableSchema("", columns, ""), ())
        target.dictionaries.update(dictionaries)
        inputs = BoundStatement(make_plan(read, source.schema), parameters, evaluator)
        super().__init__(source, inputs, None, anonymous(shape), target)

    def fill(self, copy: ScanTable, tally: WriteTally, order: int) -> None:
        """Fill the copy and close the branch. `tally` counts the rows under the statement's index `order`."""
        revisions, ids = self._catch_up(), [each.id for each in copy.schema.columns]
        self._release()
        copy.upkeep.cancel()
        for column_id in copy.dictionaries:
            if (index := ids.index(column_id)) in self._dictionaries:
                copy.dictionaries[column_id] = self._dictionaries[index]
                copy.cleanup_sizes[column_id] = 2 * self._dictionaries[index].string_bytes
            else:
                copy.dictionaries[column_id] = self.table.dictionaries[column_id]
                copy.cleanup_sizes[column_id] = self.table.cleanup_sizes.get(column_id, 0)
        copy.n_changed, copy.n_searched_changes = self.table.n_changed, self.table.n_searched_changes
        for revision in (each for each in revisions if each.n_seen):
            source, computed = revision.segment, revision.columns_upto(revision.n_seen)
            copy.segments[source.range_index].append(source.fork(copy.types, computed, ids))
            tally.affected_in(order, source.range_index, source.count(None))
            if np.count_nonzero(causes := revision.causes[: revision.n_seen]):
                rows, block = causes.nonzero()[0], self._block(source, 0, revision.n_seen)
                keys = [block.take(key, rows) for key in self.table.declared_ids]
                range_indexes = np.full(len(rows), source.range_index)
                tally.rejected(np.full(len(rows), order), range_indexes, keys, causes[rows])


def anonymous(shape: CopyShape) -> CopyShape:
    """Return a shape without the id and version of its copy, which are unknown while it is prepared."""
    return replace(shape, table=shape.source, schema_version=0)


def require_same_layout(shape: CopyShape, source: ScanTable, copy: ScanTable) -> None:
    """Raise `StatementError` unless the copy is empty, and has the expected types and the source's keys."""
    columns = copy.schema.columns
    computed = {columns[x.column].id: x.term.type for x in shape.assignments if 0 <= x.column < len(columns)}
    keys = {copy.schema.column(name).id for name in copy.schema.key_columns}
    has_types = copy.types.items() <= (source.types | computed).items()
    has_keys = source.placement == copy.placement and keys.isdisjoint(computed)
    if not (has_types and has_keys) or len(computed) < len(shape.assignments) or copy.n_stored or copy.staged:
        raise StatementError(
            f"table {copy.schema.name!r} is not an empty table with the layout of its source"
        )


def for_shadow(
    shape: CopyShape, source: ScanTable, copy: ScanTable, main: ScanTable
) -> tuple[CopyShape, dict[int, Dictionary]]:
    """Adapt a copy in a shadow engine, which receives a key range; return the shape and its dictionaries.

    The rows later move to `main`, the same table in the main engine, so they must use its dictionaries. A
    string column with another dictionary in the source is therefore computed instead of shared.
    """
    assignments, dictionaries = {each.column: each for each in shape.assignments}, {}
    for index, column in enumerate(copy.schema.columns):
        if (dictionary := main.dictionaries.get(column.id)) is not None:
            dictionaries[index] = dictionary
            if index not in assignments and dictionary is not source.dictionaries[column.id]:
                assignments[index] = Assignment(index, ColumnRef(column.id, column.type))
    return replace(shape, assignments=tuple(assignments.values())), dictionaries
