"""Binds expressions: resolves their names and gives each its PostgreSQL type."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from dataclasses import replace

from crescando.errors import PostgresError
from crescando.schema import TableSchema
from crescando.sql.postgres import literals, operators, values
from crescando.sql.postgres.literals import unsupported
from crescando.sql.postgres.operators import predicate
from crescando.sql.postgres.scope import Query, Scope, check_qualifiers, position_of
from crescando.sql.postgres.types import BOOL, BPCHAR, BY_OID, INT8, INTERVAL, NUMERIC, RECORD, TEXT, UNKNOWN
from crescando.sql.postgres.values import NULL, Inputs, Level, Literal, Value, converted, required, scalar
from crescando.sql.tree import BINARY, COMPARISONS, Node

_LIKES = {"~~": "LIKE", "~~*": "ILIKE", "!~~": "NOT LIKE", "!~~*": "NOT ILIKE"}
_ESCAPED = ("like_escape", 2)
"""The call as which pg_dump writes a pattern with ESCAPE."""
_NEGATABLE = ("is", "in", "between", "like", "ilike")
_LENGTH_PER_NODE = 600


class Expressions(ABC):
    """The part of the binder for expressions.

    Attributes
    ----------
    used : dict
        The definitions that the result depends on; None for a name that was unused.
    is_check : bool
        Whether the expression is that of a check, which must keep its meaning if a column changes its type.
    """

    def __init__(
        self, text: str, schemas: Mapping[str, TableSchema], parameter_oids: Sequence[int], n_parameters: int
    ) -> None:
        self.text, self.schemas, self.parameter_oids = text, schemas, parameter_oids
        self.scope = Scope()
        self.used: dict[str, TableSchema | None] = {}
        self.is_check = False
        declared = {i: BY_OID[oid] for i, oid in enumerate(parameter_oids) if oid and oid in BY_OID}
        self.inputs = Inputs(declared, max(n_parameters, len(parameter_oids)))
        self.allowance = 0
        """How much SQL the nodes so far may produce."""

    @abstractmethod
    def query(self, node: Node) -> Query:
        """Bind a query."""

    @abstractmethod
    def call(self, node: Node) -> Value:
        """Bind a function call."""

    def schema_of(self, name: str, position: int = 0) -> TableSchema:
        """Return a table or view."""
        schema = self.used[name] = self.schemas.get(name)
        if schema is None:
            raise PostgresError("42P01", f'relation "{name}" does not exist', position=position)
        return schema

    def condition(self, node: Node, place: str) -> str:
        """Bind a boolean expression."""
        return required(self.expression(node), BOOL, place).sql

    def expression(self, node: Node) -> Value:
        """Bind an expression."""
        before = self.allowance
        self.allowance += _LENGTH_PER_NODE
        try:
            value = self._bound(node)
        except PostgresError as error:
            error.position = error.position or node.start + 1
            raise
        length = len(value.sql) + len(value.shown) + sum(len(each.sql) for each in value.items)
        values.check_length(length, 4096 + self.allowance - before)
        return value

    def listed(self, nodes: Sequence[Node]) -> list[Value]:
        """Bind several expressions."""
        return [self.expression(each) for each in nodes]

    def literal(self, node: Node) -> Literal:
        """Return a number or string, which other statements of the same shape can replace."""
        self.inputs.free.add(node.start)
        return Literal(self.inputs, node.value, node.start)

    def _bound(self, node: Node) -> Value:
        match key := node.key:
            case "column" | "star":
                if node.is_star:
                    raise unsupported("*", "A whole row cannot be used as a value.", position_of(node))
                check_qualifiers(node)
                return self.scope.column(node.table, node.name, position_of(node))
            case "number":
                return values.number(self.literal(node))
            case "string":
                return values.string(self.literal(node))
            case "placeholder":
                return self._parameter(node.value)
            case "null":
                return NULL
            case "literal":
                return Value("TRUE" if node.value else "FALSE", BOOL)
            case "paren":
                return self.expression(node.this)
            case "function":
                return self.call(node)
            case "cast":
                return self._cast(node)
            case "case":
                return self._case(node)
            case "and" | "or":
                word, level = key.upper(), Level[key.upper()]
                tests = (required(each, BOOL, word).at(level) for each in self.listed(node.expressions))
                return predicate(f" {word} ".join(tests), level)
            case "not" if node.start < 0 and node.this.key in _NEGATABLE:
                return self._test(node.this, "NOT ")
            case "not":
                operand = required(self.expression(node.this), BOOL, "NOT")
                return predicate(f"NOT {operand.at(Level.COMPARISON)}", Level.NOT)
            case "neg" | "plus":
                operand = self.expression(node.this)
                negative = operators.negated(operand)
                return negative if key == "neg" else replace(operand, name="")
            case "nullsafeeq" | "nullsafeneq":
                a, b = operators.operands(self.listed((node.this, node.expression)), "=")
                return predicate(f"{a} IS {'NOT ' * (key == 'nullsafeeq')}DISTINCT FROM {b}", Level.IS)
            case "tuple":
                return Value("", RECORD, items=self.listed(node.expressions))
            case "array":
                items, kind = values.unified(self.listed(node.expressions), "ARRAY")
                return Value("", kind.base._replace(is_array=True), items=items)
            case "subquery":
                return self._scalar_query(node)
            case "exists":
                return Value(f"EXISTS ({self.query(node.this).finished()[0]})", BOOL, Level.NOT, "exists")
        return self._test(node, "") if key in _NEGATABLE else self._binary(node)

    def _parameter(self, index: int) -> Value:
        oid = self.parameter_oids[index] if index < len(self.parameter_oids) else 0
        if (oid and index not in self.inputs.parameters) or oid == INTERVAL.oid:
            raise unsupported(f"the type of parameter ${index + 1}, OID {oid},")
        kind = self.inputs.parameters.setdefault(index, UNKNOWN)
        return Value(f"${index + 1}", kind, parameter=(self.inputs, index))

    def _binary(self, node: Node) -> Value:
        symbol = "<>" if node.key == "neq" else node.value or BINARY[node.key]
        left, other = self.expression(node.this), node.expression
        if other.key in ("any", "all"):
            if other.this.key == "subquery":
                return self._in_query(left, f"{symbol} {other.key.upper()}", other.this)
            return operators.quantified(left, symbol, self.expression(other.this), is_all=other.key == "all")
        if symbol not in (*BINARY.values(), "^", *_LIKES):
            raise unsupported(f"the operator {symbol:.60}")
        if symbol in _LIKES and other.key == "function" and (other.this, len(other.expressions)) == _ESCAPED:
            pattern, escape = self.listed(list(map(without_text_cast, other.expressions)))
            return operators.like(left, _LIKES[symbol], pattern, escape)
        right = self.expression(other)
        if node.key in COMPARISONS:
            return operators.compared(left, symbol, right)
        if symbol in _LIKES:
            return operators.like(left, _LIKES[symbol], right, None)
        if symbol == "||":
            return operators.concatenated(left, right)
        if self.is_check and symbol == "/" and "numeric" in (left.type.name, right.type.name):
            # Without the cast, it would become an integer division when the numeric becomes an integer.
            left, right = (
                converted(x, NUMERIC) if x.type.is_integer and x.type != INT8 else x for x in (left, right)
            )
        return operators.arithmetic(left, symbol, right)

    def _test(self, node: Node, negation: str) -> Value:
        """Bind IS, IN, BETWEEN or LIKE."""
        left, args = self.expression(node.this), node.args
        if node.key == "is":
            test = (node.value or "null").upper()
            if test != "NULL":
                left = required(left, BOOL, f"IS {test}")
            # The parameter of "$1 IS NULL OR x = $1" takes its type from the later use.
            tested = left if left.parameter and left.type == UNKNOWN else scalar(left)
            return predicate(f"{tested.at(Level.SUM)} IS {negation}{test}", Level.IS)
        if node.key == "between":
            low, high = self.listed((args["low"], args["high"]))
            return operators.between(left, low, high, negation)
        if node.key != "in":
            pattern = self.expression(node.expression)
            escape = self.expression(args["escape"]) if "escape" in args else None
            return operators.like(left, negation + node.key.upper(), pattern, escape)
        if "query" in args:
            return self._in_query(left, f"{negation}IN", args["query"])
        return operators.among(left, self.listed(node.expressions), is_negated=bool(negation))

    def _in_query(self, left: Value, operator: str, node: Node) -> Value:
        query = self.query(node.this)
        items = left.items if left.type == RECORD else [left]
        if len(items) != len(query.outputs):
            problem = "many" if len(query.outputs) > len(items) else "few"
            raise PostgresError("42601", f"subquery has too {problem} columns")

        def compared(index: int, output: Value) -> Value:
            output = scalar(output)
            return converted(output, BPCHAR) if operators.ignores_spaces((items[index], output)) else output

        sql, outputs = query.converted(compared)
        pairs = zip(items, outputs, strict=True)
        tested = [operators.comparable((x, Value("", y.type)), "=")[0].at(Level.SUM) for x, y in pairs]
        return predicate(
            f"{tested[0] if len(tested) == 1 else '(' + ', '.join(tested) + ')'} {operator} ({sql})"
        )

    def _scalar_query(self, node: Node) -> Value:
        query = self.query(node.this)
        sql, outputs = query.finished()
        if len(outputs) > 1:
            raise PostgresError("42601", "subquery must return only one column", position=position_of(node))
        scope, clauses = query.scope, [name for name, value in node.this.args.items() if value]
        if scope and scope.has_outer_aggregate and not scope.has_aggregate and clauses == ["expressions"]:
            return outputs[0]  # The store would attribute the aggregate to this subquery.
        return Value(f"({sql})", outputs[0].type, name=outputs[0].name)

    def _cast(self, node: Node) -> Value:
        value, target = self.expression(node.this), node.args["to"]
        kind = target.value or BPCHAR  # A national string has a type that was not written.
        if node.args.get("is_prefix"):
            kind = kind.base
            if kind == INTERVAL and value.literal:
                parts = literals.interval(value.literal.pinned(), target.args["unit"])
                return values.interval(*map(str, parts))
        is_weak = value.is_name_weak or not value.name
        name = kind.name if is_weak else value.name
        return replace(values.explicitly(value, kind), name=name, is_name_weak=is_weak, literal=None)

    def _case(self, node: Node) -> Value:
        subject = scalar(self.expression(node.this)) if node.this else None
        tests, results = [], []
        for branch in node.args["ifs"]:
            tests.append(
                operators.compared(subject, "=", self.expression(branch.this)).sql
                if subject
                else self.condition(branch.this, "CASE")
            )
            values.check_length(len(subject.sql) * len(tests) if subject else 0)
            results.append(self.expression(branch.args["true"]))
        other = self.expression(node.args["default"]) if node.args["default"] else NULL

        def write(choices: Sequence[Value]) -> str:
            branches = " ".join(f"WHEN {x} THEN {y.sql}" for x, y in zip(tests, choices[1:], strict=True))
            return f"CASE {branches}{'' if other is NULL else ' ELSE ' + choices[0].sql} END"

        is_weak = other.is_name_weak or not other.name
        value = operators.chosen([other, *results], "CASE", write)
        return replace(value, name="case" if is_weak else other.name, is_name_weak=is_weak)


def without_text_cast(node: Node) -> Node:
    """Return a string without the cast that pg_dump adds, for a place that needs a literal."""
    is_cast = node.key == "cast" and node.this.key == "string" and node.args["to"].value == TEXT
    return node.this if is_cast else node
