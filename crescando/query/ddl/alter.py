"""ALTER TABLE. All actions of a statement become one change, which takes effect as a whole or not at all."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace as with_fields
from functools import partial
from typing import Any

from msgspec.structs import replace

from crescando.client.alteration import alter_table, apply_alteration
from crescando.client.alteration.definitions import Alteration, without_constraint
from crescando.client.binder.template import Params
from crescando.client.execution.dispatcher import Catalog
from crescando.client.expressions.expression import ColumnName, resolve
from crescando.client.expressions.parser import parse_where
from crescando.constraints import Identity
from crescando.errors import Refused, RefusedError
from crescando.query.ddl import changes
from crescando.query.ddl.changes import Change
from crescando.query.ddl.columns import read_column, read_column_type, read_default, read_identity
from crescando.query.ddl.constraints import is_table_constraint, read_attributes, read_table_constraint
from crescando.query.ddl.cursor import DdlCursor
from crescando.query.ddl.expressions import converted_default
from crescando.query.ddl.passes import Draft, Pass, Step, planned
from crescando.query.ddl.sequences import redeclared
from crescando.query.plans import PlanContext, SqlPlan
from crescando.query.running import StatementRun, verified
from crescando.query.translate import find_table
from crescando.references import with_names
from crescando.schema import COLUMNS_MAX, ColumnDef, TableSchema

_ACTIONS = "ADD, DROP, ALTER, RENAME or VALIDATE"


def apply_changes(run: StatementRun, table: str, steps: Sequence[Change]) -> None:
    """Change a table in one step; see `alter_table`."""
    run.check()
    alter_table(
        run.dispatcher,
        table,
        lambda schema: changes.applied(steps, schema, run.dispatcher.backend.catalog()),
        run.left_s,
    )


class AlterTable(SqlPlan):
    is_write = True

    def __init__(self, context: PlanContext, cursor: DdlCursor) -> None:
        super().__init__(context)
        self._may_be_missing = cursor.accept("if exists")
        self._table = cursor.table_name()
        self._has_using = False
        self._renames_only = cursor.key() == "rename" and cursor.key(1) == "to" and cursor.key(2) != "to"
        actions = cursor.listed(lambda: self._action(cursor))
        if len(actions) > COLUMNS_MAX:
            raise cursor.unsupported(f"ALTER TABLE with more than {COLUMNS_MAX:,} actions", "split it")
        self._renames_only &= len(actions) == 1
        self._steps = [step for action in actions for step in action]
        if self._has_using and any(each.order is Pass.RENAME for each in self._steps):
            raise cursor.unsupported("USING together with RENAME", "send two statements")

    def run(self, run: StatementRun, params: Params) -> None:
        self.values(params)
        catalog = run.catalog()
        if self._may_be_missing and resolve(self._table, tuple(catalog)) not in catalog:
            return
        name = self._target(catalog).name
        run.check()

        def plan(old: TableSchema, current: Catalog) -> Alteration:
            # The statement may have waited for the lock of another change.
            return planned(self._steps, run.dispatcher, old, verified(current, run.planned_for))

        apply_alteration(run.dispatcher, name, plan, run.left_s)

    def _target(self, catalog: Catalog) -> TableSchema:
        return (find_table if self._renames_only else changes.base_table)(self._table, catalog)

    def _action(self, cursor: DdlCursor) -> list[Step]:
        if cursor.accept("add"):
            if is_table_constraint(cursor):
                return [_step(Pass.CONSTRAINT, read_table_constraint(cursor))]
            return _add_column(cursor)
        if cursor.accept("drop"):
            part, change = _drop_constraint(cursor) if cursor.accept("constraint") else _drop_column(cursor)
            behavior = cursor.accept("cascade", "restrict")
            return [Step(Pass.DROP, lambda draft: draft.drop(change, part, behavior))]
        if cursor.accept("rename"):
            return [_step(Pass.RENAME, _rename(cursor))]
        if cursor.accept("validate constraint"):
            validate = _set_attributes(cursor.name(), {"is_valid": True})
            return [_step(Pass.OTHER, lambda schema, catalog: validate(with_names(schema), catalog))]
        if cursor.accept("alter constraint"):
            name, fields = (
                cursor.name(),
                read_attributes(cursor, "a constraint", "is_enforced", "is_deferred"),
            )
            return [_step(Pass.OTHER, _set_attributes(name, fields))]
        if cursor.accept("alter"):
            cursor.accept("column")
            return [self._alter_column(cursor, cursor.name())]
        if cursor.accept("owner to", "cluster on", "set tablespace"):
            cursor.take()
            return [_step(Pass.OTHER, lambda schema, _: schema)]
        if cursor.peek().kind != "word":
            raise cursor.error(f"expected {_ACTIONS}")
        raise cursor.unsupported(f"ALTER TABLE ... {cursor.peek().text.upper():.80}", f"use {_ACTIONS}")

    def _alter_column(self, cursor: DdlCursor, name: ColumnName) -> Step:
        if cursor.accept("set not null"):
            return _step(Pass.ATTRIBUTE, _set_fields(name, nullable=False))
        if cursor.accept("drop not null"):
            return _step(Pass.DROP, _set_fields(name, nullable=True))
        if cursor.accept("set default"):
            return _step(Pass.ATTRIBUTE, _set_default(name, read_default(cursor)))
        if cursor.accept("drop default"):
            return _step(Pass.DROP, _set_default(name, {"default": ""}))
        if cursor.accept("set data type", "type"):
            fields = read_column_type(cursor)
            cursor.accept_collation()
            using = cursor.sql(cursor.expression()) if cursor.accept("using") else ""
            self._has_using |= bool(using)
            return Step(Pass.TYPE, partial(_change_type, name, fields, using))
        if cursor.accept("add generated"):
            return _step(Pass.ATTRIBUTE, _add_identity(name, read_identity(cursor)))
        if cursor.accept("drop identity if exists"):
            return _step(Pass.DROP, _set_fields(name, identity=None))
        if cursor.accept("drop identity"):
            return _step(Pass.DROP, _change_identity(name, lambda _: None))
        if phrase := cursor.accept("set generated always", "set generated by default"):
            is_always = phrase.endswith("always")
            return _step(Pass.OTHER, _change_identity(name, lambda old: replace(old, is_always=is_always)))
        if phrase := cursor.accept("set increment", "set start"):
            cursor.accept("by", "with")
            option = {"step" if phrase == "set increment" else "start": cursor.integer()}
            return _step(Pass.OTHER, _change_identity(name, lambda old: replace(old, **option)))
        if cursor.accept("restart"):
            has_value = cursor.accept("with") or cursor.peek().text not in (",", "")
            return Step(Pass.OTHER, partial(_restart, name, cursor.integer() if has_value else None))
        if cursor.accept("set statistics", "set storage", "set compression"):
            cursor.expression()
            return _step(Pass.OTHER, _set_fields(name))
        raise cursor.error("expected TYPE, SET or DROP NOT NULL, SET or DROP DEFAULT, or an identity option")


class AlterView(AlterTable):
    """ALTER VIEW, which is ALTER TABLE ... RENAME TO for a view only."""

    def _target(self, catalog: Catalog) -> TableSchema:
        schema = find_table(self._table, catalog)
        if not schema.view:
            raise RefusedError(f"{schema.name!r} is a table, not a view; use ALTER TABLE", sqlstate="42809")
        return schema

    def _action(self, cursor: DdlCursor) -> list[Step]:
        if cursor.key() != "rename" or cursor.key(1) != "to" or cursor.key(2) == "to":
            raise cursor.unsupported("ALTER VIEW other than RENAME TO", "use CREATE OR REPLACE VIEW")
        return super()._action(cursor)


def _step(order: Pass, change: Change) -> Step:
    return Step(order, lambda draft: draft.apply(change))


def _add_column(cursor: DdlCursor) -> list[Step]:
    cursor.accept("column")
    may_exist, column = cursor.accept("if not exists"), read_column(cursor)
    key = -2 - cursor.at  # Identifies the column until the catalog assigns its id.
    column = with_fields(column, definition=replace(column.definition, id=key))

    def add(draft: Draft) -> None:
        if may_exist and resolve(column.name, draft.table.column_names) in draft.table.column_names:
            return
        _unused(draft.table, column.name)
        draft.table = column.added_to(draft.table)
        draft.added[key] = draft.table.columns[-1]

    def constrain(draft: Draft) -> None:
        if key in draft.added:
            draft.apply(partial(changes.applied, column.constraints))

    return [Step(Pass.COLUMN, add), Step(Pass.COLUMN_CONSTRAINT, constrain)]


def _change_type(name: ColumnName, fields: dict[str, Any], using: str, draft: Draft) -> None:
    column, kind = changes.find_column(draft.table, name), fields["type"]
    default, declared = converted_default(column, kind), redeclared(column, kind, fields["declared"])
    draft.apply(
        _set_fields(name, type=kind, default=default, declared=declared, max_length=fields["max_length"])
    )
    if own := draft.added.get(column.id):
        draft.added[column.id] = replace(own, type=kind, default=converted_default(own, kind))
    if using:
        draft.using[column.id] = parse_where(using)
    elif column.type is (draft.old.column_by_id(column.id) or column).type:
        draft.using.pop(column.id, None)  # As in PostgreSQL, the last conversion starts from the old value.


def _restart(name: ColumnName, value: int | None, draft: Draft) -> None:
    column = changes.find_column(draft.table, name)
    start = _identity_of(draft.table, column).start
    draft.restarts[column.id] = start if value is None else value


def _set_fields(name: ColumnName, **fields: Any) -> Change:
    return lambda schema, _: changes.with_column_changed(schema, name, **fields)


def _drop_column(cursor: DdlCursor) -> tuple[str, Change]:
    if cursor.peek().is_word("primary", "foreign") and cursor.peek(1).is_word("key"):
        raise cursor.unsupported(f"DROP {cursor.peek().text.upper()} KEY", "use DROP CONSTRAINT")
    cursor.accept("column")
    may_be_missing, name = cursor.accept("if exists"), cursor.name()

    def change(schema: TableSchema, _: Catalog) -> TableSchema:
        if may_be_missing and resolve(name, schema.column_names) not in schema.column_names:
            return schema
        dropped = changes.find_column(schema, name).name
        if dropped in schema.key_columns:
            raise RefusedError(
                f"column {dropped!r} is part of a key of table {schema.name!r} and cannot be dropped"
            )
        if len(schema.columns) == 1:
            raise RefusedError(
                f"{dropped!r} is the only column of table {schema.name!r}; drop the table instead"
            )
        return replace(
            schema,
            columns=tuple(each for each in schema.columns if each.name != dropped),
            constraints=tuple(each for each in schema.constraints if dropped not in each.columns),
            indexes=tuple(each for each in schema.indexes if dropped not in each.columns),
        )

    return f"column {name.name!r}", change


def _drop_constraint(cursor: DdlCursor) -> tuple[str, Change]:
    may_be_missing, name = cursor.accept("if exists"), cursor.name()

    def change(schema: TableSchema, _: Catalog) -> TableSchema:
        if name.name in schema.length_checks:
            return without_constraint(schema, name.name)
        if may_be_missing and resolve(name, schema.constraint_names) not in schema.constraint_names:
            return schema
        return changes.without_constraint(schema, changes.constraint_name(schema, name))

    return f"constraint {name.name!r}", change


def _rename(cursor: DdlCursor) -> Change:
    # A column can be named "to".
    if not cursor.peek(1).is_word("to") and cursor.accept("to"):
        table = cursor.object_name()

        def rename_table(schema: TableSchema, catalog: Catalog) -> TableSchema:
            name = resolve(table, [each for each in catalog if each != schema.name])
            return replace(schema, name=name)

        return rename_table
    kind, old = cursor.accept("constraint", "column"), cursor.name()
    cursor.expect("to")
    new = cursor.name()
    if kind == "constraint":
        return _set_attributes(old, {"name": new.name})

    def rename_column(schema: TableSchema, _: Catalog) -> TableSchema:
        name = changes.find_column(schema, old).name
        others = tuple(each for each in schema.columns if each.name != name or name == new.name)
        return schema.renamed(name, _unused(replace(schema, columns=others), new))

    return rename_column


def _unused(schema: TableSchema, name: ColumnName) -> str:
    if (found := resolve(name, schema.column_names)) in schema.column_names:
        raise RefusedError(Refused.COLUMN_EXISTS(column=found, table=schema.name))
    return found


def _set_attributes(name: ColumnName, fields: dict[str, Any]) -> Change:
    return lambda schema, _: changes.with_constraint_changed(
        schema, changes.constraint_name(schema, name), **fields
    )


def _set_default(name: ColumnName, fields: dict[str, Any]) -> Change:
    """A default replaces an identity, since SERIAL declares one here and a default in PostgreSQL."""

    def change(schema: TableSchema, _: Catalog) -> TableSchema:
        identity = changes.find_column(schema, name).identity
        if identity is not None and identity.is_always:
            raise RefusedError(
                f"column {name.name!r} is GENERATED ALWAYS; use DROP IDENTITY first", sqlstate="428C9"
            )
        if "identity" in fields:
            schema = changes.with_column_changed(schema, name, declared=fields["declared"])
            return changes.with_identity(schema, name, identity or fields["identity"])
        return changes.with_column_changed(schema, name, identity=None, **fields)

    return change


def _add_identity(name: ColumnName, identity: Identity) -> Change:
    def change(schema: TableSchema, _: Catalog) -> TableSchema:
        column = changes.find_column(schema, name)
        if column.identity or column.default:
            raise RefusedError(f"column {column.name!r} already has a default or an identity; drop it first")
        if replace(column, identity=identity).is_serial:  # It was a serial column once.
            schema = changes.with_column_changed(schema, name, declared="")
        return changes.with_identity(schema, name, identity)

    return change


def _change_identity(name: ColumnName, function: Callable[[Identity], Identity | None]) -> Change:
    def change(schema: TableSchema, _: Catalog) -> TableSchema:
        identity = _identity_of(schema, changes.find_column(schema, name))
        return changes.with_column_changed(schema, name, identity=function(identity))

    return change


def _identity_of(schema: TableSchema, column: ColumnDef) -> Identity:
    if column.identity is None:
        raise RefusedError(f"column {column.name!r} of table {schema.name!r} is not an identity column")
    return column.identity
