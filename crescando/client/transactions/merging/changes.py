"""Complete, check and stage the changes that a statement makes to the rows of one table."""

from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial

import numpy as np

from crescando.catalog.constraints import Key, Unique
from crescando.client.bulk.rows import Rows
from crescando.client.execution.claims import furthest_in, furthest_keys
from crescando.client.execution.generated import formulas_of, generated_columns, nulls
from crescando.client.execution.outcome import key_of, rank_of
from crescando.client.integrity.checks import BoundCheck
from crescando.client.integrity.key_changes import (
    Columns,
    HashBag,
    Hashes,
    KeyChanges,
    columns_of,
    hashes_of,
    positions_in,
)
from crescando.client.transactions.merging.effects import Footprint
from crescando.client.transactions.merging.errors import UnmergeableError
from crescando.client.transactions.merging.staging import TAG, StagingArea, StagingTable
from crescando.compute.columns.sort_keys import Mask
from crescando.compute.statement.functions import Cause
from crescando.compute.statement.ranges import ranges_of_table
from crescando.compute.statement.row_errors import rows_rejected
from crescando.compute.statement.row_keys import identifying_key, with_row_key
from crescando.compute.statement.shape import Action, Assignment, Column, ColumnRef, Kind, MergeShape, Shape
from crescando.engine.write_results import Rejection
from crescando.errors import RowsRejectedError
from crescando.roles.protocol.requests import Request
from crescando.schema import DataType, TableSchema


