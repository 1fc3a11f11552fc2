"""Binds a statement whose names may be stored in another case; see `any_case`.

`Scope` and `Resolver` respell the names that they look up. This module respells, in the parsed tree, those
that they never see: WITH queries, the columns that a write or a definition lists, and the tables of DDL.
"""

from collections.abc import Callable, Iterable, Mapping

from crescando.catalog.source_objects import objects_of
from crescando.catalog.sources import mirror_entries
from crescando.compute.guard import call_with
from crescando.errors import PostgresError
from crescando.schema import TableSchema
from crescando.sql.clock import CLOCK
from crescando.sql.postgres.any_case import WORDS, Words, respelled, words_of
from crescando.sql.postgres.resolver import Resolver
from crescando.sql.postgres.schema_alias import replace_alias, respell_schemas
from crescando.sql.postgres.statements import Statement, Translated
from crescando.sql.postgres.templates import TreeTemplate
from crescando.sql.search_path import Name
from crescando.sql.tree import QUERIES, WRITES, Node

_MISSING = ("42P01", "42703")
_ON_TABLES = frozenset(
    {"alter table", "alter view", "create index", "drop table", "drop view", "lock table", "truncate"}
)
"""The DDL whose subject is a table or view that must exist."""
_ON_COLUMNS = ("column", "add column", "drop column", "rename column", "set placement")

_Binding = tuple[Translated, TreeTemplate | None]
_Bind = Callable[[Statement], _Binding]


def bound_in_any_case(
    statement: Statement, schemas: Mapping[str, TableSchema], bind: _Bind, *, is_embedded: bool
) -> _Binding:
    """Apply `bind` to a statement, and again with names in any case if it misses a table or column."""
    try:
        return _bound(statement, schemas, bind, is_embedded)
    except PostgresError as error:
        if error.sqlstate not in _MISSING:
            raise
        missed = error.with_traceback(None)  # A cycle with this frame would keep those of the callers alive.
    again = Statement(statement.text)
    words = words_of(again.reader.tokens)
    translated, template = call_with(WORDS, words, lambda: _bound(again, schemas, bind, is_embedded))
    if _may_mean_unpublished(translated, words, schemas):
        raise missed
    # Another client can create a table with the exact name, which using this one would not reveal.
    translated.needs_refresh |= _has_respelled_table(translated)
    return translated, template


def _has_respelled_table(translated: Translated) -> bool:
    missed = {name.casefold() for name, found in translated.used.items() if found is None}
    return any(found and name.casefold() in missed for name, found in translated.used.items())


def _may_mean_unpublished(translated: Translated, words: Words, schemas: Mapping[str, TableSchema]) -> bool:
    """Return whether a follower's source can have a table or column with the exact name."""
    for objects in map(objects_of, mirror_entries(schemas, CLOCK.get().path.database)):
        columns = (each for table in translated.used for each in objects.unpublished_columns.get(table, ()))
        if any(each in words for each in columns) or (objects.schemas and _has_respelled_table(translated)):
            return True
    return False


def _bound(
    statement: Statement, schemas: Mapping[str, TableSchema], bind: _Bind, is_embedded: bool
) -> _Binding:
    body = statement._body
    absent = replace_alias(statement, schemas) + respell_schemas(statement, schemas) if is_embedded else ()
    if WORDS.get() is not None:
        _respell_with_queries(body, Resolver(schemas))
    if statement.kind == "ddl":  # Its planner would notice a missing name too late for a second attempt.
        call_with(WORDS, words_of(statement.reader.tokens), _respell_definition, body, Resolver(schemas))
    elif WORDS.get() is not None:
        for write in [each for each in body.walk() if each.key in WRITES and each.this]:
            _respell_write(write, Resolver(schemas))
    translated, template = bind(statement)
    if absent:  # Another client can create the schema, which using its alias would not reveal.
        translated.absent += absent
        translated.needs_refresh = True
    return translated, template


def _respell_with_queries(body: Node, names: Resolver) -> None:
    """Let a WITH query hide a table, unless only the table has the exact name."""
    nodes = list(body.walk())
    declared = {each.alias for each in nodes if each.key == "cte"}
    targets = [each.this for each in nodes if each.key in WRITES]
    for node in nodes if declared else ():
        if node.key != "table" or node.this.key != "identifier" or node.db or node in targets:
            continue
        table = _table(node, names)
        if node.name not in declared and not (table and table.local_name == node.name):
            node.this.args["this"] = respelled(node.name, declared, node.this.start + 1) or node.name


def _respell_write(write: Node, names: Resolver) -> None:
    if (table := _table(write.this, names)) is None:
        return
    for node in write.walk(lambda each: each.key in QUERIES or each.key == "cte"):
        if node.key in ("insert", "assignment"):
            _respell_columns(node.columns, table)
        elif node.key == "conflict":
            _respell_columns(node.args.get("keys") or (), table)


def _respell_definition(body: Node, names: Resolver) -> None:
    if body.key in ("create table", "create view") and body.args.get("may_exist"):
        _respell_existing(body, names)
    # With IF EXISTS, a statement on a missing object is valid, and must not reach another one.
    elif body.key in _ON_TABLES and not body.args.get("may_be_missing"):
        for subject in [body.this] if body.this else body.expressions:
            if (table := _respell_table(subject, names)) and body.this:
                _respell_actions(body, table)
    for key in body.walk(lambda each: each.key in QUERIES):
        if key.key == "foreign key":
            _respell_reference(key, body, names)


def _respell_reference(key: Node, body: Node, names: Resolver) -> None:
    """Respell what a foreign key references, except for what its own statement creates."""
    if body.key == "create table" and key.args["table"].name == body.this.name:
        return
    if referenced := _respell_table(key.args["table"], names):
        is_own = body.key == "alter table" and _table(body.this, names) == referenced
        added = _added_columns(body, referenced) if is_own else set()
        _respell_columns([each for each in key.expressions if each.name not in added], referenced)


def _respell_existing(creation: Node, names: Resolver) -> None:
    """Keep IF NOT EXISTS from creating a table or view that would hide the one that a program has used."""
    name = Name.of(creation.this)
    if creation.args["is_temporary"] or not (found := _table(creation.this, names)):
        return
    if found.local_name != name.local and names.created(name) == found.namespace.prefix + name.local:
        creation.this.args["this"] = found.local_name


def _respell_actions(body: Node, table: TableSchema) -> None:
    added = _added_columns(body, table)
    for node in body.walk(lambda each: each.key in QUERIES):
        columns = list(node.columns)
        names_column = node.key in _ON_COLUMNS or node.args.get("alters_column")
        if names_column and node.this and not (node.key == "drop column" and node.args["may_be_missing"]):
            columns.append(node.this)
        _respell_columns([each for each in columns if each.name not in added], table)


def _added_columns(body: Node, table: TableSchema) -> set[str]:
    """Return the columns that a statement creates. IF NOT EXISTS respects those that it does not drop."""
    dropped = {each.name for each in body.expressions if each.key == "drop column"}
    kept = {each.casefold() for each in table.column_names if each not in dropped}
    return {
        each.name
        for each in body.expressions
        if each.key == "add column" and not (each.args.get("may_exist") and each.name.casefold() in kept)
    }


def _table(node: Node, names: Resolver) -> TableSchema | None:
    """Return the relation of a name, if any. The binder reports what is wrong with it."""
    try:
        name = Name.of(node)
        found = names.relation(name)
        # Indexes share the names of relations, and ALTER TABLE can rename one.
        return None if found and found.local_name != name.local and names.index(name) else found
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
