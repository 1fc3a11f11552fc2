"""Run the referential actions of a merge, level by level, on the rows of the referencing tables."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial

import numpy as np
from msgspec.structs import replace

from crescando.catalog.constraints import ForeignKey
from crescando.client.alteration.validation import Rows as StoredRows
from crescando.client.bulk.rows import Rows
from crescando.client.execution.defaults import default_column, default_expression
from crescando.client.integrity.key_changes import Columns, HashBag, Hashes, hashes_of, positions_in
from crescando.client.transactions.buffer import enforcement
from crescando.client.transactions.merging.changes import TableChanges
from crescando.client.transactions.merging.effects import WRITING_ACTIONS, Link
from crescando.client.transactions.merging.errors import UnmergeableError
from crescando.compute.columns.sort_keys import Mask
from crescando.compute.statement.shape import Column
from crescando.expressions.values.coercion import coerced_column
from crescando.expressions.values.columns import null_column
from crescando.expressions.values.fitting import fitted_column
from crescando.schema import ColumnDef


def run_actions(
    links: Sequence[Link], changes: Mapping[str, TableChanges], stored: Callable[[str], StoredRows], seed: int
) -> None:
    """Stage what the actions of some foreign keys change.

    All deletes come first, so that no deleted row is also updated. Raises `UnmergeableError` if they have
    too many levels; see also `TableChanges.amend`.
    """
    deleting, updating = list[_Action](), list[_Action]()
    for table, key in (each for each in links if each.table in changes):
        for action, is_delete in ((key.on_delete, True), (key.on_update, False)):
            if action in WRITING_ACTIONS:
                actions = deleting if is_delete and action == "cascade" else updating
                actions.append(_Action(key, changes[key.table], changes[table], is_delete, seed))
    for actions in (deleting, updating):
        depth = 0
        while due := [each for each in actions if each.is_due]:
            depth += 1
            if depth > enforcement.CASCADE_DEPTH_MAX:
                raise UnmergeableError
            for each in due:
                each.run(stored(each.child.table.name))


class _Action:
    """The action of a foreign key on deletes, or else on updates, of its referenced rows."""

    def __init__(
        self, key: ForeignKey, parent: TableChanges, child: TableChanges, is_delete: bool, seed: int
    ) -> None:
        self._key, self._parent, self.child, self._is_delete, self._seed = key, parent, child, is_delete, seed
        self._action = key.on_delete if is_delete else key.on_update
        referenced = parent.keys[key.references]
        self._lost: HashBag = referenced.deleted if is_delete else referenced.updated
        self._handled: Hashes = np.zeros(0, np.uint64)

    @property
    def is_due(self) -> bool:
        """Whether values have disappeared since its last run."""
        return len(self._lost) > len(self._handled)

    def run(self, stored: StoredRows) -> None:
        """Change the rows that reference those values."""
        lost = self._lost.ascending().copy()
        wanted, self._handled = lost[positions_in(self._handled, lost) < 0], lost
        is_deleting = self._is_delete and self._action == "cascade"
        new_values = None if is_deleting else self._new_values()
        if new_values is not None and self.child.is_amendable:
            self.child.amend(self._key.columns, partial(self._have_any, wanted), new_values)
        for rows in self._referencing(stored, wanted):
            if new_values is None:
                self.child.delete(rows.columns)
            else:
                self.child.update(rows.columns, new_values(rows))

    def _have_any(self, wanted: Hashes, rows: Columns) -> Mask:
        hashes, is_complete = self.child.keys[self._key.columns].of_rows(rows)
        return is_complete & (positions_in(wanted, hashes) >= 0)

    def _referencing(self, stored: StoredRows, wanted: Hashes) -> Iterator[Rows]:
        """Yield the rows that have one of some values, and have been neither deleted nor updated."""
        child, names = self.child, self.child.old_columns
        changed = np.sort(np.concatenate([child.deleted_rows.ascending(), child.updated_rows.ascending()]))
        for page in stored.pages(names):
            rows = Rows(dict(zip(names, page, strict=True)))
            rows = rows.keep(self._have_any(wanted, rows.columns))
            if len(rows) and len(changed):
                rows = rows.keep(positions_in(changed, child.row_hashes(rows.columns)) < 0)
            if len(rows):
                yield rows

    def _new_values(self) -> Callable[[Rows], Mapping[str, Column]]:
        table, key = self.child.table, self._key
        if self._action != "cascade":
            columns = list(map(table.column, key.cleared if key.cleared and self._is_delete else key.columns))
            return lambda rows: {each.name: self._reset(each, len(rows)) for each in columns}
        old, new = (Rows.join(each) for each in zip(*self._parent.moved_values[key.references], strict=True))
        hashes = hashes_of(old.columns.values(), self._seed)
        order = hashes.argsort()
        ascending = hashes[order]

        def cascaded(rows: Rows) -> Mapping[str, Column]:
            found = positions_in(ascending, hashes_of(rows.only(key.columns).columns.values(), self._seed))
            columns = [replace(table.column(name), nullable=True) for name in key.columns]
            pairs = zip(columns, new.take(order[found]).columns.values(), strict=True)
            return {x.name: fitted_column(table.name, x, coerced_column(values, x)) for x, values in pairs}

        return cascaded

    def _reset(self, column: ColumnDef, n_rows: int) -> Column:
        column = replace(column, nullable=True)
        if self._action == "set null":
            return null_column(column, n_rows)
        default_expression(column)  # Refuses a value that needs a counter.
        return fitted_column(self.child.table.name, column, default_column(column, n_rows))
