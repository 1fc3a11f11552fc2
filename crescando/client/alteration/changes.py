"""ALTER and DROP TABLE. Each blocks, waits for locks, and takes effect at one log position."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import replace as with_fields

import numpy as np
from msgspec.structs import replace

from crescando.catalog.constraints import ForeignKey
from crescando.catalog.references import with_names
from crescando.client.alteration.attempts import SchemaChange
from crescando.client.alteration.columns import fill_in_storage, prepared_columns
from crescando.client.alteration.copies import create_copy, fill, on_copy, require_room, with_identities
from crescando.client.alteration.definitions import (
    Alteration,
    Requirements,
    pending_constraints,
    prepared_schema,
    requirements,
)
from crescando.client.alteration.dependents import dependents, require_readable_views
from crescando.client.alteration.validation import Rows, extreme, is_empty, null_violation, verify
from crescando.client.alteration.views import renamed_columns, views_on
from crescando.client.execution.dispatcher import Catalog, Dispatcher
from crescando.client.futures.procedures import procedure
from crescando.client.locks.catalog import Locked, require_unlocked, table_of
from crescando.compute.statement.partitioner import with_fingerprint
from crescando.compute.statement.shape import Column
from crescando.errors import OUTDATED, RefusedError, StatementError
from crescando.roles.protocol.requests import Request
from crescando.schema import DataType, TableSchema, sources_of


def alter_table(
    dispatcher: Dispatcher, name: str, change: Callable[[TableSchema], TableSchema], timeout_s: float | None
) -> None:
    """Apply the definition that `change` returns, validating or rewriting the rows if necessary.

    Parameters
    ----------
    change : callable
        A pure function of the current schema, called again after a race. Columns are matched by id and keep
        their order; one with the id -1 is new.

    Raises
    ------
    ConstraintError
        If existing rows violate the new definition.
    RefusedError
        If a name is taken, or a foreign key or view would be left without its target.
    """

    def plan(old: TableSchema, _catalog: Catalog) -> Alteration:
        return Alteration(replace(change(old), id=old.id, version=old.version))

    apply_alteration(dispatcher, name, plan, timeout_s)


@procedure
def apply_alteration(
    dispatcher: Dispatcher,
    name: str,
    plan: Callable[[TableSchema, Catalog], Alteration],
    timeout_s: float | None,
    fetched: Catalog | None = None,
) -> None:
    """Like `alter_table`, for a function that returns the whole `Alteration`; see `SchemaChange.run`."""
    from crescando.client.execution.defaults import restart

    statement = SchemaChange(dispatcher, timeout_s, f"the change of table {name!r}")
    statement.announce([name])
    restarts: list[tuple[TableSchema, str, int]] = []

    def attempt(catalog: Catalog) -> None:
        old = table_of(catalog, name)
        require_unlocked([old])
        alteration = plan(old, catalog)
        new = with_names(prepared_schema(alteration.table))
        if (_partition_key_type(new), new.partition) != (_partition_key_type(old), old.partition):
            new = with_fingerprint(new)
        changes_others = bool(alteration.referrers or alteration.views)
        # Only a copy can undo a restart, or apply several at once.
        needs_copy = len(alteration.restarts) > (dispatcher.draft is None)
        if new == old and not (alteration.using or changes_others or needs_copy):
            restarts.extend((old, *each) for each in alteration.restarts.items())
            return
        names = renamed_columns(old, new)
        renamed = tuple(replace(each, name=names.get(each.name, each.name)) for each in old.columns)
        if new != replace(old, name=new.name, columns=renamed, comments=new.comments):
            require_table(old)  # A view can only get new names.
        if new.name != old.name and new.declared_key:
            new = replace(new, primary_key_name=new.primary_key_name or old.key_name)
        alteration = with_fields(alteration, table=new)
        require_readable_views(dispatcher, alteration.remaining(catalog), old, new)
        needed = requirements(alteration.remaining(catalog), old, alteration)
        others = [*needed.other_tables, *(each.name for each in alteration.referrers)]
        views = dispatcher.root.view_planner.following_views(alteration.remaining(catalog), old, new)
        statement.announce([*needed.relinked, *others, *sources_of(catalog, [*views, old])])
        # If a name passes to another column, the catalog cannot detect a new view on it; a lock can.
        if not needed.needs_rows and names.keys().isdisjoint(new.column_names):
            try:
                statement.commit([new, *alteration.referrers, *views], alteration.views)
            except RefusedError:
                current = statement.result(statement.backend.catalog.refresh())
                if views_on(current.values(), name) != views_on(catalog.values(), name):
                    raise RefusedError(OUTDATED) from None
                raise
            return
        tables = [old, *(catalog[each] for each in others if each in catalog)]
        if dispatcher.draft is None and (pending := pending_constraints(catalog, old, needed)) is not None:
            tables = [replace(each, pending=pending if each is old else ()) for each in tables]
        with (
            prepared_columns(statement, old, alteration) if needed.is_rewritten else nullcontext() as columns,
            statement.locking(tables) as held,
        ):
            # A view may have been created before the lock, which does not change the table's version.
            current = alteration.remaining(statement.backend.catalog.tables)
            require_readable_views(dispatcher, current, old, new)
            views = dispatcher.root.view_planner.following_views(current, old, new)
            _alter_locked(statement, held, held[name], alteration, needed, views, columns)

    statement.run(attempt, fetched)
    for table, column, value in restarts:
        statement.wait(restart(statement.backend, table, table.column(column), value))


def _alter_locked(
    statement: SchemaChange,
    held: Locked,
    old: TableSchema,
    alteration: Alteration,
    needed: Requirements,
    views: Sequence[TableSchema],
    columns: Request | None,
) -> None:
    changed = {each.id: each for each in alteration.referrers}
    others = [
        replace(changed.get(x.id, x).unlocked(), version=x.version) for x in held.values() if x.id != old.id
    ]
    new = prepared_rows(statement, held, old, alteration, needed, columns)
    statement.commit([new, *others, *views], [*[old] * needed.is_rewritten, *alteration.views])


def prepared_rows(
    statement: SchemaChange,
    held: Locked,
    old: TableSchema,
    alteration: Alteration,
    needed: Requirements,
    columns: Request | None = None,
) -> TableSchema:
    """Validate or copy the rows of a locked table, and return the definition to commit.

    `columns` is the result of `prepared_columns`.
    """
    new = alteration.table
    if not needed.is_rewritten:
        _validate(statement, held, needed, old, needed.table)
        return replace(new, version=old.version)
    copy = create_copy(statement, old, new)
    has_rows = True
    if columns is None or not fill_in_storage(statement, columns, old, alteration, copy):
        with statement.pin([old.name]) as pinned:
            if new.is_reference or new.placement != old.placement:
                require_room(statement, pinned, old, new)
            has_rows = fill(statement, pinned, old, alteration, copy)
    extremes = _validate(statement, held, needed, copy, on_copy(needed.table, copy)) if has_rows else {}
    if extremes or alteration.restarts:
        copy = with_identities(statement, new, copy)
        _set_counters(statement, copy, alteration, extremes)
    return on_copy(new, copy)


def _validate(
    statement: SchemaChange, held: Locked, needed: Requirements, stored: TableSchema, table: TableSchema
) -> dict[str, int]:
    """Check the rows of `stored` under the definition `table`; return the extremes of new identities."""
    not_null = [] if stored.is_hidden else needed.not_null  # A copy is checked while it is filled.
    if not (not_null or needed.constraints or needed.identities):
        return {}
    concerns_others = any(owner.name != table.name for owner, _ in needed.constraints)
    if not (concerns_others or stored.is_hidden) and is_empty(statement, stored):
        return {}
    others = [held[name] for name in needed.other_tables if name in held]
    with statement.pin(each.name for each in (stored, *others)) as pinned:
        own = Rows(statement, pinned, stored, table)
        rows = {table.name: own} | {each.name: Rows(statement, pinned, each, each) for each in others}
        if not_null and (column := own.first_with_null([each.name for each in not_null])):
            raise null_violation(table, column)
        for owner, each in needed.constraints:
            verify(rows[owner.name], each, rows.get(each.table) if isinstance(each, ForeignKey) else None)
        return {x.name: value for x in needed.identities if (value := extreme(own, x)) is not None}


def _set_counters(
    statement: SchemaChange, table: TableSchema, alteration: Alteration, extremes: Mapping[str, int]
) -> None:
    """Restart the counters of a copy, and advance those of new identity columns past their values."""
    from crescando.client.execution.defaults import restart, with_identity

    for name, value in alteration.restarts.items():
        statement.wait(restart(statement.backend, table, table.column(name), value))
    for name, value in extremes.items():
        # The values of an added column were generated after the restart.
        if name in alteration.restarts and name not in alteration.added:
            continue
        values = Column(DataType.INT64, np.array([value], np.int64))
        statement.wait(with_identity(statement.backend, table, table.column(name), values))


def drop_tables(dispatcher: Dispatcher, names: Iterable[str], cascade: bool, timeout_s: float | None) -> None:
    """Drop all of these tables or none; with `cascade`, also the foreign keys and views that use them."""
    names = list(dict.fromkeys(names))
    statement = SchemaChange(dispatcher, timeout_s, f"the removal of {listed_tables(names)}")
    statement.announce(names)

    def attempt(catalog: Catalog) -> None:
        dropped = {name: require_table(table_of(catalog, name)) for name in names}
        changed: dict[str, TableSchema] = {}
        for table in list(dropped.values()) if cascade else ():
            referrers, views = dependents({**catalog, **changed}, table, None)
            changed |= {each.name: each for each in referrers}
            dropped |= {each.name: each for each in views}
        require_unlocked((*dropped.values(), *changed.values()))
        keys = [each for table in dropped.values() for each in table.enforced if isinstance(each, ForeignKey)]
        statement.announce([*changed, *(each.table for each in keys)])
        if dropped:
            statement.commit([x for x in changed.values() if x.name not in dropped], list(dropped.values()))

    statement.run(attempt)


def require_table(schema: TableSchema) -> TableSchema:
    if schema.view:
        raise StatementError(
            f"{schema.name!r} is a view, not a table; use CREATE OR REPLACE VIEW or DROP VIEW",
            sqlstate="42809",
        )
    return schema


def listed_tables(names: Sequence[str]) -> str:
    return f"table{'s' * (len(names) > 1)} {', '.join(map(repr, names))}"


def _partition_key_type(schema: TableSchema) -> DataType | None:
    return schema.column(schema.partition_key).type if schema.partition_key else None
