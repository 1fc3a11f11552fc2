"""The branch of an update or delete, which evaluates the statement on each row."""

import numpy as np

from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.expressions.frame import Selection
from crescando.compute.expressions.values import Errors
from crescando.compute.statement.owned_ranges import in_scope
from crescando.compute.statement.shape import Shape
from crescando.engine.parallel import SERIAL, Workers
from crescando.engine.scan.branches.branch import Branch
from crescando.engine.scan.branches.matching import BoundStatement
from crescando.engine.scan.branches.revisions import CHECK_FAILED, SegmentRevision
from crescando.engine.scan.write.blocks import WriteReport
from crescando.engine.scan.write.writer import assigned_values
from crescando.engine.storage.segment import Segment
from crescando.engine.storage.table import ScanTable
from crescando.types import Scope


class WriteBranch(Branch):
    """`write` selects the rows of `table`, and `check` counts those that would abort the commit."""

    def __init__(
        self,
        table: ScanTable,
        write: BoundStatement,
        check: BoundStatement | None,
        shape: Shape,
        target: ScanTable,
        workers: Workers = SERIAL,
    ) -> None:
        self.write, self.check = write, check
        super().__init__(table, shape, target, write.plan.used | (check.plan.used if check else frozenset()))
        # Only one thread at a time can add strings to a dictionary, or charge them to the memory guard.
        if not shape.may_grow and not self._dictionaries:
            self._workers = workers

    def measure_only(self) -> None:
        """See `engine.preparing.Branch.measure_only`."""
        self.check = None
        super().measure_only()

    def _compute_next(self, revision: SegmentRevision, stop: int) -> int:
        start, n_rows_max = revision.n_seen, self._step_rows  # Another thread may change it.
        block = self._block(revision.segment, start, stop)
        rows = self.write.candidates(block)
        if len(rows) > n_rows_max:
            block = self._block(revision.segment, start, start + rows.item(n_rows_max))
            rows = rows[:n_rows_max]
        if self.check is not None:
            self._check(self.check, revision, self.check.candidates(block) + start)
        self._write(revision, rows + start)
        return block.stop

    def _compute_again(self, revision: SegmentRevision, rows: I64) -> None:
        source = Selection(self._block(revision.segment, 0, revision.segment.n_rows), rows)
        if self.check is not None:
            self._check(self.check, revision, rows[self.check.candidates(source)])
        self._write(revision, rows[self.write.candidates(source)])

    def _check(self, check: BoundStatement, revision: SegmentRevision, candidates: I64) -> None:
        candidates = _live(revision.segment, candidates)
        rows, errors = check.matches(self._block(revision.segment, 0, revision.segment.n_rows), candidates)
        revision.checked[rows] = 1
        if errors is not None:
            revision.checked[candidates[errors != 0]] = CHECK_FAILED

    def _write(self, revision: SegmentRevision, candidates: I64) -> None:
        block, is_full = (
            self._block(revision.segment, 0, revision.segment.n_rows),
            len(candidates) == self._step_rows,
        )
        self._n_computed = len(candidates)
        candidates, n_bytes = _live(revision.segment, candidates), self._dictionary_bytes()
        rows, errors = self.write.matches(block, candidates)
        _reject(revision, candidates, errors)
        if self._assigned and len(rows):
            values, errors = assigned_values(self._target, self.shape, self.write.frame(block, rows))
            if (kept := _reject(revision, rows, errors)) is not None:
                rows, values = rows[kept], {column: value.take(kept) for column, value in values.items()}
            if self.keeps_rows and len(rows):
                revision.store(rows, values)
        if self.keeps_rows:
            revision.is_applied[rows] = True
        self._note_strings(self._dictionary_bytes() - n_bytes, is_full=is_full)

    # At the log position.

    def count_checked(self, scope: Scope) -> int | None:
        """Return how many rows in a scope match the check now, or None if it fails on one."""
        n_rows = 0
        for revision in self._catch_up():
            if np.count_nonzero(checked := revision.checked[: revision.n_seen]):
                rows = checked.nonzero()[0]
                rows = rows[in_scope(revision.segment.position[rows], scope)]
                if (checked[rows] == CHECK_FAILED).any():
                    return None
                n_rows += len(rows)
        return n_rows

    def applied_rows(self) -> dict[Segment, Mask]:
        """Return the rows of each segment that the write would change now."""
        return {each.segment: each.is_applied[: each.n_seen] for each in self._catch_up()}

    def commit(self, report: WriteReport) -> int:
        """Apply the write to the table and close the branch; return the number of changed rows."""
        revisions = self._catch_up()
        self._release()
        counts = [int(np.count_nonzero(each.is_applied[: each.n_seen])) for each in revisions]
        for revision, n_rows in zip(revisions, counts, strict=True):
            block = self._block(revision.segment, 0, revision.n_seen)
            if np.count_nonzero(causes := revision.causes[: revision.n_seen]):
                report.reject(block, np.arange(revision.n_seen), causes)
            if n_rows and report.needs_rows:
                report.apply(block, revision.is_applied[: revision.n_seen].nonzero()[0], revision.install)
            elif n_rows:
                revision.install()
                report.count(block, n_rows)
        return sum(counts)


def _live(segment: Segment, rows: I64) -> I64:
    return rows if segment.alive is None else rows[segment.alive[rows]]


def _reject(revision: SegmentRevision, rows: I64, errors: Errors | None) -> I64 | None:
    """Record the errors of some rows. Return the indices of those without one, or None if none has one."""
    if errors is None or not errors.any():
        return None
    revision.causes[rows] = errors
    kept: I64 = (errors == 0).nonzero()[0]
    return kept
