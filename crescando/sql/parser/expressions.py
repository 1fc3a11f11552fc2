"""Parses operators and the expressions between them."""

from abc import ABC, abstractmethod
from typing import Any

from crescando.errors import PredicateError
from crescando.sql.dialects import INTERVAL_UNITS, Level
from crescando.sql.lexer import ParameterMarker, number
from crescando.sql.parser.cursor import Cursor
from crescando.sql.tree import OPERATOR_KEYS, Node
from crescando.sql.type_names import read_type

_KEYS = {**OPERATOR_KEYS, "==": "eq", "!=": "neq"}
_QUERY_STARTS = ("select", "with", "values")
_AFTER_QUERY = (")", "union", "intersect", "except", "order", "limit", "offset", "fetch")
_OPERATOR_CHARACTERS = "+-*/<>=~!@#%^&|?"
_VALUES = ("string", "number", "typed", "parameter")
_INTERVAL_FIELDS = ("year", "month", "day", "hour", "minute", "second")
_CLOCKS = ("current_timestamp", "current_date", "localtimestamp", "current_time", "localtime")
_SIZED_TYPES = ("time", "timestamp", "timestamptz", "interval", "char", "character", "varchar", "numeric")
_OF_EXTENSIONS = ("uuid_generate_v4", "gen_random_uuid")
"""Built-in functions that a dump can qualify with the schema of an extension."""
_SESSION_WORDS = ("current_user", "current_role", "session_user", "user", "current_catalog")


