"""Binds expressions: resolves their names and gives each its PostgreSQL type."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING

from msgspec.structs import replace

from crescando.catalog.datatypes.collations import ASCII
from crescando.catalog.sources import mirror_entries
from crescando.common.lazy import lazy_import
from crescando.errors import PostgresError
from crescando.schema import TableSchema
from crescando.sql.aggregates import SIGNATURES
from crescando.sql.clock import CLOCK
from crescando.sql.dialects import SYSTEM_SCHEMAS
from crescando.sql.postgres import (
    frame_types,
    locales,
    loose_constants,
    meanings,
    operators,
    rows,
    rules,
    values,
)
from crescando.sql.postgres.as_written import unnormalised_types, without_padding
from crescando.sql.postgres.bound_values import Meaning, Strength
from crescando.sql.postgres.literals import unsupported
from crescando.sql.postgres.operators import predicate
from crescando.sql.postgres.resolver import Resolver, missing_table
from crescando.sql.postgres.scope import FIELD, BoundQuery, Scope, position_of, selected_from
from crescando.sql.postgres.shared_draws import changes_sequence, is_volatile
from crescando.sql.postgres.stages import reads_rows
from crescando.sql.postgres.system import SystemCatalog
from crescando.sql.postgres.types import (
    BOOL,
    BPCHAR,
    BY_OID,
    INT2,
    INT8,
    NUMERIC,
    RECORD,
    TEXT,
    UNKNOWN,
)
from crescando.sql.postgres.user_types import cast_to_defined, declared_parameters
from crescando.sql.postgres.values import NULL, Inputs, LiteralSlot, Value, converted, required, scalar
from crescando.sql.search_path import Name
from crescando.sql.tree import BINARY, COMPARISON_SYMBOLS, Node, binary, connected, identifier, literal

if TYPE_CHECKING:
    from crescando.sql.postgres import arrays, branches, long_lists, overloads
    from crescando.sql.postgres.quantifiers import quantified
    from crescando.sql.postgres.source_bodies import InlinedCall
    from crescando.sql.postgres.source_checks import SourceChecks
    from crescando.sql.postgres.source_domains import array_of, common_domain
else:
    lazy_import(globals(), "crescando.sql.postgres", "arrays", "branches", "long_lists", "overloads")
    lazy_import(globals(), "crescando.sql.postgres.quantifiers", "quantified")
    lazy_import(globals(), "crescando.sql.postgres.source_checks", "SourceChecks")
    lazy_import(globals(), "crescando.sql.postgres.source_domains", "array_of", "common_domain")

_LIKES = {"~~": "like", "~~*": "ilike", "!~~": "like", "!~~*": "ilike"}
_ESCAPED = ("like_escape", 2)
"""The call as which pg_dump writes a pattern with ESCAPE."""


class ScalarBinder(ABC):
    """The part of the binder for expressions.

    Attributes
    ----------
    used : dict
        The definitions that the result depends on; None for a name that was unused.
    is_check : bool
        Whether the expression is that of a check, which must keep its meaning if a column changes its type.
    collation : str
        The default collation of the first followed table that has been bound, or else empty.
    collated : mapping
        The name after COLLATE, for each node that has that clause.
    collations_used : set of str
        The collations on which the result depends.
    mirrors : list of TableSchema
        The entries that record the functions and objects of sources.
    source : SourceChecks or None
        Present if there are such entries.
    """

    def __init__(
        self,
        text: str,
        schemas: Mapping[str, TableSchema],
        parameter_oids: Sequence[int],
        n_parameters: int,
        system: SystemCatalog | None = None,
    ) -> None:
        self.text, self.schemas, self.parameter_oids = text, schemas, parameter_oids
        self.system, self.scope = system, Scope()
        self.used: dict[str, TableSchema | None] = {}
        self.mirrors = mirror_entries(schemas, CLOCK.get().path.database)
        self.source = SourceChecks(schemas, self.mirrors) if self.mirrors else None
        self.is_check = False
        self.collation, self.collations_used = "", set[str]()
        self.body: Node | None = None
        """The whole statement."""
        self.collated: Mapping[Node, str] = {}
        self.frame: InlinedCall | None = None
        """The call of a source's function whose body is being bound."""
        self.source_calls: set[Node] = set()
        self.plugin_types: dict[str, str] = {}
        self._operands: list[Value] = []
        declared = {i: BY_OID[oid] for i, oid in enumerate(parameter_oids) if oid and oid in BY_OID}
        declared |= declared_parameters(parameter_oids, self)
        self.inputs = Inputs(declared, max(n_parameters, len(parameter_oids)))
        self.n_cases = 0
        """How many CASE expressions enclose the current node."""
        self.n_draws = 0
        """How many calls of random functions have been bound."""
        self.size = 0
        """The nodes and columns that have been bound, which limit the size of the result."""

    @abstractmethod
    def query(self, node: Node) -> BoundQuery:
        """Bind a query."""

    @abstractmethod
    def call(self, node: Node) -> Value:
        """Bind a function call."""

    @property
    def names(self) -> Resolver:
        """Resolves names in the session's search path."""
        return Resolver(self.schemas, self.used)

    def schema_of(self, name: str, position: int = 0) -> TableSchema:
        """Return a table or view by its stored name."""
        schema = self.used[name] = self.schemas.get(name)
        if schema is None:
            raise missing_table(name, position)
        if self.system:
            return schema
        types = unnormalised_types(schema, self.schemas)
        padded_types = {each for each in types if each.name == "bpchar"}
        self.inputs.unnormalised_types |= types - padded_types
        return without_padding(schema) if padded_types else schema

    def condition(self, node: Node, place: str) -> Node:
        """Bind a boolean expression."""
        return required(self.expression(node), BOOL, place).node

    def expression(self, node: Node) -> Value:
        """Bind an expression."""
        self.size += 1
        siblings, self._operands = self._operands, []
        try:
            value = self._bound(node)
        except PostgresError as error:
            error.position = error.position or node.start + 1
            raise
        finally:
            operands, self._operands = self._operands, siblings
        is_built_in = node.key in ("cast", "function") and node not in self.source_calls
        if is_built_in and _converts_constant(node, operands, value):
            self.inputs.conversions.append(value.node)
        if frame_types.is_numeric(value):
            value = frame_types.derived(value, node, operands)
        if self.collation:
            value = self._with_meaning(value, node, operands)
        if self.source and node not in self.source_calls:
            value = self.source.checked(node, operands, value)
        siblings.append(value)
        return value

    def _with_meaning(self, value: Value, node: Node, operands: Sequence[Value]) -> Value:
        if meanings.depends_on_collation(node):
            if (used := meanings.common(operands)) and used.source_type != meanings.MONEY:
                self.collations_used.add(used.collation)
            rows = [each for each in operands if each.type == RECORD]
            self.collations_used |= meanings.collations_needed(rows, is_ordered=True)
        self.collations_used |= meanings.collations_needed([value])  # Any use may compare it.
        meanings.require_known_use(value, node, operands)
        if node in self.source_calls and meanings.source_type(value):
            return self.as_collated(value, node)
        # The expressions of a write are logged, unless they have a column of a followed table.
        is_read = any(each.is_query for each in self.scope.levels())
        default = Meaning(self.collation, Strength.DEFAULT) if is_read else None
        if node.key == "subquery" and not is_read:
            value = replace(value, meaning=None)
        is_declared = node.key == "placeholder" and any(self.parameter_oids[node.value : node.value + 1])
        return self.as_collated(
            meanings.derived(value, node, operands, default, is_declared=is_declared), node
        )

    def as_collated(self, value: Value, node: Node) -> Value:
        """Apply the COLLATE clause of a node, if it has one."""
        if value.meaning is None or (name := self.collated.get(node)) is None:
            return value
        if self.source and not self.source.is_resolved:
            schema = self.names.first_listed(self.names.source_schemas("collation", name))
            if schema not in ("", *SYSTEM_SCHEMAS):
                problem = f'the source\'s collation {schema}."{name}" does not apply here'
                self.source.differs(problem, "put pg_catalog first in the search path")
        collation = self.collation if name == "default" else ASCII
        return replace(value, meaning=value.meaning._replace(collation=collation, strength=Strength.CLAUSE))

    def listed(self, nodes: Sequence[Node]) -> list[Value]:
        """Bind several expressions."""
        return [self.expression(each) for each in nodes]

    def branch(
        self, node: Node, convert: Callable[[Value], Value] | None = None
    ) -> branches.ConditionalOperand:
        """Bind an operand that other operands can make unreachable."""
        inputs, scope, n_cases = self.inputs, self.scope, self.n_cases
        n_derived, n_checks, n_conversions = (
            len(inputs.derived_uses),
            len(inputs.checks),
            len(inputs.conversions),
        )
        value, failure = NULL, None
        try:
            value = convert(self.expression(node)) if convert else self.expression(node)
        except PostgresError as error:
            # A definition is also recorded as it is written, which needs the types of all its parts.
            if (inputs.is_stored and not self.frame) or not branches.can_wait(error, node):
                raise
            self.scope, self.n_cases, failure = scope, n_cases, error.with_traceback(None)
        derived, checks = range(n_derived, len(inputs.derived_uses)), range(n_checks, len(inputs.checks))
        return branches.ConditionalOperand(
            node, value, failure, derived, checks, inputs.conversions[n_conversions:]
        )

    def _bound(self, node: Node) -> Value:
        match key := node.key:
            case "column" | "star":
                if self.frame and (argument := self.frame.argument(node, self.scope)):
                    return argument
                alias = self.scope.qualifier(node)
                if node.is_star:
                    if not alias:
                        raise unsupported("*", "Qualify it with its table.", position_of(node))
                    return self.scope.row(alias, position_of(node))
                start = min([each.start for each in node.args.values() if each])
                return self.scope.column(alias, node.name, start + 1 or position_of(node))
            case "number":
                return values.number(LiteralSlot(self.inputs, node.value, node.start))
            case "string":
                self.size += node.value.count(",")  # An array literal can become a list of its elements.
                return values.string(LiteralSlot(self.inputs, node.value, node.start))
            case "hexadecimal":
                return loose_constants.hexadecimal(node.value)
            case "placeholder":
                return self._parameter(node.value)
            case "null":
                return NULL
            case "literal":
                return predicate(node)
            case "paren":
                return self.expression(node.this)
            case "function":
                self.n_draws += node.this in rules.DRAWS
                self.scope.has_draws |= node.this in rules.DRAWS or changes_sequence(node)
                if node.this in SIGNATURES:  # The calls in the subqueries of an aggregate count too.
                    self.scope.has_draws |= is_volatile(node)
                return self.call(node)
            case "cast":
                return self._cast(node)
            case "case":
                return self._case(node)
            case "and" | "or":
                as_test = partial(required, kind=BOOL, place=key.upper())
                tests = [self.branch(each, as_test) for each in node.expressions]
                return predicate(Node(key, expressions=branches.connected_tests(key, tests, self.inputs)))
            case "not" if node.start < 0 and node.this.key == "is":  # It is IS NOT, not NOT ... IS.
                return predicate(self._is(node.this, is_negated=True))
            case "not":
                if self.source and node.start < 0:
                    self.source.negated.add(node.this)
                return predicate(self.condition(node.this, "NOT"), is_negated=True)
            case "is":
                return predicate(self._is(node, is_negated=False))
            case "in" | "between" | "like" | "ilike":
                return predicate(self._test(node))
            case "neg" | "plus":
                operand = self.expression(node.this)
                if self.source and node.this.key != "number":
                    self.source.operator("-" if key == "neg" else "+", operand, written=node)
                if key == "neg":
                    return _operator("-", operand) or operators.negated(operand)
                return operators.positive(operand)
            case "nullsafeeq" | "nullsafeneq":
                a, b = self.listed((node.this, node.expression))
                if self.source:
                    a, b = self.source.operator("=", a, b)
                return predicate(operators.distinct(a, b, is_negated=key == "nullsafeeq"))
            case "tuple":
                return self._row(node)
            case "prefix":
                operand = self.expression(node.this)
                if self.source:
                    self.source.operator(node.value, operand, written=node)
                return _operator(node.value, operand) or operators.prefixed(node.value, operand)
            case "subscript":
                operands = self.listed((node.this, *node.expressions))
                value = subscripted("[:]" if operands[2:] else "[]", operands)
                if meanings.is_record(operands[0]):
                    value = replace(value, meaning=operands[0].meaning)
                return replace(value, name=operands[0].name, is_name_weak=operands[0].is_name_weak)
            case "field":
                return self._field(node.this.unnest(), node.value)
            case "fields":
                raise unsupported("(...).* outside the select list of a query", "List the fields.")
            case "array" if "query" in node.args:
                query = self.query(node.args["query"].this)
                return replace(arrays.of_rows(query), domain=array_of(query.outputs[0].domain))
            case "array":
                array = arrays.of_items(self.listed(node.expressions))
                # A key is one value: its elements are not grouped, so no operator may use them singly.
                return scalar(array) if any(map(node.equals, self.scope.keys)) else array
            case "subquery":
                return self._scalar_query(node)
            case "exists":
                return Value(Node(key, node.start, this=self.query(node.this).finished()[0]), BOOL, "exists")
        return self._binary(node)

    def _row(self, node: Node) -> Value:
        """Bind a row constructor, in which ``table.*`` stands for its columns."""
        fields: list[Value] = []
        for each in node.expressions:
            value = self.expression(each)
            fields += value.items if each.is_star and value.type == RECORD else [value]
        items = [replace(x, name=f"f{n}", is_required=False) for n, x in enumerate(fields, 1)]
        return Value.of(RECORD, "row", items)

    def _field(self, row: Node, name: str) -> Value:
        """Bind ``(row).name``. A subquery returns such a row as one column per field."""
        names = (x.name for level in self.scope.levels() for x in level.columns if rows.is_stored(x))
        if row.key == "column" and row.name not in self.scope.tables and row.name not in names:
            named = (x for level in self.scope.levels() for x in level.columns if x.name == row.name)
            if composite := next(filter(meanings.is_composite, named), None):
                raise meanings.refusal(meanings.source_type(composite), "selecting a field")
            fields = [self.expression(row.copy(this=identifier(f"{row.name}{FIELD}{name}")))]
        else:
            if meanings.is_composite(value := self.expression(row)):
                raise meanings.refusal(meanings.source_type(value), "selecting a field")
            value = rows.expanded(value)
            fields = [each for each in value.items if value.type == RECORD and each.name == name]
        if not fields:
            raise PostgresError("42703", f'could not identify column "{name}" in this value')
        return replace(fields[0], name=name)

    def _parameter(self, index: int) -> Value:
        oid = self.parameter_oids[index] if index < len(self.parameter_oids) else 0
        if oid and index not in self.inputs.parameters:
            raise unsupported(f"the type of parameter ${index + 1}, OID {oid},")
        return values.parameter(self.inputs, index, self.inputs.parameters.setdefault(index, UNKNOWN))

    def _binary(self, node: Node) -> Value:
        symbol = BINARY.get(node.key) or node.value
        left, other = self.expression(node.this), node.expression
        if other.key in ("any", "all"):
            if other.this.key == "subquery" and symbol in COMPARISON_SYMBOLS:
                tested, query = self._with_query(left, other.this, symbol, node)
                return predicate(binary(tested, symbol, Node(other.key, this=query)))
            array = self.expression(
                Node("array", query=other.this) if other.this.key == "subquery" else other.this
            )
            if self.source:
                element = replace(Value.of(array.type.element), domain=array.domain.removesuffix("[]"))
                self.source.operator(symbol, left, element, written=node)
                left, array = self.source.coerced(symbol, (left, array), node)
            return quantified(
                left, symbol, array, partial(self._operation, symbol), is_all=other.key == "all"
            )
        if symbol in COMPARISON_SYMBOLS and node.this.unnest().key == "tuple":
            return self._row_compared(left, symbol, other, node)
        if symbol in _LIKES and other.key == "function" and (other.this, len(other.expressions)) == _ESCAPED:
            if self.source:
                [left] = self.source.coerced(symbol, [left], node)
            return self._operation(
                symbol, left, *self.listed(list(map(without_text_cast, other.expressions)))
            )
        right = self.expression(other)
        if self.source:
            left, right = self.source.operator(symbol, left, right, written=node)
        return self._operation(symbol, left, right)

    def _operation(self, symbol: str, left: Value, right: Value, escape: Value | None = None) -> Value:
        if symbol in _LIKES:
            return predicate(operators.like(left, _LIKES[symbol], right, escape), is_negated=symbol[0] == "!")
        if symbol in COMPARISON_SYMBOLS:
            return operators.compared(left, symbol, right)
        meanings.refuse_records(f"the operator {symbol}", (left, right))
        if found := _operator(symbol, left, right):
            return found
        if symbol not in ("+", "-", "*", "/", "%"):
            return operators.other(left, symbol, right)
        if self.is_check and symbol == "/" and "numeric" in (left.type.name, right.type.name):
            # Without the cast, it would become an integer division when the numeric becomes an integer.
            left, right = (
                converted(x, NUMERIC) if x.type.is_integer and x.type != INT8 else x for x in (left, right)
            )
        return operators.arithmetic(left, symbol, right)

    def _is(self, node: Node, *, is_negated: bool) -> Node:
        left, test = self.expression(node.this), (node.value or "null").upper()
        if test != "NULL":
            left = required(left, BOOL, f"IS {test}")
        elif meanings.is_composite(left):
            return meanings.fields_tested(left, are_null=not is_negated)
        elif left.type.category == "record":
            return rows.fields_tested(left, are_null=not is_negated)
        # The parameter of "$1 IS NULL OR x = $1" takes its type from the later use.
        tested = left if left.parameter and left.type == UNKNOWN else scalar(left)
        result = Node("is", -1, node.value, this=tested.node, expression=node.expression)
        return predicate(result, is_negated=is_negated).node

    def _test(self, node: Node) -> Node:
        """Bind IN, BETWEEN or LIKE."""
        left, args = self.expression(node.this), node.args
        if node.key == "between" and node.this.unnest().key == "tuple":
            ends = (">=", args["low"]), ("<=", args["high"])
            return connected("and", [self._row_compared(left, *each, node).node for each in ends])
        if node.key == "between":
            low, high = self.listed((args["low"], args["high"]))
            if self.source:
                _, low = self.source.test(node, ">=", left, [low])
                left, high = self.source.test(node, "<=", left, [high])
            return operators.between(left, low, high)
        if node.key != "in":
            pattern = self.expression(node.expression)
            escape = self.expression(args["escape"]) if "escape" in args else None
            if self.source:
                left, pattern = self.source.test(node, "~~" if node.key == "like" else "~~*", left, [pattern])
            return operators.like(left, node.key, pattern, escape)
        if "query" in args:
            operand, query = self._with_query(left, args["query"])
            return Node("in", node.start, this=operand, query=query)
        items = self.listed(node.expressions)
        if self.source:
            left, *items = self.source.test(node, "=", left, items)
        return long_lists.among(left, items)

    def _with_query(
        self, left: Value, node: Node, symbol: str = "=", written: Node | None = None
    ) -> tuple[Node, Node]:
        """Return the two sides of a comparison with the rows of a subquery."""
        query = self.query(node.this)
        items = left.items if left.type == RECORD else [left]
        if len(items) != len(query.outputs):
            problem = "many" if len(query.outputs) > len(items) else "few"
            raise PostgresError("42601", f"subquery has too {problem} columns")
        if self.source:
            for pair in zip(items, query.outputs, strict=True):
                self.source.operator(symbol, *pair, written=written)

        def comparable(*pair: Value) -> list[Value]:
            operands = self.source.coerced(symbol, pair, written) if self.source else pair
            return operators.comparable(operands, symbol)

        def compared(index: int, output: Value) -> Value:
            return comparable(items[index], scalar(output))[1]

        tree, pairs = query.converted(compared)[0], zip(items, map(scalar, query.outputs), strict=True)
        tested = [comparable(x, y.reference())[0].node for x, y in pairs]
        return tested[0] if len(tested) == 1 else Node("tuple", expressions=tested), Node(
            "subquery", this=tree
        )

    def _row_compared(self, row: Value, symbol: str, other: Node, written: Node) -> Value:
        """Compare a row constructor. A subquery without a row gives NULL, and one with several an error."""
        if other.unnest().key != "subquery":
            right = self.expression(other)
            if self.source:
                row, right = self.source.operator(symbol, row, right, written=written)
            return operators.compared(row, symbol, right)
        tested, query = self._with_query(row, other.unnest(), symbol, written)
        if any(map(_has_effect, query.parts())):
            raise unsupported("a row comparison with a subquery that has side effects", "Move it to FROM.")
        # All fields come from one evaluation, which matters if the subquery can choose among rows.
        test = binary(tested, symbol, Node("any", this=query))
        has_row = Node("subquery", this=selected_from(query.this, [], [Value(literal(True), BOOL, "found")]))
        return predicate(binary(test, "=", has_row))  # Without a row, `has_row` is NULL.

    def _scalar_query(self, node: Node) -> Value:
        query = self.query(node.this)
        tree, outputs = query.finished()
        if len(outputs) != 1:
            raise PostgresError("42601", "subquery must return only one column", position=position_of(node))
        scope, clauses = query.scope, [name for name, value in node.this.args.items() if value]
        if scope and scope.has_outer_aggregate and not scope.has_aggregate and clauses == ["expressions"]:
            return outputs[0]  # The store would attribute the aggregate to this subquery.
        return outputs[0].reference(outputs[0].name, Node("subquery", this=tree))

    def _cast(self, node: Node) -> Value:
        if not (source := self.source):
            return self._cast_to(node, node.args["to"])
        target = locales.source_type_name(node.args["to"], self.names, is_resolved=source.is_resolved)
        result = None
        try:
            result = self._cast_to(node, target)
        finally:  # A cast of the source also explains an error.
            for each in () if source.is_resolved else self._operands:
                source.cast(each, result)
        return replace(result, domain=source.cast_to_domain(target) if target.args.get("is_defined") else "")

    def _cast_to(self, node: Node, target: Node) -> Value:
        if target.args.get("is_defined"):
            return self.cast_to_named(self.expression(node.this), target)
        kind = target.value or BPCHAR  # A national string has a type that was not written.
        if kind.is_array and node.this.key == "array" and "query" not in node.this.args:
            value = arrays.of_items(self.listed(node.this.expressions), kind.base)
        else:
            value = self.expression(node.this)
        if node.args.get("is_prefix"):
            kind = kind if target.args["is_sized"] else kind.base
        if fields := target.args.get("fields"):
            value = overloads.bound("interval fields", (value, Value(literal(fields), TEXT))) or value
        is_weak = value.is_name_weak or not value.name
        name = kind.name if is_weak else value.name
        if value.type == BOOL and kind in (INT2, INT8):  # PostgreSQL has this cast only for integer.
            value = values.cast(value.node, kind)
        convert = arrays.explicitly if kind.is_array else values.explicitly
        meaning = meanings.typed(value.meaning)
        return replace(convert(value, kind), name=name, is_name_weak=is_weak, literal=None, meaning=meaning)

    def cast_to_named(self, value: Value, target: Node) -> Value:
        """Bind a cast to a type that is not built in."""
        if target.args.get("is_unsupported"):
            raise unsupported(f'the type "{target.this}"', position=position_of(target))
        if self.collation and self._is_source_type(target):
            formats = locales.source_formats(self.schemas)
            result = locales.cast_to_source_type(value, target.this, self.collation, formats)
            is_weak = value.is_name_weak or not value.name
            return replace(result, name=target.this if is_weak else value.name, is_name_weak=is_weak)
        has_domains = self.collation or (self.source and (self.source.is_view or not self.inputs.is_stored))
        if has_domains and (base := locales.source_domain(target, self.names)):
            is_weak = value.is_name_weak or not value.name
            result = replace(
                values.explicitly(value, base), meaning=meanings.typed(value.meaning), literal=None
            )
            return replace(result, name=target.this if is_weak else value.name, is_name_weak=is_weak)
        return replace(cast_to_defined(value, target, self), meaning=meanings.typed(value.meaning))

    def _is_source_type(self, target: Node) -> bool:
        is_known = target.this in (meanings.MONEY, meanings.CITEXT) and not target.args["is_array"]
        if not is_known or (target.this == meanings.MONEY and target.db not in ("", *SYSTEM_SCHEMAS)):
            return False
        return not (self.names.type(Name.of(target)) or locales.source_domain(target, self.names))

    def _case(self, node: Node) -> Value:
        self.n_cases += 1
        subject = scalar(self.expression(node.this)) if node.this else None

        def as_test(value: Value) -> Value:
            if not subject:
                return required(value, BOOL, "CASE")
            a, b = self.source.operator("=", subject, value) if self.source else (subject, value)
            return operators.compared(a, "=", b)

        conditions, outcomes = [], []
        for each in node.args["ifs"]:
            conditions.append(self.branch(each.this, as_test))
            outcomes.append(self.branch(each.args["true"]))
        outcomes.append(self.branch(node.args["default"] or NULL.node))
        tests, (*results, other) = branches.case_parts(conditions, outcomes, self.inputs)
        self.n_cases -= 1

        # A random subject must be evaluated once, so the CASE keeps its simple form.
        shared = (
            tests[0].this
            if subject and any(x.key == "function" and x.this == "random" for x in subject.node.parts())
            else None
        )
        tests = [each.expression for each in tests] if shared else tests

        def build(choices: Sequence[Value]) -> Node:
            branches = [Node("if", this=x, true=y.node) for x, y in zip(tests, choices[1:], strict=True)]
            return Node(
                "case",
                node.start,
                this=shared,
                ifs=branches,
                default=None if other is NULL else choices[0].node,
            )

        is_weak = other.is_name_weak or not other.name
        value = operators.chosen([other, *results], "CASE", build)
        # A function often selects a formula by an argument, and the others would widen its numbers.
        is_reducible = self.frame and value.type.category == "number" and not branches.combines_rows(node)
        if is_reducible and (taken := branches.taken_branch(tests)) is not None:
            kind = NUMERIC if value.type.name == "numeric" else value.type
            value = replace(converted([*results, other][taken], kind), literal=None)
        domain = common_domain([each.value for each in outcomes]) if self.source else ""
        return replace(
            value,
            name="case" if is_weak else other.name,
            is_name_weak=is_weak,
            domain=domain,
            frame_type=frame_types.common([other, *results]),
        )


