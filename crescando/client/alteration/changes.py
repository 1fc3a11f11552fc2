"""ALTER and DROP TABLE. Each blocks, waits for locks, and takes effect at one log position."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence

import numpy as np
from msgspec.structs import replace

from crescando.client.alteration.attempts import SchemaChange
from crescando.client.alteration.copies import create_copy, fill, on_copy, with_identities
from crescando.client.alteration.definitions import Requirements, dependents, prepared_schema, requirements
from crescando.client.alteration.validation import Rows, extreme, verify, verify_not_null
from crescando.client.binder.arguments import ExpressionLike
from crescando.client.execution.dispatcher import Catalog, Dispatcher
from crescando.client.execution.locks import Locked, require_unlocked, table_of
from crescando.constraints import ForeignKey
from crescando.engine.statement.shape import Column
from crescando.errors import StatementError
from crescando.references import with_names
from crescando.schema import DataType, TableSchema


def alter_table(
    dispatcher: Dispatcher,
    name: str,
    change: Callable[[TableSchema], TableSchema],
    timeout_s: float | None,
    *,
    using: Mapping[str, ExpressionLike] | None = None,
    cascade: bool = False,
) -> None:
    """Apply the definition that `change` returns, validating or rewriting the rows if necessary.

    Parameters
    ----------
    change : callable
        A pure function of the current schema, called again after a race. Columns are matched by id and keep
        their order; one with the id -1 is new.
    using : mapping, optional
        By new column name, an expression on the old row that supplies the column's values.
    cascade : bool
        Whether to drop the foreign keys and views that depend on what the change removes.

    Raises
    ------
    ConstraintError
        If existing rows violate the new definition.
    RefusedError
        If a name is taken, or a foreign key or view would be left without its target.
    """
    statement = SchemaChange(dispatcher, timeout_s, f"the change of table {name!r}")
    statement.announce([name])

    def attempt(catalog: Catalog) -> None:
        old = table_of(catalog, name)
        require_unlocked([old])
        new = with_names(prepared_schema(replace(change(old), id=old.id, version=old.version)))
        if new == old and not using:
            return
        if new != replace(old, name=new.name):
            _require_table(old)
        if new.name != old.name and new.primary_key:
            new = replace(new, primary_key_name=new.primary_key_name or old.key_name)
        referrers, views = dependents(catalog, old, new) if cascade else ([], [])
        changed = {each.id: each for each in (new, *referrers)}
        new = changed.pop(old.id)
        needed = requirements({**catalog, **{x.name: x for x in changed.values()}}, old, new, using or ())
        statement.announce([*needed.relinked, *needed.other_tables, *(x.name for x in changed.values())])
        if not needed.needs_rows:
            statement.commit([new, *changed.values()], views)
            return
        others = [
            catalog[x] for x in (*needed.other_tables, *(x.name for x in changed.values())) if x in catalog
        ]
        with statement.locking([old, *others]) as held:
            unlocked = [
                replace(changed.get(x.id, x), version=x.version, locked_by=None)
                for x in held.values()
                if x.id != old.id
            ]
            _alter_locked(statement, held, held[name], new, needed, using or {}, unlocked, views)

    statement.run(attempt)


def _alter_locked(
    statement: SchemaChange,
    held: Locked,
    old: TableSchema,
    new: TableSchema,
    needed: Requirements,
    using: Mapping[str, ExpressionLike],
    others: Sequence[TableSchema],
    views: Sequence[TableSchema],
) -> None:
    if not needed.is_rewritten:
        extremes = _validate(statement, held, needed, old, needed.table)
        catalog = statement.commit([replace(new, version=old.version), *others], views)
        if new.name in catalog:
            _pass_values(statement, catalog[new.name], extremes)
        return
    copy = create_copy(statement, old, new)
    with statement.pin([old.name]) as pinned:
        has_rows = fill(statement, pinned, old, new, copy, using)
    if has_rows and (extremes := _validate(statement, held, needed, copy, on_copy(needed.table, copy))):
        copy = with_identities(statement, new, copy)
        _pass_values(statement, copy, extremes)
    statement.commit([on_copy(new, copy), *others], [old, *views])


def _validate(
    statement: SchemaChange, held: Locked, needed: Requirements, stored: TableSchema, table: TableSchema
) -> dict[str, int]:
    """Check the rows of `stored` under the definition `table`; return the extremes of new identities."""
    not_null = [] if stored.is_hidden else needed.not_null  # A copy is checked while it is filled.
    if not (not_null or needed.constraints or needed.identities):
        return {}
    others = [held[name] for name in needed.other_tables if name in held]
    with statement.pin(each.name for each in (stored, *others)) as pinned:
        own = Rows(statement, pinned, stored, table)
        rows = {table.name: own} | {each.name: Rows(statement, pinned, each, each) for each in others}
        for page in own.pages([each.name for each in not_null]) if not_null else ():
            verify_not_null(table, not_null, page)
        for owner, each in needed.constraints:
            verify(rows[owner.name], each, rows.get(each.table) if isinstance(each, ForeignKey) else None)
        return {x.name: value for x in needed.identities if (value := extreme(own, x)) is not None}


def _pass_values(statement: SchemaChange, table: TableSchema, extremes: Mapping[str, int]) -> None:
    """Advance the counters of new identity columns past their existing values."""
    from crescando.client.execution.defaults import with_identity

    for name, value in extremes.items():
        values = Column(DataType.INT64, np.array([value], np.int64))
        statement.wait(with_identity(statement.backend, table, table.column(name), values))


def drop_tables(dispatcher: Dispatcher, names: Iterable[str], cascade: bool, timeout_s: float | None) -> None:
    """Drop all of these tables or none; with `cascade`, also the foreign keys and views that use them."""
    names = list(dict.fromkeys(names))
    statement = SchemaChange(dispatcher, timeout_s, f"the removal of {_listed(names)}")
    statement.announce(names)

    def attempt(catalog: Catalog) -> None:
        dropped = {name: _require_table(table_of(catalog, name)) for name in names}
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


def _require_table(schema: TableSchema) -> TableSchema:
    if schema.view:
        raise StatementError(
            f"{schema.name!r} is a view, not a table; use CREATE OR REPLACE VIEW or DROP VIEW"
        )
    return schema


def _listed(names: Sequence[str]) -> str:
    return f"table{'s' * (len(names) > 1)} {', '.join(map(repr, names))}"