class ExpressionParser(Cursor, ABC):
    """The part of the parser that reads expressions."""

    @abstractmethod
    def query(self) -> Node:
        """Read a query."""

    @abstractmethod
    def call(self) -> Node:
        """Read a function call with its clauses."""

    def is_query(self) -> bool:
        """Return whether a query in parentheses follows."""
        if self.key() != "(" or not self.dialect.has_queries:
            return False
        if self.key(1) != "(":
            if self.is_postgres and self.key(1) in ("table", "values"):
                return self.key(1) == "table" or self.key(2) == "("
            return self.key(1) in _QUERY_STARTS
        start = self.at
        self.at += 1
        is_nested = self.is_query()
        self.at += 1
        after = self.key(self.find() + 1) if is_nested else ""
        self.at = start
        return after in _AFTER_QUERY

    def is_call(self) -> bool:
        """Return whether the name that follows is that of a function."""
        if self.keys[self.at + 1] == ".":
            return self.is_postgres and self.key(3) == "("
        return self.keys[self.at + 1] == "("

    def subquery(self) -> Node:
        """Read a query in parentheses."""
        return Node("subquery", this=self.enclosed(self.query))

    def expression(self, above: Level = Level.ANY) -> Node:
        """Read an expression whose operators bind more tightly than `above`."""
        node, previous, unchained = self._prefix(), Level.ANY, self.dialect.unchained
        while (level := self._level()) > above:
            if level in unchained:
                if previous in unchained:
                    problem = "comparisons cannot be chained; join them with AND, or put one in parentheses"
                    raise self.error() if self.is_postgres else self.failure(problem, self.peek().start)
                # In an expression string, the right operand must not hide a comparison either.
                node = self._infix(node, level, max(unchained))
            else:
                node = self._infix(node, level, level)
            previous = level
        return node

    def _level(self) -> Level:
        key, levels = self.keys[self.at], self.dialect.levels
        if level := levels.get(key):
            # In the store's grammar these can also be aliases.
            is_alias = (
                key in ("similar", "glob", "regexp") and not self.is_postgres and not self._has_operand()
            )
            return Level.ANY if is_alias else level
        if key == "not":
            if self.key(1) == "null":
                return Level.IS
            return Level.LIKE if levels.get(self.key(1)) == Level.LIKE else Level.ANY
        if self.is_postgres and key:
            if (key, self.key(1)) in (("at", "time"), ("at", "local"), ("overlaps", "(")):
                return Level.ZONE
            if key[0] in _OPERATOR_CHARACTERS or (key == "operator" and self.key(1) == "("):
                return Level.OTHER
        elif self.tokens[self.at].kind in _VALUES and self.tokens[self.at - 1].kind in _VALUES:
            raise self.error("an operator or comma is missing")
        return Level.ANY

    def _has_operand(self) -> bool:
        return self.peek(1).kind in _VALUES or self.is_name(1)

    def _prefix(self) -> Node:
        key = self.keys[self.at]
        if key == "not":
            start = self.take().start
            return Node("not", start, this=self.expression(Level.NOT))
        if key in ("-", "+"):
            start = self.take().start
            operand = self.expression(Level.SIGN)
            if key == "+" and not self.is_postgres:
                return operand
            return Node("neg" if key == "-" else "plus", start, this=operand)
        if self.is_postgres and key and key[0] in "~!@#&|?":
            return Node("prefix", self.take().start, key, this=self.expression(Level.OTHER))
        if key == "operator" and self.is_postgres and (self.key(1), self.key(2)) == ("(", "pg_catalog"):
            start = self.take().start
            self.expect("(")
            key, is_qualified = self._operator_name()
            kind = {"-": "neg", "+": "plus"}.get(key, "prefix")
            return Node(kind, start, key, this=self.expression(Level.OTHER), is_qualified=is_qualified)
        node = self._primary()
        if self.is_postgres and self.keys[self.at] in ("[", "."):
            node = self._selections(node)
        while self.keys[self.at] == "::":
            if self.is_postgres and node.key in ("null", "string") and self.accept(":: unknown"):
                continue  # pg_dump writes this where a constant has no type.
            self.at += 1
            node = Node("cast", this=node, to=self.type_name())
        if self.keys[self.at] == "[":
            raise self.error() if self.is_postgres else self.unsupported("a subscript")
        return node

    def _selections(self, node: Node) -> Node:
        """Read the subscripts and field names after an operand."""
        while (start := self.peek().start) and (key := self.accept("[", ".")):
            if key == ".":
                if self.accept("*"):
                    return Node("fields", start, this=node)
                node = Node("field", start, self.identifier(is_label=True).name, this=node)
            else:
                node = Node("subscript", start, this=node, expressions=self.subscript())
        return node

    def subscript(self) -> list[Node]:
        """Read an index or the bounds of a slice, and the closing bracket."""
        # A slice is cut to the bounds of its array, so extreme numbers can stand for omitted ones.
        most = Node("number", -1, "2147483647")
        bounds = [Node("neg", this=most) if self.key() == ":" else self.expression()]
        if self.accept(":"):
            bounds.append(most if self.key() == "]" else self.expression())
        self.expect("]")
        return bounds

    def _infix(self, left: Node, level: Level, above: Level) -> Node:
        token, key = self.peek(), self.key()
        if level <= Level.AND:
            terms = [left]
            while self.accept(key):
                terms.append(self.expression(level))
            return Node(key, expressions=terms)
        if level == Level.IS:
            return self._is(left)
        if level == Level.LIKE:
            return self._membership(left)
        if self.accept("at time zone"):
            return Node("function", token.start, this="timezone", expressions=[self.expression(level), left])
        if self.accept("at local"):
            return Node("function", token.start, this="timezone", expressions=[left])
        if self.accept("overlaps"):
            ends = [*left.expressions, *self._parenthesized().expressions]
            return Node("function", token.start, this="overlaps", expressions=ends)
        if key == "collate":
            if not self.is_postgres:
                raise self.unsupported("COLLATE", "strings compare by code point")
            self.collated[left] = self.collation()
            return left
        flags = {}
        if self.accept("operator ("):
            key, flags["is_qualified"] = self._operator_name()
        else:
            self.at += 1
        is_comparison = self.dialect.levels.get(key, Level.OTHER) <= Level.ORDERING
        if (is_comparison or self.is_postgres) and self._is_quantifier():
            other = self._quantifier()
            if not is_comparison:
                return Node("operator", token.start, key, this=left, expression=other, **flags)
            if self.is_postgres or other.this.unnest().key == "subquery":
                return Node(_KEYS[key], token.start, this=left, expression=other, **flags)
            return self._list_membership(left, f"{_KEYS[key]} {other.key}", other.this.unnest(), token.start)
        return Node(
            _KEYS.get(key, "operator"),
            token.start,
            key,
            this=left,
            expression=self.expression(above),
            **flags,
        )

    def _operator_name(self) -> tuple[str, bool]:
        """Read what follows ``OPERATOR(``, and return the symbol and whether it has a schema."""
        is_qualified = self.accept_schema("pg_catalog")
        if not (key := self.key()) or key[0] not in _OPERATOR_CHARACTERS:
            raise self.error()
        self.at += 1
        self.expect(")")
        return key, is_qualified

    def _list_membership(self, left: Node, test: str, listed: Node, start: int) -> Node:
        """Return ``= ANY(?)`` or ``<> ALL(?)`` as IN or NOT IN in the store's grammar."""
        if listed.key != "placeholder" or test not in ("eq any", "neq all"):
            message = "ANY and ALL take a subquery; for a list, write IN (a, b), or = ANY(?) with a parameter"
            raise self.failure(message, start)
        node = Node("in", start, this=left, field=listed)
        return node if test == "eq any" else Node("not", this=node)

    def _quantifier(self) -> Node:
        quantifier = "all" if self.take().text.lower() == "all" else "any"
        return Node(quantifier, this=self.subquery() if self.is_query() else self._parenthesized())

    def _is_quantifier(self) -> bool:
        return self.key() in ("any", "some", "all") and self.key(1) == "(" and self.dialect.has_queries

    def collation(self) -> str:
        """Consume COLLATE, and return its name, which must be the default or sort by code point."""
        self.expect("collate")
        is_qualified = self.accept_schema("pg_catalog")
        if self.is_name() and self.peek().value not in ("C", "POSIX", "default", "ucs_basic"):
            raise self.unsupported(f'the collation "{self.peek().value}"', 'only "C" and "default" exist')
        return self.identifier(is_label=is_qualified).name

    def _is(self, left: Node) -> Node:
        if short := self.accept("isnull", "notnull", "not null"):
            node, is_negated = Node("is", this=left, expression=Node("null")), short != "isnull"
        else:
            self.at += 1
            is_negated = bool(self.accept("not"))
            if self.accept("distinct from"):
                key = "nullsafeeq" if is_negated else "nullsafeneq"
                return Node(key, this=left, expression=self.expression(Level.IS))
            if self.is_postgres and (start := self.peek().start) and self.accept("json"):
                name = f"is json {self.accept('value', 'scalar', 'array', 'object') or 'value'}"
                name += " with unique keys" * self.has_unique_keys()
                node = Node("function", start, this=name, expressions=[left])
                return Node("not", start, this=node) if is_negated else node
            if not (word := self.accept("null", "unknown", "true", "false")):
                raise self.error("IS tests for NULL, TRUE, FALSE or UNKNOWN; use = or IS NOT DISTINCT FROM")
            what = Node("null") if word in ("null", "unknown") else Node("literal", -1, word == "true")
            node = Node("is", -1, word, this=left, expression=what)
        return Node("not", this=node) if is_negated else node

    def has_unique_keys(self) -> bool:
        """Read the constraint on the keys of JSON, if there is one, and return whether it is WITH."""
        if phrase := self.accept("with unique", "without unique"):
            self.accept("keys")
        return phrase == "with unique"

    def _membership(self, left: Node) -> Node:
        is_negated = bool(self.accept("not"))
        if self.is_postgres and (start := self.peek().start) and self.accept("similar to"):
            operands = [self.expression(Level.LIKE)]
            operands += [self.expression(Level.LIKE)] if self.accept("escape") else []
            pattern = Node("function", start, this="similar_to_escape", expressions=operands)
            return Node("operator", start, "!~" if is_negated else "~", this=left, expression=pattern)
        self.refuse("similar to", "between symmetric", "glob", "regexp")
        start, word = self.peek().start, self.expect("between", "in", "like", "ilike")
        if word == "in" and self.is_postgres and (array := self._array_for_list()):
            key, quantifier = ("neq", "all") if is_negated else ("eq", "any")
            return Node(key, start, this=left, expression=Node(quantifier, this=array))
        if word == "in":
            node = Node("in", start, this=left, **self._list())
        elif word == "between":
            if self.is_postgres or self._has_operand():
                self.accept("asymmetric")
            low = self.expression(Level.LIKE)
            # Expression strings have always tolerated a missing AND.
            self.expect("and") if self.dialect.has_queries else self.accept("and")
            node = Node("between", start, this=left, low=low, high=self.expression(Level.LIKE))
        else:
            if self._is_quantifier() and self.is_postgres:
                symbol = "!" * is_negated + "~~" + "*" * (word == "ilike")
                return Node("operator", start, symbol, this=left, expression=self._quantifier())
            if self._is_quantifier():
                raise self.unsupported(f"{word.upper()} {self.key().upper()}")
            node = Node(word, start, this=left, expression=self.expression(Level.LIKE))
            if self.key() == "escape" and (self.is_postgres or self._has_operand() or self.key(1) == "("):
                self.at += 1
                node.args["escape"] = self.expression(Level.LIKE)
        return Node("not", this=node) if is_negated else node

    def _array_for_list(self) -> Node | None:
        """Read a parameter or an empty list after IN, which PostgreSQL can express only as an array."""
        if self.accept("( )"):
            return Node("string", -1, "{}")
        return self._value() if self.peek().kind == "parameter" else None

    def _list(self) -> dict[str, Any]:
        """Read what follows IN."""
        token = self.peek()
        if token.kind == "constants":
            return {"expressions": [Node("constants", self.take().start, self.values[token.start])]}
        if self.is_query():
            return {"query": self.subquery()}
        if self.is_postgres:
            return {"expressions": self.enclosed(lambda: self.listed(self.expression))}
        if self.accept("( )") or (token.kind == "end" and not self.dialect.has_queries):
            return {}
        if self.key() == "(":
            return {"expressions": self.enclosed(lambda: self.listed(self.expression))}
        return {"field": self._primary()}

    def _primary(self) -> Node:
        token = self.tokens[self.at]
        kind, key = token.kind, self.keys[self.at]
        if kind == "word":
            if (special := self._keyword(key)) is not None:
                return special
        elif kind != "quoted":
            return self._parenthesized() if key == "(" and not self.is_query() else self._value()
        if key == "public" and self.is_postgres and self.key(2) in _OF_EXTENSIONS and self.key(3) == "(":
            self.expect("public .")
        if self.is_call():
            return self.call()
        *qualifiers, name = self.qualified()
        if not qualifiers:
            return Node("column", this=name)
        if self.is_postgres and self.keys[self.at] == "(":
            raise self.unsupported(f"the user-defined function {qualifiers[-1].name}.{name.name}")
        return Node(
            "column", this=name, **dict(zip(("table", "db", "catalog"), qualifiers[::-1], strict=False))
        )

    def _value(self) -> Node:
        token = self.peek()
        kind, start = token.kind, token.start
        if self.key() == "(":
            return self.subquery()
        if kind == "constants" and len(self.values[start]) == 1 and not self.dialect.has_queries:
            return Node("literal", self.take().start, self.values[start][0])  # As in position(a IN ('b')).
        if kind not in _VALUES:
            raise self.error("an operand is missing" if kind == "end" else "")
        self.at += 1
        if kind == "parameter":
            parameter: ParameterMarker = self.values[start]
            return Node("placeholder", start, parameter.key)
        if self.is_postgres:  # The type of a literal depends on its use.
            node = Node("hexadecimal" if token.text[0] in "xX" else kind, start, token.value)
            return Node("cast", this=node, to=Node("type", this="bpchar")) if token.text[0] in "nN" else node
        if kind != "number":
            return Node("literal", start, self.values[start] if kind == "typed" else self.content(token))
        try:
            return Node("literal", start, number(token.text))
        except PredicateError as error:
            raise self.failure(error.message, start, error.sqlstate) from None

    def _parenthesized(self) -> Node:
        start = self.peek().start
        if not self.is_postgres and self.accept("( )"):
            return Node("tuple", start)
        items = self.enclosed(lambda: self.listed(self.expression))
        return Node("paren", this=items[0]) if len(items) == 1 else Node("tuple", expressions=items)

    def _keyword(self, key: str) -> Node | None:
        """Read an expression that starts with a keyword, if one follows."""
        start, after = self.tokens[self.at].start, self.keys[self.at + 1]
        if key in ("null", "true", "false"):
            self.at += 1
            return Node("null", start) if key == "null" else Node("literal", start, key == "true")
        if key == "case":
            return self._case()
        if key == "cast" and after == "(":
            self.at += 2
            operand = self.expression()
            if not self.accept("as"):
                raise self.error("write CAST(value AS type)")
            node = Node("cast", this=operand, to=self.type_name())
            self.expect(")")
            return node
        if key == "exists" and after == "(" and self.dialect.has_queries:
            self.at += 1
            return Node("exists", start, this=self.enclosed(self.query))
        if key == "interval" and (interval := self._interval(start)):
            return interval
        if self.is_postgres:
            return self._postgres_keyword(key, after, start)
        if (key, after) == ("try_cast", "(") or (key == "top" and self.peek(1).kind == "number"):
            raise self.unsupported(key.upper())
        return None

    def _postgres_keyword(self, key: str, after: str, start: int) -> Node | None:
        if key == "row" and after == "(":
            self.at += 1
            return Node("tuple", start, expressions=self.enclosed(lambda: self.listed(self.expression)))
        if key == "array" and after == "[":
            self.at += 2
            items = [] if self.key() == "]" else self.listed(self.expression)
            self.expect("]")
            return Node("array", start, expressions=items)
        if key == "array":
            self.at += 1
            return Node("array", start, query=self.subquery())
        if key in _CLOCKS or key in _SESSION_WORDS or (key == "current_schema" and after != "("):
            self.at += 1
            has_precision = key in _CLOCKS and after == "("
            return Node(
                "function", start, this=key, expressions=[self.enclosed(self._value)] if has_precision else []
            )
        is_typed = self.peek(1).kind == "string" or after in ("precision", "varying")
        if after == "(" and key in _SIZED_TYPES and self.key(3) == ")":
            is_typed = self.peek(4).kind == "string" or self.key(4) in ("with", "without")
        if key in self.dialect.reserved or not (
            is_typed or (after in ("with", "without") and self.key(2) == "time")
        ):
            return None
        kind = self.type_name()
        if self.peek().kind != "string":
            raise self.error()
        node = Node("cast", this=self._value(), to=kind, is_prefix=True)
        kind.args["fields"] = self._interval_fields() if key == "interval" else ""
        return node

    def _interval_fields(self) -> str:
        """Read what restricts an interval, such as ``day to second(2)``, if it follows."""
        fields = self.accept(*_INTERVAL_FIELDS)
        if fields and self.accept("to"):
            later = _INTERVAL_FIELDS[_INTERVAL_FIELDS.index(fields) + 1 :]
            if fields in ("month", "second"):
                raise self.error()
            fields += f" to {self.expect(*later[: 1 if fields == 'year' else None])}"
        if fields.endswith("second") and self.key() == "(":
            fields += f"({self.enclosed(self.integer)})"
        return fields

    def _interval(self, start: int) -> Node | None:
        """Read ``INTERVAL n DAY`` or ``INTERVAL '1 day'``. Elsewhere, the word is a name."""
        at = self.at
        self.at += 1 + (self.key(1) in ("-", "+"))
        if self.accept("("):
            self.at += self.find()
        is_operand = self.peek().kind in _VALUES or self.key() == ")" or self.is_name()
        has_unit = is_operand and self.key(1).removesuffix("s") in INTERVAL_UNITS
        has_unit &= self.key() not in ("ilike", "escape", "for")
        is_string = self.at == at + 1 and self.peek().kind == "string"
        if self.is_postgres:
            # A string has PostgreSQL's own syntax, and "interval - 1 week" is a difference with an alias.
            is_alias = self.keys[at + 1] in ("-", "+") and self.key(1) not in _INTERVAL_FIELDS
            has_unit &= not (is_string or is_alias or self.key() in ("between", "value"))
            is_string = False
        self.at = at
        if not (has_unit or is_string) or self.key(1) == ")":
            return None
        self.at += 1
        arguments = [self._prefix()]
        if self.is_postgres:
            unit = self.take().value.removesuffix("s")
            return Node("function", start, this=f"interval {unit}", expressions=arguments)
        if has_unit:
            arguments.append(Node("literal", self.peek().start, self.take().text))
        return Node("function", start, this="interval", expressions=arguments)

    def _case(self) -> Node:
        start = self.take().start
        subject = None if self.key() == "when" else self.expression()
        branches: list[Node] = []
        while self.accept("when") if branches else self.expect("when"):
            test = self.expression()
            self.expect("then")
            branches.append(Node("if", this=test, true=self.expression()))
        other = self.expression() if self.accept("else") else None
        self.expect("end")
        return Node("case", start, this=subject, ifs=branches, default=other)

    def integer(self) -> int:
        """Consume an unsigned integer."""
        digits = self.key()
        if not (digits.isdecimal() and len(digits) <= 18):
            raise self.error()
        self.at += 1
        return int(digits)

    def type_name(self) -> Node:
        """Read a type as its `DataType`."""
        return Node("type", self.peek().start, read_type(self))
