"""Compiles typed expressions, including their subqueries, aggregates and window functions."""

from collections.abc import Callable, Container, Sequence
from dataclasses import dataclass, field
from typing import Any, cast

from crescando.catalog.datatypes.arrays import array_type
from crescando.compute.functions.floats import DUCKDB_FAILURE
from crescando.compute.statement.shape import Apply
from crescando.expressions.draws import DRAWS
from crescando.expressions.exact import compared
from crescando.expressions.expression import (
    Call,
    ColumnName,
    Expr,
    Literal,
    Ordering,
    references,
)
from crescando.expressions.interval import STEP_US, UNITS, parts_of, steps_of
from crescando.expressions.parameters import UNBOUND
from crescando.query.execute.analytic import lists, measuring, partition_sizes, routines
from crescando.query.execute.analytic.aggregates import checked_sum, corrected, percentile_of, wide_sum
from crescando.query.execute.analytic.calendar_frames import WindowChoice, has_calendar_frame, window_choices
from crescando.query.execute.analytic.deferral import Deferral
from crescando.query.execute.analytic.draws import Draws, is_random
from crescando.query.execute.analytic.fields import CompiledField, QuerySql, SortKey, order_by
from crescando.query.execute.analytic.guards import effect_guards, subquery_guards
from crescando.query.execute.analytic.row_order import Need
from crescando.query.execute.analytic.row_tests import row_test
from crescando.query.execute.analytic.terms import Bindings, Callback, TermWriter, bounded, can_fail, sql_type
from crescando.query.execute.analytic.window_columns import WindowColumns
from crescando.query.logical import plan, walk
from crescando.query.sequence_functions import (
    FUNCTIONS_KEY,
)
from crescando.query.typer import Typing
from crescando.query.typer.columns import typed_constant
from crescando.query.typer.expressions import TypedExpression, constant_of
from crescando.schema import DIGITS_MAX, DataType
from crescando.sql.constant import Constant

_BOOL, _INT, _FLOAT = DataType.BOOL, DataType.INT64, DataType.FLOAT64

_RANGE_TYPE = DataType.decimal(38, DIGITS_MAX)
"""The type of the keys and offsets of a RANGE frame over exact numbers."""

_INTERVALS = {"add_months": "to_months", "date_add": "to_days", "add_micros": "to_microseconds"}

_Operands = dict[plan.Operand, CompiledField]


@dataclass
class CompileContext:
    """What all expressions of a statement share."""

    typing: Typing
    query: Callable[[plan.Query, Need], QuerySql]
    bindings: Bindings = field(default_factory=Bindings)
    draws: Draws = field(default_factory=Draws)
    fields: dict[plan.Field | plan.Output, CompiledField] = field(default_factory=dict)
    """The columns and outputs that have been compiled."""
    precomputed: dict[plan.Operand, CompiledField] = field(default_factory=dict)
    """The aggregates and group keys that are columns of a `WindowInput`."""
    effect_queries: set[plan.Query] = field(default_factory=set)
    """See `subqueries_with_effects`."""
    deferral: Deferral | None = None
    guards: dict[plan.Query, str] = field(default_factory=dict)
    """For each guarded subquery that is being compiled, the condition on the outer row."""

    def session(self, parameter: int | str | None) -> Any:
        """Return the `SystemSession` of a routine or relation, if it has one."""
        return None if parameter is None else self.typing.values[parameter]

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
        own, stored = typed_constant(value.constant, kind)
        return self.bindings.converted(self.bindings.constant(own, stored), own, kind)

    def projected(self, query: QuerySql, kinds: Sequence[DataType]) -> str:
        """Return a query in parentheses, with its columns coerced to `kinds`."""
        pairs = list(zip(query.fields, kinds, strict=True))
        if all(each.type is kind for each, kind in pairs):
            return f"({query.sql})"
        items = ", ".join(f"{self.coerced(each, kind)} AS {each.sql}" for each, kind in pairs)
        return f"(SELECT {items} FROM ({query.sql}))"