class TableChanges:
    """The changes of one fenced table. Each method takes a page of one or more rows.

    Attributes
    ----------
    old_columns : tuple of str
        What `update` and `delete` need of the stored rows.
    deleted_rows, updated_rows : HashBag
        The `row_hashes` of those rows.
    moved_values : dict
        For each referenced key whose updates cascade, the pages of its old and new values.
    is_amendable : bool
        Whether `amend` may be needed.
    identity_keys : dict
        By column id, the furthest inserted value of each identity column.
    """

    def __init__(self, footprint: Footprint, table: TableSchema, area: StagingArea, seed: int) -> None:
        self.table, self._effects, self._seed = table, footprint.effects[table.name], seed
        self.old_columns = footprint.old_columns(table.name)
        self._moves = footprint.moves_rows(table.name)
        self._inserts = self._effects.inserts or self._moves
        self._checks = [BoundCheck(each, table) for each in footprint.checks(table.name)]
        self._formulas = [each for each in formulas_of(table) if each.column.name in self._effects.assigned]
        self.keys = {each: KeyChanges(table, each, seed) for each in footprint.keys(table.name)}
        self.deleted_rows, self.updated_rows = HashBag(), HashBag()
        self.moved_values: dict[Key, list[tuple[Rows, Rows]]] = {
            key.references: []
            for _, key in footprint.referenced
            if key.table == table.name and key.on_update == "cascade"
        }
        self.identity_keys: dict[int, int] = {}
        keyed = with_row_key(table) if self._effects.assigned or self._effects.deletes else table
        self._key = identifying_key(keyed)
        # Keys are staged even where they do not change, so that an error can report their values.
        staged = {*self._key, *table.key_columns, *self._effects.assigned}
        staged = staged.union(*map(columns_of, self.keys)) if self._effects.assigned else staged
        self.is_amendable = footprint.amends_rows(table.name)
        staged = staged.union(self.old_columns) if self.is_amendable else staged
        names = keyed.column_names if self._inserts else staged
        self._new_staging = partial(area.create, keyed, names, DataType.INT8)
        self.staged: StagingTable = self._new_staging()
        self._referenced = {key.references for _, key in footprint.referenced if key.table == table.name}

    def row_hashes(self, rows: Columns) -> Hashes:
        """Return a hash of each row's `identifying_key`."""
        return hashes_of([rows[name] for name in self._key], self._seed)

    @property
    def has_repeats(self) -> bool:
        """Whether a row may have been updated twice, or deleted twice."""
        return self.updated_rows.has_repeats or self.deleted_rows.has_repeats

    def update(self, old: Columns, values: Columns) -> Columns:
        """Stage new values in the types of their columns; return the `old` columns as they become."""
        new = self._completed(old, values)
        self.updated_rows.add(self.row_hashes(old))
        self._note(old, new)
        if self._moves:
            self._stage(self._only_key(old), Action.DELETE)
            self._stage(new, Action.INSERT)
        else:
            staged = {*self.old_columns, *self._effects.assigned}
            self._stage({name: new[name] for name in staged}, Action.UPDATE)
        return new

    def delete(self, old: Columns) -> None:
        """Stage the removal of stored rows."""
        self.deleted_rows.add(self.row_hashes(old))
        self._note(old, None)
        self._stage(self._only_key(old), Action.DELETE)

    def insert(self, values: Columns) -> Columns:
        """Stage new rows, which have their defaults and generated values; return all their columns."""
        n_rows, columns = len(Rows(values)), self.table.columns
        new = {x.name: values[x.name] if x.name in values else nulls(x, n_rows) for x in columns}
        self._verify(new, new.keys(), new)
        self._note(None, new)
        self.note_identities(new)
        self._stage(new, Action.INSERT)
        return new

    def note_identities(self, rows: Columns) -> None:
        """Add the values of complete rows to `identity_keys`."""
        furthest = {x.id: furthest_in(x, rows[x.name]) for x in self.table.columns if x.identity}
        self.identity_keys = furthest_keys(self.table, self.identity_keys, furthest)

    def amend(
        self, names: Sequence[str], matches: Callable[[Columns], Mask], values: Callable[[Rows], Columns]
    ) -> None:
        """Assign `values` to the new versions of rows that `matches` selects by the columns `names`.

        Staged rows cannot be updated, so all of them move to a new table.
        """

        def selected(page: Columns) -> Mask:
            is_selected: Mask = (page[TAG].values != Action.DELETE) & matches(page)
            return is_selected

        earlier = self.staged
        if not (earlier.n_rows and any(selected(page).any() for page in earlier.pages([*names, TAG]))):
            return
        self.staged = self._new_staging()
        plain: list[Key] = [each for each in self.keys if not isinstance(each, Unique)]
        gained = {each: self.keys[each].gained.ascending().copy() for each in plain}
        for page in earlier.pages(earlier.schema.column_names):
            kept, amended = Rows(page).keep(~(is_selected := selected(page))), Rows(page).keep(is_selected)
            if len(kept):
                self.staged.write(kept.columns, kept.columns[TAG])
            if len(amended):
                new = self._completed(amended.columns, values(amended))
                self._require_unobserved(amended.columns, new, gained)
                for changes in self.keys.values():  # No referenced key changes, so `moved_values` stay.
                    changes.note(amended.columns, new)
                self.staged.write(new, new[TAG])

    def _require_unobserved(self, old: Columns, new: Columns, gained: Mapping[Key, Hashes]) -> None:
        """Raise `UnmergeableError` if a key changes whose intermediate value may cascade or be verified."""
        for key, ascending in gained.items():
            before, after = (self.keys[key].of_rows(each)[0] for each in (old, new))
            replaced = before[before != after]
            if len(replaced) and (key in self._referenced or (positions_in(ascending, replaced) >= 0).any()):
                raise UnmergeableError

    def _completed(self, old: Columns, values: Columns) -> Columns:
        """Return updated rows with their generated columns, or raise the error of an invalid one."""
        new = {**old, **values}
        new |= generated_columns(self._formulas, new, len(Rows(old)))
        self._verify(new, self._effects.assigned, old)
        return new

    def _only_key(self, rows: Columns) -> Columns:
        return {name: rows[name] for name in (*self._key, *self.table.key_columns)}

    def _verify(self, new: Columns, written: Collection[str], identified: Columns) -> None:
        table = self.table
        for column in (each for each in table.columns if each.name in written):
            if not column.nullable and (valid := new[column.name].valid) is not None and not valid.all():
                raise rejection(table, None, identified, ~valid, Cause.NULL_VALUE)
        for check in self._checks:
            if written and not (check.check.columns and set(check.check.columns).isdisjoint(written)):
                columns = {table.column(name).id: new[name] for name in check.check.columns}
                check.verify_columns(columns, len(Rows(new)))

    def _note(self, old: Columns | None, new: Columns | None) -> None:
        for key, changes in self.keys.items():
            if old is None or new is None or not self._effects.assigned.isdisjoint(columns_of(key)):
                changes.note(old, new)
                if old is not None and new is not None and key in self.moved_values:
                    names = columns_of(key)
                    self.moved_values[key].append((Rows(old).only(names), Rows(new).only(names)))

    def _stage(self, rows: Columns, action: Action) -> None:
        self.staged.write(rows, Column(DataType.INT8, np.full(len(Rows(rows)), action, np.int8)))

    def request(self) -> Request:
        """Return the write that applies the staged rows."""
        table, source = self.table, self.staged.schema
        assigned = [x for x in table.columns if x.name in self._effects.assigned and not self._moves]
        shape = MergeShape(
            Kind.UPDATE,
            table.id,
            table.version,
            assignments=tuple(Assignment(each.id, ColumnRef(each.id, each.type)) for each in assigned),
            source=source.id,
            action=source.columns[-1].id,
            inserts=self._inserts,
        )
        return Request(shape, (), ranges_of_table(table), schema=table)


def rejection(
    table: TableSchema, shape: Shape | None, rows: Columns, is_bad: Mask, cause: Cause
) -> RowsRejectedError:
    """Return the error for the smallest declared key, if any, among some rows."""
    keys = Rows(rows).keep(is_bad).only(table.declared_key)
    listed = zip(*(each.to_list() for each in keys.columns.values()), strict=True)
    rejections = (Rejection(key, cause.message) for key in listed)
    smallest = min(rejections, key=rank_of, default=Rejection((), cause.message))
    error = rows_rejected(table, shape, 0, int(is_bad.sum()), key_of(table, smallest), cause.message)
    error.applied = "no"
    return error
