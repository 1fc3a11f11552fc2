"""Parses queries."""

from typing import Any

from crescando.sql.parser.calls import CallParser
from crescando.sql.tree import LockStrength, Node, RowLock, identifier

_SIDES = ("left", "right", "full")
_JOIN_WORDS = frozenset({"join", "inner", "cross", "natural", "outer", "anti", "semi", "asof", *_SIDES})
_LOCKS = ("for key share", "for share", "for no key update", "for update")
_AFTER_CLAUSE = frozenset(
    """, ) ; from into where group having window order limit offset fetch for union intersect except with on
    using returning join inner cross natural full tablesample""".split()  # noqa: SIM905
)
"""What can follow a select list, an item of FROM or GROUP BY, and cannot begin an expression."""

TEMPORARY = tuple(scope + word for scope in ("", "local ", "global ") for word in ("temp", "temporary"))


class QueryParser(CallParser):
    """The part of the parser that reads queries."""

    locks = False
    """Whether a query so far had a locking clause."""

    def query(self) -> Node:
        """Read a query."""
        return self.query_after(self.with_clause())

    def data_statement(self) -> Node:
        """Read a statement that can be the body of a WITH query."""
        return self.query()

    def query_after(self, ctes: Node | None) -> Node:
        """Read the rest of a query, whose WITH clause has been read."""
        node = self._set_operations(self._operand(), ("union", "except", "intersect"))
        args = node.args
        if ctes is not None:
            args["with_"] = ctes
        if (order := self.order_by()) is not None:
            args["order"] = order
        if self.key() in ("limit", "offset", "fetch", "for"):
            locks = self._locks()
            self._limits(args)
            self._attach(node, locks + self._locks())
        return node

    def with_clause(self) -> Node | None:
        """Read a WITH clause, if there is one."""
        if self.key() != "with":
            return None
        start = self.take().start
        is_recursive = self.key(1) not in ("as", "(") and bool(self.accept("recursive"))
        return Node("with", start, expressions=self.listed(self._cte), recursive=is_recursive)

    def _cte(self) -> Node:
        alias = Node("tablealias", this=self.identifier())
        if self.key() == "(":
            alias.args["columns"] = self.identifiers()
        self.expect("as")
        hint = {"materialized": True, "not materialized": False}.get(
            self.accept("materialized", "not materialized")
        )
        query = self.enclosed(self.data_statement)
        node = Node("cte", this=query, alias=alias, materialized=hint)
        if self.is_postgres and self.key() == "search":
            node.args["search"] = self._search()
        if self.is_postgres and self.key() == "cycle":
            node.args["cycle"] = self._cycle()
        return node

    def _search(self) -> Node:
        start, order = self.take().start, self.expect("depth", "breadth")
        self.expect("first by")
        columns = self.listed(self.identifier)
        self.expect("set")
        return Node("search", start, order, expressions=columns, this=self.identifier())

    def _cycle(self) -> Node:
        node = Node("cycle", self.take().start, expressions=self.listed(self.identifier))
        self.expect("set")
        node.args["this"] = self.identifier()
        if self.accept("to"):
            marked = self._mark()
            self.expect("default")
            node.args["marks"] = [marked, self._mark()]
        self.expect("using")
        node.args["path"] = self.identifier()
        return node

    def _mark(self) -> Node:
        start, node = self.peek().start, self.expression()
        constant = node.this if node.key == "cast" else node
        if constant.key not in ("string", "number", "literal", "null"):
            raise self.failure("the mark of CYCLE must be a constant", start)
        return node

    def _set_operations(self, left: Node, keywords: tuple[str, ...]) -> Node:
        while (key := self.key()) in keywords:
            start = self.take().start
            is_distinct = self.accept("all", "distinct") != "all"
            self.refuse("by name", "corresponding")
            right = self._operand()
            if key != "intersect" and self.key() == "intersect":
                right = Node("subquery", this=self._set_operations(right, ("intersect",)))
            left = Node(key, start, this=left, expression=right, distinct=is_distinct)
        return left

    def _operand(self) -> Node:
        key, start = self.key(), self.peek().start
        if key == "select":
            return self._select()
        if key == "(":
            return self.subquery()
        if self.accept("values"):
            return Node("values", start, expressions=self.listed(self.row))
        if self.is_postgres and self.accept("table"):
            self.accept("only")
            source = Node("from", this=self.table_name())
            return Node("select", start, expressions=[Node("star", start)], from_=source)
        raise self.error("expected SELECT")

    def row(self) -> Node:
        """Read a row of VALUES."""
        return Node("tuple", expressions=self.enclosed(lambda: self.listed(self.expression)))

    def _select(self) -> Node:
        node = Node("select", self.take().start)
        args = node.args
        if self.accept("distinct", "all") == "distinct":
            args["distinct"] = Node("distinct", on=self.row() if self.accept("on") else None)
        is_empty = self.is_postgres and "distinct" not in args and self._ends_clause()
        args["expressions"] = [] if is_empty else self.listed(self.output)
        if self.key() == "into":
            self.into(node)
        if self.accept("from"):
            args["from_"], args["joins"] = Node("from", this=self.table()), self.joins()
        if (where := self.clause("where")) is not None:
            args["where"] = where
        if self.accept("group by"):
            args["group"] = self._group()
        if self.key() in ("having", "window", "qualify"):
            args["having"] = self.clause("having")
            args["windows"] = self.listed(self._named_window) if self.accept("window") else None
            args["qualify"] = self.clause("qualify")
        return node

    def _ends_clause(self, ahead: int = 0) -> bool:
        """Return whether a token follows a clause, instead of beginning an expression."""
        if self.key(ahead) in ("left", "right"):
            return self.key(ahead + 1) != "("
        return self.key(ahead) in _AFTER_CLAUSE or self.peek(ahead).kind == "end"

    def _is_qualify_clause(self) -> bool:
        """Return whether QUALIFY begins a clause. In PostgreSQL, it can also be an alias with columns."""
        if self.key() != "qualify" or self._ends_clause(1) or self.key(1) == "set":
            return False
        if self.key(1) != "(" or not self.is_name(2):
            return True
        is_list = self.key(3) in (",", ")") or (self.is_name(3) and self.key(3) != "between")
        at, self.at = self.at, self.at + 2
        self.at += self.find()
        is_alias = is_list and (self._ends_clause(1) or self.key(1) == "qualify")
        self.at = at
        return not is_alias

    def into(self, select: Node) -> None:
        """Read the INTO clause of a SELECT."""
        raise self.unsupported("INTO", "use CREATE TABLE AS")

    def clause(self, keyword: str) -> Node | None:
        """Read a clause that consists of a keyword and a condition, if there is one."""
        if self.keys[self.at] != keyword:
            return None
        self.at += 1
        return Node(keyword, this=self.expression())

    def output(self) -> Node:
        """Read an item of a SELECT or RETURNING list."""
        start = self.peek().start
        node = Node("star", self.take().start) if self.key() == "*" else self.expression()
        if node.is_star:
            if self.key() in ("exclude", "replace", "rename") or (self.key(), self.key(2)) == ("except", ")"):
                raise self.unsupported(f"* {self.key().upper()}")
        elif self.accept("as"):
            if self.peek().kind == "string" and not self.is_postgres:
                token = self.take()
                name = Node("identifier", token.start, this=self.content(token), quoted=True)
            else:
                name = self.identifier(is_label=self.is_postgres or self.key() == "default")
            node = Node("alias", this=node, alias=name)
        elif self.is_name() and not self._is_window_clause() and not self._is_qualify_clause():
            node = Node("alias", this=node, alias=self.identifier())
        last = self.tokens[self.at - 1]
        node.source = self.text[start : last.start + len(last.text)]
        return node

    def _is_window_clause(self) -> bool:
        return self.key() == "window" and self.key(2) == "as"

    def _named_window(self) -> Node:
        name = self.identifier()
        self.expect("as")
        window = self.window()
        window.args["this"] = name
        return window

    def _group(self) -> Node:
        if self.key() == "distinct":
            raise self.unsupported("GROUP BY DISTINCT")
        if self.accept("all") and not self._begins_key():
            return Node("group", self.peek(-1).start, all=True)
        node = Node("group", expressions=self.listed(self._grouping))
        if self.key() == "with" and self.key(1) in ("rollup", "cube") and not self.is_postgres:
            raise self.failure(f"write GROUP BY {self.key(1).upper()} (column, ...)", self.peek().start)
        return node

    def _begins_key(self) -> bool:
        """Return whether a key follows GROUP BY ALL, which makes ALL a noise word."""
        if self.is_postgres:
            after = self.key(2) if self.key(1) == "not" else self.key(1)
            is_column = after in self.dialect.levels or (self.peek(1).kind == "operator" and after != "(")
            return not self._ends_clause() and (is_column or not self._is_qualify_clause())
        is_operand = self.is_name() or self.peek().kind == "number" or self.key() == "("
        return is_operand and not self._is_window_clause()

    def _grouping(self) -> Node:
        start = self.peek().start
        if phrase := self.accept("rollup (", "cube (", "grouping sets ("):
            node = Node(phrase[:-2].replace(" ", ""), start, expressions=self.listed(self._grouping))
            self.expect(")")
            return node
        return Node("tuple", start) if self.accept("( )") else self.expression()

    def _limits(self, args: dict[str, Any]) -> None:
        for _ in range(2):
            if "offset" not in args and self.accept("offset"):
                args["offset"] = Node("offset", expression=self.expression())
                self.accept("rows", "row")
            elif "limit" not in args and self.accept("limit"):
                count = Node("null") if self.accept("all") else self.expression()
                if "offset" not in args and not self.is_postgres and self.accept(","):
                    args["offset"], count = Node("offset", expression=count), self.expression()
                self.refuse("percent", "with ties")
                args["limit"] = Node("limit", expression=count)
            elif "limit" not in args and self.accept("fetch first", "fetch next"):
                one = Node("number", -1, "1") if self.is_postgres else Node("literal", -1, 1)
                count = one if self.key() in ("row", "rows") else self.expression()
                self.refuse("percent")
                self.expect("rows", "row")
                args["limit"] = Node("limit", expression=count)
                if self.is_postgres and self.accept("with ties"):
                    args["limit"].args["with_ties"] = True
                else:
                    self.refuse("with ties")
                    self.expect("only")

    def _locks(self) -> list[RowLock]:
        locks = []
        while phrase := self.accept(*_LOCKS):
            tables = tuple(x[-1].name for x in self.listed(self.qualified)) if self.accept("of") else ()
            locks.append(
                RowLock(LockStrength(_LOCKS.index(phrase)), self.accept("nowait", "skip locked"), tables)
            )
        return locks

    def _attach(self, query: Node, locks: list[RowLock]) -> None:
        """Make locking clauses the value of their query, inside any parentheses that add no other clause."""
        if not locks:
            return
        while query.key == "subquery" and sum(map(bool, query.args.values())) == 1:
            query = query.this
        if own := query.value:
            locks = [*(own.clauses or [own]), *locks]
        query.value, self.locks = locks[0] if len(locks) == 1 else RowLock.combined(locks), True

    # FROM

    def joins(self, *, has_commas: bool = True) -> list[Node]:
        """Read what follows the first item of FROM. A comma is a join without arguments but its table."""
        joins: list[Node] = []
        while True:
            if has_commas and self.accept(","):
                joins.append(Node("join", this=self.table()))
            elif self._is_join():
                joins += self._join()
            else:
                return joins

    def _is_join(self) -> bool:
        key = self.key()
        return key in _JOIN_WORDS and (key in self.dialect.reserved or self.key(1) in _JOIN_WORDS)

    def _join(self) -> list[Node]:
        node = Node("join", self.peek().start)
        args = node.args
        args["method"], args["side"] = self.accept("natural").upper(), self.accept(*_SIDES).upper()
        self.refuse("anti join", "semi join", "asof", "cross apply", "outer apply")
        args["kind"] = self.accept(*(("outer",) if args["side"] else ("inner", "cross"))).upper()
        self.expect("join")
        args["this"] = self.table()
        is_complete = bool(args["method"]) or args["kind"] == "CROSS"
        # In "a JOIN b JOIN c ON x ON y", the inner join is the operand of the outer one.
        later = [] if is_complete else self.joins(has_commas=False)
        if not (is_complete and self.is_postgres) and (word := self.accept("on", "using")):
            args[word] = self.expression() if word == "on" else self._using()
            if word == "using" and self.key() == "as":
                raise self.unsupported("an alias after USING")
            if later:
                args["this"].args["joins"] = later
            return [node]
        if not is_complete:
            if self.is_postgres:
                raise self.error()
            args["kind"] = args["kind"] or ("" if args["side"] else "CROSS")
        return [node, *later]

    def _using(self) -> list[Node]:
        self.expect("(")
        names = self.listed(self.identifier)
        if self.key() == ".":
            raise self.error("USING takes column names without a table name")
        self.expect(")")
        return names

    def table(self) -> Node:
        """Read an item of FROM, without joins."""
        start, is_lateral = self.peek().start, self.accept("lateral")
        if self.key(1) == "from":
            self.refuse("rows from")
        if self.is_query():
            node = self.subquery()
        elif self.accept("("):
            inner = self.table()
            inner.args["joins"] = [*(inner.args.get("joins") or ()), *self.joins()]
            self.expect(")")
            node = Node("subquery", this=inner)
        elif self.key() == "values" and not self.is_postgres:
            node = Node("subquery", this=self._operand())
        elif self.peek().kind != "end" and self.is_call():
            node, is_lateral = Node("table", this=self.call()), ""  # A function always sees earlier items.
            if self.is_postgres:
                node.args["ordinality"] = bool(self.accept("with ordinality"))
            self.refuse("with ordinality")
        else:
            is_only = self.is_postgres and self.accept("only")
            node = self.table_name()
            if is_only:
                node.args["only"] = True
        if is_lateral:
            node = Node("lateral", start, this=node)
        self.table_alias(node)
        self.accept("not indexed")
        is_named = node.key == "table" and node.this.key == "identifier"
        if self.is_postgres and is_named and self.accept("tablesample"):
            node.args["sample"] = Node("sample", -1, self.label(), this=self.enclosed(self.expression))
            self.refuse("repeatable", hint="filter by a hash of the key")
        self.refuse("tablesample", "pivot (", "unpivot (")
        return node

    def table_name(self) -> Node:
        """Read the name of a table, with its qualifiers."""
        *qualifiers, name = self.qualified()
        if name.key == "star" or len(qualifiers) > 2:
            self.at -= 1
            raise self.error()
        return Node("table", this=name, **dict(zip(("db", "catalog"), qualifiers[::-1], strict=False)))

    def table_alias(self, node: Node) -> None:
        """Read the alias of a FROM item, if it has one."""
        is_other = (
            self._is_join() or self._is_window_clause() or (self.key(1) == "(" and "pivot" in self.key())
        )
        if self.accept("as") or (self.is_name() and not is_other and not self._is_qualify_clause()):
            is_call = self.is_postgres and node.key == "table" and node.this.key == "function"
            name = identifier(node.this.this) if is_call and self.key() == "(" else self.identifier()
            alias = node.args["alias"] = Node("tablealias", this=name)
            if is_call and self.key() == "(" and self.key(1) != ")" and self.key(2) not in (",", ")"):
                pairs = self.enclosed(lambda: self.listed(lambda: (self.identifier(), self.type_name())))
                alias.args.update(columns=[x for x, _ in pairs], types=[x for _, x in pairs])
            elif self.key() == "(":
                alias.args["columns"] = self.identifiers()
