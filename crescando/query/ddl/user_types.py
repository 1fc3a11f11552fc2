"""CREATE, ALTER and DROP of enums and domains. The value of the statement is the column of the new entry.

A change replaces a type's entry and every copy of its definition at one log position. The catalog refuses it
if the type has got another user meanwhile, and it is then prepared again.
"""

import zlib
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace as with_fields
from functools import partial
from typing import Any

from msgspec.structs import replace

from crescando.catalog.constraints import Check, ForeignKey, columns_in, expressions_of, with_expressions
from crescando.catalog.names import namespace_of
from crescando.catalog.namespaces import new_entry
from crescando.catalog.originals import after_respelling
from crescando.catalog.remarks import with_originals, with_type_changed
from crescando.catalog.user_types import OIDS, TYPE_ENTRY, VALUE, Domain, EnumType, enums_in
from crescando.client.alteration.attempts import SchemaChange
from crescando.client.alteration.changes import prepared_rows
from crescando.client.alteration.definitions import Alteration, prepared_schema, requirements
from crescando.client.alteration.dependents import dependents
from crescando.client.execution.dispatcher import Catalog
from crescando.client.locks.catalog import require_unlocked
from crescando.errors import PostgresError, RefusedError
from crescando.expressions.parser import parse_where
from crescando.query.ddl.alter import without_column
from crescando.query.execute.running import StatementRun, verified
from crescando.schema import ColumnDef, TableSchema, dependent_views, sources_of
from crescando.sql.clock import CLOCK
from crescando.sql.printer import quoted, quoted_name
from crescando.sql.tree import Parsed


def create_type(run: StatementRun, parsed: Parsed) -> None:
    """Execute CREATE TYPE or CREATE DOMAIN."""
    run.dispatcher.before_ddl(None)
    name, column = parsed.tree.name, _validated(parsed.tree.value)
    change = SchemaChange(run.dispatcher, run.left_s, f"the creation of type {name!r}")

    def attempt(catalog: Catalog) -> None:
        oid = unused_oid(name, verified(catalog, run.planned_for).values())
        field = "domain" if column.domain else "enum"
        numbered = replace(column, **{field: replace(getattr(column, field), oid=oid)})
        entry = new_entry(TYPE_ENTRY + name, namespace_of(name, catalog), numbered)
        entry = with_originals(replace(entry, owner=CLOCK.get().path.role), parsed.tree.args["originals"])
        run.check()
        try:
            run.wait(change.backend.ddl.create_table(entry))
        except RefusedError:
            verified(run.catalog(), run.planned_for)  # Another session may have taken the name.
            raise

    change.run(attempt)


def unused_oid(name: str, entries: Iterable[TableSchema]) -> int:
    """Choose a type's OID. A hash is unlikely to collide in a store into which a backup is restored."""
    taken, seed = {x.defined_type.oid for x in entries if x.defined_type}, zlib.crc32(name.encode())
    while (oid := OIDS[2 * seed % len(OIDS)]) in taken:
        seed += 1
    return oid


def _validated(column: ColumnDef) -> ColumnDef:
    """Raise unless a table could have a column of this type."""
    prepared_schema(TableSchema(VALUE, (column,), "").with_domain_rules())
    return column


def _users(catalog: Catalog, oids: set[int]) -> list[TableSchema]:
    """Return the entries that have a copy of one of these types, including their own."""
    return [each for each in catalog.values() if any(x.oid in oids for x in each.used_types)]


def alter_type(run: StatementRun, parsed: Parsed) -> None:
    """Execute ALTER TYPE or ALTER DOMAIN."""
    run.dispatcher.before_ddl(None)
    name, column = parsed.tree.name, _validated(parsed.tree.value)
    change = SchemaChange(run.dispatcher, run.left_s, f"the change of type {name!r}")

    def attempt(catalog: Catalog) -> None:
        old, new = (
            verified(catalog, run.planned_for)[TYPE_ENTRY + name].defined_type,
            column.domain or column.enum,
        )
        assert old is not None
        assert new is not None
        if new == old:
            return
        require_unlocked(users := _users(catalog, {old.oid}))
        changes = {each.name: _following(each, old, new) for each in users}
        needs = {x.name: requirements(catalog, x, changes[x.name]) for x in users if not x.view}
        if isinstance(new, EnumType):  # Only a renamed label can violate a constraint, and only a check.
            needs = {
                table: with_fields(
                    x, constraints=[y for y in x.constraints if x.is_rewritten and isinstance(y[1], Check)]
                )
                for table, x in needs.items()
            }
        change.announce([*needs, *sources_of(catalog, users)])
        run.check()
        tables = {table: each.table for table, each in changes.items()}
        tables[TYPE_ENTRY + name] = with_originals(tables[TYPE_ENTRY + name], parsed.tree.args["originals"])
        if not (read := [catalog[table] for table, each in needs.items() if each.needs_rows]):
            change.commit(list(tables.values()))
            return
        with change.locking(read) as held:
            tables |= {x: prepared_rows(change, held, held[x], changes[x], needs[x]) for x in held}
            change.commit(list(tables.values()), [held[x] for x in held if needs[x].is_rewritten])

    change.run(attempt)


def with_type_replaced(
    catalog: Catalog, old: EnumType | Domain, new: EnumType | Domain
) -> dict[str, TableSchema]:
    """Return a catalog in which a type has another name or OID."""
    entries = (_following(x, old, new).table if old in x.used_types else x for x in catalog.values())
    return {each.name: each for each in entries}


