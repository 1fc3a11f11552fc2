"""The base of the branches that merge staged rows into a table: those of statements and of bulk loads.

Their effect on a stored row depends only on that row's key, so they are prepared like any large write.
"""

from abc import abstractmethod
from collections.abc import Collection, Iterator
from typing import cast

import numpy as np

from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.columns.sort_keys import I64
from crescando.compute.expressions.values import Value
from crescando.compute.statement.shape import Action, Shape
from crescando.engine.scan.branches.branch import Branch
from crescando.engine.scan.branches.revisions import SegmentRevision
from crescando.engine.scan.branches.staged_keys import STEP_ROWS, Actions, StagedKeys
from crescando.engine.storage.segment import Segment
from crescando.engine.storage.table import ScanTable
from crescando.schema import DataType

IN_PLACE_VALUES = 1 << 18
"""Up to this many new values are stored at the commit, which is cheaper than copying their columns."""


class StagedRevision(SegmentRevision):
    """Its `is_applied` rows are updated. `staged` has the number of the row with the same key, plus one."""

    def __init__(self, segment: Segment, used: frozenset[int], assigned: dict[int, DataType]) -> None:
        super().__init__(segment, used, assigned)
        self.staged = np.zeros(segment.capacity, np.int32)
        self.is_deleted = np.zeros(segment.capacity, np.bool_)

    @property
    def n_bytes(self) -> int:
        """See `SegmentRevision.n_bytes`."""
        return super().n_bytes + 5 * self.n_seen

    def take_stale(self, n_rows_max: int) -> I64:
        """See `SegmentRevision.take_stale`."""
        rows = super().take_stale(n_rows_max)
        self.is_deleted[rows], self.staged[rows] = False, 0
        return rows


class StagedBranch[K: StagedKeys](Branch):
    """Updates the assigned columns of `shape`, or deletes rows, as some staged keys direct.

    Unless it `is_prepared`, it runs only at its log position.
    """

    revision_type = StagedRevision

    def __init__(self, table: ScanTable, shape: Shape, *, is_prepared: bool) -> None:
        self._keys: K | None = None
        self._intake: Iterator[None] = iter(())
        self.is_prepared, self._copies_columns = is_prepared, False
        assigned = frozenset(each.column for each in shape.assignments)
        super().__init__(table, shape, table, assigned.union(table.declared_ids))

    @abstractmethod
    def _new_keys(self) -> K:
        """Return the staged rows as they are now."""

    def _take_in(self, keys: K) -> Iterator[None]:
        """Do the work that depends only on the staged rows, in steps."""
        return keys.index()

    def _values(self, columns: Collection[int], staged: I64) -> tuple[dict[int, Value], I64 | slice]:
        """Return the values of those staged rows that the table accepts, in its codes, and their indices."""
        return {each: self.keys.take(each, staged) for each in columns}, slice(None)

    @property
    def keys(self) -> K:
        """The staged rows, once it `is_begun`."""
        assert self._keys is not None
        return self._keys

    @property
    def is_begun(self) -> bool:
        """See `Branch.is_begun`."""
        return self._keys is not None

    @property
    def n_bytes(self) -> int:
        """See `Branch.n_bytes`."""
        keys = self._keys
        return super().n_bytes + (0 if keys is None else keys.n_bytes)

    def close(self) -> None:
        """See `Branch.close`."""
        super().close()
        self._keys, self._intake = None, iter(())

    def _prepare_input(self) -> bool:
        if self._keys is None or self._keys.is_outdated:
            self._discard_revisions()
            self._keys = keys = self._new_keys()
            self._intake = self._take_in(keys)
            self._copies_columns = self.is_prepared and keys.n_rows * len(self._assigned) > IN_PLACE_VALUES
        n_bytes = self._dictionary_bytes()
        if next(self._intake, True):
            return False
        self._note_strings(self._dictionary_bytes() - n_bytes, is_full=False)
        return True

    def _compute_next(self, revision: SegmentRevision, stop: int) -> int:
        start = revision.n_seen
        staged, actions = self.keys.find(revision.segment, slice(start, stop))
        if self._copies_columns and len(updated := (actions == Action.UPDATE).nonzero()[0]) > self._step_rows:
            stop = start + updated.item(self._step_rows)
        found = ((staged >= 0) | (actions != 0))[: stop - start].nonzero()[0]
        self._record(revision, found + start, staged[found], actions[found])
        return stop

    def _compute_again(self, revision: SegmentRevision, rows: I64) -> None:
        self._record(revision, rows, *self.keys.find(revision.segment, rows))

    def _record(self, revision: SegmentRevision, rows: I64, staged: I64, actions: Actions) -> None:
        assert isinstance(revision, StagedRevision)
        if (alive := revision.segment.alive) is not None:
            live = alive[rows].nonzero()[0]
            rows, staged, actions = rows[live], staged[live], actions[live]
        revision.staged[rows] = staged + 1
        revision.is_deleted[rows[actions == Action.DELETE]] = True
        updated = (actions == Action.UPDATE).nonzero()[0]
        rows, n_bytes = rows[updated], self._dictionary_bytes()
        if self._copies_columns and len(rows):
            self._n_computed = len(rows)
            values, kept = self._values(self._assigned, staged[updated])
            if len(rows := rows[kept]):
                revision.store(rows, values)
        revision.is_applied[rows] = True
        self._note_strings(self._dictionary_bytes() - n_bytes, is_full=len(updated) == self._step_rows)

    # At the log position.

    def _finish(self) -> list[StagedRevision]:
        """Catch up, and stop watching the table. The caller must install the revisions, and then `close`."""
        revisions = cast("list[StagedRevision]", self._catch_up())
        self._discard_revisions()
        return revisions

    def _install_updates(self, revision: StagedRevision) -> int:
        """Update the rows of a segment, and return their number."""
        is_updated = revision.is_applied[: revision.n_seen]
        if self._copies_columns:
            revision.install_columns()
            return int(np.count_nonzero(is_updated))
        updated, n_rows = is_updated.nonzero()[0], 0
        for start in range(0, len(updated), STEP_ROWS):
            rows = updated[start : start + STEP_ROWS]
            values, kept = self._values(self._assigned, revision.staged[rows].astype(np.int64) - 1)
            n_rows += len(rows := rows[kept])
            for column_id, value in values.items():
                data = np.ascontiguousarray(value.data, PHYSICAL[value.type])
                revision.segment.store(column_id, rows, data, value.valid)
        return n_rows

    def _install_deletes(self, revision: StagedRevision) -> int:
        """Delete the rows of a segment, and return their number."""
        if n_rows := int(np.count_nonzero(is_deleted := revision.is_deleted[: revision.n_seen])):
            revision.segment.delete_where(is_deleted)
        return n_rows
