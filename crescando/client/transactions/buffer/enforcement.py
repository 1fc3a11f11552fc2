"""Enforce constraints in a transaction: after each statement, run its cascades and verify what has changed.

The verification reads the stored rows that could collide with a changed value or supply it (`probes`). These
reads are recorded like any other, so the commit aborts if another transaction has invalidated them.
"""

import weakref
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Protocol

from msgspec.structs import replace

from crescando.catalog.constraints import ForeignKey, Key, Unique
from crescando.client.execution.batches import rows_of
from crescando.client.execution.defaults import default_column, default_expression
from crescando.client.execution.dispatcher import Catalog
from crescando.client.execution.generated import formulas_of
from crescando.client.futures.waiting import Steps
from crescando.client.integrity.violations import (
    PendingViolationError,
    dangling,
    duplicate,
    failed,
    orphaned,
    violation,
)
from crescando.client.transactions import write_paths
from crescando.client.transactions.buffer.deferral import ALL_ROWS, ConstraintName, Deferral, current_keys
from crescando.client.transactions.buffer.early_probes import asks_early, deferred_probes, early_probes
from crescando.client.transactions.buffer.layout import FEW, TableLayout, Values, projector
from crescando.client.transactions.buffer.overlay import Mark, Overlay, RowChange
from crescando.client.transactions.buffer.probes import probe_of
from crescando.client.transactions.buffer.units import units_of
from crescando.client.transactions.merging.errors import BusyTableError
from crescando.compute.scalar.terms import cast_for_column, smallest_cause
from crescando.compute.statement.functions import Cause
from crescando.compute.statement.shape import Kind
from crescando.engine.write_results import Count
from crescando.errors import ConstraintError, GlobalKeyError, RowsRejectedError, TransactionTooLargeError
from crescando.expressions.values.fitting import fitted_column, fitted_value
from crescando.locking.modes import LockMode
from crescando.roles.protocol.requests import Request, SchemaChanged
from crescando.schema import ColumnDef, TableSchema
from crescando.sql.tree import LockStrength

CASCADE_DEPTH_MAX = 1_000
"""How many levels of referencing rows one statement may delete or change."""

_WRITING_ACTIONS = frozenset({"cascade", "set null", "set default"})

Write = Callable[[Sequence[Request], bool], Steps[list[Count]]]
"""`Overlay.write`, or a function that builds on it."""

_NetChange = tuple[Values | None, Values | None]
"""A row before and after; None if it did not exist."""

_Link = tuple[str, ForeignKey]
"""A foreign key, with the name of the table that declares it."""


class Tables(Protocol):
    """The tables of a transaction."""

    def catalog(self) -> Catalog:
        """Return their schemas."""

    def refreshed_catalog(self) -> Steps[Catalog]:
        """Return the current schemas."""

    def overlay_of(self, schema: TableSchema) -> Overlay:
        """Return the transaction's view of one."""

    def lock_table(self, name: str, mode: LockMode) -> Steps[None]:
        """Lock one, if the transaction takes locks."""

    def await_validation(self, schema: TableSchema) -> Steps[None]:
        """Wait for the pending constraints of one, and end the statement's attempt with an error."""

    def verify_all_rows(self, table: str, key: ForeignKey | Unique, *, takes_turn: bool) -> Steps[None]:
        """Verify a deferred key in all rows of one. It may raise `BusyTableError` unless it `takes_turn`."""

    def dangling_values(self, table: str, key: ForeignKey) -> Steps[list[Values] | None]:
        """Return the values that violate a key if buffered writes are ignored; None if there are too many."""

    @property
    def forks(self) -> object:
        """Their forks, or None."""

    @property
    def enforcement(self) -> Enforcement:
        """Their constraints."""

    @property
    def draft(self) -> object:
        """The transaction's DDL, or None."""


