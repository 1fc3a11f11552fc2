"""Prints expressions. The full form encloses every operation; the pretty form only where PostgreSQL's does.

Implicit casts are shown for strings and numbers, in which clients expect them. Any other cast is implied
again when the SQL is read.
"""

import re
from abc import ABC, abstractmethod
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from crescando.catalog.originals import Mention
from crescando.compute.functions import OVERLOADS
from crescando.compute.functions.formatting import quote_ident
from crescando.errors import PostgresError
from crescando.sql.postgres.deparse.constants import constant, number, type_name
from crescando.sql.postgres.deparse.tracer import Tracer
from crescando.sql.postgres.locales import source_domain
from crescando.sql.postgres.loose_constants import adapted_operands
from crescando.sql.postgres.meanings import source_type
from crescando.sql.postgres.operators import ignores_spaces
from crescando.sql.postgres.types import BPCHAR, FLOAT8, NUMERIC, TEXT, UNKNOWN, Type
from crescando.sql.postgres.user_types import column_of
from crescando.sql.postgres.values import common_type
from crescando.sql.printer import quoted
from crescando.sql.search_path import Name
from crescando.sql.tree import BINARY, COMPARISON_SYMBOLS, Node

_DEPTH_MAX = 30
"""Needless parentheses are omitted below this depth, since parsers limit their nesting."""

_BOOLEANS = ("or", "and", "not")
_RANKS = {"+": 1, "-": 1, "*": 2, "/": 2, "%": 2}
_LIKES = {"like": "~~", "ilike": "~~*"}
_ON_TEXT = re.compile(r"!?~~?\*?|\|\|")
_CHOICES = ("coalesce", "greatest", "least")
_KEYWORDS = ("current_timestamp", "current_date", "current_time", "localtimestamp", "localtime")
_TRIMS = {"btrim": "BOTH", "ltrim": "LEADING", "rtrim": "TRAILING"}
_OF_SEQUENCE = ("nextval", "currval", "setval")


class Sql(NamedTuple):
    """A template without outer parentheses, and its outermost operator, if it has one."""

    body: str
    operator: str = ""