def _widened(value: CompiledField) -> str:
    """Return an exact number in a type in which the sum of any two is exact."""
    return f"CAST({value.sql} AS DECIMAL(38,{DIGITS_MAX}))"


class ScalarCompiler:
    """Compiles the expressions of one query or join."""

    def __init__(self, context: CompileContext) -> None:
        self._context, self._typing = context, context.typing
        self.outputs: list[CompiledField] = []
        self.input_order: dict[plan.Aggregation, Sequence[SortKey]] = {}
        """The sort keys of the calls that rely on the order of their input."""
        self.unnested: dict[str, str] = {}
        """The SQL of each unnested list, and what stands for it in expressions."""
        self.names_lists = False
        """Whether the caller computes the `unnested` lists in a FROM clause."""
        self.is_repeated = False
        """Whether the query runs for each outer row or step of a recursion, with new partitions each time."""
        self.has_checked_window_key = False
        """Whether a key of a window checks for floating-point overflow."""
        self.window_columns: WindowColumns | None = None
        """Set if the query reads a `WindowInput`."""
        self._conjuncts: set[plan.Operand] = set()
        """The operands that are whole conjuncts of a condition."""

    def select(
        self, outputs: Sequence[plan.Output], constant_keys: Container[plan.Output] = ()
    ) -> list[CompiledField]:
        """Compile a SELECT or RETURNING list as the new `outputs`.

        The `constant_keys` of grouping sets get SQL of their own. DuckDB would otherwise replace an equal
        constant in any expression with the key, which can be NULL.
        """
        self.outputs = []
        for each in outputs:
            value = self._context.precomputed.get(each) or self.value(each.term)
            value = value._replace(name=each.name)
            if each in constant_keys:
                value = value._replace(sql=f"coalesce({value.sql}, NULL)")
            self.outputs.append(value)
            self._context.fields[each] = self.outputs[-1]
        return self.outputs

    def value(self, term: Expr, is_needed: Expr | None = None) -> CompiledField:
        """Compile an expression. The condition `is_needed` can guard its subqueries."""
        if isinstance(term, plan.Reference) and isinstance(term.target, plan.Field):
            return self._context.grouped(self._context.fields[term.target])
        return self._written(self._typing.expression(term), self._operands(term, is_needed))

    def key(self, term: Expr) -> str:
        """Compile an expression by which rows are sorted or partitioned."""
        value = self.value(term)
        return self._context.bindings.key(value.sql, value.type)

    def condition(self, term: Expr) -> str:
        """Compile a predicate."""
        self._conjuncts = {x.target for x in walk.conditions(term) if isinstance(x, plan.Reference)}
        parts, operands = [], self._operands(term)
        for typed in self._typing.conditions(term):
            parts.append((can_fail(typed.term), self._written(typed, operands).sql))
        # Guards come first; the conjuncts stay separate so that DuckDB finds the join keys.
        return bounded(" AND ".join(sql for _, sql in sorted(parts, key=lambda pair: pair[0])))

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

    def _operands(self, term: Expr, row_filter: Expr | None = None) -> _Operands:
        """Compile the operands of an expression."""
        known: _Operands = {}
        guards = subquery_guards(term, row_filter) if self._context.bindings.uses_guards else {}
        if self._context.effect_queries and not guards:
            guards = effect_guards(term, row_filter)

        def add(expression: Expr) -> None:
            for reference in cast(list[plan.Reference], references(expression)):
                if reference.target not in known and not walk.is_clock(reference.target):
                    conditions = guards.get(reference, [])
                    for each in conditions:
                        add(each)
                    known[reference.target] = self._guarded_operand(reference, conditions, known)

        add(term)
        return known

    def _guarded_operand(
        self, reference: plan.Reference, conditions: Sequence[Expr], operands: _Operands
    ) -> CompiledField:
        """Compile an operand. Unless all conditions hold, a subquery sees an outer row of NULLs."""
        context, guard = self._context, ""
        for condition in reversed(conditions):
            sql = self._written(self._typing.expression(condition, _BOOL), operands).sql
            if not is_random(sql):
                guard = f"CASE WHEN {sql} THEN {guard} END" if guard else sql
        if not guard:
            return self._operand(reference)
        subquery = cast(plan.Subquery, reference.target)
        if context.deferral and (replacement := context.deferral.replacement(subquery)):
            result = self._typing.of(subquery)
            return CompiledField.of(result, f"CAST({replacement} AS {sql_type(result.type)})")
        query = subquery.query
        outer = {x.target: context.fields[x.target] for x in query.outer if isinstance(x.target, plan.Field)}
        for column, value in outer.items():
            masked = f"CASE WHEN {guard} THEN {context.grouped(value).sql} END"
            context.fields[column] = value._replace(sql=bounded(masked))
        context.guards[query] = guard
        operand = self._operand(reference, walk.conjunction(conditions))
        del context.guards[query]
        context.fields.update(outer.items())
        return operand

    def _operand(self, reference: plan.Reference, is_needed: Expr | None = None) -> CompiledField:
        context = self._context
        match target := reference.target:
            case plan.Field() | plan.Output():
                value = context.fields[target]
            case plan.Aggregation() if target in context.precomputed:
                value = context.precomputed[target]
            case plan.Aggregation(window=plan.Over() as window):
                value = self._window_call(target, window)
                if self.window_columns and context.bindings.uses_guards:
                    value = value._replace(sql=self.window_columns.result(value.sql))
            case plan.Aggregation():
                fraction = self._group_fraction(target)
                with context.bindings.grouping({}):
                    value = self._call(target, fraction)
            case plan.Subquery():
                value = self._quantified(target, is_needed) if target.tested else self._subquery(target)
                if is_random(value.sql):
                    value = value._replace(name=context.draws.subquery_label(target))
            case plan.Invocation(name) if name in DRAWS:
                value = context.draws.field(name, context.bindings)
            case plan.Invocation("unnest", [array]):
                value = self._unnest(self.value(array), self._typing.of(target).type)
            case plan.Invocation():
                value = self._routine_call(target, reference.location)
        return value

    def _unnest(self, array: CompiledField, element: DataType) -> CompiledField:
        listed = self._context.bindings.call(Callback(lists.TO_LIST, (array.type,), element), [array.sql])
        listed = self.unnested.setdefault(listed, f"list{len(self.unnested)}" if self.names_lists else listed)
        sql = f"unnest({listed})"
        if self.is_repeated:
            # DuckDB drops the row of a correlated aggregate without input, unless an output can hide a NULL.
            sql = f"coalesce({sql}, NULL)"
        return CompiledField("unnest()", sql, element)

    def _array(self, op: str, listed: str, element: DataType) -> CompiledField:
        """Convert a list of DuckDB to an array."""
        kind = array_type(element)
        sql = self._context.bindings.call(Callback(op, (element,), kind), [listed])
        return CompiledField("array", bounded(sql), kind)

    def _routine_call(self, call: plan.Invocation, location: plan.Location) -> CompiledField:
        context, routine = self._context, call.routine
        assert routine is not None
        arguments = [self.value(each).sql for each in call.arguments]
        if call.name == "routine":
            name, session = f"{routine.name}()", context.session(call.session)
        else:
            name = context.draws.label(routine.name, call.call_site)
            session = self._typing.values.get(FUNCTIONS_KEY)
            if call.refusal and session is not None:  # Only a program that will run has the functions.
                raise location.unsupported(call.refusal)
        return CompiledField(name, context.bindings.routine(routine, session, arguments), routine.result)

    def _inputs(self, typed: TypedExpression, operands: _Operands) -> dict[str, CompiledField]:
        inputs = {}
        for name, (source, column) in typed.inputs.items():
            value = (
                self._written(source, operands) if isinstance(source, TypedExpression) else operands[source]
            )
            inputs[name] = value.cast(column.type)
        return inputs

    def _written(self, typed: TypedExpression, operands: _Operands) -> CompiledField:
        """Write the SQL of an expression whose operands have been compiled."""
        inputs = list(self._inputs(typed, operands).values())
        if isinstance(typed.expression, ColumnName):
            return self._context.grouped(inputs[0])
        # The copies of one sequence call are separate operands, but must draw once.
        distinct = {(each.name, each.sql): each for each in inputs}
        volatile = [n for n, each in enumerate(inputs) if is_random(each.sql)]

        def write(written: list[str]) -> str:
            known = dict(zip(distinct, written, strict=True))
            columns = [known[each.name, each.sql] for each in inputs]
            return TermWriter(self._context.bindings, columns, typed.constants, volatile).write(typed.term)

        return CompiledField.of(typed.column, self._context.draws.written(distinct.values(), write))

    def _subquery(self, subquery: plan.Subquery) -> CompiledField:
        query = self._context.query(subquery.query, Need.SORTED if subquery.form == "ARRAY" else Need.NOTHING)
        sql, first = query.sql, query.fields[0]
        if subquery.form == "EXISTS":
            return CompiledField("EXISTS", f"(EXISTS ({sql}))", _BOOL)
        if subquery.form == "ARRAY":
            return self._array(lists.FROM_LIST, f"ARRAY({sql})", first.type)
        if guard := self._context.guards.get(subquery.query):
            sql = f"SELECT * FROM ({sql}) WHERE {guard}"
        return CompiledField.of(self._typing.of(subquery), f"({sql})")

    def _quantified(self, subquery: plan.Subquery, is_needed: Expr | None) -> CompiledField:
        """Compile IN, ANY or ALL."""
        operator, operands = subquery.form, subquery.tested
        values = [self.value(each, is_needed) for each in operands]
        if guard := self._context.guards.get(subquery.query):
            values = [each._replace(sql=f"CASE WHEN {guard} THEN {each.sql} END") for each in values]
        query = self._context.query(subquery.query, Need.NOTHING)
        left, kinds = [], []
        for value, (own, other) in zip(values, self._typing.comparison(subquery), strict=True):
            left.append(self._context.bindings.key(self._context.coerced(value, own), own))
            kinds.append(other)
        rows = self._context.canonical(self._context.projected(query, kinds), query.fields, kinds)
        if len(left) == 1:
            return CompiledField(operator, f"(({left[0]}) {operator} {rows})", _BOOL)
        sql = row_test(
            operator,
            left,
            rows,
            [each.sql for each in query.fields],
            is_correlated=any(x.outer or x in self._context.guards for x in walk.queries(subquery.query)),
            stays_outside=not all(map(walk.is_scalar, operands)),
            is_conjunct=subquery in self._conjuncts,
        )
        return CompiledField(operator, bounded(sql), _BOOL)

    def _group_fraction(self, aggregate: plan.Aggregation) -> str:
        """Compile the fraction of a percentile, unless it is constant. It is evaluated once per group."""
        if aggregate.signature.method != "percentile" or not plan.operands(aggregate.arguments[1:]):
            return ""
        if aggregate.is_distinct:  # DuckDB refuses this.
            return ""
        fraction = self._context.coerced(self.value(aggregate.arguments[1]), _FLOAT)
        return self._context.bindings.call(Callback("percentile_fraction", (_FLOAT,), _FLOAT), [fraction])

    def _window_call(self, call: plan.Aggregation, window: plan.Over) -> CompiledField:
        if not (self.window_columns and has_calendar_frame(call, self._typing)):
            return self._call(call, over=self._window(window, order_by(self.input_order.get(call, ()))))
        choices = self._calendar_windows(self.window_columns, window)
        if len(choices) == 1:
            return self._call(call, over=choices[0].window)
        values = [self._call(call, over=each.window, is_copy=True) for each in choices]
        branches = (f"WHEN {x.condition} THEN {y.sql}" for x, y in zip(choices, values, strict=True))
        return values[0]._replace(sql=bounded(f"CASE {' '.join(branches)} END"))

    def _shared(self, sql: str) -> str:
        """Make the copies of a window function evaluate a volatile argument only once."""
        return self.window_columns.input(sql) if self.window_columns and is_random(sql) else sql

    def _call(
        self, aggregate: plan.Aggregation, fraction: str = "", *, over: str = "", is_copy: bool = False
    ) -> CompiledField:
        """Compile an aggregate or window function with its clauses. For `fraction`, see `_group_fraction`."""
        name, is_distinct, within, guard = aggregate.name, aggregate.is_distinct, aggregate.within, ""
        if aggregate.filter is not None:
            typed = self._typing.expression(aggregate.filter, _BOOL)
            guard = self._written(typed, self._operands(aggregate.filter)).sql
        _, kinds, result = self._typing.call(aggregate)
        args = self._arguments(aggregate, guard)
        if is_copy:
            guard, args = self._shared(guard), list(map(self._shared, args))
        signature, canonical = aggregate.signature, self._context.bindings.key
        if fraction and signature.is_ordered_set:
            order = self.order(within, lambda _: canonical(args[0], result))
            is_counted = " AND ".join(filter(None, (guard, f"{args[0]} IS NOT NULL")))
            listed = f"list({args[0]}{order}) FILTER (WHERE {is_counted})"
            sql = percentile_of(name == "percentile_cont", listed, fraction)
            return CompiledField(f"{name}()", bounded(sql), result)
        if fraction:
            args[1] = fraction
        is_wide_sum = signature.method == "sum" and kinds[0].is_wide_decimal
        if name == "grouping" or (is_distinct and name == "count"):
            args = list(map(canonical, args, kinds))
        elif is_distinct and not (signature.is_extreme or is_wide_sum or name == "array_agg"):
            canonical = self._context.bindings.canonical  # The result can be one of the arguments.
            args = list(map(canonical, args, kinds))

        def sort_key(key: Expr) -> str:
            value = self._guarded(self._typing.expression(key), self._operands(key), guard)
            return canonical(value.sql, value.type)

        implied = order_by(self.input_order.get(aggregate, ()))
        tail = self.order(aggregate.order, sort_key) or ("" if aggregate.window else implied)
        tail += " IGNORE NULLS" * aggregate.ignores_nulls + ")"
        if within:
            tail += f" WITHIN GROUP ({self.order(within, lambda _: args[0])})"
        row_filter = self._measuring_filter(aggregate, args, kinds, guard) or guard
        tail += row_filter and f" FILTER (WHERE {row_filter})"
        if aggregate.window:
            tail += f" OVER ({over})"
        if name == "array_agg":
            # DuckDB refuses DISTINCT with other sort keys; the callback then removes the duplicates.
            keys = [sort_key(each.term) for each in aggregate.order] or args
            listed = f"list({'DISTINCT ' * (is_distinct and keys == args)}{args[0]}{tail}"
            return self._array(lists.FROM_DISTINCT if is_distinct else lists.FROM_LIST, listed, kinds[0])
        if signature.method == "list" and is_distinct and not aggregate.order:
            # DuckDB would take a sort key with a subquery or a random value for another expression.
            strings = f"list_sort(list(DISTINCT {args[0]}{tail})"
            sql = f"list_aggregate({', '.join([strings, repr('string_agg'), *args[1:]])})"
            if args[1:]:
                sql = f"CASE WHEN {args[1]} IS NOT NULL THEN {sql} END"
            return CompiledField(f"{name}()", bounded(sql), result)
        if name == "first_mode":  # Unlike mode(), list_mode() always returns the first of tied values.
            values, compared = (f"list({x}{tail}" for x in (args[0], canonical(args[0], result)))
            sql = f"({values})[list_position({compared}, list_mode({compared}))]"
            return CompiledField("mode()", bounded(sql), result)

        def call(function: str, *arguments: str) -> str:
            return f"{function}({'DISTINCT ' * is_distinct}{', '.join(arguments)}{tail}"

        if is_wide_sum:
            sql = wide_sum(name, args[0], kinds[0], is_distinct, call, self._context.bindings)
        else:
            is_native = is_distinct or any(map(is_random, args))
            sql = corrected(
                signature.in_duckdb or name,
                args[1:] if within else args,
                kinds[0] if kinds else result,
                is_native,
                call,
            )
        if (
            signature.method == "sum"
            and isinstance(term := aggregate.arguments[0], Call)
            and term.op == "float8up"
        ):
            sql = checked_sum(sql, args[0], call)
        return CompiledField(f"{name}()", bounded(f"CAST({sql} AS {sql_type(result)})"), result)

    def _measuring_filter(
        self, call: plan.Aggregation, args: Sequence[str], kinds: Sequence[DataType], guard: str
    ) -> str:
        """Return the filter of a call that needs `partition_sizes`, or else an empty string."""
        if self.is_repeated or not call.window or not partition_sizes.collects_partitions(call, call.window):
            return ""
        keys = ", ".join(map(self._window_key, call.window.partition))
        sizes = [
            f"CASE WHEN {guard or 'true'} THEN {each} END" for each in map(measuring.size_of, args, kinds)
        ]
        sql = partition_sizes.measuring_filter(keys, sizes)
        if routines.NAMES[True] in sql:  # Its effects must not be repeated.
            return ""
        return f"CASE WHEN {sql} THEN {guard} END" if guard else sql

    def _guarded(self, typed: TypedExpression, operands: _Operands, guard: str) -> CompiledField:
        """Compile an aggregate's argument, which DuckDB evaluates even on rows that FILTER rejects."""
        value = self._written(typed, operands)
        # A cast without effect leaves a column, which DISTINCT must recognize in its sort key.
        is_column = any(value.sql == each.sql for each in operands.values())
        is_harmless = (is_column or not isinstance(typed.term, Apply)) and not is_random(value.sql)
        if not guard or is_harmless:
            return value
        return value._replace(sql=f"CASE WHEN {guard} THEN {value.sql} END")

    def _arguments(self, aggregate: plan.Aggregation, guard: str) -> list[str]:
        """Return the SQL of a call's arguments."""
        call, values = self._typing.call(aggregate), list[CompiledField]()
        for term, typed in zip(aggregate.arguments, call.arguments, strict=True):
            is_constant = values and aggregate.signature.has_constant
            operands = self._operands(term, aggregate.filter)
            values.append(self._guarded(typed, operands, "" if is_constant else guard))
        if aggregate.name == "grouping":  # A column must match its key, even if its value is known.
            return [each.sql for each in values]
        return list(map(self._context.coerced, values, call.kinds))

    def _window(self, window: plan.Over, implied_order: str) -> str:
        keys, order, frame = ", ".join(map(self._window_key, window.partition)), window.order, window.frame
        key = self._decimal_range_key(order, frame) if frame else None
        sql = (keys and f"PARTITION BY {keys}") + self.order(
            order, (lambda _: _widened(key)) if key else self._window_key
        )
        self.has_checked_window_key |= DUCKDB_FAILURE in sql
        return sql + implied_order + (self._frame(frame, key is not None) if frame else "")

    def _calendar_windows(self, columns: WindowColumns, window: plan.Over) -> list[WindowChoice]:
        frame = cast(plan.WindowFrame, window.frame)
        offsets = [offset for offset, _ in frame.bounds]
        has_mixed_signs = any(self._may_mix_signs(each) for each in offsets if each is not None)
        return window_choices(
            columns,
            list(map(self._window_key, window.partition)),
            self.sort_keys(window.order)[0],
            frame,
            [None if each is None else self._calendar_offset(each, frame) for each in offsets],
            may_cross=frame.has_signed_offsets or has_mixed_signs,
        )

    def _may_mix_signs(self, interval: Expr) -> bool:
        amounts = [constant_of(amount, self._typing.values) for _, amount in parts_of(interval)]
        return len(amounts) > 1 and not all(isinstance(each, int) and each >= 0 for each in amounts)

    def _calendar_offset(self, offset: Expr, frame: plan.WindowFrame) -> str:
        """Compile an interval, whose nominal length must be neither NULL nor negative."""
        sql = self._offset(offset, is_decimal=False)
        if frame.has_signed_offsets:
            return sql
        length = " + ".join(f"CAST({n} AS DOUBLE) * {STEP_US[op]}" for op, n in self._steps(offset))
        check = self._context.bindings.call(Callback("is_frame_size", (_FLOAT,), _BOOL), [length])
        return f"(CASE WHEN {check} THEN {sql} END)"

    def _window_key(self, term: Expr) -> str:
        """Like `key`. DuckDB would restore a float column from its key, in which -0 has become 0."""
        sql = self.key(term)
        return f"-(-({sql}))" if self._typing.column(term).type.is_float else sql

    def _decimal_range_key(self, order: Sequence[Ordering], frame: plan.WindowFrame) -> CompiledField | None:
        """Return the sort key of a RANGE frame whose bounds need decimal arithmetic."""
        if frame.unit != "RANGE" or len(order) != 1 or all(offset is None for offset, _ in frame.bounds):
            return None
        key = self.value(order[0].term).cast(self._typing.column(order[0].term).exact().type)
        if key.type.is_wide_decimal:
            sql = self._context.bindings.converted(key.sql, key.type, _RANGE_TYPE)
            return key._replace(sql=sql, type=_RANGE_TYPE)
        return key if key.type.is_exact else None

    def _frame(self, frame: plan.WindowFrame, is_decimal: bool) -> str:
        low, high = (x if n is None else f"{self._offset(n, is_decimal)} {x}" for n, x in frame.bounds)
        return f" {frame.unit} BETWEEN {low} AND {high}" + (frame.exclusion and f" EXCLUDE {frame.exclusion}")

    def _offset(self, expression: Expr, is_decimal: bool) -> str:
        if is_decimal:
            constant = constant_of(expression, self._typing.values)
            if isinstance(constant, float):
                expression = Literal(compared(DataType.decimal(DIGITS_MAX), constant))
            return self._plain_offset(expression, is_decimal)
        parts = [f"{_INTERVALS[op]}({n})" for op, n in self._steps(expression)]
        return f"({' + '.join(parts)})" if parts else self._plain_offset(expression, is_decimal)

    def _steps(self, interval: Expr) -> list[tuple[str, str]]:
        """Return the operator that adds each part of an interval, and the SQL of its number of steps."""
        parts = []
        for unit, amount in parts_of(interval):
            op, factor = UNITS[unit]
            is_computed = isinstance(amount, Call | plan.Reference)
            if is_computed and (computed := self.value(amount * factor)).type.is_integer:
                parts.append((op, computed.sql))
                continue
            steps = steps_of(factor, unit, cast(Constant, constant_of(amount, self._typing.values)))
            parts.append((op, self._context.bindings.constant(_INT, steps)))
        return parts

    def _plain_offset(self, expression: Expr, is_decimal: bool) -> str:
        """Compile an offset. A number that all rows share must not be NULL, which DuckDB takes for zero."""
        offset, bindings = self.value(expression), self._context.bindings
        if offset.type.is_wide_decimal:
            sql = bindings.converted(offset.sql, offset.type, _RANGE_TYPE)
        else:
            sql = _widened(offset) if is_decimal and offset.type.is_exact else offset.sql
        is_valid = isinstance(offset.constant, int | float) and offset.constant >= 0
        if (
            is_valid
            or walk.fields([expression])
            or not (offset.type.is_number or offset.type.is_wide_decimal)
        ):
            return f"({sql})"
        check = bindings.call(Callback("is_frame_size", (_FLOAT,), _BOOL), [f"CAST({sql} AS DOUBLE)"])
        return f"(CASE WHEN {check} THEN {sql} END)"
