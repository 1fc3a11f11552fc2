"""Binds a statement whose names may be stored in another case; see `any_case`.

`Scope` and `Resolver` respell the names that they look up. This module respells, in the parsed tree, those
that they never see: the columns that a write or a definition lists, and the tables of DDL.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping

from crescando.engine.guard import call_with
from crescando.errors import PostgresError
from crescando.schema import TableSchema
from crescando.sql.postgres.any_case import WORDS, respelled, words_of
from crescando.sql.postgres.resolver import Resolver
from crescando.sql.postgres.statements import Statement
from crescando.sql.search_path import Name
from crescando.sql.tree import QUERIES, WRITES, Node

_MISSING = ("42P01", "42703")
_ON_TABLES = frozenset(
    {"alter table", "alter view", "create index", "drop table", "drop view", "lock table", "truncate"}
)
"""The DDL whose subject is a table or view that must exist."""
_ON_COLUMNS = ("column", "drop column", "rename column", "set placement")


def bound_in_any_case[T](
    statement: Statement, schemas: Mapping[str, TableSchema], bind: Callable[[Statement], T]
) -> T:
    """Apply `bind` to a statement, and again with names in any case if it misses a table or column."""
    try:
        return _bound(statement, schemas, bind)
    except PostgresError as error:
        if error.sqlstate not in _MISSING:
            raise
    again = Statement(statement.text)
    return call_with(WORDS, words_of(again.reader.tokens), lambda: _bound(again, schemas, bind))


def _bound[T](statement: Statement, schemas: Mapping[str, TableSchema], bind: Callable[[Statement], T]) -> T:
    body = statement._body
    if statement.kind == "ddl":  # Its planner would notice a missing name too late for a second attempt.
        call_with(WORDS, words_of(statement.reader.tokens), _respell_definition, body, Resolver(schemas))
    elif WORDS.get() is not None:
        for write in [each for each in body.walk() if each.key in WRITES and each.this]:
            _respell_write(write, Resolver(schemas))
    return bind(statement)


def _respell_write(write: Node, names: Resolver) -> None:
    if (table := _table(write.this, names)) is None:
        return
    for node in write.walk(lambda each: each.key in QUERIES or each.key == "cte"):
        if node.key in ("insert", "assignment"):
            _respell_columns(node.columns, table)
        elif node.key == "conflict":
            _respell_columns(node.args.get("keys") or (), table)


def _respell_definition(body: Node, names: Resolver) -> None:
    for key in body.walk(lambda each: each.key in QUERIES):
        if key.key == "foreign key" and (referenced := _respell_table(key.args["table"], names)):
            _respell_columns(key.expressions, referenced)
    if body.key == "create table" and body.args.get("may_exist"):
        _respell_existing(body, names)
    # With IF EXISTS, a statement on a missing object is valid, and must not reach another one.
    elif body.key in _ON_TABLES and not body.args.get("may_be_missing"):
        for subject in [body.this] if body.this else body.expressions:
            if (table := _respell_table(subject, names)) and body.this:
                _respell_actions(body, table)


def _respell_existing(creation: Node, names: Resolver) -> None:
    """Keep IF NOT EXISTS from creating an empty table that would hide the one that a program has filled."""
    name = Name.of(creation.this)
    if creation.args["is_temporary"] or not (found := _table(creation.this, names)):
        return
    if found.local_name != name.local and names.created(name) == found.namespace.prefix + name.local:
        creation.this.args["this"] = found.local_name


def _respell_actions(body: Node, table: TableSchema) -> None:
    nodes = list(body.walk(lambda each: each.key in QUERIES))
    created = [x.this for x in nodes if x.key == "add column" and not x.args.get("may_exist")]
    known = {each.name for each in created}
    for node in nodes:
        columns = list(node.columns)
        # The parser marks each action of ALTER COLUMN, and ADD COLUMN.
        names_column = node.key in _ON_COLUMNS or node.args.get("is_postgres")
        if names_column and node.this and not (node.key == "drop column" and node.args["may_be_missing"]):
            columns.append(node.this)
        _respell_columns([each for each in columns if each.name not in known], table)


def _table(node: Node, names: Resolver) -> TableSchema | None:
    """Return the relation of a name, if any. The binder reports what is wrong with it."""
    try:
        return names.relation(Name.of(node))
    except PostgresError:
        return None


def _respell_table(node: Node, names: Resolver) -> TableSchema | None:
    if node.key != "identifier" or (found := _table(node, names)) is None:
        return None
    node.args["this"] = found.local_name
    return found


def _respell_columns(nodes: Iterable[Node], table: TableSchema) -> None:
    for node in nodes:
        name = node.this if node.key == "column" else node
        if name.key == "identifier" and name.this not in table.column_names:
            name.args["this"] = respelled(name.this, table.column_names, name.start + 1) or name.this
