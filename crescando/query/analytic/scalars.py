"""Compiles expressions, including their subqueries, aggregates and window functions.

Each of those becomes a column of a temporary schema. The ordinary translator and binder handle the rest, so
functions, types and errors are the same as in a single-table statement.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from itertools import compress
from typing import Any, cast

from crescando.client.binder.bind import Binder
from crescando.client.expressions.draws import is_draw
from crescando.client.expressions.exact import SCALE_MAX, compared
from crescando.client.expressions.expression import (
    CLOCKS,
    Call,
    ColumnName,
    Expr,
    Literal,
    Placeholder,
    conjuncts,
    references,
    with_children,
)
from crescando.client.expressions.interval import UNITS, parts_of, steps_of
from crescando.client.expressions.parameters import UNBOUND, Value
from crescando.datatypes.arrays import array_type
from crescando.engine.statement.functions import aggregate_type, common_type
from crescando.engine.statement.shape import Apply, Term
from crescando.errors import TypeMismatchError, counted
from crescando.query.analytic import lists
from crescando.query.analytic.aggregates import checked_sum, corrected, wide_sum
from crescando.query.analytic.common_types import (
    are_decimals,
    literal_scale,
    shared_type,
    typed_constant,
)
from crescando.query.analytic.draws import Draws, is_random
from crescando.query.analytic.pushdown import Pushdown, TableScan
from crescando.query.analytic.routines import may_discard_rows
from crescando.query.analytic.scope import CompiledField, NameScope, Query, find
from crescando.query.analytic.terms import Bindings, Callback, TermWriter, bounded, can_fail, sql_type
from crescando.query.sequence_functions import (
    FUNCTIONS_KEY,
    is_sequence_call,
    require_no_interleaving,
    routine_of,
)
from crescando.query.translate import (
    AGGREGATES,
    COMPARISONS,
    StatementTranslator,
    is_constant_query,
)
from crescando.schema import DIGITS_MAX, ColumnDef, DataType, TableSchema
from crescando.sql.aggregates import ARRAY_OF_ROWS, SIGNATURES, aggregate_of
from crescando.sql.clock import current_time
from crescando.sql.constant import Constant
from crescando.sql.tree import QUERIES, Node

_BOOL, _INT, _FLOAT, _STRING = DataType.BOOL, DataType.INT64, DataType.FLOAT64, DataType.STRING

_RENAMED = {"every": "bool_and"}

FUNCTIONS = frozenset({*SIGNATURES, "generate_series", "unnest"}) - AGGREGATES
"""The functions that need DuckDB."""

_CLAUSES = ("over", "filter", "within")
_INTERVALS = {"add_months": "to_months", "date_add": "to_days", "add_micros": "to_microseconds"}


@dataclass
class CompileContext:
    """What all expressions of a statement share."""

    values: Mapping[int | str, Value]
    pushdown: Pushdown
    query: Callable[[Node, NameScope], Query]
    bindings: Bindings = field(default_factory=Bindings)
    draws: Draws = field(default_factory=Draws)
    now: datetime = field(default_factory=current_time)
    on_expression: Callable[[Expr, Mapping[str, CompiledField], DataType | None], None] | None = None
    """Receives each expression before it is typed, with its columns and the type that is expected of it."""
    columns: dict[Node, tuple[CompiledField, NameScope]] = field(default_factory=dict)
    """What each column reference has resolved to, and where."""

    def session(self, node: Node) -> Any:
        """Return the `SystemSession` of a routine or relation, if it has one."""
        placeholder = node.args.get("session")
        return placeholder and self.values[placeholder.value]

    def grouped(self, value: CompiledField) -> CompiledField:
        """Apply `Bindings.grouped` to a column."""
        sql = self.bindings.grouped.get(value.sql)
        return value._replace(sql=sql) if sql else value

    def canonical(self, rows: str, fields: Sequence[CompiledField], kinds: Sequence[DataType]) -> str:
        """Return a query in parentheses with the canonical form of each column."""
        if not any(kind.descriptor.canonical for kind in kinds):
            return rows
        items = (
            f"{self.bindings.canonical(x.sql, y)} AS {x.sql}" for x, y in zip(fields, kinds, strict=True)
        )
        return f"(SELECT {', '.join(items)} FROM {rows})"

    def coerced(self, value: CompiledField, kind: DataType) -> str:
        """Return the SQL of a value in the type that `shared_type` chose for it."""
        if value.constant is UNBOUND:
            return self.bindings.converted(value.sql, value.type, kind)
        own, stored = typed_constant(value, kind)
        return self.bindings.converted(self.bindings.constant(own, stored), own, kind)

    def projected(self, query: Query, kinds: Sequence[DataType]) -> str:
        """Return a query in parentheses, with its columns coerced to `kinds`."""
        pairs = list(zip(query.fields, kinds, strict=True))
        if all(each.type is kind for each, kind in pairs):
            return f"({query.sql})"
        items = ", ".join(f"{self.coerced(each, kind)} AS {each.sql}" for each, kind in pairs)
        return f"(SELECT {items} FROM ({query.sql}))"


def _row_comparison(op: str, left: Sequence[str], right: Sequence[str]) -> str:
    *pairs, last = zip(left, right, strict=True)
    sql = f" {op} ".join(last)
    for a, b in reversed(pairs):
        decided = "FALSE" if op == "=" else f"{a} {op.removesuffix('=')} {b}"
        sql = f"({decided} OR {sql})" if op == "<>" else f"({decided} OR ({a} = {b} AND {sql}))"
    return sql


def _widened(value: CompiledField) -> str:
    """Return an exact number in a type in which the sum of any two is exact."""
    return f"CAST({value.sql} AS DECIMAL(38,{DIGITS_MAX}))"


def _adapts(value: CompiledField) -> bool:
    return value.constant is None or value.literal_scale is not None


class ScalarCompiler(StatementTranslator):
    """Compiles the expressions of one scope."""

    def __init__(self, context: CompileContext, scope: NameScope) -> None:
        super().__init__(scope.parsed)
        self._context = context
        self.scope = scope
        self._leaves: dict[str, CompiledField] = {}

    def value(self, node: Node, *, is_predicate: bool = False) -> CompiledField:
        """Compile an expression."""
        return self._bound(self.expression(node), is_predicate=is_predicate)[0]

    def key(self, node: Node) -> str:
        """Compile an expression by which rows are sorted or partitioned."""
        value = self.value(node)
        return self._context.bindings.canonical(value.sql, value.type)

    def condition(self, node: Node, scans: Sequence[TableScan] = ()) -> str:
        """Compile a predicate that the rows of `scans` must satisfy, and offer it for pushdown."""
        return self._condition(self.expression(node), scans)

    def equality(self, left: CompiledField, right: CompiledField, scans: Sequence[TableScan]) -> str:
        """Like `condition`, for the equality of two columns."""
        return self._condition(self._leaf(left) == self._leaf(right), scans)

    def expect(self, node: Node, kind: DataType | None) -> None:
        """Pass an expression to `CompileContext.on_expression`, without compiling it."""
        if self._context.on_expression is not None:
            expression = self.expression(node)
            self._context.on_expression(expression, self._leaves_of(expression), kind)

    def constant(self, node: Node) -> Value:
        """Return the value of a literal or parameter, and `UNBOUND` for any other expression."""
        return self._constant(self.expression(node))

    def order(self, node: Node, key: Callable[[Node], str] | None = None) -> str:
        """Compile an ORDER BY clause."""
        items = []
        for item in node.expressions:
            sql = key(item.this) if key else self.key(item.this)
            nulls = "FIRST" if item.args.get("nulls_first") else "LAST"
            items.append(f"{sql}{' DESC' if item.args.get('desc') else ''} NULLS {nulls}")
        return f" ORDER BY {', '.join(items)}"

    def expression(self, node: Node) -> Expr:
        """Translate a node, replacing what the binder does not know with a column."""
        key = node.key
        if key == "column":
            if (found := self.scope.column(node)) is None:
                return self._clock(node.name.lower())
            self._context.columns[node] = found, self.scope
            return self._leaf(found)
        if key == "function" and (node.this in SIGNATURES or any(map(node.args.get, _CLAUSES))):
            bindings = self._context.bindings
            with bindings.grouping(bindings.grouped if node.args.get("over") else {}):
                return self._leaf(self._call(node))
        if key == "function" and node.this == "generate_series":
            raise self.parsed.unsupported(node, "generate_series() is not supported outside FROM")
        if key == "function" and node.this in ("unnest", ARRAY_OF_ROWS):
            if len(node.expressions) != 1:
                raise self._error(node, f"wrong number of arguments for {node.this}()", "42883")
            return self._leaf((self._unnest if node.this == "unnest" else self._rows)(node.expressions[0]))
        if key in QUERIES and not is_constant_query(node):
            query = self._subquery(node, 1)
            value = query.fields[0].seen_as(f"({query.sql})")
            return self._leaf(value._replace(name="subquery", literal_scale=None))
        if key == "routine":
            return self._leaf(self._routine_call(node))
        if is_sequence_call(node):
            return self._leaf(self._sequence_call(node))
        if key == "exists":
            sql = self._context.query(node.this, self.scope).sql
            return self._leaf(CompiledField("EXISTS", f"(EXISTS ({sql}))", _BOOL))
        if key == "in" and node.args.get("query"):
            return self._quantified(node.this, "IN", node.args["query"])
        if key in COMPARISONS and node.expression.key in ("any", "all"):
            operator = f"{COMPARISONS[key]} {node.expression.key.upper()}"
            return self._quantified(node.this, operator, node.expression.this)
        result = super().expression(node)
        if is_draw(node):
            return self._leaf(self._context.draws.field(node.this, self._context.bindings))
        return self._clock(result.op) if isinstance(result, Call) and result.op in CLOCKS else result

    def _unnest(self, node: Node) -> CompiledField:
        array = self.value(node)
        if (element := array.type.descriptor.element) is None:
            raise TypeMismatchError(f"unnest() takes an array, not {array.type.value}")
        listed = self._context.bindings.call(Callback(lists.TO_LIST, (array.type,), element), [array.sql])
        return CompiledField("unnest()", f"unnest({listed})", element)

    def _rows(self, node: Node) -> CompiledField:
        query = self._subquery(node, 1)
        return self._array(lists.FROM_LIST, f"ARRAY({query.sql})", query.fields[0].type)

    def _array(self, op: str, listed: str, element: DataType) -> CompiledField:
        """Convert a list of DuckDB to an array."""
        if element.descriptor.element or element.precision:
            fix = "; cast it to vardecimal" * bool(element.precision)
            raise TypeMismatchError(f"an array cannot have elements of type {element.value}{fix}")
        kind = array_type(element)
        sql = self._context.bindings.call(Callback(op, (element,), kind), [listed])
        return CompiledField("array", bounded(sql), kind)

    def _routine_call(self, node: Node) -> CompiledField:
        if node.value.is_destructive and may_discard_rows(node):
            raise self.parsed.unsupported(
                node,
                f"{node.value.name} could affect rows that this query discards; "
                "choose the rows in a subquery, and call it in the outer select list",
            )
        arguments = [self.value(each).sql for each in node.expressions]
        sql = self._context.bindings.routine(node.value, self._context.session(node), arguments)
        return CompiledField(f"{node.value.name}()", sql, node.value.result)

    def _sequence_call(self, node: Node) -> CompiledField:
        context, routine = self._context, routine_of(self.parsed, node)
        if FUNCTIONS_KEY in context.values:
            require_no_interleaving(self.parsed, node)
        arguments = [self.value(each).sql for each in node.expressions]
        sql = context.bindings.routine(routine, context.values.get(FUNCTIONS_KEY), arguments)
        return CompiledField(context.draws.label(routine.name, node.start), sql, routine.result)

    def _clock(self, name: str) -> Expr:
        return Literal(self._context.now.date() if name == "current_date" else self._context.now)

    def _leaf(self, value: CompiledField) -> Expr:
        """Return a uniquely named temporary column that stands for a compiled value."""
        label = value.name
        if self._leaves.setdefault(label, value) != value:
            label = next((name for name, each in self._leaves.items() if each == value), label)
        while self._leaves.setdefault(label, value) != value:
            label += f"#{len(self._leaves)}"
        return ColumnName(label)

    def _leaves_of(self, expression: Expr) -> dict[str, CompiledField]:
        return {each.name: self._leaves[each.name] for each in references(expression)}

    def _constant(self, expression: Expr) -> Value:
        if isinstance(expression, Placeholder):
            return self._context.values[expression.key]
        return expression.value if isinstance(expression, Literal) else UNBOUND

    def _adapted(self, expression: Expr, *, is_exact: bool = False) -> Expr:
        """Let columns of NULLs or of decimal literals take their type from the other operands."""
        if isinstance(expression, ColumnName):
            value = self._leaves[expression.name]
            if _adapts(value) and value.constant is not UNBOUND:
                return Literal(cast(Constant, value.constant))
            return self._leaf(value.exact() if is_exact else value)
        if not isinstance(expression, Call):
            return with_children(expression, self._adapted)
        op, args = expression.op, expression.args
        is_value = [op != "case" or n % 2 == 1 or n == len(args) - 1 for n in range(len(args))]
        operands = [x for arg in compress(args, is_value) for x in self._leaves_of(arg).values()]
        is_exact = op not in ("and", "or") and (is_exact or are_decimals(operands))
        adapted = (self._adapted(arg, is_exact=is_exact and x) for arg, x in zip(args, is_value, strict=True))
        result = Call(op, tuple(adapted), expression.target)
        if is_exact and op in ("+", "-", "*") and operands and all(x.literal_scale for x in operands):
            # Converted as a whole, it still matches the same expression in GROUP BY.
            kind = self._bound(result)[0].type
            if kind.is_decimal and kind.scale <= SCALE_MAX:
                return self._leaf(self._bound(expression)[0]._replace(literal_scale=kind.scale).exact())
        return result

    def _bound(self, expression: Expr, *, is_predicate: bool = False) -> tuple[CompiledField, Term]:
        """Type an expression over its temporary columns with the binder, and write its SQL."""
        leaves = self._leaves_of(expression)
        if self._context.on_expression is not None:
            self._context.on_expression(expression, leaves, _BOOL if is_predicate else None)
        if (is_predicate or not isinstance(expression, ColumnName)) and any(map(_adapts, leaves.values())):
            expression = self._adapted(expression)
            leaves = self._leaves_of(expression)
        columns = tuple(ColumnDef(name, each.type, True, n) for n, (name, each) in enumerate(leaves.items()))
        binder = Binder(TableSchema("query", columns, ""), self._context.values)
        term = binder.predicate(expression) if is_predicate else binder.projection(expression)
        if isinstance(expression, ColumnName):
            return self._context.grouped(leaves[expression.name]), term
        stored = [slot.stored for slot in binder.slots]
        sql = self._context.draws.written(
            leaves.values(), lambda columns: TermWriter(self._context.bindings, columns, stored).write(term)
        )
        constant = self._constant(expression)
        scale = literal_scale(constant) if term.type is _FLOAT else None
        return CompiledField("expression", sql, term.type, None, constant, scale), term

    def _condition(self, whole: Expr, scans: Sequence[TableScan]) -> str:
        parts = []
        for expression in conjuncts(whole):
            value, term = self._bound(expression, is_predicate=True)
            origins = {label: each.origin for label, each in self._leaves_of(expression).items()}
            self._context.pushdown.offer(expression, term, origins, scans)
            parts.append((can_fail(term), value.sql))
        # Guards come first; the conjuncts stay separate so that DuckDB finds the join keys.
        return bounded(" AND ".join(sql for _, sql in sorted(parts, key=lambda pair: pair[0])))

    def _subquery(self, node: Node, width: int) -> Query:
        query = self._context.query(node, self.scope)
        if len(query.fields) != width:
            raise self._error(node, f"the subquery must return {counted(width, 'column')}")
        return query

    def _quantified(self, tested: Node, operator: str, node: Node) -> Expr:
        """Compile IN, ANY or ALL."""
        operands = tested.expressions if tested.key == "tuple" else [tested]
        values = list(map(self.value, operands))
        query = self._subquery(node, len(values))
        for operand, other in zip(operands, query.fields, strict=True):
            self.expect(operand, None if other.constant is None else other.type)
        left, kinds = [], []
        for pair in zip(values, query.fields, strict=True):
            # DuckDB compares exact numbers in a wider type than any of ours.
            kind = None if all(each.type.is_exact for each in pair) else shared_type(pair, operator)
            own = kind or pair[0].type
            left.append(self._context.bindings.canonical(self._context.coerced(pair[0], own), own))
            kinds.append(kind or pair[1].type)
        rows = self._context.canonical(self._context.projected(query, kinds), query.fields, kinds)
        sql = f"(({', '.join(left)}) {operator} {rows})"
        if len(left) > 1 and operator not in ("IN", "= ANY", "<> ALL"):
            # DuckDB would compare the rows as structs, in which NULL is an ordinary value.
            op, quantifier = operator.split()
            test = _row_comparison(op, left, [each.sql for each in query.fields])
            sql = f"(TRUE = {quantifier} (SELECT {test} FROM {rows}))"
        return self._leaf(CompiledField(operator, sql, _BOOL))

    def _call(self, node: Node) -> CompiledField:
        """Compile an aggregate or window function with its clauses."""
        name, nodes, clauses = node.this, node.expressions, {k: v for k, v in node.args.items() if v}
        if (entry := aggregate_of(node)) is None:
            known = ", ".join(sorted(SIGNATURES))
            raise self._error(node, f"expected an aggregate or window function: {known}")
        if name == "count" and [each.key for each in nodes] == ["star"] and "distinct" not in clauses:
            nodes = ()
        if entry.needs_window and "over" not in clauses:
            raise self._error(node, f"the window function {name}() needs an OVER clause", "42809")
        within = clauses.get("within")
        if within and (not entry.is_ordered_set or len(within.expressions) != 1):
            raise self.parsed.unsupported(within, f"this WITHIN GROUP is not supported for {name}()")
        if not within and name.startswith("percentile"):
            raise self._error(node, f"write {name}(fraction) WITHIN GROUP (ORDER BY value)")
        guard = ""
        if "filter" in clauses:
            guard = self.value(clauses["filter"].this, is_predicate=True).sql
        nodes = [within.expressions[0].this, *nodes] if within else nodes
        args, kinds, result = self._arguments(node, nodes, guard)
        tail, canonical = "", self._context.bindings.canonical
        is_wide_sum = name in ("sum", "avg") and kinds[0].is_wide_decimal
        if name == "grouping" or (
            "distinct" in clauses and not is_wide_sum and name not in ("min", "max", "array_agg")
        ):
            args = list(map(canonical, args, kinds))

        def sort_key(key: Node) -> str:
            value = self._guarded(self.expression(key), guard)
            return canonical(value.sql, value.type)

        if "order" in clauses:
            tail += self.order(clauses["order"], sort_key)
        tail += " IGNORE NULLS)" if clauses.get("nulls") == "ignore nulls" else ")"
        if within:
            tail += f" WITHIN GROUP ({self.order(within, lambda _: args[0])})"
        tail += guard and f" FILTER (WHERE {guard})"
        if "over" in clauses:
            tail += f" OVER ({self._window(clauses['over'])})"
        is_distinct = "distinct" in clauses
        if name == "array_agg":
            # DuckDB refuses DISTINCT with other sort keys; the callback then removes the duplicates.
            keys = [sort_key(x.this) for x in clauses["order"].expressions] if "order" in clauses else args
            listed = f"list({'DISTINCT ' * (is_distinct and keys == args)}{args[0]}{tail}"
            return self._array(lists.FROM_DISTINCT if is_distinct else lists.FROM_LIST, listed, kinds[0])
        if name == "first_mode":  # Unlike mode(), list_mode() always returns the first of tied values.
            values, compared = (f"list({x}{tail}" for x in (args[0], canonical(args[0], result)))
            sql = f"({values})[list_position({compared}, list_mode({compared}))]"
            return CompiledField("mode()", bounded(sql), result)

        def call(function: str, *arguments: str) -> str:
            return (
                f"{_RENAMED.get(function, function)}({'DISTINCT ' * is_distinct}{', '.join(arguments)}{tail}"
            )

        if is_wide_sum:
            sql = wide_sum(name, args[0], kinds[0], is_distinct, call, self._context.bindings)
        else:
            is_native = is_distinct or any(map(is_random, args))
            sql = corrected(
                name, args[1:] if within else args, kinds[0] if kinds else result, is_native, call
            )
        if name in ("sum", "avg") and nodes[0].key == "function" and nodes[0].this == "float8up":
            sql = checked_sum(sql, args[0], call)
        return CompiledField(f"{name}()", bounded(f"CAST({sql} AS {sql_type(result)})"), result)

    def _guarded(self, expression: Expr, guard: str) -> CompiledField:
        """Compile an aggregate's argument, which DuckDB evaluates even on rows that FILTER rejects."""
        value, term = self._bound(expression)
        if not guard or not isinstance(term, Apply):
            return value
        return value._replace(sql=f"CASE WHEN {guard} THEN {value.sql} END")

    def _arguments(
        self, call: Node, nodes: Sequence[Node], guard: str
    ) -> tuple[list[str], list[DataType], DataType]:
        """Return the SQL and the types of a call's arguments, and the type of its result."""
        name = call.this
        entry = SIGNATURES[name]
        wanted, result = entry.arguments, entry.result
        if not 0 <= len(wanted) - len(nodes) <= entry.n_optional:
            raise self._error(call, f"wrong number of arguments for {name}()", "42883")
        values: list[CompiledField] = []
        kinds = []
        for node, kind in zip(nodes, wanted, strict=False):
            expression = self.expression(node)
            is_constant = values and entry.has_constant
            value = self._guarded(
                expression.cast(kind) if kind is _STRING else expression, "" if is_constant else guard
            )
            if kind and value.constant is not None and common_type([value.type, kind]) is not kind:
                raise TypeMismatchError(f"{name}() takes {kind.value}, not {value.type.value}; cast it")
            values.append(value)
            kinds.append(kind or value.type)
        if name in ("lag", "lead") and len(values) == 3:
            kinds[0] = kinds[2] = shared_type(values[::2], f"{name}()")
        if name in ("sum", "avg"):
            result = aggregate_type(name, kinds[0])
        return list(map(self._context.coerced, values, kinds)), kinds, result or kinds[0]

    def _window(self, node: Node) -> str:
        parts: dict[str, Any] = {}
        windows = self.scope.windows
        while True:
            for name in ("partition_by", "order", "frame"):
                if node.args.get(name) and parts.setdefault(name, node.args[name]) is not node.args[name]:
                    raise self._error(
                        node, "a window cannot override a clause of the one that it extends", "42P20"
                    )
            if not (base := node.args.get("alias")):
                break
            n = find(self.parsed, base, ((each.name, n) for n, each in enumerate(windows)))
            if n is None:
                raise self._error(base, f"there is no window {base.name!r}", "42704")
            node, windows = windows[n], windows[:n]
        keys = ", ".join(self.key(each) for each in parts.get("partition_by", ()))
        order, spec = parts.get("order"), parts.get("frame")
        key = self._decimal_range_key(order, spec) if order and spec else None
        sql = keys and f"PARTITION BY {keys}"
        if order:
            sql += self.order(order, (lambda _: _widened(key)) if key else None)
        return sql + (self._frame(spec, key is not None) if spec else "")

    def _decimal_range_key(self, order: Node, spec: Node) -> CompiledField | None:
        """Return the sort key of a RANGE frame whose bounds need decimal arithmetic."""
        has_offset = spec.args["low"].this or spec.args["high"].this
        if spec.value != "range" or len(order.expressions) != 1 or not has_offset:
            return None
        key = self.value(order.expressions[0].this).exact()
        if key.type.is_wide_decimal:
            kind = DataType.decimal(38, DIGITS_MAX)
            return key._replace(sql=self._context.bindings.converted(key.sql, key.type, kind), type=kind)
        return key if key.type.is_exact else None

    def _frame(self, spec: Node, is_decimal: bool) -> str:
        def bound(node: Node) -> str:
            return f"{self._offset(node.this, is_decimal) if node.this else ''} {node.value.upper()}".lstrip()

        sql = f" {spec.value.upper()} BETWEEN {bound(spec.args['low'])} AND {bound(spec.args['high'])}"
        return f"{sql} EXCLUDE {spec.text('exclude').upper()}" if spec.text("exclude") else sql

    def _offset(self, node: Node, is_decimal: bool) -> str:
        expression = self.expression(node)
        if is_decimal:
            constant = self._constant(expression)
            if isinstance(constant, float):
                expression = Literal(compared(DataType.decimal(DIGITS_MAX), constant))
            offset = self._bound(expression)[0]
            return _widened(offset) if offset.type.is_exact else f"({offset.sql})"
        parts = []
        for unit, amount in parts_of(expression):
            op, factor = UNITS[unit]
            steps = steps_of(factor, unit, cast(Constant, self._constant(amount)))
            parts.append(f"{_INTERVALS[op]}({self._context.bindings.constant(_INT, steps)})")
        return f"({' + '.join(parts) or self._bound(expression)[0].sql})"
