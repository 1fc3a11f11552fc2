"""Parses DDL, and the utility statements that accompany it in scripts."""

from collections.abc import Callable

from crescando.errors import StatementError
from crescando.sql.lexer import number
from crescando.sql.parser.alterations import Alterations
from crescando.sql.tree import Node, identifier

_MYSQL_OPTIONS = ("engine", "charset", "character set", "row_format", "comment")
_ROUTINES = ("trigger", "procedure", "function", "aggregate", "rule")
# PostgreSQL's keywords, which distinguish an unsupported statement from a malformed one.
# fmt: off
_MODIFIERS = (
    "or replace", "unique", "unlogged", "temp", "temporary", "global", "local", "materialized", "recursive",
)
_OBJECTS = (
    *_ROUTINES, "access", "cast", "collation", "constraint", "conversion", "database", "default", "domain",
    "event", "extension", "foreign", "group", "index", "language", "large", "operator", "owned", "policy",
    "procedural", "publication", "role", "routine", "schema", "sequence", "server", "statistics",
    "subscription", "system", "table", "tablespace", "text", "transform", "trusted", "type", "user", "view",
)
_PROPERTIES = (
    "comments", "compression", "constraints", "defaults", "generated", "identity", "indexes", "statistics",
    "storage",
)
# fmt: on


class DefinitionParser(Alterations):
    """The part of the parser that reads DDL. Its subclasses add further kinds of objects."""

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
        if self.accept("pragma"):
            return self.setting("pragma")
        if not (phrase := self.accept(*readers)):
            raise self._refusal()
        verb, *words = phrase.replace("analyse", "analyze").split()
        node = Node(" ".join([verb, *words[-1:]]), start, modifier=" ".join(words[:-1]))
        readers[phrase](node)
        if self.key() not in ("", ";"):
            raise self.error()
        return node

    def _refusal(self) -> StatementError:
        verb, start = self.take().text.upper(), self.at
        while self.accept(*_MODIFIERS):
            pass
        kind, words, self.at = self.expect(*_OBJECTS), self.keys[start : self.at], start - 1
        hint = "move its logic to the application" if kind in _ROUTINES else ""
        return self.unsupported(f"{verb} {' '.join(words).upper()}", hint)

    # CREATE TABLE

    def _create_table(self, node: Node) -> None:
        args = node.args
        args["may_exist"], args["this"] = bool(self.accept("if not exists")), self.relation()
        has_query = self.key(self.find("as", ";")) == "as"
        if self.accept("( )"):
            self.refuse("inherits")
            raise self.unsupported("a table without columns", "add a column")
        if self.key() != "(":
            self.refuse("partition of", "of")
            if not has_query:
                raise self.error()
        else:
            args["expressions"] = self.enclosed(lambda: self.listed(lambda: self._table_element(has_query)))
        while self._accept_table_option(node):
            if self.key(1) not in ("", ";"):
                self.accept(",")
        if self.accept("on commit"):
            args["on_commit"] = self.expect("preserve rows", "delete rows", "drop")
            self.accept_storage_option()
        self.refuse("inherits", "using")
        if self.accept("as"):
            args["expression"] = self.query()
            args["is_empty"] = self.accept("with no data", "with data") == "with no data"

    def _table_element(self, has_query: bool) -> Node:
        if has_query and self.key(1) in (",", ")"):
            return Node("add column", this=self.identifier())  # The query supplies the type.
        if not has_query and self.accept("like"):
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
        if self.key(1) in ("charset", "character", "collate"):
            self.accept("default")
        if self.accept("partition by"):
            self._place(node, "partition", self._partition())
        elif self.key(1) == "(" and self.accept("with"):
            self._place(node, "placement", self.storage_parameters())
        elif self.accept(*_MYSQL_OPTIONS):
            self.accept("=")
            if self.peek().kind not in ("word", "string"):
                raise self.error()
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
        if not is_placement:
            hint = "place the rows with PARTITION BY HASH (column) or RANGE (column) FROM low TO high"
            raise self.unsupported("declarative partitioning", hint)
        method = self.expect("range", "hash")
        node = Node("partition", -1, [], this=self.enclosed(self.identifier))
        for word in ("from", "to") if method == "range" else ():
            self.expect(word)
            sign = self.accept("-")
            if self.peek().kind != "number" and (sign or self.peek().kind != "string"):
                raise self.error()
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
            args["name"] = self.identifier()
        self.expect("on")
        args["this"] = self.only_relation()
        args["method"] = self.identifier().name if self.accept("using") else ""
        args["expressions"] = self.enclosed(lambda: self.listed(self._index_key))
        args["columns"] = self.included()
        node.value = self.nulls_distinct() | self.attributes("an index", *["is_enforced"] * is_unique)
        args["where"] = self.expression() if self.accept("where") else None

    def _index_key(self) -> Node:
        """Read a column or an expression, with its ``order`` and operator ``class``."""
        node, key = Node("key"), self.expression()
        if self.is_name() and self.key() != "nulls":
            self.at += 2 * (self.key(1) == ".")
            node.args["class"] = self.label()
            if self.key() == "(":  # Its parameters, such as siglen, only tune the index.
                self.enclosed(self.source)
        order = self.accept("asc", "desc"), self.accept("nulls first", "nulls last")
        node.args.update(this=key, order=" ".join(order).upper().strip())
        return node

    def _create_view(self, node: Node) -> None:
        args = node.args
        args["may_exist"], args["this"] = bool(self.accept("if not exists")), self.relation()
        args["columns"] = self.identifiers() if self.key() == "(" else []
        if self.key() == "with":
            raise self.unsupported("a view with options", "remove WITH (...)")
        self.expect("as")
        args["expression"] = self.query()
        self.refuse("with check option", "with cascaded check option", "with local check option")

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
        self.expect("column", "materialized", *_OBJECTS)
        self.source("is", ";")
        self.expect("is")
        if self.key() != "null" and self.peek().kind != "string":
            raise self.error()
        self.take()

    def _maintenance(self, node: Node) -> None:
        """The ``expressions`` are the tables, with their ``columns``."""
        if "into" in self.keys:
            raise self.unsupported("VACUUM INTO", "use crescando backup")
        if node.key == "reindex":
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
