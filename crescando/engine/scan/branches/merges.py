"""Execute a `MergeShape`: update, delete and insert the rows that another table has staged.

New rows are built in segments of their own, which the commit attaches.
"""

from collections.abc import Collection, Iterator
from contextlib import contextmanager
from functools import partial

import numpy as np

from crescando.compute.columns.dictionary import Dictionary
from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.columns.system_columns import KEY_ORDINAL, KEY_POSITION, ROW_KEY_IDS
from crescando.compute.expressions.values import Value, merge_errors, normalise_zero
from crescando.compute.statement.shape import Action, MergeShape
from crescando.engine.scan.branches import staged_keys
from crescando.engine.scan.branches.key_table import KeyTable
from crescando.engine.scan.branches.matching import localised
from crescando.engine.scan.branches.staged import StagedBranch
from crescando.engine.scan.branches.staged_keys import Actions, StagedKeys
from crescando.engine.scan.write.capture import ChangeRecorder
from crescando.engine.scan.write.writer import fit_to_column
from crescando.engine.storage.segment import Block, Segment
from crescando.engine.storage.segment_set import SMALL_ROWS, SegmentSet
from crescando.engine.storage.table import ScanTable
from crescando.engine.validate import validate_merge

INSERTED_VALUES = 1 << 17
"""The values of new rows that one step stores."""


class _MergeKeys(StagedKeys):
    """A row loses its action if a second one changes, or inserts, the same key.

    Without a declared key, a change names its row by the row key, and an insert needs no lookup.
    """

    def __init__(self, shape: MergeShape, source: ScanTable, table: ScanTable) -> None:
        super().__init__(source, table, (KEY_POSITION, KEY_ORDINAL) if KEY_POSITION in source.types else ())
        self._shape = shape
        self._is_appended: Mask = np.zeros(self.n_rows, np.bool_)
        self.actions: Actions = np.zeros(self.n_rows + 1, np.int8)
        """The last is that of the row -1."""
        self._changes: KeyTable | None = None
        self._inserts: KeyTable | None = None

    def _select(self, block: Block, numbers: slice) -> Mask:
        action = block.column(self._shape.action)
        self.actions[numbers] = action.data
        last = Action.INSERT if self._shape.inserts else Action.DELETE
        is_selected: Mask = action.known() & (action.data >= Action.UPDATE) & (action.data <= last)
        if not self._table.schema.declared_key:
            is_insert, live = is_selected & (action.data == Action.INSERT), block.live()
            self._is_appended[numbers] = is_insert if live is None else is_insert & live
            is_selected &= ~is_insert
        return is_selected

    def index(self) -> Iterator[None]:
        yield from self._read()
        actions = self.actions[:-1]
        actions *= self.is_used
        n_inserts = int(np.count_nonzero(actions == Action.INSERT))
        n_changes = int(np.count_nonzero(self.is_used)) - n_inserts
        self._changes, self._inserts = (self._new_table(n) if n else None for n in (n_changes, n_inserts))
        for numbers in self._steps():
            is_insert = actions[numbers] == Action.INSERT
            for table, is_added in (
                (self._changes, self.is_used[numbers] & ~is_insert),
                (self._inserts, is_insert),
            ):
                for repeated in table.add(is_added.nonzero()[0] + numbers.start) if table else ():
                    actions[repeated] = 0
            actions[numbers][self._is_appended[numbers]] = Action.INSERT
            yield

    def find(self, segment: Segment, rows: I64 | slice) -> tuple[I64, Actions]:
        words = self._words_of(segment, rows)
        found = np.full(len(words[0]), -1) if self._changes is None else self._changes.find(words)
        actions = self.actions[found]
        if self._inserts is not None:
            actions[self.actions[self._inserts.find(words)] != 0] = Action.DELETE
        return found, actions


