"""ALTER TABLE. All actions of a statement become one change, which takes effect as a whole or not at all."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from msgspec.structs import replace

from crescando.client.alteration import alter_table
from crescando.client.binder.template import Params
from crescando.client.execution import defaults
from crescando.client.execution.dispatcher import Catalog
from crescando.client.expressions.expression import ColumnName, resolve
from crescando.client.futures.waiting import wait
from crescando.client.sql.ddl import changes
from crescando.client.sql.ddl.changes import Change
from crescando.client.sql.ddl.columns import read_column, read_column_type, read_default, read_identity
from crescando.client.sql.ddl.constraints import is_table_constraint, read_attributes, read_table_constraint
from crescando.client.sql.ddl.cursor import DdlCursor
from crescando.client.sql.plans import PlanContext, SqlPlan
from crescando.client.sql.running import StatementRun
from crescando.constraints import Identity
from crescando.errors import RefusedError
from crescando.schema import COLUMNS_MAX, TableSchema

_ACTIONS = "ADD, DROP, ALTER, RENAME or VALIDATE"


def apply_changes(
    run: StatementRun,
    table: str,
    steps: Sequence[Change],
    using: Mapping[str, str] | None = None,
    *,
    cascade: bool = False,
) -> None:
    """Change a table in one step; see `alter_table`."""
    run.check()
    alter_table(
        run.dispatcher,
        table,
        lambda schema: changes.applied(steps, schema, run.dispatcher.backend.catalog()),
        run.left_s,
        using=using,
        cascade=cascade,
    )


class AlterTable(SqlPlan):
    """ALTER TABLE. Counters are not part of a schema, so RESTART follows the other actions."""

    is_write = True

    def __init__(self, context: PlanContext, cursor: DdlCursor) -> None:
        super().__init__(context)
        self._may_be_missing = cursor.accept("if exists")
        self._table = cursor.table_name()
        self._restarts: list[tuple[ColumnName, int | None]] = []
        self._using: list[tuple[ColumnName, str]] = []
        self._cascades = False
        self._changes = cursor.listed(lambda: self._action(cursor))
        if len(self._changes) > COLUMNS_MAX:
            raise cursor.unsupported(f"ALTER TABLE with more than {COLUMNS_MAX:,} actions", "split it")
        if self._using and any(each.is_word("rename") for each in cursor.tokens):
            raise cursor.unsupported("USING together with RENAME", "send two statements")

    def run(self, run: StatementRun, params: Params) -> None:
        self.values(params)
        catalog = run.catalog()
        if self._may_be_missing and resolve(self._table, tuple(catalog)) not in catalog:
            return
        schema = changes.base_table(self._table, catalog)
        using = {changes.find_column(schema, name).name: sql for name, sql in self._using}
        apply_changes(run, schema.name, self._changes, using, cascade=self._cascades)
        for name, value in self._restarts:
            schema = changes.base_table(self._table, run.catalog())
            steps = defaults.restart(run.dispatcher.backend, schema, changes.find_column(schema, name), value)
            wait(steps, run.left_s, what="the statement", flush=run.dispatcher.backend.flush)

    def _action(self, cursor: DdlCursor) -> Change:
        if cursor.accept("add"):
            return read_table_constraint(cursor) if is_table_constraint(cursor) else _add_column(cursor)
        if cursor.accept("drop"):
            change = _drop_constraint(cursor) if cursor.accept("constraint") else _drop_column(cursor)
            self._cascades |= cursor.cascades()
            return change
        if cursor.accept("rename"):
            return _rename(cursor)
        if cursor.accept("validate constraint"):
            return _set_attributes(cursor.name(), {"is_valid": True})
        if cursor.accept("alter constraint"):
            name = cursor.name()
            return _set_attributes(
                name, read_attributes(cursor, "a constraint", "is_enforced", "is_deferred")
            )
        if cursor.accept("alter"):
            cursor.accept("column")
            return self._alter_column(cursor, cursor.name())
        if cursor.accept_any("owner to", "cluster on", "set tablespace"):
            cursor.take()
            return lambda schema, _: schema
        if cursor.peek().kind != "word":
            raise cursor.error(f"expected {_ACTIONS}")
        raise cursor.unsupported(f"ALTER TABLE ... {cursor.peek().text.upper():.80}", f"use {_ACTIONS}")

    def _alter_column(self, cursor: DdlCursor, name: ColumnName) -> Change:
        if phrase := cursor.accept_any("set not null", "drop not null"):
            return lambda schema, _: changes.with_column_changed(schema, name, nullable=phrase[0] == "d")
        if cursor.accept("set default"):
            return _set_default(name, read_default(cursor))
        if cursor.accept("drop default"):
            return _set_default(name, "")
        if cursor.accept_any("set data type", "type"):
            fields = read_column_type(cursor)
            cursor.accept_collation()
            if cursor.accept("using"):
                self._using.append((name, cursor.sql(cursor.expression())))
            return lambda schema, _: changes.with_column_changed(schema, name, **fields)
        if cursor.accept("add generated"):
            return _add_identity(name, read_identity(cursor))
        if cursor.accept("drop identity if exists"):
            return lambda schema, _: changes.with_column_changed(schema, name, identity=None)
        if cursor.accept("drop identity"):
            return _change_identity(name, lambda _: None)
        if phrase := cursor.accept_any("set generated always", "set generated by default"):
            return _change_identity(name, lambda old: replace(old, is_always=phrase.endswith("always")))
        if phrase := cursor.accept_any("set increment", "set start"):
            cursor.accept_any("by", "with")
            option = {"step" if phrase == "set increment" else "start": cursor.integer()}
            return _change_identity(name, lambda old: replace(old, **option))
        if cursor.accept("restart"):
            has_value = cursor.accept("with") or cursor.peek().text not in (",", "")
            self._restarts.append((name, cursor.integer() if has_value else None))
            return _change_identity(name, lambda old: old)
        if cursor.accept_any("set statistics", "set storage", "set compression"):
            cursor.expression()
            return lambda schema, _: changes.with_column_changed(schema, name)
        raise cursor.error("expected TYPE, SET or DROP NOT NULL, SET or DROP DEFAULT, or an identity option")


def _add_column(cursor: DdlCursor) -> Change:
    cursor.accept("column")
    may_exist, column = cursor.accept("if not exists"), read_column(cursor)

    def change(schema: TableSchema, catalog: Catalog) -> TableSchema:
        if may_exist and resolve(column.name, schema.column_names) in schema.column_names:
            return schema
        _unused(schema, column.name)
        return changes.applied(column.constraints, column.added_to(schema), catalog)

    return change


def _drop_column(cursor: DdlCursor) -> Change:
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

    return change


def _drop_constraint(cursor: DdlCursor) -> Change:
    may_be_missing, name = cursor.accept("if exists"), cursor.name()

    def change(schema: TableSchema, _: Catalog) -> TableSchema:
        if may_be_missing and resolve(name, schema.constraint_names) not in schema.constraint_names:
            return schema
        return changes.without_constraint(schema, changes.constraint_name(schema, name))

    return change


def _rename(cursor: DdlCursor) -> Change:
    # A column can be named "to".
    if not cursor.peek(1).is_word("to") and cursor.accept("to"):
        table = cursor.object_name()

        def rename_table(schema: TableSchema, catalog: Catalog) -> TableSchema:
            name = resolve(table, [each for each in catalog if each != schema.name])
            return replace(schema, name=name)

        return rename_table
    kind, old = cursor.accept_any("constraint", "column"), cursor.name()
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
        raise RefusedError(f"column {found!r} of table {schema.name!r} already exists; choose another name")
    return found


def _set_attributes(name: ColumnName, fields: dict[str, Any]) -> Change:
    return lambda schema, _: changes.with_constraint_changed(
        schema, changes.constraint_name(schema, name), **fields
    )


def _set_default(name: ColumnName, default: str | Identity) -> Change:
    """A default replaces an identity, since SERIAL declares one here and a default in PostgreSQL."""

    def change(schema: TableSchema, _: Catalog) -> TableSchema:
        identity = changes.find_column(schema, name).identity
        if identity is not None and identity.is_always:
            raise RefusedError(f"column {name.name!r} is GENERATED ALWAYS; use DROP IDENTITY first")
        if isinstance(default, Identity):
            return changes.with_identity(schema, name, identity or default)
        return changes.with_column_changed(schema, name, default=default, identity=None)

    return change


def _add_identity(name: ColumnName, identity: Identity) -> Change:
    def change(schema: TableSchema, _: Catalog) -> TableSchema:
        column = changes.find_column(schema, name)
        if column.identity or column.default:
            raise RefusedError(f"column {column.name!r} already has a default or an identity; drop it first")
        return changes.with_identity(schema, name, identity)

    return change


def _change_identity(name: ColumnName, function: Callable[[Identity], Identity | None]) -> Change:
    def change(schema: TableSchema, _: Catalog) -> TableSchema:
        column = changes.find_column(schema, name)
        if column.identity is None:
            raise RefusedError(f"column {column.name!r} of table {schema.name!r} is not an identity column")
        return changes.with_column_changed(schema, name, identity=function(column.identity))

    return change
