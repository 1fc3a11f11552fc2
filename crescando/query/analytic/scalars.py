"""Compiles expressions, including their subqueries, aggregates and window functions.

Each of those becomes a column of a temporary schema. The expression binder handles the rest, so
functions, types and errors are the same as in a single-table statement.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from itertools import compress
from typing import Any, cast

from crescando.client.binder.bind import Binder
from crescando.client.expressions.draws import DRAWS
from crescando.client.expressions.exact import SCALE_MAX, compared
from crescando.client.expressions.expression import (
    CLOCKS,
    Call,
    ColumnName,
    Expr,
    Literal,
    Ordering,
    Placeholder,
    conjuncts,
    references,
    with_children,
)
from crescando.client.expressions.interval import UNITS, parts_of, steps_of
from crescando.client.expressions.parameters import UNBOUND, Value
from crescando.datatypes.arrays import array_type
from crescando.engine.functions.floats import DUCKDB_FAILURE
from crescando.engine.statement.functions import aggregate_type, common_type
from crescando.engine.statement.shape import Apply, Term
from crescando.errors import TypeMismatchError
from crescando.query.analytic import lists
from crescando.query.analytic.aggregates import checked_sum, corrected, wide_sum
from crescando.query.analytic.common_types import (
    are_decimals,
    literal_scale,
    shared_type,
    typed_constant,
)
from crescando.query.analytic.draws import Draws, is_random
from crescando.query.analytic.fields import CompiledField, Query, SortKey, order_by
from crescando.query.analytic.guards import subquery_guards
from crescando.query.analytic.pushdown import Pushdown, TableScan
from crescando.query.analytic.routines import may_discard_rows
from crescando.query.analytic.row_order import Need
from crescando.query.analytic.terms import Bindings, Callback, TermWriter, bounded, can_fail, sql_type
from crescando.query.logical import plan
from crescando.query.sequence_functions import (
    FUNCTIONS_KEY,
    require_no_interleaving,
    routine_of,
)
from crescando.query.translate import (
    AGGREGATES,
)
from crescando.schema import DIGITS_MAX, ColumnDef, DataType, TableSchema
from crescando.sql.aggregates import SIGNATURES
from crescando.sql.clock import current_time
from crescando.sql.constant import Constant
from crescando.sql.tree import Node, Parsed

_BOOL, _INT, _FLOAT, _STRING = DataType.BOOL, DataType.INT64, DataType.FLOAT64, DataType.STRING

_RENAMED = {"every": "bool_and"}

FUNCTIONS = frozenset({*SIGNATURES, "generate_series", "unnest"}) - AGGREGATES
"""The functions that need DuckDB."""

_INTERVALS = {"add_months": "to_months", "date_add": "to_days", "add_micros": "to_microseconds"}


@dataclass
class CompileContext:
    """What all expressions of a statement share."""

    values: Mapping[int | str, Value]
    pushdown: Pushdown
    query: Callable[[plan.Query, Need], Query]
    bindings: Bindings = field(default_factory=Bindings)
    draws: Draws = field(default_factory=Draws)
    now: datetime = field(default_factory=current_time)
    on_expression: Callable[[Expr, Mapping[str, CompiledField], DataType | None], None] | None = None
    """Receives each expression before it is typed, with its columns and the type that is expected of it."""
    fields: dict[plan.Field | plan.Output, CompiledField] = field(default_factory=dict)
    """The columns and outputs that have been compiled."""
    uses_guards: bool = False
    guards: dict[plan.Query, str] = field(default_factory=dict)
    """For each guarded subquery that is being compiled, the condition on the outer row."""

    def session(self, node: Node) -> Any:
        """Return the `SystemSession` of a routine or relation, if it has one."""
        placeholder = node.args.get("session")
        return placeholder and self.values[placeholder.value]

    def grouped(self, value: CompiledField) -> CompiledField:
        """Apply `Bindings.grouped` to a column."""
        sql = self.bindings.grouped.get(value.sql)
        return value._replace(sql=sql) if sql else value

    def canonical(self, rows: str, fields: Sequence[CompiledField], kinds: Sequence[DataType]) -> str:
        """Return a query in parentheses with the comparison key of each column."""
        if not any(kind.descriptor.canonical for kind in kinds):
            return rows
        items = (f"{self.bindings.key(x.sql, y)} AS {x.sql}" for x, y in zip(fields, kinds, strict=True))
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


class ScalarCompiler:
    """Compiles the expressions of one query or join."""

    def __init__(self, context: CompileContext, parsed: Parsed) -> None:
        self._context, self.parsed = context, parsed
        self._leaves: dict[str, CompiledField] = {}
        self.outputs: list[CompiledField] = []
        self.input_order: dict[plan.Aggregate, Sequence[SortKey]] = {}
        """The sort keys of the calls that rely on the order of their input."""
        self.unnested: dict[str, str] = {}
        """The SQL of each unnested list, and what stands for it in expressions."""
        self.names_lists = False
        """Whether the caller computes the `unnested` lists in a FROM clause."""
        self.has_checked_window_key = False
        """Whether a key of a window checks for floating-point overflow."""

    def select(
        self, outputs: Sequence[plan.Output], constant_keys: Container[plan.Output] = ()
    ) -> list[CompiledField]:
        """Compile a SELECT or RETURNING list as the new `outputs`.

        The `constant_keys` of grouping sets get SQL of their own. DuckDB would otherwise replace an equal
        constant in any expression with the key, which can be NULL.
        """
        self.outputs = []
        for each in outputs:
            value = self.value(each.term)._replace(name=each.name)
            if each in constant_keys:
                value = value._replace(sql=f"coalesce({value.sql}, NULL)")
            self.outputs.append(value)
            self._context.fields[each] = self.outputs[-1]
        return self.outputs

    def value(self, term: Expr) -> CompiledField:
        """Compile an expression."""
        if isinstance(term, plan.Reference) and isinstance(term.target, plan.Field):
            return self._context.grouped(self._context.fields[term.target].use())
        return self._bound(self._over_leaves(term))[0]

    def key(self, term: Expr) -> str:
        """Compile an expression by which rows are sorted or partitioned."""
        value = self.value(term)
        return self._context.bindings.key(value.sql, value.type)

    def condition(self, term: Expr, scans: Sequence[TableScan] = ()) -> str:
        """Compile a predicate that the rows of `scans` must satisfy, and offer it for pushdown."""
        return self._condition(self._over_leaves(term), scans)

    def equality(self, left: CompiledField, right: CompiledField, scans: Sequence[TableScan]) -> str:
        """Like `condition`, for the equality of two columns."""
        return self._condition(self._leaf(left) == self._leaf(right), scans)

    def expect(self, term: Expr, kind: DataType | None) -> None:
        """Pass an expression to `CompileContext.on_expression`, without compiling it."""
        if self._context.on_expression is not None:
            expression = self._over_leaves(term)
            self._context.on_expression(expression, self._leaves_of(expression), kind)

    def order(self, keys: Sequence[Ordering], key: Callable[[Expr], str] | None = None) -> str:
        """Compile an ORDER BY clause, if it has keys."""
        return order_by(self.sort_keys(keys, key))

    def sort_keys(self, keys: Sequence[Ordering], key: Callable[[Expr], str] | None = None) -> list[SortKey]:
        """Compile the items of an ORDER BY clause."""
        return [SortKey((key or self.key)(x.term), x.is_descending, x.are_nulls_first) for x in keys]

    def element_order(self) -> list[SortKey]:
        """Return the position in the unnested lists, unless evaluating them again could change them."""
        lengths = ", ".join(f"len({each})" for each in self.unnested.values())
        if not lengths or is_random(lengths):
            return []
        return [SortKey(f"unnest(range(greatest({lengths})))")]

    def _over_leaves(self, term: Expr, row_filter: Expr | None = None) -> Expr:
        """Compile the operands of an expression, and replace them with temporary columns."""
        known: dict[plan.Reference, Expr] = {}
        guards = subquery_guards(term, row_filter) if self._context.uses_guards else {}

        def once(reference: plan.Reference) -> Expr:
            if reference not in known:
                conditions = [plan.substituted(each, once) for each in guards.get(reference, ())]
                known[reference] = self._guarded_operand(reference, conditions)
            return known[reference]

        return plan.substituted(term, once)

    def _guarded_operand(self, reference: plan.Reference, conditions: Sequence[Expr]) -> Expr:
        """Compile an operand. Unless all conditions hold, a subquery sees an outer row of NULLs."""
        context, guard = self._context, ""
        for condition in reversed(conditions):
            sql = self._bound(condition, is_predicate=True)[0].sql
            if not is_random(sql):
                guard = f"CASE WHEN {sql} THEN {guard} END" if guard else sql
        if not guard:
            return self._operand(reference)
        query = cast(plan.Subquery, reference.target).query
        outer = {x.target: context.fields[x.target] for x in query.outer if isinstance(x.target, plan.Field)}
        for column, value in outer.items():
            masked = f"CASE WHEN {guard} THEN {context.grouped(value.use()).sql} END"
            context.fields[column] = value._replace(sql=bounded(masked), origin=None)
        context.guards[query] = guard
        operand = self._operand(reference)
        del context.guards[query]
        context.fields.update(outer.items())
        return operand

    def _operand(self, reference: plan.Reference) -> Expr:
        context = self._context
        match target := reference.target:
            case plan.Field() | plan.Output():
                value = context.fields[target].use()
            case plan.Aggregate():
                with context.bindings.grouping(context.bindings.grouped if target.window else {}):
                    value = self._call(target)
            case plan.Subquery():
                value = self._quantified(target) if target.tested else self._subquery(target)
            case plan.Invocation(name) if name in CLOCKS:
                return Literal(context.now.date() if name == "current_date" else context.now)
            case plan.Invocation(name) if name in DRAWS:
                value = context.draws.field(name, context.bindings)
            case plan.Invocation("unnest", [array]):
                value = self._unnest(self.value(array))
            case plan.Invocation(name, arguments):
                invoke = self._routine_call if name == "routine" else self._sequence_call
                value = invoke(reference.node, [self.value(each).sql for each in arguments])
        return self._leaf(value)

    def _unnest(self, array: CompiledField) -> CompiledField:
        if (element := array.type.descriptor.element) is None:
            raise TypeMismatchError(f"unnest() takes an array, not {array.type.value}")
        listed = self._context.bindings.call(Callback(lists.TO_LIST, (array.type,), element), [array.sql])
        listed = self.unnested.setdefault(listed, f"list{len(self.unnested)}" if self.names_lists else listed)
        return CompiledField("unnest()", f"unnest({listed})", element)

    def _array(self, op: str, listed: str, element: DataType) -> CompiledField:
        """Convert a list of DuckDB to an array."""
        if element.descriptor.element or element.precision:
            fix = "; cast it to vardecimal" * bool(element.precision)
            raise TypeMismatchError(f"an array cannot have elements of type {element.value}{fix}")
        kind = array_type(element)
        sql = self._context.bindings.call(Callback(op, (element,), kind), [listed])
        return CompiledField("array", bounded(sql), kind)

    def _routine_call(self, node: Node, arguments: list[str]) -> CompiledField:
        if node.value.is_destructive and may_discard_rows(node):
            raise self.parsed.unsupported(
                node,
                f"{node.value.name} could affect rows that this query discards; "
                "choose the rows in a subquery, and call it in the outer select list",
            )
        sql = self._context.bindings.routine(node.value, self._context.session(node), arguments)
        return CompiledField(f"{node.value.name}()", sql, node.value.result)

    def _sequence_call(self, node: Node, arguments: list[str]) -> CompiledField:
        context, routine = self._context, routine_of(self.parsed, node)
        if FUNCTIONS_KEY in context.values:
            require_no_interleaving(self.parsed, node)
        sql = context.bindings.routine(routine, context.values.get(FUNCTIONS_KEY), arguments)
        return CompiledField(context.draws.label(routine.name, node.start), sql, routine.result)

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
        columns = tuple(
            ColumnDef(name, each.type, True, n, declared=each.declared, is_normalised=each.is_normalised)
            for n, (name, each) in enumerate(leaves.items())
        )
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

    def _subquery(self, subquery: plan.Subquery) -> CompiledField:
        query = self._context.query(subquery.query, Need.SORTED if subquery.form == "ARRAY" else Need.NOTHING)
        sql, first = query.sql, query.fields[0]
        if subquery.form == "EXISTS":
            return CompiledField("EXISTS", f"(EXISTS ({sql}))", _BOOL)
        if subquery.form == "ARRAY":
            return self._array(lists.FROM_LIST, f"ARRAY({sql})", first.type)
        if guard := self._context.guards.get(subquery.query):
            sql = f"SELECT * FROM ({sql}) WHERE {guard}"
        return first.seen_as("subquery", f"({sql})")._replace(literal_scale=None)

    def _quantified(self, subquery: plan.Subquery) -> CompiledField:
        """Compile IN, ANY or ALL."""
        operator, operands = subquery.form, subquery.tested
        values = list(map(self.value, operands))
        query = self._context.query(subquery.query, Need.NOTHING)
        for operand, other in zip(operands, query.fields, strict=True):
            self.expect(operand, None if other.constant is None else other.type)
        left, kinds = [], []
        for pair in zip(values, query.fields, strict=True):
            # DuckDB compares exact numbers in a wider type than any of ours.
            kind = None if all(each.type.is_exact for each in pair) else shared_type(pair, operator)
            own = kind or pair[0].type
            left.append(self._context.bindings.key(self._context.coerced(pair[0], own), own))
            kinds.append(kind or pair[1].type)
        rows = self._context.canonical(self._context.projected(query, kinds), query.fields, kinds)
        sql = f"(({', '.join(left)}) {operator} {rows})"
        if len(left) > 1 and operator not in ("IN", "= ANY", "<> ALL"):
            # DuckDB would compare the rows as structs, in which NULL is an ordinary value.
            op, quantifier = operator.split()
            test = _row_comparison(op, left, [each.sql for each in query.fields])
            sql = f"(TRUE = {quantifier} (SELECT {test} FROM {rows}))"
        return CompiledField(operator, sql, _BOOL)

    def _call(self, aggregate: plan.Aggregate) -> CompiledField:
        """Compile an aggregate or window function with its clauses."""
        name, is_distinct, within, guard = aggregate.name, aggregate.is_distinct, aggregate.within, ""
        if aggregate.filter is not None:
            guard = self._bound(self._over_leaves(aggregate.filter), is_predicate=True)[0].sql
        args, kinds, result = self._arguments(aggregate, guard)
        canonical = self._context.bindings.key
        is_wide_sum = name in ("sum", "avg") and kinds[0].is_wide_decimal
        if name == "grouping" or (is_distinct and name == "count"):
            args = list(map(canonical, args, kinds))
        elif is_distinct and not is_wide_sum and name not in ("min", "max", "array_agg"):
            canonical = self._context.bindings.canonical  # The result can be one of the arguments.
            args = list(map(canonical, args, kinds))

        def sort_key(key: Expr) -> str:
            value = self._guarded(self._over_leaves(key), guard)
            return canonical(value.sql, value.type)

        implied = order_by(self.input_order.get(aggregate, ()))
        tail = self.order(aggregate.order, sort_key) or ("" if aggregate.window else implied)
        tail += " IGNORE NULLS" * aggregate.ignores_nulls + ")"
        if within:
            tail += f" WITHIN GROUP ({self.order(within, lambda _: args[0])})"
        tail += guard and f" FILTER (WHERE {guard})"
        if aggregate.window:
            tail += f" OVER ({self._window(aggregate.window, implied)})"
        if name == "array_agg":
            # DuckDB refuses DISTINCT with other sort keys; the callback then removes the duplicates.
            keys = [sort_key(each.term) for each in aggregate.order] or args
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
        if (
            name in ("sum", "avg")
            and isinstance(term := aggregate.arguments[0], Call)
            and term.op == "float8up"
        ):
            sql = checked_sum(sql, args[0], call)
        return CompiledField(f"{name}()", bounded(f"CAST({sql} AS {sql_type(result)})"), result)

    def _guarded(self, expression: Expr, guard: str) -> CompiledField:
        """Compile an aggregate's argument, which DuckDB evaluates even on rows that FILTER rejects."""
        value, term = self._bound(expression)
        # A cast without effect leaves a column, which DISTINCT must recognize in its sort key.
        is_column = any(value.sql == each.sql for each in self._leaves_of(expression).values())
        if not guard or is_column or not isinstance(term, Apply):
            return value
        return value._replace(sql=f"CASE WHEN {guard} THEN {value.sql} END")

    def _arguments(self, aggregate: plan.Aggregate, guard: str) -> tuple[list[str], list[DataType], DataType]:
        """Return the SQL and the types of a call's arguments, and the type of its result."""
        name, entry = aggregate.name, SIGNATURES[aggregate.name]
        wanted, result = entry.arguments, entry.result
        values: list[CompiledField] = []
        kinds = []
        for term, kind in zip(aggregate.arguments, wanted, strict=False):
            expression = self._over_leaves(term, aggregate.filter)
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

    def _window(self, window: plan.Window, implied_order: str) -> str:
        keys, order, frame = ", ".join(map(self.key, window.partition)), window.order, window.frame
        key = self._decimal_range_key(order, frame) if frame else None
        sql = (keys and f"PARTITION BY {keys}") + self.order(
            order, (lambda _: _widened(key)) if key else None
        )
        self.has_checked_window_key |= DUCKDB_FAILURE in sql
        return sql + implied_order + (self._frame(frame, key is not None) if frame else "")

    def _decimal_range_key(self, order: Sequence[Ordering], frame: plan.Frame) -> CompiledField | None:
        """Return the sort key of a RANGE frame whose bounds need decimal arithmetic."""
        if frame.unit != "RANGE" or len(order) != 1 or all(offset is None for offset, _ in frame.bounds):
            return None
        key = self.value(order[0].term).exact()
        if key.type.is_wide_decimal:
            kind = DataType.decimal(38, DIGITS_MAX)
            return key._replace(sql=self._context.bindings.converted(key.sql, key.type, kind), type=kind)
        return key if key.type.is_exact else None

    def _frame(self, frame: plan.Frame, is_decimal: bool) -> str:
        low, high = (x if n is None else f"{self._offset(n, is_decimal)} {x}" for n, x in frame.bounds)
        return f" {frame.unit} BETWEEN {low} AND {high}" + (frame.exclusion and f" EXCLUDE {frame.exclusion}")

    def _offset(self, term: Expr, is_decimal: bool) -> str:
        expression = self._over_leaves(term)
        if is_decimal:
            constant = self._constant(expression)
            if isinstance(constant, float):
                expression = Literal(compared(DataType.decimal(DIGITS_MAX), constant))
            offset = self._bound(expression)[0]
            return _widened(offset) if offset.type.is_exact else f"({offset.sql})"
        parts = []
        for unit, amount in parts_of(expression):
            op, factor = UNITS[unit]
            if isinstance(amount, Call) and (computed := self._bound(amount * factor)[0]).type.is_integer:
                parts.append(f"{_INTERVALS[op]}({computed.sql})")
                continue
            steps = steps_of(factor, unit, cast(Constant, self._constant(amount)))
            parts.append(f"{_INTERVALS[op]}({self._context.bindings.constant(_INT, steps)})")
        return f"({' + '.join(parts) or self._bound(expression)[0].sql})"