class MergeBranch(StagedBranch[_MergeKeys]):
    """Raises `StatementError` if the statement does not suit its tables."""

    input_strings = staged_keys.STRING_STEP_ROWS

    def __init__(self, table: ScanTable, source: ScanTable, shape: MergeShape, *, is_prepared: bool) -> None:
        validate_merge(shape, table.schema, source.schema)
        self.source, self._merge = source, shape
        self._staged_ids = [x.id for x in source.schema.columns if x.id not in (shape.action, *ROW_KEY_IDS)]
        self._new_rows = table.without_rows()
        super().__init__(table, shape, is_prepared=is_prepared)
        source.n_branches += 1

    @property
    def _dictionaries(self) -> dict[int, Dictionary]:
        return {x: self.table.dictionaries[x] for x in self._staged_ids if x in self.table.dictionaries}

    @property
    def n_bytes(self) -> int:
        """See `Branch.n_bytes`."""
        return super().n_bytes + self._new_rows.segment_bytes

    def close(self) -> None:
        """See `Branch.close`."""
        if self.is_open:
            self.source.n_branches -= 1
        super().close()
        self._new_rows = self.table.without_rows()

    def _new_keys(self) -> _MergeKeys:
        self._new_rows = self.table.without_rows()
        return _MergeKeys(self._merge, self.source, self.table)

    def _take_in(self, keys: _MergeKeys) -> Iterator[None]:
        yield from keys.index()
        n_rows_max = staged_keys.STRING_STEP_ROWS if self._dictionaries else staged_keys.STEP_ROWS
        n_rows_max = min(n_rows_max, max(INSERTED_VALUES // max(len(self._staged_ids), 1), 1))
        for block, numbers in keys.blocks(n_rows_max) if self._merge.inserts else ():
            if len(rows := (keys.actions[numbers] == Action.INSERT).nonzero()[0]):
                self._build(block, rows, self._new_rows)
                yield
        for segment in self._new_rows.all_segments() if self.table.schema.primary_key else ():
            if segment.n_rows >= SMALL_ROWS:
                segment.index(self.table.key_ids)
                yield

    def _build(self, block: Block, rows: I64, new_rows: SegmentSet) -> None:
        values, kept = self._fitted({each: block.take(each, rows) for each in self._staged_ids})
        rows = rows[kept]
        for key_id in self.table.key_ids:
            # The hidden key of a staged row is unique among all tables.
            values[key_id] = normalise_zero(values[key_id]) if key_id in values else block.take(key_id, rows)
        new_rows.add_rows(np.full(len(rows), block.segment.range_index), values, block.positions(rows))

    def _values(self, columns: Collection[int], staged: I64) -> tuple[dict[int, Value], I64 | slice]:
        return self._fitted(super()._values(columns, staged)[0])

    def _fitted(self, values: dict[int, Value]) -> tuple[dict[int, Value], I64 | slice]:
        fitted, errors = (
            {key: fit_to_column(self.table, key, localised(x)) for key, x in values.items()},
            None,
        )
        for each in fitted.values():
            errors = merge_errors(errors, each.error)
        if errors is None or not errors.any():
            return fitted, slice(None)
        kept = (errors == 0).nonzero()[0]
        return {key: each.take(kept) for key, each in fitted.items()}, kept

    def apply(self, position: int, step: int, recorder: ChangeRecorder | None) -> I64:
        """Change the table and close the branch; return the number of written rows in each key range."""
        revisions, table = self._finish(), self.table
        counts, capture = (
            np.zeros(len(table.ranges), np.int64),
            partial(self._capture, recorder, position, step),
        )
        for revision in revisions:
            with capture(revision.segment, revision.is_applied, existed=True, exists=True):
                counts[revision.segment.range_index] += self._install_updates(revision)
            with capture(revision.segment, revision.is_deleted, existed=True, exists=False):
                counts[revision.segment.range_index] += self._install_deletes(revision)
        for segment in self._new_rows.all_segments():
            with capture(segment, segment.live_rows(), existed=False, exists=True):
                counts[segment.range_index] += segment.n_rows
        table.absorb(self._new_rows)
        table.n_changed += int(counts.sum())
        self.string_bytes = 0  # Rows use them now.
        self.close()
        return counts

    @contextmanager
    def _capture(
        self,
        recorder: ChangeRecorder | None,
        position: int,
        step: int,
        segment: Segment,
        is_written: Mask,
        *,
        existed: bool,
        exists: bool,
    ) -> Iterator[None]:
        """Record for feeds how a ``with`` block changes some rows."""
        if recorder is None:
            yield
            return
        block, rows = self._block(segment, 0, segment.n_rows), is_written[: segment.n_rows].nonzero()[0]
        recorder.before(block, rows, existed)
        yield
        positions, order = np.full(len(rows), position), np.full(len(rows), step)
        recorder.after(block, rows, exists, positions, order, np.full(len(rows), segment.range_index))
