"""Parses the statements that define tables, indexes and views."""

from __future__ import annotations

from msgspec.structs import replace

from crescando.sql.postgres.alter import Alterations
from crescando.sql.postgres.cursor import columns_of, name_list, spaced
from crescando.sql.postgres.literals import quoted_name, unsupported
from crescando.sql.postgres.values import scalar


class Definitions(Alterations):
    """The part of the parser that reads DDL. Each public method returns the command tag and the SQL."""

    def definition(self) -> tuple[str, str]:
        """Read a DDL or maintenance statement."""
        if self.accept("create table", "create unlogged table"):
            return self._create_table()
        if phrase := self.accept("create index", "create unique index"):
            return "CREATE INDEX", self._create_index(phrase)
        if phrase := self.accept("create view", "create or replace view"):
            name = quoted_name(self.object_name()) + (name_list(self.names()) if self.key() == "(" else "")
            self.expect("as")
            return "CREATE VIEW", f"{phrase} {name} AS {self._view_query()}"
        if self.accept("alter table"):
            return "ALTER TABLE", self._alter_table()
        if tag := self.accept("alter index"):
            head = spaced(tag, self.accept("if exists"), quoted_name(self.object_name()))
            return tag, spaced(head, self.expect("rename to"), quoted_name(self.name()))
        if tag := self.accept("drop table", "drop view", "drop index", "truncate table", "truncate"):
            options = self.accept("concurrently"), self.accept("if exists"), self.accept("only")
            names = ", ".join(map(quoted_name, self.listed(self.object_name)))
            ending = self.accept("restart identity", "continue identity"), self.accept("cascade", "restrict")
            return "TRUNCATE TABLE" if tag == "TRUNCATE" else tag, spaced(tag, *options, names, *ending)
        if verb := self.accept("vacuum", "analyze", "analyse", "reindex", "comment"):
            return verb.replace("YSE", "YZE"), spaced(verb.replace("YSE", "YZE"), self._verbatim(";"))
        words = [self.key(ahead).upper() for ahead in range(4) if self.peek(ahead).kind == "word"]
        raise unsupported(" ".join(words[: 4 if words[1:2] == ["OR"] else 2]))

    def _view_query(self) -> str:
        """Read a query without relying on NOT NULL, which can be dropped while the view exists."""
        schemas = self.schemas
        self.schemas = {
            name: replace(schema, columns=tuple(replace(each, nullable=True) for each in schema.columns))
            for name, schema in schemas.items()
        }
        try:
            return self.query().finished()[0]
        finally:
            self.schemas = schemas
            self.used.update({name: schemas.get(name) for name in self.used})

    def _storage_options(self) -> None:
        if self.accept("with"):
            self.enclosed(self._verbatim)
        if self.accept("tablespace"):
            self.name()

    def _create_table(self) -> tuple[str, str]:
        exists, self._table_name = self.accept("if not exists"), self.object_name()
        head = spaced("CREATE TABLE", exists, quoted_name(self._table_name))
        if self.key(self.find("as")) == "as":
            names = self.names() if self.key() == "(" else []
            self._storage_options()
            self.expect("as")
            sql = self.query().finished()[0]
            is_empty = self.accept("with no data", "with data") == "WITH NO DATA"
            if names or is_empty:
                sql = f"SELECT * FROM ({sql}) AS q{name_list(names) if names else ''}{' LIMIT 0' * is_empty}"
            return "SELECT", f"{head} AS {sql}"
        self.refuse("partition of", "of")
        # A check may name a column that is defined after it.
        start = self.at
        self.scope.add(self._table_name, [x for x in self.enclosed(lambda: self.listed(self._declared)) if x])
        self.at = start
        elements = self.enclosed(lambda: self.listed(self._element))
        self.refuse("partition by", "inherits", "on commit", "using")
        self._storage_options()
        return "CREATE TABLE", f"{head} ({', '.join(elements)})"

    def _create_index(self, phrase: str) -> str:
        def key() -> str:
            value = scalar(self.expression())
            if self.is_name() and self.key() != "nulls":
                self.name()  # An operator class only chooses among index implementations.
            order = self.accept("asc", "desc"), self.accept("nulls first", "nulls last")
            return spaced(value.sql if value.sql == quoted_name(value.name) else f"({value.sql})", *order)

        options = self.accept("concurrently"), self.accept("if not exists")
        name = "" if self.key() == "on" else quoted_name(self.name())
        self.expect("on")
        self.accept("only")
        schema = self.schema_of(self.object_name())
        self.scope.add(schema.name, columns_of(schema))
        method = f"USING {quoted_name(self.name())}" if self.accept("using") else ""
        keys = f"({', '.join(self.enclosed(lambda: self.listed(key)))})"
        if self.accept("include"):
            self.names()
        self.refuse("nulls not distinct")
        self.accept("nulls distinct")
        self._storage_options()
        return spaced(phrase, *options, name, "ON", quoted_name(schema.name), method, keys, self.where())