def _converts_constant(node: Node, operands: Sequence[Value], result: Value) -> bool:
    """Return whether a cast or a call reads strings that are known before any row is."""
    # The cast of a literal only gives it a type, which PostgreSQL does in any branch.
    strings = {"string"} if node.key == "cast" else {"string", "unknown"}
    if result.type.category == "string" or not operands:
        return False
    return strings.issuperset(each.type.category for each in operands) and not reads_rows(result.node)


def _has_effect(node: Node) -> bool:
    if node.key == "routine":
        return bool(node.value.is_volatile)
    return changes_sequence(node)


def subscripted(form: str, operands: Sequence[Value]) -> Value:
    """Bind a subscript (``[]``), a slice (``[:]``), or an assignment to either (``[]=``)."""
    if (value := overloads.bound(form, operands)) is None:
        raise PostgresError("42804", f"cannot subscript type {operands[0].type} because it is not an array")
    return value


def _operator(symbol: str, *operands: Value) -> Value | None:
    """Bind an operator of a family. Plain arithmetic and concatenation are not among the overloads."""
    found: Value | None = rules.CALLS.apply(symbol, symbol, operands, overloads.plain_call)
    if not found:
        categories = {each.type.category for each in operands} - {"unknown"}
        if symbol in ("+", "-", "*", "/", "%", "&", "|") and categories <= {"number"}:
            return None
        if symbol == "||" and categories <= {"string"}:
            return None
    found = found or overloads.overloaded(symbol, operands)
    return found and replace(found, name="", literal=None)


def without_text_cast(node: Node) -> Node:
    """Return a string without the cast that pg_dump adds, for a place that needs a literal."""
    is_cast = node.key == "cast" and node.this.key == "string" and node.args["to"].value == TEXT
    return node.this if is_cast else node
