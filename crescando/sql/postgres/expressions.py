"""Parses expressions and type names with PostgreSQL's grammar."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

from crescando.errors import PostgresError
from crescando.schema import DIGITS_MAX
from crescando.sql.postgres import functions, literals, operators, values
from crescando.sql.postgres.cursor import Cursor, spaced
from crescando.sql.postgres.literals import quoted_name, unsupported
from crescando.sql.postgres.operators import predicate
from crescando.sql.postgres.types import (
    BOOL,
    DATE,
    FLOAT4,
    FLOAT8,
    INT8,
    INTERVAL,
    RECORD,
    SPELLINGS,
    TIMESTAMP,
    TIMESTAMPTZ,
    UNKNOWN,
    Type,
)
from crescando.sql.postgres.values import NULL, Level, Literal, Value, converted, required, scalar

PARAMETERS_MAX = 65_535
WIDE_SCALE_MAX = 9
"""The largest scale of a numeric with more than 18 digits; a larger one would leave too few whole digits."""

_LEVELS = {
    "or": Level.OR,
    "and": Level.AND,
    "is": Level.IS,
    "isnull": Level.IS,
    "notnull": Level.IS,
    **dict.fromkeys(("=", "<>", "<", "<=", ">", ">="), Level.COMPARISON),
    **dict.fromkeys(("between", "in", "like", "ilike", "similar"), Level.LIKE),
    "||": Level.OTHER,
    "+": Level.SUM,
    "-": Level.SUM,
    "^": Level.POWER,
    **dict.fromkeys(("*", "/", "%"), Level.PRODUCT),
}
_LIKES = {"~~": "LIKE", "~~*": "ILIKE", "!~~": "NOT LIKE", "!~~*": "NOT ILIKE"}
_CLOCKS = {
    "current_timestamp": Value("now()", TIMESTAMPTZ),
    "localtimestamp": values.cast("now()", TIMESTAMP),
    "current_date": Value("current_date", DATE),
}


@dataclass
class Query:
    """A translated query. `write` returns its SQL for the outputs, which a caller may have converted."""

    outputs: list[Value]
    write: Callable[[Sequence[Value]], str]

    def finished(self) -> tuple[str, list[Value]]:
        """Return the SQL and the outputs, in which what has no type yet is a string."""
        outputs = list(map(scalar, self.outputs))
        return self.write(outputs), outputs


class Expressions(Cursor, ABC):
    """The part of the parser that reads expressions."""

    @abstractmethod
    def query(self) -> Query:
        """Read a query."""

    def is_query(self) -> bool:
        """Check whether a query in parentheses follows."""
        if self.key() != "(":
            return False
        if self.key(1) != "(":
            return self.key(1) in ("select", "with", "table") or (self.key(1), self.key(2)) == ("values", "(")
        start = self.at
        self.at += 1
        is_nested = self.is_query()
        self.at += 1
        after = self.key(self.find() + 1) if is_nested else ""
        self.at = start
        return after in (")", "union", "intersect", "except", "order", "limit", "offset", "fetch")

    def condition(self, place: str) -> str:
        """Read a boolean expression."""
        return required(self.expression(), BOOL, place).sql

    def expression(self, above: Level = Level.ANY) -> Value:
        """Read an expression whose operators bind more tightly than `above`."""
        start = self.peek().start
        value, previous = self._bounded(self._prefix(), start), Level.ANY
        while (level := self._level()) > above:
            if level == previous == Level.COMPARISON:
                raise self.error()
            value, previous = self._bounded(self._infix(value, level), start), level
        return value

    def _bounded(self, value: Value, start: int) -> Value:
        """Keep a translation in proportion to its source, which began at `start`."""
        length = len(value.sql) + sum(len(each.sql) for each in value.items)
        values.check_length(length, 4096 + 100 * (self.peek().start - start))
        return value

    def _level(self) -> Level:
        key = self.key()
        if key == "not":
            return Level.LIKE if _LEVELS.get(self.key(1)) == Level.LIKE else Level.ANY
        if key == "collate" or (key == "at" and self.key(1) == "time"):
            return Level.ZONE
        return _LEVELS.get(key) or (Level.OTHER if key and key[0] in "+-*/<>=~!@#%^&|?" else Level.ANY)

    def _prefix(self) -> Value:
        if self.accept("not"):
            operand = required(self.expression(Level.NOT), BOOL, "NOT")
            return predicate(f"NOT {operand.at(Level.COMPARISON)}", Level.NOT)
        if sign := self.accept("-", "+"):
            operand = self.expression(Level.SIGN)
            negative = operators.negated(operand)
            return negative if sign == "-" else replace(operand, name="")
        start, value = self.peek().start, self._primary()
        while self.accept("::"):
            value = self._bounded(self._cast(value, self.type_name()), start)
        if self.key() == "[":
            raise unsupported("a subscript", position=self.peek().start + 1)
        return value

    def _infix(self, left: Value, level: Level) -> Value:
        if level in (Level.OR, Level.AND):
            word, terms = self.key(), [left]
            while self.accept(word):
                terms.append(self.expression(level))
            tests = (required(each, BOOL, word.upper()).at(level) for each in terms)
            return predicate(f" {word.upper()} ".join(tests), level)
        if level == Level.IS:
            return self._is(left)
        if level == Level.LIKE:
            return self._membership(left)
        if self.accept("at time zone"):
            zoned = functions.called("timezone", [self.expression(level), left], functions.plain_call)
            return replace(zoned, name="timezone")
        if self.accept("collate"):
            self.collation()
            return left
        token = self.take()
        if level == Level.COMPARISON and (quantifier := self.accept("any", "some", "all")):
            if self.is_query():
                return self._in_query(left, f"{token.value} {'ALL' if quantifier == 'ALL' else 'ANY'}")
            array = self.enclosed(self.expression)
            return operators.quantified(left, token.value, array, is_all=quantifier == "ALL")
        if level == Level.OTHER and token.value not in ("||", *_LIKES):
            raise unsupported(f"the operator {token.value:.60}", position=token.start + 1)
        right = self.expression(level)
        if level == Level.COMPARISON:
            return operators.compared(left, token.value, right)
        if token.value in _LIKES:
            return operators.like(left, _LIKES[token.value], right, None)
        if level == Level.OTHER:
            return operators.concatenated(left, right)
        return operators.arithmetic(left, token.value, right)

    def collation(self) -> None:
        """Consume the name of a collation, which must sort by code point."""
        self.accept("pg_catalog .")
        if (name := self.name()) not in ("C", "POSIX", "default", "ucs_basic"):
            raise unsupported(f'the collation "{name}"', 'Strings always sort as in "C".')

    def _is(self, left: Value) -> Value:
        if short := self.accept("isnull", "notnull"):
            negation, test = "NOT " * (short == "NOTNULL"), "NULL"
        else:
            self.expect("is")
            negation = "NOT " * bool(self.accept("not"))
            test = self.expect("null", "true", "false", "unknown", "distinct from")
        if test == "DISTINCT FROM":
            a, b = operators.operands((left, self.expression(Level.IS)), "=")
            return predicate(f"{a} IS {negation}{test} {b}", Level.IS)
        if test != "NULL":
            left = required(left, BOOL, f"IS {test}")
        # The parameter of "$1 IS NULL OR x = $1" takes its type from the later use.
        tested = left if left.parameter and left.type == UNKNOWN else scalar(left)
        return predicate(f"{tested.at(Level.SUM)} IS {negation}{test}", Level.IS)

    def _membership(self, left: Value) -> Value:
        negation = "NOT " * bool(self.accept("not"))
        self.refuse("similar to", "between symmetric")
        word = self.expect("between", "in", "like", "ilike")
        if word == "IN":
            if self.is_query():
                return self._in_query(left, f"{negation}IN")
            items = self.enclosed(lambda: self.listed(self.expression))
            return operators.among(left, items, is_negated=bool(negation))
        if word == "BETWEEN":
            self.accept("asymmetric")
            low = self.expression(Level.LIKE)
            self.expect("and")
            x, a, b = operators.operands((left, low, self.expression(Level.LIKE)), ">=")
            return predicate(f"{x} {negation}BETWEEN {a} AND {b}")
        self.refuse("any", "all")
        pattern = self.expression(Level.LIKE)
        escape = self.expression(Level.LIKE) if self.accept("escape") else None
        return operators.like(left, negation + word, pattern, escape)

    def _in_query(self, left: Value, operator: str) -> Value:
        sql, outputs = self.enclosed(self.query).finished()
        items = left.items if left.type == RECORD else [left]
        if len(items) != len(outputs):
            raise PostgresError(
                "42601", f"subquery has too {'many' if len(outputs) > len(items) else 'few'} columns"
            )
        pairs = zip(items, outputs, strict=True)
        tested = [operators.comparable((x, Value("", y.type)), "=")[0].at(Level.SUM) for x, y in pairs]
        return predicate(
            f"{tested[0] if len(tested) == 1 else '(' + ', '.join(tested) + ')'} {operator} ({sql})"
        )

    def _primary(self) -> Value:
        token, key = self.peek(), self.key()
        if token.kind in ("number", "string"):
            literal = Literal(self.inputs, self.take().value, token.start)
            if token.kind == "number":
                return values.number(literal)
            value = values.string(literal)
            return self._cast(value, Type("bpchar")) if self.text[token.start] in "nN" else value
        if token.kind == "parameter":
            return self._parameter()
        if self.is_query():
            sql, outputs = self.enclosed(self.query).finished()
            if len(outputs) > 1:
                raise PostgresError("42601", "subquery must return only one column", position=token.start + 1)
            return Value(f"({sql})", outputs[0].type, name=outputs[0].name)
        if key == "(" or (self.key(1) == "(" and self.accept("row")):
            items = self.enclosed(lambda: self.listed(self.expression))
            return items[0] if len(items) == 1 and key == "(" else Value("", RECORD, items=items)
        if token.kind == "word" and (special := self._keyword(key)):
            return special
        if self.accept("pg_catalog .") or self.key(1) == "(":
            return self._call()
        names = [self.name()]
        while self.accept("."):
            self.refuse("*", hint="A whole row cannot be used as a value.")
            names.append(self.name(is_label=True))
        if len(names) > 2 + (names[0] == "public"):
            raise PostgresError(
                "42P01", f'invalid reference to table "{names[-2]}"', position=token.start + 1
            )
        return self.scope.column(names[-2] if len(names) > 1 else "", names[-1], token.start + 1)

    def _parameter(self) -> Value:
        digits = self.take().value
        if len(digits) > 9 or not 1 <= int(digits) <= PARAMETERS_MAX:
            raise PostgresError("42P02", f"there is no parameter ${digits:.20}")
        index = int(digits) - 1
        oid = self.parameter_oids[index] if index < len(self.parameter_oids) else 0
        if (oid and index not in self.inputs.parameters) or oid == INTERVAL.oid:
            raise unsupported(f"the type of parameter ${digits}, OID {oid},")
        kind = self.inputs.parameters.setdefault(index, UNKNOWN)
        return Value(f"${index + 1}", kind, parameter=(self.inputs, index))

    def _keyword(self, key: str) -> Value | None:
        """Read an expression that starts with a keyword, if one follows."""
        if self.accept("null"):
            return NULL
        if self.accept("true", "false"):
            return Value(key.upper(), BOOL)
        if self.accept("case"):
            return self._case()
        if self.accept("cast ("):
            value = self.expression()
            self.expect("as")
            value = self._cast(value, self.type_name())
            self.expect(")")
            return value
        if self.key(1) == "(" and self.accept("exists"):
            return Value(f"EXISTS ({self.enclosed(self.query).finished()[0]})", BOOL, Level.NOT, "exists")
        if self.accept("array ["):
            items = [] if self.key() == "]" else self.listed(self.expression)
            self.expect("]")
            items, kind = values.unified(items, "ARRAY")
            return Value("", kind.base._replace(is_array=True), items=items)
        self.refuse("array", "current_time", "localtime", "current_user", "session_user", "user")
        if key in _CLOCKS:
            self.take()
            if self.key() == "(" and self.enclosed(self.integer) < 6:
                raise unsupported(f"{key.upper()} with a precision below 6")
            return replace(_CLOCKS[key], name=key)
        is_typed = self.peek(1).kind == "string" or self.key(1) in ("precision", "varying")
        if key in SPELLINGS and (is_typed or (self.key(1) in ("with", "without") and self.key(2) == "time")):
            kind = self.type_name()
            if self.peek().kind != "string":
                raise self.error()
            value = self._primary()
            if kind == INTERVAL and value.literal:
                unit = self.accept("year", "month", "day", "hour", "minute", "second").lower()
                return values.interval(*map(str, literals.interval(value.literal.pinned(), unit)))
            return self._cast(value, kind.base)
        return None

    def _cast(self, value: Value, kind: Type) -> Value:
        is_weak = value.is_name_weak or not value.name
        name = kind.name if is_weak else value.name
        return replace(values.explicitly(value, kind), name=name, is_name_weak=is_weak, literal=None)

    def _case(self) -> Value:
        subject = None if self.key() == "when" else scalar(self.expression())
        tests: list[str] = []
        results: list[Value] = []
        while self.accept("when") if tests else self.expect("when"):
            tests.append(
                operators.compared(subject, "=", self.expression()).sql if subject else self.condition("CASE")
            )
            values.check_length(len(subject.sql) * len(tests) if subject else 0)
            self.expect("then")
            results.append(self.expression())
        other = self.expression() if self.accept("else") else NULL
        self.expect("end")
        (last, *results), kind = values.unified([other, *results], "CASE")
        branches = " ".join(f"WHEN {test} THEN {x.sql}" for test, x in zip(tests, results, strict=True))
        is_weak = other.is_name_weak or not other.name
        return Value(
            f"CASE {branches}{'' if other is NULL else ' ELSE ' + last.sql} END",
            kind,
            name="case" if is_weak else other.name,
            is_name_weak=is_weak,
            is_wide=kind.is_integer and any(each.is_wide for each in (last, *results)),
        )

    def integer(self) -> int:
        """Consume an unsigned integer on which the translation depends."""
        token = self.peek()
        if token.kind != "number" or literals.number_type(token.value) == "numeric":
            raise self.error()
        return int(Literal(self.inputs, self.take().value, token.start).pinned())

    def type_name(self) -> Type:
        """Read the name of a type."""
        self.accept("pg_catalog .")
        position, is_quoted, word = self.peek().start + 1, self.peek().kind == "name", self.name()
        if word not in SPELLINGS or (is_quoted and SPELLINGS[word] != word):
            raise unsupported(f'the type "{word}"', position=position)
        if word == "double":
            self.expect("precision")
        name = "varchar" if SPELLINGS[word] == "bpchar" and self.accept("varying") else SPELLINGS[word]
        sizes = self.enclosed(lambda: self.listed(self.integer)) if self.key() == "(" else []
        if name == "timestamp" and self.accept("with time zone", "without time zone") == "WITH TIME ZONE":
            name = "timestamptz"
        kind = _sized(word, name, sizes)
        return kind._replace(is_array=True) if self.accept("[ ]") else kind

    def _call(self) -> Value:
        position, name = self.peek().start + 1, self.name(is_label=True)
        if name == "generate_series":
            raise unsupported("generate_series outside FROM", position=position)
        if name not in functions.NAMES:
            self.at -= 1
            if not self.is_name():
                raise self.error()
            raise PostgresError(
                "42883", f"function {name} does not exist or is not supported", position=position
            )
        self.expect("(")
        quantifier = self.accept("distinct", "all")
        name, arguments = self._arguments(name)
        order = self.order_by()
        self.expect(")")
        if name in ("percentile_cont", "percentile_disc", "mode"):
            return self._ordered_set(name, arguments)
        clauses = self._filter()
        if self.accept("over"):
            clauses += f" OVER {self.window() if self.key() == '(' else quoted_name(self.name())}"

        def call(function: str, converted: Sequence[Value]) -> str:
            listed = ", ".join(each.sql for each in converted)
            return f"{function}({spaced('DISTINCT' * (quantifier == 'DISTINCT'), listed, order)}){clauses}"

        value = functions.called(name, arguments, call)
        if (quantifier or order or clauses) and not (order in value.sql and clauses in value.sql):
            raise PostgresError("42809", f"{name} is not an aggregate function", position=position)
        return replace(value, name=name, is_name_weak=False, literal=None)

    def _filter(self) -> str:
        if not self.accept("filter ( where"):
            return ""
        condition = self.condition("FILTER")
        self.expect(")")
        return f" FILTER (WHERE {condition})"

    def _ordered_set(self, name: str, arguments: Sequence[Value]) -> Value:
        self.expect("within group ( order by")
        value = scalar(self.expression())
        direction = self.accept("asc", "desc")
        self.accept("nulls first", "nulls last")
        self.expect(")")
        if name == "mode":
            raise unsupported("mode()", "Use GROUP BY with ORDER BY count(*) DESC LIMIT 1.")
        listed = ", ".join(x.bare or converted(x, FLOAT8).bare or converted(x, FLOAT8).sql for x in arguments)
        value = required(value, FLOAT8, name) if name == "percentile_cont" else value
        sql = f"{name}({listed}) WITHIN GROUP (ORDER BY {spaced(value.sql, direction)}){self._filter()}"
        return Value(sql, value.type.base, name=name)

    def _arguments(self, name: str) -> tuple[str, list[Value]]:
        """Read the arguments of a call, and return them with the function that the syntax stands for."""
        if name == "count" and self.accept("*"):
            return name, [Value("*", INT8)]
        if self.key() == ")":
            return name, []
        if name == "extract":
            token = self.take()
            self.expect("from")
            field = Literal(self.inputs, token.value, token.start)
            return name, [values.string(field), self.expression()]
        if name == "position":
            part = self.expression(Level.LIKE)
            self.expect("in")
            return name, [self.expression(Level.LIKE), part]
        if name == "trim":
            name = {"LEADING": "ltrim", "TRAILING": "rtrim"}.get(
                self.accept("both", "leading", "trailing"), "btrim"
            )
            first = [] if self.key() == "from" else self.listed(self.expression)
            return name, self.listed(self.expression) + first if self.accept("from") else first
        arguments = self.listed(self.expression)
        if name == "substring" and self.key() in ("from", "for"):
            arguments.append(self.expression() if self.accept("from") else Value("1", INT8))
            arguments += [self.expression()] if self.accept("for") else []
        return name, arguments

    def sort_key(self, value: Value) -> str:
        """Read the direction of a sort key, and state PostgreSQL's place for NULL."""
        self.refuse("using")
        if value.type.category == "json":
            raise unsupported("sorting of JSON values")
        direction = self.accept("asc", "desc")
        nulls = self.accept("nulls first", "nulls last") or (
            "NULLS FIRST" if direction == "DESC" else "NULLS LAST"
        )
        # Without the clause, the scan sorts by one key instead of two.
        return spaced(
            value.sql, direction, "" if value.is_required and not self.scope.has_null_rows else nulls
        )

    def order_by(self) -> str:
        """Read the ORDER BY of an aggregate or window, if there is one."""
        if not self.accept("order by"):
            return ""
        keys = self.listed(lambda: self.sort_key(replace(scalar(self.expression()), is_required=False)))
        return f"ORDER BY {', '.join(keys)}"

    def window(self) -> str:
        """Read a window definition in parentheses."""
        self.expect("(")
        is_based = self.is_name() and self.key() not in ("partition", "rows", "range", "groups")
        parts = [quoted_name(self.name())] if is_based else []
        if self.accept("partition by"):
            parts.append(f"PARTITION BY {', '.join(scalar(x).sql for x in self.listed(self.expression))}")
        parts.append(self.order_by())
        if unit := self.accept("rows", "range", "groups"):
            parts.append(unit)
            if self.accept("between"):
                parts += "BETWEEN", self._frame_bound(), self.expect("and")
            parts.append(self._frame_bound())
            parts.append(
                self.accept("exclude current row", "exclude group", "exclude ties", "exclude no others")
            )
        self.expect(")")
        return f"({spaced(*parts)})"

    def _frame_bound(self) -> str:
        if bound := self.accept("unbounded preceding", "unbounded following", "current row"):
            return bound
        offset = self.expression(Level.AND)
        offset = converted(offset, INT8) if offset.type == UNKNOWN else scalar(offset)
        return f"{offset.bare or offset.sql} {self.expect('preceding', 'following')}"


def _sized(word: str, name: str, sizes: Sequence[int]) -> Type:
    """Return the type `name`, spelled `word`, with its modifiers."""
    if not sizes:
        return Type(name, int(name == "bpchar" != word))
    size, scale = sizes[0], sizes[-1] * (len(sizes) > 1)
    if name == "numeric" and len(sizes) <= 2 and size:
        if scale > size or (size > DIGITS_MAX and scale > WIDE_SCALE_MAX):
            raise unsupported(f"numeric({size},{scale})", f"A numeric holds at most {DIGITS_MAX} digits.")
        return Type(name, min(size, DIGITS_MAX), scale)
    if len(sizes) == 1:
        if name in ("varchar", "bpchar") and 1 <= size <= 10_485_760:
            return Type(name, size)
        if word == "float" and 1 <= size <= 53:
            return FLOAT4 if size <= 24 else FLOAT8
        if name in ("timestamp", "timestamptz"):
            if size < 6:
                raise unsupported(f"{name}({size})", "Omit the precision; timestamps keep microseconds.")
            return Type(name)
    raise PostgresError("22023", f"invalid modifier for type {Type(name)}")
