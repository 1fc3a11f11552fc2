"""Chooses the function that executes a DDL statement."""

from collections.abc import Callable
from copy import replace

from crescando.catalog.names import namespace_of
from crescando.client.execution import temporary
from crescando.client.execution.dispatcher import Dispatcher
from crescando.expressions.binder.template import Params
from crescando.query import views
from crescando.query.ddl import alter, databases, drop, indexes, schemas, sequences, user_types
from crescando.query.ddl.access import set_access
from crescando.query.ddl.comments import set_comment
from crescando.query.ddl.create import create_table
from crescando.query.ddl.locks import lock_tables
from crescando.query.ddl.vacuum import vacuum
from crescando.query.execute.plans import PlanContext, SqlPlan
from crescando.query.execute.running import COMPLETED, StatementHandle, StatementRun
from crescando.schema import TableSchema
from crescando.sql.ignored_settings import require_harmless
from crescando.sql.tree import Node, Parsed


def _view_columns(node: Node) -> list[views.ViewColumn]:
    return [
        views.ViewColumn(
            x.name,
            x.value,
            x.args.get("enum"),
            x.args.get("collation", ""),
            x.args.get("source_type", ""),
        )
        for x in node.columns
    ]


def view_of(context: PlanContext) -> TableSchema:
    """Return the entry for a bound CREATE VIEW, without creating it."""
    node = context.parsed.tree
    context = replace(context, parsed=replace(context.parsed, tree=node.expression.copy()))
    originals, options = node.args.get("originals", ()), node.args.get("view_options", ())
    return views.define_view(context, node.name, _view_columns(node), node.value, originals, options)


def _create_view(run: StatementRun, parsed: Parsed) -> None:
    node = parsed.tree
    views.create_view(
        run,
        node.name,
        _view_columns(node),
        replace(parsed, tree=node.expression.copy()),
        node.value,
        may_replace=bool(node.args["modifier"]),
        may_exist=node.args["may_exist"],
        originals=node.args.get("originals", ()),
        options=node.args.get("view_options", ()),
    )


_CHANGES: dict[str, Callable[[StatementRun, Parsed], None]] = {
    **dict.fromkeys(("alter table", "alter view"), alter.alter),
    **dict.fromkeys(("create type", "create domain"), user_types.create_type),
    **dict.fromkeys(("alter type", "alter domain"), user_types.alter_type),
    **dict.fromkeys(("drop type", "drop domain"), user_types.drop_types),
    "alter database": databases.alter_database,
    "create database": databases.create_database,
    "drop database": databases.drop_database,
    "alter schema": schemas.rename_schema,
    "create schema": schemas.create_schema,
    "drop schema": schemas.drop_schemas,
    "alter sequence": sequences.alter_sequence,
    "create sequence": sequences.create_sequence,
    "drop sequence": sequences.drop_sequences,
    "alter index": indexes.rename_index,
    "create index": indexes.create_index,
    "create view": _create_view,
    "drop index": indexes.drop_index,
    "drop table": drop.drop_table,
    "drop view": drop.drop_view,
    "set access": set_access,
    "set comment": set_comment,
    "truncate": drop.truncate,
}


class Definition(SqlPlan):
    """Only changes, CREATE TABLE, LOCK and VACUUM have an effect."""

    def __init__(self, context: PlanContext) -> None:
        super().__init__(context)
        self.parsed = context.parsed
        self._context, self._key = context, context.parsed.tree.key
        self.is_write = self._key in _CHANGES or self._key == "create table"

    def start(self, dispatcher: Dispatcher, params: Params, needs_handle: bool) -> StatementHandle | None:
        """Complete a statement that needs no worker. The translation has checked its names."""
        if self._key == "create index":
            if params or not indexes.try_create_index(dispatcher, self.parsed.tree):
                return None
        elif self._key not in ("analyze", "reindex"):
            return None
        dispatcher.check_usable()
        return StatementHandle(StatementRun(dispatcher, 0.0), COMPLETED)

    def run(self, run: StatementRun, params: Params) -> None:
        values = self.values(params)
        if self._key == "lock table":
            lock_tables(run, self.parsed)
        parsed = self.parsed
        if self._key == "vacuum":
            vacuum(run, parsed.tree)
            return
        created = parsed.tree.name if self._key.startswith("create ") else ""
        namespace = namespace_of(created, self._context.catalog)
        try:
            if self._key == "create table":
                create_table(run, self._context, values)
            elif self.is_write:
                _CHANGES[self._key](run, parsed)
        finally:
            if namespace.is_temporary:
                temporary.register(run.dispatcher, namespace)


def plan_ddl(context: PlanContext) -> SqlPlan:
    """Plan one of the `DEFINITIONS`."""
    if context.parsed.tree.key == "pragma":
        require_harmless(context.parsed)
    return Definition(context)