def _following(table: TableSchema, old: EnumType | Domain, new: EnumType | Domain) -> Alteration:
    """Return the change that gives an entry the new definition of a type."""
    field, own, using = "domain" if isinstance(new, Domain) else "enum", table.without_domain_rules(), {}
    own = with_type_changed(own, old, new)
    if isinstance(old, EnumType) and isinstance(new, EnumType):
        own = _with_expressions(own, partial(_respelled, old, new))
        if not set(old.labels) <= set(new.labels):
            before, after = quoted(old.argument), quoted(new.argument)
            using = {
                each.name: parse_where(f"enum_label(enum_rank({quoted_name(each.name)}, {before}), {after})")
                for each in own.columns
                if each.enum == old
            }
    columns = tuple(replace(x, **{field: new}) if getattr(x, field) == old else x for x in own.columns)
    name = TYPE_ENTRY + new.name if table.defined_type == old else table.name
    return Alteration(replace(own, name=name, columns=columns).with_domain_rules(), using)


def _respelled(old: EnumType, new: EnumType, sql: str) -> str:
    """Return stored SQL for the new definition of an enum. Its constants are arguments of ``enum_value``."""
    before, after = (f", {quoted(each.argument)})" for each in (old, new))
    if len(old.labels) == len(new.labels):
        for label, renamed in zip(old.labels, new.labels, strict=True):
            sql = sql.replace(f"enum_value({quoted(label)}{before}", f"enum_value({quoted(renamed)}{after}")
    return sql.replace(before, after)


def _with_expressions(table: TableSchema, change: Callable[[str], str]) -> TableSchema:
    """Apply a function to the stored SQL of an entry. An empty result drops the default, check or index."""

    def constraints(old: tuple[Any, ...]) -> tuple[Any, ...]:
        return tuple(with_expressions(x, change) for x in old if all(map(change, expressions_of(x))))

    def column(x: ColumnDef) -> ColumnDef:
        own = x.domain and replace(
            x.domain, default=change(x.domain.default), checks=constraints(x.domain.checks)
        )
        return replace(x, default=change(x.default), generated=change(x.generated), domain=own)

    return replace(
        table,
        columns=tuple(map(column, table.columns)),
        constraints=constraints(table.constraints),
        indexes=constraints(table.indexes),
        view=change(table.view),
        originals=after_respelling(table.originals, change),
    )


def drop_types(run: StatementRun, parsed: Parsed) -> None:
    """Execute DROP TYPE or DROP DOMAIN. The value of the statement is the names of the entries."""
    run.dispatcher.before_ddl(None)
    node = parsed.tree
    change = SchemaChange(run.dispatcher, run.left_s, f"the removal of type {node.expressions[0].name!r}")

    def attempt(catalog: Catalog) -> None:
        verified(catalog, run.planned_for)
        oids = {own.oid for name in node.value if (own := catalog[name].defined_type)}
        for user in () if node.args["cascades"] else _users(catalog, oids):
            if user.name not in node.value:
                raise _in_use(user, oids)
        commit_catalog(run, change, catalog, without_objects(catalog, [catalog[x] for x in node.value]))

    change.run(attempt)


def without_objects(catalog: Catalog, dropped: Sequence[TableSchema]) -> Catalog:
    """Return a catalog without some entries, and without whatever depends on them."""
    names, oids = {x.name for x in dropped}, {x.defined_type.oid for x in dropped if x.defined_type}
    after = {name: each for name, each in catalog.items() if name not in names}
    for each in dropped:
        tables, views = dependents(after, each, None)
        after |= {table.name: table for table in tables}
        for view in views:
            del after[view.name]
    while oids and (users := _users(after, oids)):
        _cascade(after, users[0], oids)
    return after


def commit_catalog(run: StatementRun, change: SchemaChange, catalog: Catalog, after: Catalog) -> None:
    """Replace the catalog at one log position by one that has no new entries and needs no validation."""
    by_id = {each.id: each for each in after.values()}
    touched = [each for each in catalog.values() if by_id.get(each.id) != each]
    require_unlocked(touched)
    referenced = (key.table for each in touched for key in each.enforced if isinstance(key, ForeignKey))
    change.announce([*(x.name for x in touched if not x.view), *referenced, *sources_of(catalog, touched)])
    run.check()
    if touched:
        change.commit(
            [by_id[x.id] for x in touched if x.id in by_id], [x for x in touched if x.id not in by_id]
        )


def _in_use(user: TableSchema, oids: set[int]) -> PostgresError:
    name = next(each.name for each in user.used_types if each.oid in oids)
    return PostgresError(
        "2BP01",
        f"cannot drop type {name} because {user.kind} {user.stored_name} depends on it",
        hint="Drop that first, or use CASCADE.",
    )


def _cascade(catalog: dict[str, TableSchema], user: TableSchema, oids: set[int]) -> None:
    """Remove from a catalog the parts of an entry that use one of the types, and what depends on those."""
    lost = [x.name for x in user.columns if any(own and own.oid in oids for own in (x.enum, x.domain))]
    for each in (x for x in user.columns if x.generated and x.name not in lost):
        if {*lost} & {*columns_in(each.generated)} or any(x.oid in oids for x in enums_in(each.generated)):
            lost.append(each.name)
    if user.view and (lost or not user.defined_type):
        views = [user, *dependent_views(catalog.values(), user.name)]
    else:
        new = user.without_domain_rules()
        for name in lost:
            new = without_column(new, name)
        new = _with_expressions(new, lambda sql: "" if any(x.oid in oids for x in enums_in(sql)) else sql)
        tables, views = dependents(catalog, user, new := new.with_domain_rules())
        catalog.update({each.name: each for each in (new, *tables)})
    for view in views:
        del catalog[view.name]