class Enforcement:
    """The constraints of one transaction."""

    def __init__(self, tables: Tables) -> None:
        # Without a reference cycle, an abandoned transaction releases its locks at once.
        self._tables: Tables = weakref.proxy(tables)
        self.deferred = Deferral()
        self._marks: dict[Overlay, Mark] = {}

    def write(
        self,
        overlay: Overlay,
        write: Write,
        statements: Sequence[Sequence[Request]],
        *,
        skips_duplicates: bool,
        checks_skipped_rows: bool,
    ) -> Steps[list[Count]]:
        """Execute statements, each with its cascades, and verify them together; undo all if that fails."""
        steps = self._write(overlay, write, statements, skips_duplicates, checks_skipped_rows)
        return self._probing_early(overlay, statements, steps) if asks_early(overlay) else steps

    def _probing_early[T](
        self, overlay: Overlay, statements: Sequence[Sequence[Request]], steps: Steps[T]
    ) -> Steps[T]:
        with early_probes(self._tables, overlay, [each for writes in statements for each in writes]):
            return (yield from steps)

    def _write(
        self,
        overlay: Overlay,
        write: Write,
        statements: Sequence[Sequence[Request]],
        skips_duplicates: bool,
        checks_skipped_rows: bool,
    ) -> Steps[list[Count]]:
        schema, self._marks = overlay.layout.schema, {overlay: overlay.mark()}
        deferred = self.deferred.mark()
        if self._tables.catalog().get(schema.name) != schema:
            raise SchemaChanged
        try:
            try:
                counts: list[Count] = []
                changed: dict[Overlay, list[RowChange]] = {}
                for unit in units_of(schema, self._tables.catalog(), statements):
                    for each in unit if checks_skipped_rows and overlay.layout.checks else ():
                        if each.shape.columns and (each.shape.kind is Kind.INSERT or each.arbiters):
                            verify_inserted(overlay.layout, each)
                    more, changes = yield from _collecting(overlay, write(unit, skips_duplicates))
                    for table, rows in (yield from self._cascade(overlay, changes)).items():
                        changed.setdefault(table, []).extend(rows)
                    counts += more
                yield from self._verify(changed, is_batch=len(statements) > 1)
            except RowsRejectedError:
                # Without a read, nothing has shown that the constraint still exists.
                if (
                    not overlay.reads.completed
                    and (yield from self._tables.refreshed_catalog()).get(schema.name) != schema
                ):
                    raise SchemaChanged from None
                raise
        except Exception as error:
            self.deferred.revert(deferred)
            for table, mark in self._marks.items():
                table.revert(mark)
            if isinstance(error, PendingViolationError):
                used = {each.layout.schema.name: each.layout.schema for each in self._marks}
                yield from self._tables.await_validation(used[error.table])
            for table in self._marks:
                table.is_used |= isinstance(error, RowsRejectedError)
            raise
        for table in self._marks:
            table.is_used = True
        return counts

    def is_deferred(self, table: TableSchema, key: ForeignKey | Unique) -> bool:
        """Return whether the verification of a key waits for the commit."""
        is_deferred = self.deferred.applies_to(table.name, key)
        return is_deferred and not (isinstance(key, Unique) and _is_referenced(table, key))

    def verify_deferred(self) -> Steps[None]:
        """Verify the constraints that wait for the commit."""
        with deferred_probes(self._tables):
            yield from self.switch(None, False)

    def switch(self, names: Collection[ConstraintName] | None, is_deferred: bool | None) -> Steps[None]:
        """Execute SET CONSTRAINTS, where None means all. It has no effect if a verification fails."""
        while True:
            try:
                return (yield from self._switch(names, is_deferred))
            except SchemaChanged:  # The fences of other sessions are new versions.
                catalog = yield from self._tables.refreshed_catalog()
                if all(catalog.get(x.layout.schema.name) == x.layout.schema for x in self._marks):
                    raise

    def _switch(self, names: Collection[ConstraintName] | None, is_deferred: bool | None) -> Steps[None]:
        mark, self._marks = self.deferred.mark(), {}
        try:
            for table, key, values in self.deferred.switch(names, is_deferred):
                are_many = self._tables.forks is not None and len(values) > write_paths.BUSY_ROWS
                if isinstance(key, ForeignKey):
                    for link in current_keys(self._tables.catalog(), table, key):
                        if are_many and key.is_valid:
                            yield from self._tables.verify_all_rows(*link, takes_turn=True)
                        elif ALL_ROWS in values:
                            yield from self._verify_staged_references(link, values)
                        else:
                            yield from self._verify_references(link, values, is_late=True)
                elif ALL_ROWS in values or are_many:
                    yield from self._tables.verify_all_rows(table, key, takes_turn=True)
                else:
                    yield from self._verify_deferred_unique(self._table(table), key, list(values))
        except Exception:
            self.deferred.revert(mark)
            raise
        finally:
            for overlay in self._marks:
                overlay.is_used = True

    def _verify_staged_references(self, link: _Link, values: Mapping[Values, bool]) -> Steps[None]:
        """Verify a key after a large write, without waiting for a transaction that has forked a table."""
        with suppress(BusyTableError):
            return (yield from self._tables.verify_all_rows(*link, takes_turn=False))
        if (doubtful := (yield from self._tables.dangling_values(*link))) is None:
            return (yield from self._tables.verify_all_rows(*link, takes_turn=True))
        listed = {**dict.fromkeys(doubtful, values[ALL_ROWS]), **values}
        del listed[ALL_ROWS]
        return (yield from self._verify_references(link, listed, is_late=True))

    def _verify_deferred_unique(self, overlay: Overlay, unique: Unique, values: list[Values]) -> Steps[None]:
        """Lock and verify the values that the transaction's rows still have."""
        lost = set(probe_of(overlay, unique.key).without_local(values))
        kept = [each for each in values if each not in lost]
        yield from overlay.lock(unique.key, kept, LockStrength.NO_KEY_UPDATE)
        # DDL can have moved the rows to a table that only this transaction uses.
        yield from _verify_uniques([(overlay, unique, kept if self._tables.draft is None else values)])

    def _table(self, name: str) -> Overlay:
        schema = self._tables.catalog().get(name)
        if schema is None:
            raise SchemaChanged
        overlay = self._tables.overlay_of(schema)
        self._marks.setdefault(overlay, overlay.mark())
        return overlay

    # Referential actions.

    def _cascade(self, origin: Overlay, changes: list[RowChange]) -> Steps[dict[Overlay, list[RowChange]]]:
        """Run the actions that changes cause, level by level, and return all changes by table."""
        changed, level = {origin: list(changes)}, [(origin, changes)]
        for _ in range(CASCADE_DEPTH_MAX + 1):
            caused = []
            for parent, rows in level:
                net = _net(rows) if parent.layout.schema.referenced_by else []
                for reference in parent.layout.schema.referenced_by:
                    moved = _moved(parent, reference.key.references, net)
                    if moved and (
                        more := (yield from self._act(parent, reference.table, reference.key, moved))
                    ):
                        child = self._table(reference.table)
                        changed.setdefault(child, []).extend(more)
                        caused.append((child, more))
            if not (level := caused):
                return changed
        raise TransactionTooLargeError(
            f"the statement on table {origin.layout.schema.name!r} cascades through more than "
            f"{CASCADE_DEPTH_MAX:,} levels of rows; nothing was changed: begin with the deepest rows"
        )

    def _act(
        self, parent: Overlay, table: str, key: ForeignKey, moved: Mapping[Values, Values | None]
    ) -> Steps[list[RowChange]]:
        """Apply a key's actions to the rows that reference values which have `moved`; see `_moved`."""
        yield from parent.lock(key.references, moved, LockStrength.UPDATE)
        actions = {old: key.on_delete if new is None else key.on_update for old, new in moved.items()}
        only_reads = _WRITING_ACTIONS.isdisjoint(actions.values())
        yield from self._tables.lock_table(
            table, LockMode.LOCKED_ROWS if only_reads else LockMode.ROW_EXCLUSIVE
        )
        child, layout = self._table(table), self._table(table).layout
        if key not in layout.schema.enforced_beyond_key:
            raise SchemaChanged
        restricted = [old for old, action in actions.items() if action == "restrict"]
        if referenced := (yield from _referenced(child, key, restricted)):
            raise orphaned(layout.schema, key, next(iter(referenced)))
        deleted = [old for old, action in actions.items() if action == "cascade" and moved[old] is None]
        updated = {old: new for old, new in moved.items() if new is not None and actions[old] == "cascade"}
        reset = [old for old, action in actions.items() if action in ("set null", "set default")]
        indices, changes = layout.indices_of(key.columns), []
        kinds = [parent.layout.types[index] for index in parent.layout.indices_of(key.references)]
        project, formulas = projector(layout, indices), formulas_of(layout.schema)

        def transform(row: Values) -> Values:
            after, old = list(row), project(row)
            if old in updated:
                for index, kind, value in zip(indices, kinds, updated[old], strict=True):
                    column = layout.schema.columns[index]
                    after[index] = cast_for_column(column, fitted_value(table, column, value), kind)
            else:
                for index in layout.indices_of(key.cleared) if key.cleared and not moved[old] else indices:
                    column = layout.schema.columns[index]
                    value = _default(table, column) if actions[old] == "set default" else None
                    after[index] = cast_for_column(column, value, column.type)
            for each in formulas:
                after[layout.indices[each.column.id]] = each.of_row(dict(zip(layout.ids, after, strict=True)))
            if cause := smallest_cause(after):
                raise failed(layout.schema, key, project(row), "cannot be changed", cause)
            return tuple(after)

        for values, is_delete in ((deleted, True), ([*updated, *reset], False)):
            if values:
                columns = list(zip(*values, strict=True))
                request = layout.delete(*layout.among(indices, columns, child.reads.seed()))
                child.prefetch([request])
                steps: Steps[Any] = (
                    child.write([request], False) if is_delete else child.rewrite(request, transform)
                )
                changes += (yield from _collecting(child, steps))[1]
        return changes

    # Verification.

    def _verify(self, changed: Mapping[Overlay, list[RowChange]], *, is_batch: bool) -> Steps[None]:
        unique: list[tuple[Overlay, Unique, list[Values]]] = []
        linked: dict[_Link, dict[Values, bool]] = {}
        for overlay, rows in changed.items():
            changes, schema = _net(rows), overlay.layout.schema
            # A row that REPLACE overwrites within its statement must satisfy the checks too.
            _verify_checks(overlay, changes if is_batch else [(old, new) for _, old, new in rows])
            for each in schema.enforced_beyond_key:
                if isinstance(each, Unique):
                    new_values = _new_values(overlay, each.key, changes)
                    is_deferred = self.is_deferred(schema, each)
                    yield from _lock_vacated(overlay, each, changes, waits=not is_deferred)
                    if is_deferred:
                        self.deferred.add(schema.name, each, dict.fromkeys(new_values, True))
                    else:
                        unique.append((overlay, each, new_values))
                        yield from overlay.lock(each.key, new_values, LockStrength.NO_KEY_UPDATE)
                elif isinstance(each, ForeignKey):
                    new = dict.fromkeys(_new_values(overlay, each.columns, changes), True)
                    linked.setdefault((schema.name, each), {}).update(new)
            for reference in schema.referenced_by:
                values = linked.setdefault((reference.table, reference.key), {})
                for old in _moved(overlay, reference.key.references, changes):
                    values.setdefault(old, False)
        # Starting the reads first lets them share a round trip and a scan.
        for overlay, constraint, new_values in unique:
            probe_of(overlay, constraint.key).start(new_values)
        try:
            for link, values in linked.items():
                if values and self.deferred.applies_to(*link):
                    self.deferred.add(*link, values)
                elif values:
                    yield from self._verify_references(link, values)
        except ConstraintError:
            yield from _verify_uniques(unique)  # As in PostgreSQL, a duplicate is reported first.
            raise
        yield from _verify_uniques(unique)

    def _verify_references(
        self, link: _Link, values: Mapping[Values, bool], *, is_late: bool = False
    ) -> Steps[None]:
        """Raise an error if one of `values` is referenced but absent."""
        (table, key), missing = link, list(values)
        yield from self._tables.lock_table(key.table, LockMode.LOCKED_ROWS)
        child = self._table(table)
        if key.table in self._tables.catalog() or key.table in (yield from self._tables.refreshed_catalog()):
            parent = self._table(key.table)
            if link not in [(each.table, each.key) for each in parent.layout.schema.referenced_by]:
                raise SchemaChanged
            probe = probe_of(parent, key.references)
            missing = probe.without_local(missing)
            yield from parent.lock_rows_with(key.references, missing, LockStrength.KEY_SHARE)
            # A unique value that this statement has removed cannot be in another stored row.
            found = yield from probe.counts([each for each in missing if values[each] or is_late])
            missing = [each for each in missing if each not in found]
        probe = probe_of(child, key.columns)
        unwritten = probe.without_local(missing)
        referenced = set(missing).difference(unwritten) or (yield from _referenced(child, key, unwritten))
        broken = next((each for each in missing if each in referenced), None)
        if broken is None:
            return
        schema = child.layout.schema
        if key.table not in self._tables.catalog():
            raise violation(schema, key, broken, f"needs table {key.table!r}, which does not exist")
        raise (dangling if values[broken] else orphaned)(schema, key, broken)


