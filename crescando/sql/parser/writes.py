"""Parses INSERT, UPDATE and DELETE."""

from crescando.sql.parser.queries import QueryParser
from crescando.sql.tree import WRITES, Node

_AFTER_VALUES = ("", ";", ")", "on", "returning")


class Writes(QueryParser):
    """The part of the parser that reads writes."""

    def data_statement(self) -> Node:
        """Read a query or a write."""
        ctes = self.with_clause()
        if self.key() not in (*WRITES, "replace"):
            return self.query_after(ctes)
        node = self._write()
        node.args["with_"] = ctes
        return node

    def _write(self) -> Node:
        verb, node = self.key(), Node("insert" if self.key() == "replace" else self.key(), self.take().start)
        {"update": self._update, "delete": self._delete}.get(verb, self._insert)(node)
        if verb == "replace":
            node.args["alternative"] = "replace"
        self.returning(node)
        return node

    def returning(self, write: Node) -> None:
        """Read the RETURNING clause of a write, if it has one."""
        if not self.accept("returning"):
            return
        clause = write.args["returning"] = Node("returning")
        if self.accept("with"):
            self.enclosed(lambda: self.listed(lambda: self._version_alias(clause)))
        clause.args["expressions"] = self.listed(self.output)

    def _version_alias(self, clause: Node) -> None:
        """Read ``OLD AS name`` or ``NEW AS name``."""
        start, version = self.peek().start, self.expect("old", "new")
        if version in clause.args:
            raise self.failure(f"{version.upper()} cannot be specified multiple times", start)
        self.expect("as")
        clause.args[version] = self.identifier()

    def _insert(self, node: Node) -> None:
        args = node.args
        if self.accept("or"):
            args["alternative"] = self.expect("replace", "ignore", "abort", "fail", "rollback")
        self.expect("into")
        args["this"] = table = self.table_name()
        if self.accept("as"):
            table.args["alias"] = Node("tablealias", this=self.identifier())
        if self.key() == "(" and not self.is_query():
            args["columns"] = self.identifiers()
        args["overriding"] = self.accept("overriding system value", "overriding user value")[11:-6]
        if self.accept("default values"):
            args["default"] = True
        else:
            args["expression"] = self._inserted()
        self.refuse("on duplicate key", hint="use ON CONFLICT")
        if self.accept("on conflict"):
            args["conflict"] = self._conflict()

    def _inserted(self) -> Node:
        at = self.at
        if self.accept("values"):
            rows = Node("values", expressions=self.listed(self._inserted_row))
            is_plain = not any(each.key in ("rows", "default") for each in rows.walk())
            if self.key() in _AFTER_VALUES or not is_plain:
                return rows
            self.at = at  # The rows begin a longer query.
            return Node("subquery", this=self.query())
        return self.query()

    def _inserted_row(self) -> Node:
        if (token := self.peek()).kind == "constants":
            return Node("rows", self.take().start, self.values[token.start])
        return Node("tuple", expressions=self.enclosed(lambda: self.listed(self._stored)))

    def _stored(self) -> Node:
        return Node("default", self.take().start) if self.key() == "default" else self.expression()

    def _conflict(self) -> Node:
        node = Node("conflict", self.peek().start)
        args = node.args
        if self.key() == "(":
            args["keys"] = self.enclosed(lambda: self.listed(self._conflict_key))
            args["predicate"] = self.expression() if self.accept("where") else None
        elif self.accept("on constraint"):
            args["constraint"] = self.identifier()
        if self.expect("do nothing", "do update set") != "do nothing":
            args["expressions"], args["where"] = self.listed(self._assignment), self.clause("where")
        return node

    def _conflict_key(self) -> Node:
        key: Node = self.ordered().this
        if self.is_name():
            self.take()  # All operator classes have the same equality.
        return key

    def _assignment(self) -> Node:
        """Read ``column = value`` or ``(columns) = row``. The targets are ``columns``."""
        is_row = self.key() == "("
        targets = self.enclosed(lambda: self.listed(self._target)) if is_row else [self._target()]
        if not is_row and self.accept("["):
            bounds = self.subscript()
            self.expect("=")
            return Node("element assignment", columns=targets, expressions=[*bounds, self.expression()])
        self.expect("=")
        if is_row and not self.is_query():
            self.accept("row")
            value = Node("tuple", expressions=self.enclosed(lambda: self.listed(self._stored)))
        else:
            value = self._stored()
        return Node("assignment", columns=targets, expression=value, is_row=is_row)

    def _target(self) -> Node:
        return Node("column", this=self.identifier())

    def _written_table(self) -> Node:
        self.accept("only")
        table = self.table_name()
        if self.key() != "set":
            self.table_alias(table)
        return table

    def _sources(self) -> Node:
        """Read the other tables of a write, as the ``joins`` of the first."""
        first = self.table()
        first.args["joins"] = self.joins()
        return first

    def _update(self, node: Node) -> None:
        args = node.args
        args["this"] = self._written_table()
        self.expect("set")
        args["expressions"] = self.listed(self._assignment)
        args["sources"] = self._sources() if self.accept("from") else None
        self._where(node)

    def _delete(self, node: Node) -> None:
        self.expect("from")
        node.args["this"] = self._written_table()
        node.args["sources"] = self._sources() if self.accept("using") else None
        self._where(node)

    def _where(self, node: Node) -> None:
        self.refuse("where current of")
        node.args["where"] = self.clause("where")
