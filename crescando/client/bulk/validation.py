"""Verify the unique and foreign keys of a bulk load, on the state after the whole load.

Workers check each row on its own. The driver locks the tables, and reads the staged rows from storage. Like a
merge, it keeps only the hashes of the values that each key gains and loses; see `integrity.key_changes`.
"""

from collections.abc import Callable, Mapping, Sequence

import numpy as np
from numpy.typing import NDArray

from crescando.catalog.constraints import ForeignKey, Key, Reference, Unique
from crescando.client.bulk.load_effects import LoadEffects, effects_of
from crescando.client.bulk.load_plan import LoadPlan, RowChecks
from crescando.client.bulk.paging import InterruptedReadError
from crescando.client.bulk.rows import Rows
from crescando.client.bulk.staged_rows import Share, StagedShares
from crescando.client.bulk.stored_rows import Filter, filter_for, read_stored
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.futures.waiting import Steps
from crescando.client.integrity.key_changes import (
    HashBag,
    Hashes,
    KeyChanges,
    Occurrences,
    columns_of,
    hashes_of,
    positions_in,
    share_only_a_hash,
)
from crescando.client.integrity.keys import ComputedKey
from crescando.client.integrity.violations import dangling, duplicate, orphaned
from crescando.compute.statement.shape import Column
from crescando.expressions.expression import ColumnName, Expr, call, connect
from crescando.schema import TableSchema

LOOKUP_ROWS = 65_536
"""The values of a load with up to this many rows are kept, so that storage need only look those up."""

Values = list[tuple[object, ...]]