def _referenced(child: Overlay, key: ForeignKey, values: Sequence[Values]) -> Steps[dict[Values, int]]:
    """Count the rows that reference some values, after waiting for the transactions that may delete them."""
    if child.locker is not None and child.locker.count_others(child.layout.shared_id):
        yield from child.lock_rows_with(key.columns, values, LockStrength.KEY_SHARE, is_unique=False)
    return (yield from probe_of(child, key.columns).counts(values))


def _lock_vacated(overlay: Overlay, unique: Unique, changes: list[_NetChange], *, waits: bool) -> Steps[None]:
    """Lock the values that rows have lost, so that a transaction that inserts one waits for the outcome.

    Under a deferred constraint, a row can lose a duplicate of a value that another transaction has inserted
    and locked. Removing that duplicate needs no wait.
    """
    if (locker := overlay.locker) is not None:
        names = overlay.layout.lock_names(unique.key, _moved(overlay, unique.key, changes))
        if waits:
            yield from locker.acquire_all(names, LockStrength.UPDATE)
        else:
            yield from locker.attempt(names, LockStrength.UPDATE, skips=True)


def _verify_uniques(keys: Iterable[tuple[Overlay, Unique, list[Values]]]) -> Steps[None]:
    for overlay, unique, values in keys:
        counts = yield from probe_of(overlay, unique.key).counts(values)
        if repeated := [each for each in values if counts[each] > 1]:
            raise duplicate(overlay.layout.schema, unique, repeated[0])