class ExpressionDeparser(ABC):
    """The part of the deparser for expressions."""

    def __init__(self, tracer: Tracer) -> None:
        self.tracer, self.indent, self._depth = tracer, "", 0

    @abstractmethod
    def subquery(self, node: Node) -> str:
        """Print a query in parentheses."""

    @abstractmethod
    def clauses(self, call: Node) -> tuple[str, str]:
        """Print the clauses of a call: those inside its parentheses, and those after them."""

    def expression(self, node: Node, kind: Type | None = None) -> str:
        """Print an expression that needs no parentheses in its place, with an implicit cast to `kind`."""
        return self._enclosed(self._sql(node, kind), is_needed=False)

    def listed(self, nodes: Iterable[Node], kind: Type | None = None) -> str:
        """Print expressions between commas."""
        return ", ".join(self.expression(each, kind) for each in nodes)

    def optional(self, body: str) -> str:
        """Add parentheses that the pretty form lacks."""
        return body if self._depth > _DEPTH_MAX else f"{Mention('either', '(')}{body}{Mention('either', ')')}"

    def _enclosed(self, sql: Sql, *, is_needed: bool = True) -> str:
        return sql.body if not sql.operator else f"({sql.body})" if is_needed else self.optional(sql.body)

    def _operand(self, node: Node, kind: Type | None = None) -> str:
        return self._enclosed(self._sql(node, kind))

    def _type(self, node: Node) -> Type:
        value = self.tracer.values.get(node)
        return value.type if value else UNKNOWN

    def _sql(self, node: Node, kind: Type | None = None) -> Sql:
        node = node.unnest()
        if node.key == "string":
            kind = kind or self.tracer.inputs.literal_types.get(node.start)
            return Sql(constant(node.value, kind.base) if kind else quoted(node.value))
        if node.key == "null":
            return Sql(f"NULL::{type_name(kind.base)}" if kind else "NULL")
        self._depth += 1
        sql = self._plain(node)
        self._depth -= 1
        if kind and kind.category in ("string", "number") and self._type(node).name != kind.name:
            return self._converted(sql, type_name(kind.base))
        return sql

    def _converted(self, sql: Sql, name: str) -> Sql:
        return Sql(f"{self.optional(self._enclosed(sql))}::{name}")

    def _plain(self, node: Node) -> Sql:
        args, value = node.args, self.tracer.values.get(node)
        match key := node.key:
            case "column":
                written = ".".join(map(quote_ident, filter(None, (node.table, node.name))))
                return Sql(self.tracer.references.get(node, written))
            case "star":
                return Sql("*")
            case "number":
                return Sql(number(node.value))
            case "hexadecimal":
                return Sql(f"x'{node.value}'")
            case "literal":
                return Sql(str(node.value).lower())
            case "neg" if value and value.literal:
                return Sql(number(value.literal.sign + value.literal.text))
            case "plus" if value and value.type.category == "string":  # PostgreSQL lacks this operator.
                return self._sql(node.this)
            case "neg" | "plus" | "prefix":
                symbol = {"neg": "-", "plus": "+"}.get(key, node.value)
                return Sql(f"{symbol} {self._operand(node.this)}", "prefix")
            case "and" | "or":
                return self.connected(key, [self._sql(each) for each in node.expressions])
            case "not" if node.start < 0:  # It was written after the first operand.
                return self._test(node.this, is_negated=True)
            case "not":
                sql = self._sql(node.this)
                return Sql(f"NOT {self._enclosed(sql, is_needed=sql.operator in (*_BOOLEANS, 'list'))}", key)
            case "is" | "in" | "between" | "like" | "ilike":
                return self._test(node, is_negated=False)
            case "nullsafeeq" | "nullsafeneq":
                sql = self._operation(node.this, "=", node.expression, "IS DISTINCT FROM")
                return sql if key == "nullsafeneq" else Sql(f"NOT {self.optional(sql.body)}", "not")
            case "cast":
                return self._cast(node)
            case "case":
                return Sql(self._case(node))
            case "function":
                return Sql(self._special_call(node) or self._call(node))
            case "placeholder":
                message = f"there is no parameter ${node.value + 1}"
                hint = "A definition cannot have parameters; write the value."
                raise PostgresError("42P02", message, hint=hint, position=node.start + 1)
            case "named":
                return Sql(f"{quote_ident(node.value)} => {self.expression(node.this)}")
            case "tuple":
                return Sql(f"ROW({self.listed(node.expressions)})")
            case "array" if "query" in args:
                return Sql(f"ARRAY{self.subquery(args['query'].this)}")
            case "array":
                return Sql(f"ARRAY[{self.listed(node.expressions, value.type.element if value else None)}]")
            case "subscript":
                array = self.expression(node.this)
                is_plain = node.this.key == "subscript" or (node.this.key == "column" and "(" not in array)
                bounds = ":".join(map(self.expression, node.expressions))
                return Sql(f"{array if is_plain else f'({array})'}[{bounds}]")
            case "field":
                return Sql(f"({self.expression(node.this)}).{quote_ident(node.value)}")
            case "subquery":
                return Sql(self.subquery(node.this))
            case "exists":
                return Sql(f"(EXISTS {self.subquery(node.this)})")
        symbol = BINARY.get(key, node.value)
        if (other := node.expression).key not in ("any", "all"):
            return self._operation(node.this, symbol, other)
        rows = self.expression(other.this)
        rows = rows if other.this.key == "subquery" else f"({rows})"
        return Sql(f"{self._operand(node.this)} {symbol} {other.key.upper()} {rows}", "list")

    def connected(self, word: str, tests: Sequence[Sql]) -> Sql:
        """Join conditions with ``and`` or ``or``."""
        weaker = ("list", "or") if word == "and" else ("list",)
        parts = (self._enclosed(each, is_needed=each.operator in weaker) for each in tests)
        return Sql(f" {word.upper()} ".join(parts), word) if tests[1:] else tests[0]

    def _operand_types(self, symbol: str, *nodes: Node) -> list[Type | None]:
        """Return the types to which PostgreSQL converts the operands of an operator, where it is certain."""
        kinds = list(map(self._type, nodes))
        categories = {each.category for each in kinds} - {"unknown"}
        if categories == {"string"} and {x.name for x in kinds}.isdisjoint(("name", "char")):
            if symbol in COMPARISON_SYMBOLS:
                return [BPCHAR if ignores_spaces([self.tracer.values[x] for x in nodes]) else TEXT] * len(
                    nodes
                )
            if _ON_TEXT.fullmatch(symbol):  # A pattern also matches the padding of a character value.
                return [None if kinds[0].name == "bpchar" and symbol != "||" else TEXT, TEXT]
        if categories == {"number"} and (symbol in COMPARISON_SYMBOLS or symbol in _RANKS):
            if any(each.is_float for each in kinds):
                return [None if each.is_float or each == UNKNOWN else FLOAT8 for each in kinds]
            if any(each.name == "numeric" for each in kinds):
                return [NUMERIC] * len(nodes)
        return [None] * len(nodes)

    def _operation(self, left: Node, symbol: str, right: Node, spelling: str = "") -> Sql:
        a, b = map(self._sql, (left, right), self._operand_types(symbol, left, right))
        rank = _RANKS.get(symbol, 3)
        x = self._enclosed(a, is_needed=_RANKS.get(a.operator, 0) < rank)
        y = self._enclosed(b, is_needed=_RANKS.get(b.operator, 0) <= rank)
        return Sql(f"{x} {spelling or symbol} {y}", symbol)

    def _test(self, node: Node, *, is_negated: bool) -> Sql:
        args, left, negation = node.args, node.this, "NOT " * is_negated
        if node.key == "is":
            return Sql(f"{self._operand(left)} IS {negation}{(node.value or 'null').upper()}", "is")
        if node.key in _LIKES:
            symbol = "!" * is_negated + _LIKES[node.key]
            if "escape" not in args:
                return self._operation(left, symbol, node.expression)
            tested = self._operand(left, self._operand_types(symbol, left, node.expression)[0])
            pattern = self.listed((node.expression, args["escape"]), TEXT)
            return Sql(f"{tested} {symbol} like_escape({pattern})", symbol)
        if node.key == "between":
            parts, ends = list(left.walk()), (args["low"], args["high"])
            if left.unnest().key == "string" or any(x.key == "between" or x.name == "random" for x in parts):
                low, high = map(self._operand, ends)
                return Sql(f"{self._operand(left)} {negation}BETWEEN {low} AND {high}", "list")
            tests = map(self._operation, (left, left), ("<", ">") if is_negated else (">=", "<="), ends)
            return self.connected("or" if is_negated else "and", list(tests))
        if "query" in args:
            sql = Sql(f"({self._operand(left)} IN {self.subquery(args['query'].this)})")
            return Sql(f"NOT {sql.body}", "not") if is_negated else sql
        return self._among(left, node.expressions, is_negated=is_negated)

    def _among(self, left: Node, items: Sequence[Node], *, is_negated: bool) -> Sql:
        symbol, quantifier = ("<>", "ALL") if is_negated else ("=", "ANY")
        if len(items) == 1:
            return self._operation(left, symbol, items[0])
        values = adapted_operands([self.tracer.values[each] for each in (left, *items)])
        kind = common_type(values, "IN")
        if kind.category in ("record", "array") or not all(x.literal or x.is_null for x in values[1:]):
            return Sql(f"{self._operand(left)} {'NOT ' * is_negated}IN ({self.listed(items)})", "list")
        array = Sql(f"ARRAY[{self.listed(items, kind)}]")
        if kind.name == "varchar":
            kind, array = TEXT, self._converted(array, "text[]")
        tested = self._operand(left, None if kind.is_integer else kind)
        return Sql(f"{tested} {symbol} {quantifier} ({array.body})", "list")

    def _cast(self, node: Node) -> Sql:
        operand, target = node.this.unnest(), node.args["to"]
        if target.args.get("is_defined") and (name := source_type(self.tracer.values[node])):
            return self._converted(self._sql(operand), name)
        kind = target.value if isinstance(target.value, Type) else self._type(node)
        kind = kind.base if node.args.get("is_prefix") and not target.args["is_sized"] else kind
        is_own = target.args.get("is_defined") and not source_domain(target, self.tracer.names)
        if is_own and (domain := column_of(target, self.tracer).domain):
            return self._converted(self._sql(operand), str(Mention("type", str(domain.oid))))
        name = f"interval {target.args['fields']}" if target.args.get("fields") else type_name(kind)
        if operand.key == "string":
            has_fields = target.args.get("fields")
            return Sql(f"{quoted(operand.value)}::{name}" if has_fields else constant(operand.value, kind))
        if operand.key == "null":
            return Sql(f"NULL::{name}")
        if operand.key == "array" and kind.is_array and "query" not in operand.args:
            if not operand.expressions:
                return Sql(f"ARRAY[]::{name}")
            items = (Node("cast", this=x, to=Node("type", -1, kind.element)) for x in operand.expressions)
            # In parentheses, the constructor would need elements of one type.
            categories = {self._type(each).category for each in operand.expressions}
            if kind.length or "unknown" in categories or len(categories) > 1:
                return Sql(f"ARRAY[{self.listed(items)}]")
        return self._converted(self._sql(operand), name)

    def _case(self, node: Node) -> str:
        kind, outer = self._type(node), self.indent
        kind_of_result = None if kind == UNKNOWN else kind
        line = f"\n{outer}"
        self.indent += "    "
        parts = [f"{line}CASE" + (f" {self.expression(node.this)}" if node.this else "")]
        for each in node.args["ifs"]:
            result = self.expression(each.args["true"], kind_of_result)
            parts.append(f"    WHEN {self.expression(each.this)} THEN {result}")
        parts += f"    ELSE {self.expression(node.args['default'] or Node('null'), kind_of_result)}", "END"
        self.indent = outer
        return line.join(parts)

    def _is_written(self, node: Node, word: str) -> bool:
        return node.start < 0 or self.tracer.text[node.start : node.start + len(word)].lower() == word

    def _special_call(self, node: Node) -> str:
        """Print a call that has its own syntax; return an empty string for any other."""
        name, nodes = node.this, node.expressions
        if name in _KEYWORDS:
            return f"{name.upper()}({self.listed(nodes)})" if nodes else str(name.upper())
        if name in (*_CHOICES, "nullif", "grouping"):
            is_typed = name in _CHOICES and node in self.tracer.values
            return f"{name.upper()}({self.listed(nodes, self._type(node) if is_typed else None)})"
        if name == "extract" and nodes[0].key == "string":
            field = nodes[0].value if re.fullmatch("[a-z_]+", nodes[0].value) else quoted(nodes[0].value)
            return f"EXTRACT({field} FROM {self.expression(nodes[1])})"
        if name == "position":
            return f"POSITION(({self.expression(nodes[0])}) IN ({self.expression(nodes[1])}))"
        if name == "timezone" and len(nodes) == 1:
            return f"({self._operand(nodes[0])} AT LOCAL)"
        if name.startswith("interval "):
            return f"INTERVAL ({self.expression(nodes[0])}) {name.partition(' ')[2].upper()}"
        if name.startswith("is json"):
            return f"({self._operand(nodes[0])} {name.upper()})"
        if name.startswith("json") and " " in name:
            return self._json_constructor(node)
        if name == "timezone" and self._is_written(node, "at"):
            zone = self._operand(nodes[0], TEXT if nodes[0].key == "string" else None)
            return f"({self._operand(nodes[1])} AT TIME ZONE {zone})"
        if name in _TRIMS and node.start >= 0 and self._is_written(node, "trim"):
            words = _TRIMS[name], self.listed(nodes[1:]), "FROM", self.expression(nodes[0])
            return f"TRIM({' '.join(filter(None, words))})"
        return ""

    def _json_constructor(self, node: Node) -> str:
        """Print a call of `parser.sql_json`, whose name includes its clauses."""
        name, _, options = node.this.upper().partition(" ")
        members = list(map(self.expression, node.expressions))
        if "OBJECT" in name:
            members = [f"{key} : {value}" for key, value in zip(members[::2], members[1::2], strict=True)]
        inner, outer = self.clauses(node)
        options = options if members else "RETURNING JSON"
        return f"{name}({', '.join(members)}{inner} {options}){outer}"

    def _call(self, node: Node) -> str:
        name, arguments = node.this, []
        for at, each in enumerate(node.expressions):
            takes_text = any(x.arguments[at : at + 1] == ("text",) for x, _ in OVERLOADS.get(name, ()))
            arguments.append(
                (not at and name in _OF_SEQUENCE and self._sequence(each))
                or self.expression(each, TEXT if takes_text and self._type(each).name == "varchar" else None)
            )
        if node.args.get("is_variadic"):
            arguments[-1] = f"VARIADIC {arguments[-1]}"
        inner, outer = self.clauses(node)
        listed = "DISTINCT " * ("distinct" in node.args) + ", ".join(arguments)
        return f"{quote_ident(name)}({listed}{inner}){outer}"

    def _sequence(self, node: Node) -> str:
        while node.key in ("cast", "paren"):
            node = node.this
        entry = node.key == "string" and self.tracer.names.relation(Name.parse(node.value))
        return f"'{Mention('regclass', entry.stored_name)}'::regclass" if entry else ""
