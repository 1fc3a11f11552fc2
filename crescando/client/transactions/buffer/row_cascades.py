"""The foreign keys that reference the row of a delete by key; see `row_statements`.

The rows that the delete cascades to are found in the only replica, and locked without a wait. Nothing changes
until all of them are known, so the statement can still be declined. That happens for a violation, for SET
NULL and SET DEFAULT, for many rows, and for a table that would lose rows through two keys.
"""

from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from typing import NamedTuple

from crescando.catalog.constraints import ForeignKey
from crescando.client.transactions import write_paths
from crescando.client.transactions.buffer.enforcement import Tables
from crescando.client.transactions.buffer.layout import TableLayout, Values, projector
from crescando.client.transactions.buffer.locking_overlay import LockingOverlay
from crescando.client.transactions.buffer.lookups import Lookup
from crescando.client.transactions.commit.rounds import SHARED_MAX
from crescando.locking.modes import LockMode, LockStrength


@dataclass(slots=True)
class _Deletion:
    """What one statement has found so far."""

    origin: LockingOverlay
    keys: dict[LockingOverlay, list[Values]] = field(default_factory=dict)
    """The rows to delete in each referencing table that it has read."""
    deferred: list[tuple[str, ForeignKey, list[Values]]] = field(default_factory=list)
    n_rows: int = 0


class _Child(NamedTuple):
    """A foreign key in one version of the table that declares it."""

    layout: TableLayout
    lookup: Lookup
    project: Callable[[Values], Values]
    cascade: Cascade


class Cascade:
    """What deleting rows of one table requires of its unique keys and of the tables that reference it."""

    def __init__(self, layout: TableLayout) -> None:
        self._unique = [
            (projector(layout, layout.parts_of(key)), layout.lock_namer(key)) for key in layout.other_keys
        ]
        self._references = [
            (each.table, each.key, projector(layout, layout.indices_of(each.key.references)))
            for each in layout.schema.referenced_by
        ]
        self._children: dict[int, _Child] = {}

    def run(self, overlay: LockingOverlay, row: Values, tables: Tables) -> bool:
        """Delete the rows that depend on a locked row, or return False without a change."""
        deletion = _Deletion(overlay)
        if tables.draft is not None or not self._collect(overlay, [row], tables, deletion):
            return False
        for child, keys in deletion.keys.items():
            child.is_used = True
            if keys:
                child.put(dict.fromkeys(keys))
        for table, key, values in deletion.deferred:
            tables.enforcement.deferred.add(table, key, dict.fromkeys(values, False))
        return True

    def _collect(
        self, overlay: LockingOverlay, rows: Collection[Values], tables: Tables, deletion: _Deletion
    ) -> bool:
        """Lock the unique values of some rows, and add the rows that reference them to `deletion`."""
        for project, name_of in self._unique:
            for values in map(project, rows):
                if None not in values and not overlay.locker.try_acquire(
                    name_of(values), LockStrength.UPDATE
                ):
                    return False
        for at, (_, _, project) in enumerate(self._references):
            lost = [values for values in map(project, rows) if None not in values]
            if lost and not self._follow(at, overlay, lost, tables, deletion):
                return False
        return True

    def _follow(
        self, at: int, parent: LockingOverlay, lost: list[Values], tables: Tables, deletion: _Deletion
    ) -> bool:
        """Apply one foreign key to the values that its parent table loses."""
        table, key, _ = self._references[at]
        schema = tables.catalog().get(table)
        if schema is None or schema.locked_by or schema.followed or not schema.declared_key:
            return False
        only_reads = key.on_delete in ("no action", "restrict")
        mode = LockMode.LOCKED_ROWS if only_reads else LockMode.ROW_EXCLUSIVE
        if not parent.locker.try_lock_table(schema.id, mode):
            return False
        overlay = tables.overlay_of(schema)
        assert isinstance(overlay, LockingOverlay)
        if (child := self._child(at, overlay.layout)) is None:
            return False
        planned = deletion.keys.setdefault(overlay, [])
        if tables.enforcement.deferred.applies_to(table, key):
            deletion.deferred.append((table, key, lost))
            if key.on_delete == "no action":
                return True
        if (keys := overlay.keys_now(child.lookup, lost)) is None:
            return False
        if not keys:
            return True
        deletion.n_rows += len(keys)
        is_large = deletion.n_rows > SHARED_MAX or write_paths.is_large(deletion.n_rows)
        if key.on_delete != "cascade" or is_large or planned or overlay is deletion.origin:
            return False
        # Unless more depends on their values, the commit need only validate which rows have the reference.
        is_validated = bool(child.cascade._unique or child.cascade._references)
        rows = overlay.lock_now(keys, LockStrength.UPDATE, is_validated=is_validated)
        # A row can have received another parent before it was locked.
        if rows is None or not set(lost).issuperset(map(child.project, rows)):
            return False
        planned += keys
        return child.cascade._collect(overlay, rows, tables, deletion)

    def _child(self, at: int, layout: TableLayout) -> _Child | None:
        """Return None if this version of the referencing table lacks the key."""
        child = self._children.get(at)
        if child is None or child.layout is not layout:
            _, key, _ = self._references[at]
            if key not in layout.foreign_keys:
                return None
            indices = layout.indices_of(key.columns)
            child = _Child(
                layout, Lookup.probing(layout, indices), projector(layout, indices), Cascade(layout)
            )
            self._children[at] = child
        return child
