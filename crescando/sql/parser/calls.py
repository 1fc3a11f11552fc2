"""Parses function calls, with the clauses of aggregates and window functions."""

from abc import ABC

from crescando.sql.dialects import SYSTEM_SCHEMAS, Level
from crescando.sql.parser.sql_json import SqlJson
from crescando.sql.tree import BUILT_IN, Node

_TRIMS = {"": "trim", "both": "trim", "leading": "ltrim", "trailing": "rtrim"}
_SYNTAX = ("coalesce", "greatest", "least", "nullif", "grouping")
_FRAME_UNITS = ("rows", "range", "groups")
_NULL_TREATMENTS = ("ignore nulls", "respect nulls")


class CallParser(SqlJson, ABC):
    """The part of the parser that reads calls. Each clause is an argument of the ``function`` node."""

    def call(self) -> Node:
        """See `ExpressionParser.call`."""
        is_system = self.is_postgres and self.accept_schema(*SYSTEM_SCHEMAS)
        name = self.identifier(is_label=self.key() in ("left", "right"))
        node = Node("function", name.start, this=name.this if self.is_postgres else name.this.lower())
        node.value = BUILT_IN if is_system or (self.is_postgres and name.this in _SYNTAX) else None
        if self.is_postgres and self.accept("."):
            node.value = None
            node.args["this"] = f"{name.this}.{self.label()}"
        self.expect("(")
        returned = None
        if self.is_postgres and self.is_json_call(node.this):
            returned = self.json_arguments(node)
        elif self.key() != ")":
            self._arguments(node)
        self.expect(")")
        if self.dialect.has_queries and self.key() in ("within", "filter", "ignore", "respect", "over"):
            self._clauses(node)
        return Node("cast", this=node, to=returned) if returned else node

    def _arguments(self, node: Node) -> None:
        name, args = node.this, node.args
        if name == "extract" and self.key(1) in ("from", ","):
            token = self.take()
            self.at += 1
            field = Node("string" if self.is_postgres else "literal", token.start, self.content(token))
            args["expressions"] = [field, self.expression()]
        elif name == "position" and self.key(self.find("in")) == "in":
            part = self.expression(Level.LIKE)
            self.expect("in")
            args["expressions"] = [part, self.expression(Level.LIKE)]
        elif name == "trim" and (self.is_postgres or self.key(self.find("from")) == "from"):
            args["this"] = _TRIMS[self.accept("both", "leading", "trailing")]
            first = [] if self.key() == "from" else self.listed(self.expression)
            args["expressions"] = self.listed(self.expression) + first if self.accept("from") else first
            if self.is_postgres and args["this"] == "trim":
                args["this"] = "btrim"
        elif self.is_postgres and name == "substring" and self.key(self.find("similar")) == "similar":
            args["expressions"] = [self.expression(Level.LIKE)]
            args["expressions"] += [self.expression() for x in ("similar", "escape") if self.expect(x)]
        elif self.is_postgres and name == "overlay" and self.key(self.find("placing")) == "placing":
            args["expressions"] = [self.expression()]
            args["expressions"] += [self.expression() for x in ("placing", "from", "for") if self.accept(x)]
        else:
            self._listed_arguments(node)

    def _argument(self) -> Node:
        if self.is_postgres and self.accept("variadic"):
            array = self.expression()
            if self.key() != ")":
                raise self.error()
            return Node("variadic", this=array)
        if self.is_postgres and (self.key(1) in ("=>", ":=") or (self.key(1), self.key(2)) == (":", "=")):
            name = self.identifier()
            self.at += 1 + (self.key() == ":")
            return Node("named", name.start, name.name, this=self.expression())
        return self.expression()

    def _listed_arguments(self, node: Node) -> None:
        args, has_clauses = node.args, self.dialect.has_queries
        if has_clauses and self.accept("distinct", "all") == "distinct":
            args["distinct"] = True
        if self.key() == "*":
            args["expressions"] = [Node("star", self.take().start)]
        elif has_clauses and self.key() in ("select", "with") and not self.is_postgres:
            args["expressions"] = [Node("subquery", this=self.query())]
        else:
            args["expressions"] = arguments = self.listed(self._argument)
            if arguments[-1].key == "variadic":
                array = arguments.pop().this
                if array.key == "array" and array.expressions:
                    arguments += array.expressions
                else:
                    arguments.append(array)
                    args["is_variadic"] = True
            if node.this in ("substring", "substr") and self.key() in ("from", "for"):
                one = Node("number", -1, "1") if self.is_postgres else Node("literal", -1, 1)
                arguments.append(self.expression() if self.accept("from") else one)
                arguments += [self.expression()] if self.accept("for") else []
        if has_clauses and self.key() != ")":
            self._null_treatment(node)
            args["order"] = self.order_by()
            self._null_treatment(node)

    def _null_treatment(self, node: Node) -> None:
        if phrase := self.accept(*_NULL_TREATMENTS):
            node.args["nulls"] = phrase

    def _clauses(self, node: Node) -> None:
        args = node.args
        if self.accept("within group"):
            if self.key(1) != "order":
                self.at += 1
                raise self.error("expected ORDER BY")
            args["within"] = self.enclosed(self.order_by)
        if self.accept("filter ("):
            start = self.peek().start
            if not self.accept("where") and self.is_postgres:
                raise self.error()
            args["filter"] = Node("where", start, this=self.expression())
            self.expect(")")
        self._null_treatment(node)
        if self.accept("over"):
            args["over"] = self.window() if self.key() == "(" else Node("window", alias=self.identifier())

    def ordered(self) -> Node:
        """Read a sort key. Its ``nulls_first`` is the dialect's default unless it is stated."""
        key = self.expression()
        order = self.accept("asc", "desc") or (self.is_postgres and self.accept("using <", "using >"))
        self.refuse("using")
        is_descending = order in ("desc", "using >")
        nulls = self.accept("nulls first", "nulls last")
        is_first = nulls == "nulls first" if nulls else is_descending == self.is_postgres
        return Node("ordered", this=key, desc=is_descending, nulls_first=is_first)

    def order_by(self) -> Node | None:
        """Read an ORDER BY clause, if there is one."""
        return Node("order", expressions=self.listed(self.ordered)) if self.accept("order by") else None

    def window(self) -> Node:
        """Read a window definition in parentheses. Its ``alias`` names the window that it extends."""
        node = Node("window", self.peek().start)
        self.expect("(")
        if self.is_name() and self.key() not in ("partition", *_FRAME_UNITS):
            node.args["alias"] = self.identifier()
        if self.accept("partition by"):
            node.args["partition_by"] = self.listed(self.expression)
        node.args["order"] = self.order_by()
        if unit := self.accept(*_FRAME_UNITS):
            has_end = self.accept("between")
            start, end = self._frame_bound(), Node("bound", -1, "current row")
            if has_end:
                self.expect("and")
                end = self._frame_bound()
            exclusion = self.accept("exclude") and self.expect("current row", "group", "ties", "no others")
            node.args["frame"] = Node("frame", -1, unit, low=start, high=end, exclude=exclusion)
        self.expect(")")
        return node

    def _frame_bound(self) -> Node:
        if phrase := self.accept("unbounded preceding", "unbounded following", "current row"):
            return Node("bound", -1, phrase)
        offset = self.expression(Level.AND)
        return Node("bound", -1, self.expect("preceding", "following"), this=offset)