def _is_referenced(schema: TableSchema, unique: Unique) -> bool:
    """Referential actions rely on such a key after every statement, so it is never deferred."""
    return any({*each.key.references} == {*unique.columns} for each in schema.referenced_by)


def _default(table: str, column: ColumnDef) -> Any:
    """Return the physical value that SET DEFAULT assigns."""
    default_expression(column)  # Refuses a value that needs a counter.
    return fitted_column(table, column, default_column(replace(column, nullable=True), 1)).to_list()[0]


def verify_inserted(layout: TableLayout, insert: Request) -> None:
    """Raise `ConstraintError` if a row of an insert violates a CHECK constraint."""
    n_rows = rows_of(insert)
    columns = dict(zip(insert.shape.columns, insert.parameters, strict=False)) if n_rows > FEW else {}
    for check in layout.checks:
        if columns and all(layout.ids[index] in columns for index in check.indices):
            check.verify_columns(columns, n_rows)
        else:
            for row in layout.inserted_rows(insert):
                check.verify_row(row)


def _collecting[T](overlay: Overlay, steps: Steps[T]) -> Steps[tuple[T, list[RowChange]]]:
    """Run a write, and return its result and the rows that it changed."""
    changes = overlay.changes = list[RowChange]()
    try:
        return (yield from steps), changes
    except RowsRejectedError as error:
        schema = overlay.layout.schema
        repeated = [key for key, _, after in changes if after is Cause.DUPLICATE_KEY]
        if repeated and type(error) in (RowsRejectedError, GlobalKeyError):
            raise duplicate(schema, Unique(schema.declared_key, schema.key_name), repeated[0]) from None
        raise
    finally:
        overlay.changes = None


