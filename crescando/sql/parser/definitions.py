"""Parses DDL, and the utility statements that accompany it in scripts."""

from __future__ import annotations

from collections.abc import Callable

from crescando.errors import StatementError
from crescando.sql.lexer import number
from crescando.sql.parser.alterations import Alterations
from crescando.sql.tree import Node, identifier

_DECLARED_MAX = 40
_MODIFIERS_MAX = 10
_MYSQL_OPTIONS = ("engine", "charset", "character set", "row_format", "comment")
_AFTER_COLUMN = (",", ")", "asc", "desc", "nulls", "collate")
_HINTS = {
    **dict.fromkeys(
        ("trigger", "procedure", "function", "aggregate", "rule"), "move its logic to the application"
    ),
    **dict.fromkeys(("type", "domain"), "enums and domains need PostgreSQL's dialect"),
    "database": "send it to the PostgreSQL server",
    "sequence": "use an identity column, or PostgreSQL's dialect",
    **dict.fromkeys(
        ("table", "view", "index", "schema", "extension", "language", "role", "user", "policy"), ""
    ),
}
"""The kinds of objects that a refusal names."""
# PostgreSQL's keywords, which distinguish an unsupported statement from a malformed one.
# fmt: off
_MODIFIERS = (
    "or replace", "unique", "unlogged", "temp", "temporary", "global", "local", "materialized", "recursive",
)
_OBJECTS = (
    *_HINTS, "access", "cast", "collation", "constraint", "conversion", "default", "event", "foreign",
    "group", "large", "operator", "owned", "procedural", "publication", "routine", "server", "statistics",
    "subscription", "system", "tablespace", "text", "transform", "trusted",
)
_PROPERTIES = (
    "comments", "compression", "constraints", "defaults", "generated", "identity", "indexes", "statistics",
    "storage",
)
# fmt: on