class Validation:
    """One attempt; `tables` are the locked tables, by name. `read_again` serves the report of a violation."""

    def __init__(
        self,
        dispatcher: Dispatcher,
        plan: LoadPlan,
        tables: Mapping[str, TableSchema],
        read_again: Callable[[], StagedShares],
    ) -> None:
        self._dispatcher, self._plan, self._tables, self._read_again = dispatcher, plan, tables, read_again
        self.table = table = next(each for each in tables.values() if each.id == plan.table.id)
        self._checks = RowChecks(table, plan.driver_checks)
        self._seed = int.from_bytes(dispatcher.nonce()[:7])
        keys: list[Key] = [each.key for each in plan.uniques]
        for each in (*(Reference(table.name, key) for key in plan.foreign_keys), *plan.rules.references):
            keys += [each.key.columns] if each.table == table.name else []
            keys += [each.key.references] if each.key.table == table.name else []
        self._keys = {key: KeyChanges(table, key, self._seed) for key in keys}
        self._kept: list[Rows] | None = [Rows.empty(plan.table, plan.needed)]
        """Both versions of all affected rows, while they are few."""
        self._n_rows = 0

    def add(self, share: Share) -> Steps[None]:
        """Record what some staged rows change; raise if they cannot be written."""
        if self._plan.needed:
            self.note((yield from effects_of(self._dispatcher, self._plan, self.table, share)))

    def note(self, effects: LoadEffects) -> None:
        """Record changes of the table."""
        inserted, before, after, deleted = effects
        for old, new in ((None, inserted), (before, after), (deleted, None)):
            if new is not None:
                self._checks.verify(new)
            for changes in self._keys.values() if old or new else ():
                changes.note(None if old is None else old.columns, None if new is None else new.columns)
        self._n_rows += len(inserted) + len(after) + len(deleted)
        self._kept = None if self._kept is None or self._n_rows > LOOKUP_ROWS else [*self._kept, *effects]

    def steps(self) -> Steps[None]:
        """Raise `ConstraintError` if the commit would violate a key. Call it after adding all shares."""
        yield from self._note_replaced()
        for unique in self._plan.uniques:
            yield from self._check_unique(unique)
        for key in self._plan.foreign_keys:
            yield from self._check_foreign_key(key)
        for reference in self._plan.rules.references:
            yield from self._check_reference(reference)

    def _note_replaced(self) -> Steps[None]:
        """Record the deletion of the rows that match ``replace_where``, if a key can lose values by it."""
        plan = self._plan
        if plan.replace_where is None or not (plan.uniques or plan.rules.references):
            return
        none = Rows.empty(plan.table, plan.needed)

        def note(page: Sequence[Column]) -> None:
            self.note(LoadEffects(none, none, none, Rows(dict(zip(plan.needed, page, strict=True)))))

        outputs = [ColumnName(name) for name in plan.needed]
        yield from read_stored(
            self._dispatcher, self.table, outputs, Filter(replaced=plan.replace_where), note
        )

    def _check_unique(self, unique: Unique) -> Steps[None]:
        table, key = self.table, unique.key
        gained = self._keys[key].gained.distinct()
        counts = yield from self._counts(table, key, gained, key)
        for hashed in gained[counts > 1][:1]:
            written = yield from self._written_values(key, hashed)
            stored = [] if len(written) > 1 else (yield from self._stored_values(key, hashed))
            if share_only_a_hash(table, unique, [*written, *stored]):
                raise InterruptedReadError(
                    "two keys have the same hash"
                )  # The next attempt has another seed.
            cause = "already exists" if stored else "occurs more than once in the load"
            raise duplicate(table, unique, written[0], cause)

    def _check_foreign_key(self, key: ForeignKey) -> Steps[None]:
        missing = self._keys[key.columns].gained.distinct()
        if (parent := self._tables.get(key.table)) is not None:
            missing = missing[(yield from self._counts(parent, key.references, missing, key.columns)) < 1]
        for hashed in missing[:1]:
            raise dangling(self.table, key, (yield from self._written_values(key.columns, hashed))[0])

    def _check_reference(self, reference: Reference) -> Steps[None]:
        key, child = reference.key, self._tables[reference.table]
        parent, old = self._keys[key.references], HashBag()
        own_key: Key | None = key.references
        if not self._plan.replaces_all:
            old.add(parent.deleted.ascending())
            old.add(parent.updated.ascending())
        elif child.id != self.table.id:  # Otherwise all its rows are new, and were checked as such.
            yield from self._stored_hashes(self.table, key.references, None, old.add)
            own_key = None
        # Referenced values are unique, so only a written row can take one over.
        lost = old.distinct()
        lost = lost[positions_in(parent.gained.ascending(), lost) < 0]
        for hashed in lost[(yield from self._counts(child, key.columns, lost, own_key)) > 0][:1]:
            raise orphaned(child, key, (yield from self._stored_values(key.references, hashed))[0])

    def _counts(
        self, table: TableSchema, key: Key, wanted: Hashes, own_key: Key | None
    ) -> Steps[NDArray[np.int32]]:
        """Count the rows of a table that would have each of some values of `own_key`, in the loaded table.

        For another table, only the difference between none and some is reliable.
        """
        found, is_own = Occurrences(wanted), table.id == self.table.id
        if len(wanted) and not (is_own and self._plan.replaces_all):
            values = None
            if self._kept is not None and own_key is not None:
                values = self._with_hashes(own_key, Rows.join(self._kept), wanted).distinct()
            yield from self._stored_hashes(table, key, values, found.add)
        if is_own:
            found.apply(self._keys[key])
        return found.counts

    def _stored_hashes(
        self, table: TableSchema, key: Key, values: Rows | None, consume: Callable[[Hashes], None]
    ) -> Steps[None]:
        """Pass on the hashes of a key in the stored rows: in all, or at least in those with some values."""
        wanted = self._filter(table, key, values)

        def of_inputs(page: Sequence[Column]) -> None:
            if len(found := self._key_values(key, Rows(dict(zip(self._inputs(key), page, strict=True))))):
                consume(hashes_of(found.columns.values(), self._seed))

        def of_hashes(page: Sequence[Column]) -> None:
            consume(page[0].values.view(np.uint64))

        outputs: list[Expr] = list(map(ColumnName, self._inputs(key)))
        if isinstance(key, Unique):
            return read_stored(self._dispatcher, table, outputs, wanted, of_inputs)
        hashed, is_distinct = call("hash_row", self._seed, *outputs), table.id != self.table.id
        return read_stored(self._dispatcher, table, [hashed], wanted, of_hashes, is_distinct=is_distinct)

    def _filter(self, table: TableSchema, key: Key, values: Rows | None) -> Filter:
        """Return a filter for at least the rows that have a key, or else one of some of its values."""
        if isinstance(key, Unique):
            computed = ComputedKey(key, table)
            terms, where = computed.expressions, computed.where
        else:
            terms = list(map(ColumnName, key))
            where = connect("and", *(each.is_not_null() for each in terms))
        return (Filter() if values is None else filter_for(self._dispatcher, terms, values)).also(where)

    def _stored_values(self, key: Key, hashed: np.uint64) -> Steps[Values]:
        """Return the values with some hash in the stored rows of the loaded table."""
        found, names, wanted = Values(), self._inputs(key), self._filter(self.table, key, None)
        outputs = list(map(ColumnName, names))
        if not isinstance(key, Unique):
            wanted = wanted.also(call("hash_row", self._seed, *outputs) == int(hashed.astype(np.int64)))

        def add(page: Sequence[Column]) -> None:
            rows = self._with_hashes(key, Rows(dict(zip(names, page, strict=True))), np.array([hashed]))
            found.extend(map(rows.row, range(len(rows))))

        yield from read_stored(self._dispatcher, self.table, outputs, wanted, add)
        return _required(found)

    def _written_values(self, key: Key, hashed: np.uint64) -> Steps[Values]:
        """Return the values with some hash that the commit writes, up to two."""
        found: Values = []
        shares = self._read_again()
        while len(found) < 2 and (share := (yield from shares.next())) is not None:
            effects = yield from effects_of(self._dispatcher, self._plan, self.table, share)
            for written in filter(len, (effects.inserted, effects.after)):
                rows = self._with_hashes(key, written, np.array([hashed]))
                found += map(rows.row, range(min(len(rows), 2)))
        return _required(found)

    def _inputs(self, key: Key) -> tuple[str, ...]:
        """Return the columns of a key. An expression can be constant, but some column must count the rows."""
        return columns_of(key) or self._plan.needed[:1]

    def _key_values(self, key: Key, rows: Rows) -> Rows:
        """Return the values of a key of the loaded table, in those rows that are not exempt."""
        if not isinstance(key, Unique):
            return rows.only(key).without_nulls()
        parts = ComputedKey(key, self.table).of_columns(rows.only(self._inputs(key)).columns)
        return Rows({str(at): each for at, each in enumerate(parts)})

    def _with_hashes(self, key: Key, rows: Rows, wanted: Hashes) -> Rows:
        """Like `_key_values`, but only those with one of some ascending hashes."""
        if not len(values := self._key_values(key, rows)):
            return values
        return values.keep(positions_in(wanted, hashes_of(values.columns.values(), self._seed)) >= 0)


def _required(values: Values) -> Values:
    if not values:
        raise InterruptedReadError("the table has changed, so its lock was lost")
    return values