def _net(changes: Iterable[RowChange]) -> list[_NetChange]:
    """Merge the successive changes of each row. The tuple that one change stores is the next one's input."""
    net: list[_NetChange] = []
    latest: dict[int, int] = {}
    for _, before, after in changes:
        index = None if before is None else latest.pop(id(before), None)
        if index is None:
            index = len(net)
            net.append((before, after))
        else:
            net[index] = net[index][0], after
        if after is not None:
            latest[id(after)] = index
    return net


def _moved(overlay: Overlay, names: Key, changes: Iterable[_NetChange]) -> dict[Values, Values | None]:
    """Map the values that rows had in some columns to their other new ones, or to None if they are gone."""
    project = projector(overlay.layout, overlay.layout.parts_of(names))
    pairs = [(project(before), after and project(after)) for before, after in changes if before is not None]
    return {old: new for old, new in pairs if old != new and None not in old}


def _new_values(overlay: Overlay, names: Key, changes: Iterable[_NetChange]) -> list[Values]:
    """Return the distinct values without NULL that rows have received in some columns."""
    project = projector(overlay.layout, overlay.layout.parts_of(names))
    pairs = [(before and project(before), project(after)) for before, after in changes if after is not None]
    return list({new: None for old, new in pairs if old != new and None not in new})


def _verify_checks(overlay: Overlay, changes: Sequence[_NetChange]) -> None:
    for check in overlay.layout.checks:
        for before, after in changes:
            if after is not None and (
                before is None or any(before[x] is not after[x] for x in check.indices)
            ):
                check.verify_row(after)