class Parser(Alterations):
    """Parses statements and their parts."""

    def definition(self) -> Node:
        """Read one of the `DEFINITIONS`."""
        readers: dict[str, Callable[[Node], None]] = {
            **dict.fromkeys(("create table", "create unlogged table"), self._create_table),
            **dict.fromkeys(("create index", "create unique index"), self._create_index),
            **dict.fromkeys(("create view", "create or replace view"), self._create_view),
            **dict.fromkeys(("alter table", "alter view", "alter index"), self.alter),
            **dict.fromkeys(("drop table", "drop view", "drop index", "truncate"), self._drop),
            **dict.fromkeys(("analyze", "analyse", "vacuum", "reindex"), self._maintenance),
            "comment": self._comment,
        }
        start = self.peek().start
        if self._is_owner_change():
            self.source(";")
            return Node("owner", start)
        if self.accept("pragma"):
            return self.setting("pragma")
        if not (phrase := self.accept(*readers)):
            raise self._refusal()
        verb, *words = phrase.replace("analyse", "analyze").split()
        node = Node(" ".join([verb, *words[-1:]]), start, modifier=" ".join(words[:-1]))
        readers[phrase](node)
        if self.key() not in ("", ";"):
            raise self.unexpected()
        return node

    def _is_owner_change(self) -> bool:
        """Recognize ``ALTER anything OWNER TO role``, alone, which the store's dialect ignores."""
        keys = self.keys[: len(self.tokens) - 1]
        is_alone = self.key(1) in ("function", "procedure", "aggregate") or {",", "rename"}.isdisjoint(keys)
        return not self.is_postgres and keys[0] == "alter" and keys[-3:-1] == ["owner", "to"] and is_alone

    def _refusal(self) -> StatementError:
        verb, start = self.take().text.upper(), self.at
        if self.is_postgres:
            while self.accept(*_MODIFIERS):
                pass
            kind, words, self.at = self.expect(*_OBJECTS), self.keys[start : self.at], start - 1
            return self.unsupported(f"{verb} {' '.join(words).upper()}", _HINTS.get(kind, ""))
        words = self.keys[start : start + _MODIFIERS_MAX]
        if not (kind := next((each for each in words if each in _HINTS), "")):
            if self.peek().kind != "word":
                return self.error("expected TABLE, VIEW or INDEX")
            return self.unsupported(f"{verb} {self.key().upper():.80}")
        self.at += words.index(kind) + 1
        # For a table, view or index, it is the modifier that is not supported.
        what = " ".join(self.keys[start : self.at]) if kind in ("table", "view", "index") else kind
        self.accept("if not exists", "if exists")
        name, self.at = self.content(self.peek(2 * (self.key(1) == "."))), start
        return self.unsupported(f"{verb} {what.upper()} {name!r:.200}", _HINTS[kind])

    # CREATE TABLE

    def _create_table(self, node: Node) -> None:
        args = node.args
        args["may_exist"], args["this"] = bool(self.accept("if not exists")), self.relation()
        has_query = self.key(self.find("as", ";")) == "as"
        if self.is_postgres and self.accept("( )"):
            self.refuse("inherits")
            raise self.unsupported("a table without columns", "add a column")
        if self.key() != "(":
            self.refuse("partition of", "of" if self.is_postgres else "like")
            if not has_query:
                raise self.error("expected a list of columns, or AS SELECT")
        else:
            args["expressions"] = self.items(lambda: self._table_element(has_query))
        while self._accept_table_option(node):
            if self.key(1) not in ("", ";") or not self.is_postgres:
                self.accept(",")
        if self.is_postgres:
            if self.accept("on commit"):
                args["on_commit"] = self.expect("preserve rows", "delete rows", "drop")
                self.accept_storage_option()
            self.refuse("inherits", "using")
        if self.accept("as"):
            args["expression"] = self.query()
            args["is_empty"] = self.is_postgres and self.accept("with no data", "with data") == "with no data"

    def _table_element(self, has_query: bool) -> Node:
        if has_query and self.key(1) in (",", ")"):
            return Node("add column", this=self.plain_name())  # The query supplies the type.
        if self.is_postgres and not has_query and self.accept("like"):
            return self._like()
        self.refuse("like", hint="list the columns")
        return self.table_constraint() if self.is_table_constraint() else self.column_definition()

    def _like(self) -> Node:
        """Read what follows LIKE. The node's value is the included properties."""
        node = Node("like", -1, set(), this=self.table_name())
        while verb := self.accept("including", "excluding"):
            named = {word} if (word := self.expect("all", *_PROPERTIES)) != "all" else set(_PROPERTIES)
            node.value = node.value | named if verb == "including" else node.value - named
        return node

    def _accept_table_option(self, node: Node) -> bool:
        if self.key(1) in ("charset", "character", "collate") or not self.is_postgres:
            self.accept("default")
        if self.accept("partition by"):
            self._place(node, "partition", self._partition())
        elif self.key(1) == "(" and self.accept("with"):
            self._place(node, "placement", self.storage_parameters())
        elif self.accept(*_MYSQL_OPTIONS):
            self.accept("=")
            if self.peek().kind not in ("word", "string"):
                raise self.error("expected the option's value")
            self.take()
        elif self.accept("auto_increment"):
            self.accept("=")
            node.args["restart"] = Node("restart", -1, self.signed_integer())
        elif not self.accept("without oids", "using heap", "without rowid", "strict"):
            return self.accept_storage_option() or self.accept_collation()
        return True

    def _place(self, table: Node, clause: str, placement: Node | None) -> None:
        if placement is None:
            return
        if table.args.keys() & {"partition", "placement"}:
            raise self.failure("the table has two placements; keep one clause", self.peek(-1).start)
        table.args[clause] = placement

    def _partition(self) -> Node:
        """Read what follows PARTITION BY. The node's value is the bounds of a range."""
        is_placement = self.key(3) == ")" and (self.key() == "hash" or self.key(4) == "from")
        if self.is_postgres and not is_placement:
            hint = "place the rows with PARTITION BY HASH (column) or RANGE (column) FROM low TO high"
            raise self.unsupported("declarative partitioning", hint)
        if not (method := self.accept("range", "hash")):
            raise self.unsupported(f"PARTITION BY {self.key().upper()}", "use HASH or RANGE")
        node = Node("partition", -1, [], this=self.enclosed(self.plain_name))
        for word in ("from", "to") if method == "range" else ():
            self.expect(word)
            sign = self.accept("-")
            if self.peek().kind != "number" and (sign or self.peek().kind != "string"):
                raise self.error("expected a number or a string")
            token = self.take()
            bound = self.content(token) if token.kind == "string" else number(sign + token.text)
            node.value.append(float(bound) if isinstance(bound, float) else bound)
        return node

    # Indexes and views

    def _create_index(self, node: Node) -> None:
        args, is_unique = node.args, node.args["modifier"] == "unique"
        args["is_concurrent"] = bool(self.accept("concurrently"))
        args["may_exist"] = bool(self.accept("if not exists"))
        if self.key() != "on":
            args["name"] = self.plain_name() if self.is_postgres else self.relation()
        self.expect("on")
        args["this"] = self.only_relation()
        args["method"] = self.plain_name().name if self.accept("using") else ""
        args["expressions"] = self.items(lambda: self._index_key(is_unique))
        args["columns"] = self.included()
        node.value = self.nulls_distinct() | self.attributes("an index", *["is_enforced"] * is_unique)
        args["where"] = self.stored() if self.accept("where") else None

    def _index_key(self, is_unique: bool) -> Node:
        """Read a column or an expression, with its ``order`` and operator ``class``."""
        node = Node("key")
        if self.is_postgres:
            key = self.expression()
            if self.is_name() and self.key() != "nulls":
                self.at += 2 * (self.key(1) == ".")
                node.args["class"] = self.label()
                if self.key() == "(":  # Its parameters, such as siglen, only tune the index.
                    self.enclosed(self.source)
        elif self.key(1) not in _AFTER_COLUMN:
            key = self.stored(is_verbatim=True)
        else:
            key = self.key_column() if is_unique else self.plain_name()
            if self.accept("collate"):
                self.take()  # The order of an index that is never built has no effect.
        order = self.accept("asc", "desc"), self.accept("nulls first", "nulls last")
        node.args.update(this=key, order=" ".join(order).upper().strip())
        return node

    def _create_view(self, node: Node) -> None:
        """The node's value is the query's string."""
        args = node.args
        args["may_exist"], args["this"] = bool(self.accept("if not exists")), self.relation()
        args["columns"] = self.items(self._view_column) if self.key() == "(" else []
        if self.is_postgres and self.key() == "with":
            raise self.unsupported("a view with options", "remove WITH (...)")
        self.expect("as")
        start = self.at
        args["expression"], node.value = self.stored_query()
        self.refuse("with check option", "with cascaded check option", "with local check option")
        has_parameters = not self.is_postgres and any(each.kind == "parameter" for each in self.tokens)
        if has_parameters:
            self.at = start
            raise self.unsupported("a parameter in a view")

    def _view_column(self) -> Node:
        """Read ``name [DECLARED 'string']``. The string, which is `ColumnDef.declared`, becomes the value."""
        name = self.plain_name()
        if self.tolerate("declared"):
            if self.peek().kind != "string" or len(self.content(self.peek())) > _DECLARED_MAX:
                raise self.error(f"expected a string of at most {_DECLARED_MAX} characters")
            name.value = self.content(self.take())
        return name

    def _drop(self, node: Node) -> None:
        args = node.args
        if node.key == "truncate":
            self.accept("table")
            args["expressions"] = self.listed(self.only_relation)
            args["restarts"] = self.accept("restart identity", "continue identity") == "restart identity"
        else:
            if is_index := node.key == "drop index":
                args["is_concurrent"] = bool(self.accept("concurrently"))
            args["may_be_missing"] = bool(self.accept("if exists"))
            args["expressions"] = self.listed(self.relation)
            args["table"] = self.relation() if is_index and self.accept("on") else None
        args["cascades"] = self.accept("cascade", "restrict") == "cascade"

    # Maintenance, and statements without effect

    def _comment(self, _node: Node) -> None:
        self.expect("on")
        if not self.is_postgres:
            self.at += self.find(";")
            return
        self.expect("column", "materialized", *_OBJECTS)
        self.source("is", ";")
        self.expect("is")
        if self.key() != "null" and self.peek().kind != "string":
            raise self.error()
        self.take()

    def _maintenance(self, node: Node) -> None:
        """In PostgreSQL's dialect, the ``expressions`` are the tables, with their ``columns``."""
        if "into" in self.keys:
            raise self.unsupported("VACUUM INTO", "use crescando backup")
        if not self.is_postgres or node.key == "reindex":
            self.at += self.find(";")
            return
        if self.key() == "(":
            self.enclosed(self.source)
        while self.accept("full", "freeze", "verbose", "analyze", "analyse"):
            pass
        node.args["expressions"] = self.listed(self._analyzed) if self.is_name() else []

    def _analyzed(self) -> Node:
        table = self.table_name()
        table.args["columns"] = self.identifiers() if self.key() == "(" else []
        return table

    def setting(self, key: str) -> Node:
        """Read what follows SET or PRAGMA. The node's value is the words and constants after the name."""
        self.accept("main .")
        name = self.take()
        self.accept("=", "to")
        tokens = [self.take() for _ in range(self.find(";"))]
        values = [each.value.lower() for each in tokens if each.kind != "operator"]
        return Node(key, name.start, values, this=identifier(name.value.lower()))
