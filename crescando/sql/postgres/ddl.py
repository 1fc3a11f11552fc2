"""Parses the statements that define tables, indexes and views."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial

from msgspec.structs import replace

from crescando.schema import TableSchema
from crescando.sql.postgres.alter import Alterations
from crescando.sql.postgres.elements import Part, bound, column_declaration, declaration
from crescando.sql.postgres.scope import columns_of, is_column, spaced, stored_sql
from crescando.sql.postgres.sources import renamed
from crescando.sql.postgres.types import INT8, NAME
from crescando.sql.postgres.values import Value, cast, scalar
from crescando.sql.postgres.writes import Binder
from crescando.sql.printer import quoted, quoted_name
from crescando.sql.tree import Node

# PostgreSQL's keywords, which distinguish an unsupported statement from a malformed one.
# fmt: off
_MODIFIERS = (
    "or replace", "unique", "unlogged", "temp", "temporary", "global", "local", "materialized", "recursive",
)
_OBJECTS = (
    "access", "aggregate", "cast", "collation", "constraint", "conversion", "database", "default", "domain",
    "event", "extension", "foreign", "function", "group", "index", "language", "large", "operator", "owned",
    "policy", "procedural", "procedure", "publication", "role", "routine", "rule", "schema", "sequence",
    "server", "statistics", "subscription", "system", "table", "tablespace", "text", "transform", "trigger",
    "trusted", "type", "user", "view",
)
# fmt: on


class Definitions(Alterations):
    """The part of the parser that reads DDL."""

    def definition(self, schemas: Mapping[str, TableSchema] | None) -> tuple[str, Part]:
        """Read a DDL or maintenance statement, and return its command tag too.

        `schemas` only decide whether ALTER TABLE IF EXISTS is read to its end; with None it is.
        """
        if self.accept("create table", "create unlogged table"):
            return self._create_table()
        if phrase := self.accept("create index", "create unique index"):
            return "CREATE INDEX", self._create_index(phrase.upper())
        if phrase := self.accept("create view", "create or replace view"):
            head = f"{phrase.upper()} {quoted_name(self.object_name())}"
            names = self.names() if self.key() == "(" else []
            self.expect("as")
            return "CREATE VIEW", partial(_bound_view, head, names, self.query())
        if self.accept("alter table"):
            return "ALTER TABLE", self._alter_table(schemas)
        if tag := self.accept("alter index", "alter view").upper():
            head = spaced(tag, self.accept("if exists").upper(), quoted_name(self.object_name()))
            if not self.accept("rename to"):
                self.require("alter", "attach", "depends", "no", "owner", "rename", "reset", "set")
                raise self.unsupported(f"{tag} other than RENAME TO")
            return tag, f"{head} RENAME TO {quoted_name(self.name())}"
        if tag := self.accept("drop table", "drop view", "drop index", "truncate table", "truncate").upper():
            options = spaced(self.accept("concurrently"), self.accept("if exists"), self.accept("only"))
            listed = ", ".join(map(quoted_name, self.listed(self.object_name)))
            ending = self.accept("restart identity", "continue identity"), self.accept("cascade", "restrict")
            sql = spaced(tag, options.upper(), listed, spaced(*ending).upper())
            return "TRUNCATE TABLE" if tag == "TRUNCATE" else tag, sql
        if tag := self.accept("vacuum", "analyze", "analyse", "reindex").upper().replace("YSE", "YZE"):
            return tag, spaced(tag, self.verbatim(";"))
        if self.accept("comment"):
            return "COMMENT", self._comment()
        start = self.at
        self.take()
        while self.accept(*_MODIFIERS):
            pass
        self.expect(*_OBJECTS)
        words, self.at = self.keys[start : self.at], start
        raise self.unsupported(" ".join(words).upper())

    def _comment(self) -> str:
        self.expect("on")
        self.require("column", "materialized", *_OBJECTS)
        subject = self.verbatim("is", ";")
        self.expect("is")
        if self.key() != "null" and self.peek().kind != "string":
            raise self.error()
        return f"COMMENT ON {subject} IS {'NULL' if self.accept('null') else quoted(self.take().value)}"

    def _storage_options(self) -> None:
        if self.accept("with"):
            self.enclosed(self.verbatim)
        if self.accept("tablespace"):
            self.name()

    def _create_table(self) -> tuple[str, Part]:
        exists, self._table_name = self.accept("if not exists").upper(), self.object_name()
        head = spaced("CREATE TABLE", exists, quoted_name(self._table_name))
        if self.key(self.find("as")) == "as":
            names = self.names() if self.key() == "(" else []
            self._storage_options()
            self.expect("as")
            query, is_empty = self.query(), self.accept("with no data", "with data") == "with no data"
            return "SELECT", partial(_bound_copy, head, names, query, is_empty)
        self.refuse("partition of", "of")
        elements = self.enclosed(lambda: self.listed(self._element))
        self.refuse("partition by", "inherits", "on commit", "using")
        self._storage_options()

        def write(binder: Binder) -> str:
            binder.scope.add(self._table_name, [Value.of(x.type, x.name) for x in elements if x.type])
            return f"{head} ({', '.join(bound(binder, *each.parts) for each in elements)})"

        return "CREATE TABLE", write

    def _index_key(self) -> Part:
        node = self.expression()
        if self.is_name() and self.key() != "nulls":
            self.name()  # An operator class only chooses among index implementations.
        order = spaced(self.accept("asc", "desc"), self.accept("nulls first", "nulls last")).upper()

        def write(binder: Binder) -> str:
            value = scalar(binder.expression(node))
            return spaced(
                quoted_name(value.name) if is_column(value) else f"({stored_sql(value.node)})", order
            )

        return write

    def _create_index(self, phrase: str) -> Part:
        options = spaced(self.accept("concurrently"), self.accept("if not exists")).upper()
        head = spaced(phrase, options, "" if self.key() == "on" else quoted_name(self.name()))
        self.expect("on")
        self.accept("only")
        position, table = self.peek().start + 1, self.object_name()
        method = f"USING {quoted_name(self.name())}" if self.accept("using") else ""
        keys = self.enclosed(lambda: self.listed(self._index_key))
        if self.accept("include"):
            self.names()
        self.refuse("nulls not distinct")
        self.accept("nulls distinct")
        self._storage_options()
        where = self.clause("where")

        def write(binder: Binder) -> str:
            binder.scope.add(table, columns_of(binder.schema_of(table, position)))
            listed = ", ".join(bound(binder, each) for each in keys)
            return spaced(
                head,
                "ON",
                quoted_name(table),
                method,
                f"({listed})",
                stored_sql(bound_where) if (bound_where := binder.clause(where)) else "",
            )

        return write


def _stored_query(node: Node, binder: Binder) -> tuple[str, list[Value]]:
    """Bind a query whose outputs become columns. The store would make a bigint of a computed integer."""

    def convert(_: int, value: Value) -> Value:
        is_narrow = (
            value.type.is_integer and value.type != INT8 and not (is_column(value) and any(value.origin))
        )
        return cast(value.node, value.type) if is_narrow else scalar(value)

    tree, outputs = binder.query(node).converted(convert)
    return stored_sql(tree), outputs


def _bound_copy(head: str, names: list[str], node: Node, is_empty: bool, binder: Binder) -> str:
    sql, outputs = _stored_query(node, binder)
    columns = (
        spaced(
            quoted_name(x.name),
            column_declaration(x.type) if x.type.stored == "text" and x.type != NAME else "",
        )
        for x in renamed(outputs, names)
    )
    return f"{head} ({', '.join(columns)}) AS " + (f"SELECT * FROM ({sql}) AS q LIMIT 0" if is_empty else sql)


def _bound_view(head: str, names: list[str], node: Node, binder: Binder) -> str:
    # The query must not rely on NOT NULL, which can be dropped while the view exists.
    schemas = binder.schemas
    binder.schemas = {
        name: replace(schema, columns=tuple(replace(each, nullable=True) for each in schema.columns))
        for name, schema in schemas.items()
    }
    try:
        sql, outputs = _stored_query(node, binder)
    finally:
        binder.schemas = schemas
        binder.used.update({name: schemas.get(name) for name in binder.used})
    columns = []
    for each in renamed(outputs, names):
        kind = each.type
        is_lost = kind.name != "text" if kind.stored == "text" else kind.name == "numeric" and not kind.length
        declared = declaration(kind) if kind.stored == "text" else kind.name
        columns.append(quoted_name(each.name) + f" DECLARED {quoted(declared)}" * is_lost)
    return f"{head} ({', '.join(columns)}) AS {sql}"
