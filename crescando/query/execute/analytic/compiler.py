"""Compiles a typed plan into DuckDB's SQL, for `query`.

All names are generated: ``t0`` is an extract (the rows fetched from one table), ``r1`` a relation and ``c2``
a column. `scalars` compiles the expressions.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import count
from typing import Any, NamedTuple, cast

from crescando.catalog.constraints import ViewSource
from crescando.compute.functions import GROWING
from crescando.compute.functions.floats import DUCKDB_FAILURE
from crescando.compute.statement.functions import Cause
from crescando.expressions.expression import Expr, Ordering
from crescando.expressions.parameters import Value
from crescando.query.execute.analytic import lateral, measuring, row_order
from crescando.query.execute.analytic.calendar_frames import has_calendar_frame
from crescando.query.execute.analytic.cancellation import Cancellation
from crescando.query.execute.analytic.deferral import Deferral
from crescando.query.execute.analytic.draws import is_random
from crescando.query.execute.analytic.extracts import TableExtract
from crescando.query.execute.analytic.fields import (
    CompiledField,
    FromItem,
    QuerySql,
    SortKey,
    order_by,
)
from crescando.query.execute.analytic.guards import has_window_guard
from crescando.query.execute.analytic.row_order import Need
from crescando.query.execute.analytic.scalars import CompileContext, ScalarCompiler
from crescando.query.execute.analytic.tables import TableKey, table_extracts, table_key, used_columns
from crescando.query.execute.analytic.terms import Bindings, bounded
from crescando.query.execute.analytic.window_columns import WindowColumns
from crescando.query.execute.analytic.window_input import WindowInput, group_items, own_aggregates
from crescando.query.logical import plan, walk
from crescando.query.logical.errors import naming_errors, too_deep
from crescando.query.logical.grouping import determined_fields
from crescando.query.logical.laziness import has_subquery
from crescando.query.logical.row_order import is_ordered, passes_order, sensitive_calls
from crescando.query.logical.substitution import used_fields
from crescando.query.logical.volatility import have_effects, subqueries_with_effects
from crescando.query.typer import KeptTypes, TypedColumn, Typing
from crescando.schema import DataType
from crescando.sql.information_schema import is_system_table
from crescando.sql.routines import SystemSession
from crescando.sql.tree import GROUPINGS

_ROWS_MAX = 1 << 62
"""DuckDB's largest LIMIT."""

_STABLE_FAILURE = f"CAST(concat('{Cause.FLOAT_RANGE.message}') AS REAL)"
"""Replaces ``error()``, which is volatile and therefore not allowed in the key of a window."""

_SORTED_SERIES_MAX = 1 << 24
"""A longer series is not sorted, because its query probably relies on LIMIT to stop it."""


class CompiledQuery(NamedTuple):
    """A compiled statement."""

    sql: str
    fields: Sequence[CompiledField]
    parameters: dict[str, Any]
    bindings: Bindings
    """The callbacks and routines."""
    session: SystemSession | None
    """The source of the extracts that are a server's relations."""
    extracts: list[TableExtract]
    inputs: list[list[str]]
    """The generated names of the columns of each fragment and extract."""
    names: list[str]
    """The user's name for each generated column, for error messages."""
    marked_sql: str
    """`sql` with the marks of `measuring`."""

    @property
    def builds_long_strings(self) -> bool:
        """Whether its strings can be much longer than those of its inputs."""
        is_aggregating = "string_agg" in self.sql or "list(" in self.sql or "ARRAY(" in self.sql
        return is_aggregating or any(each.op in GROWING for each in self.bindings.callbacks)

    @property
    def is_repeatable(self) -> bool:
        """Whether it has no side effects."""
        return not any(each.is_volatile for each in self.bindings.routines)


class QueryCompiler:
    """Compiles one plan for one set of parameter values. If its views count as tables, it must not be run.

    `fragments` has the columns of the queries that storage runs. Their results are the first inputs.
    With a `deferral`, it also uses `guards`. For `earlier`, see `Typing`.
    """

    def __init__(
        self,
        values: Mapping[int | str, Value],
        cancellation: Cancellation | None = None,
        fragments: Mapping[plan.Query, Sequence[TypedColumn]] | None = None,
        *,
        deferral: Deferral | None = None,
        earlier: KeptTypes | None = None,
    ) -> None:
        self._cancellation = cancellation or Cancellation()
        self._typing = Typing(values, fragments, earlier)
        self.kept_types = self._typing.kept
        self._context = CompileContext(
            self._typing, self._query, Bindings(uses_guards=deferral is not None), deferral=deferral
        )
        self._relations = (f"r{n}" for n in count())
        self._session: SystemSession | None = None
        self._recursion_depth = 0
        self._selects: list[plan.Query] = []
        """The queries whose FROM clauses are being compiled, from the outermost."""
        self._names: list[str] = []
        self._stored: dict[TableKey, dict[str, str]] = {}
        """The generated column names of each table."""
        self._common: dict[plan.CommonTable, QuerySql] = {}
        """The WITH queries; `sql` is their generated name."""
        self._fragments = {
            query: QuerySql(
                f"SELECT * FROM t{n}", [CompiledField.of(x, self._column(x.name)) for x in columns]
            )
            for n, (query, columns) in enumerate((fragments or {}).items())
        }

    def program(self, query: plan.Query, rewritten: plan.Query | None = None) -> CompiledQuery:
        """Compile a query, or raise `StatementError`. Its `rewritten` form filters the extracts."""
        self._typing.statement(query)
        self._context.effect_queries = subqueries_with_effects(query)
        try:
            sql, fields, *_ = self._query(query, Need.SORTED)
        except RecursionError:
            raise too_deep(query.location) from None
        found = table_extracts(query, rewritten or query, self._typing) if self._stored else {}
        bindings, extracts = self._context.bindings, [found[each] for each in self._stored]
        parameters = {name: bindings.values[name] for name in re.findall(r"\$(p\d+)", sql)}
        inputs = [[field.sql for field in each.fields] for each in self._fragments.values()]
        inputs += [[self._stored[table_key(each.schema)][name] for name in each.columns] for each in extracts]
        return CompiledQuery(
            measuring.plain(sql),
            fields,
            parameters,
            bindings,
            self._session,
            extracts,
            inputs,
            self._names,
            sql,
        )

    def sources(self, query: plan.Query) -> tuple[ViewSource, ...]:
        """Return the tables that a query reads, and the columns on which it depends."""
        self.program(query)
        tables = used_columns(query, with_renamed=True)
        return tuple(
            ViewSource(schema.name, tuple(x.name for x in used), tuple(x.type.value for x in used))
            for schema, used in (tables[each] for each in self._stored)
            if not is_system_table(schema)
        )

    def _column(self, name: str) -> str:
        self._names.append(name)
        return f"c{len(self._names) - 1}"

    # Queries.
    def _query(self, query: plan.Query, need: Need = Need.NOTHING) -> QuerySql:
        self._cancellation.check()
        if need is Need.KEYS and not is_ordered(query):
            need = Need.NOTHING
        if need is Need.KEYS and not query.outer:
            return self._numbered(self._query(query, Need.SORTED))
        if query in self._fragments:
            return self._fragments[query]
        pipeline, common = query.pipeline, ""
        if clause := pipeline.with_:
            keyword = "WITH RECURSIVE" if clause.may_recurse else "WITH"
            common = f"{keyword} {', '.join(map(self._common_table, clause.tables))} "
        if pipeline.project:
            body = self._select(query, need)
        elif isinstance(query.root, plan.SetOperation):
            body = self._set_operation(query.root)
        elif isinstance(query.root, plan.Values):
            body = self._values(query.root, need)
        else:
            body = self._enclosed(query, cast(plan.SubqueryScan, pipeline.source), need)
        return QuerySql(bounded(common + body.sql), body.fields, order=body.order)

    def _numbered(self, query: QuerySql) -> QuerySql:
        """Add the position of each row to a query that is not correlated."""
        position = self._column("position")
        sql = f"SELECT *, row_number() OVER () AS {position} FROM ({query.sql})"
        return QuerySql(sql, query.fields, order=[SortKey(position)])

    def _hidden(self, keys: Sequence[SortKey]) -> tuple[str, list[SortKey]]:
        """Return the further items of a select list that export sort keys, and the keys by their names."""
        named = [each._replace(sql=self._column("position")) for each in keys]
        return "".join(f", {a.sql} AS {b.sql}" for a, b in zip(keys, named, strict=True)), named

    def _enclosed(self, query: plan.Query, scan: plan.SubqueryScan, need: Need) -> QuerySql:
        """Compile a query that at most sorts and limits another."""
        if query.root is scan:
            return self._query(scan.query, need)
        inner_need = Need.KEYS if query.outer else Need.SORTED
        inner = self._query(scan.query, Need.NOTHING if query.pipeline.sort else inner_need)
        source = self._aliased(f"({inner.sql})", inner.fields, scan.fields, inner.order)
        scalars = ScalarCompiler(self._context)
        scalars.outputs = list(source.tables[0])
        columns = ", ".join(each.sql for each in source.tables[0])
        hidden, order = self._hidden(self._exported_order(query, scalars, source.order, need))
        sql = f"SELECT {columns}{hidden} FROM {source.sql}{self._tail(query, scalars, source.order)}"
        return QuerySql(sql, inner.fields, order=order)

    def _exported_order(
        self, query: plan.Query, scalars: ScalarCompiler, implied: Sequence[SortKey], need: Need
    ) -> list[SortKey]:
        if need is not Need.KEYS:
            return []
        keys = [*scalars.sort_keys(_order(query)), *implied]
        return [] if any(is_random(each.sql) for each in keys) else keys

    def _common_table(self, table: plan.CommonTable) -> str:
        relation = next(self._relations)
        if table.is_recursive:
            query = self._recursive(table, relation)
        else:
            query = self._query(table.query, Need.SORTED)
            query = QuerySql(f"SELECT * FROM ({query.sql})", query.fields)  # Never a recursive UNION.
        self._common[table] = QuerySql(relation, query.fields)
        hint = {None: "", True: "MATERIALIZED ", False: "NOT MATERIALIZED "}[table.is_materialized]
        return f"{relation} AS {hint}({query.sql})"

    def _recursive(self, table: plan.CommonTable, relation: str) -> QuerySql:
        union = cast(plan.SetOperation, table.query.root)
        start = self._query(union.operands[0])
        fields = _named_like(start, self._typing.common_table(table))
        self._common[table] = known = QuerySql(relation, fields)
        self._recursion_depth += 1
        step = self._query(union.operands[1])
        self._recursion_depth -= 1
        first, later = (self._context.projected(each, [x.type for x in fields]) for each in (start, step))
        if union.operators[0] == "UNION" and any(each.type.descriptor.canonical for each in fields):
            return QuerySql(self._recursion_by_keys(known, first, later), fields)
        return QuerySql(f"{first} {union.operators[0]} {later}", fields)

    def _recursion_by_keys(self, table: QuerySql, start: str, step: str) -> str:
        """Return a recursive UNION that also discards other spellings of the rows that it has."""
        key, names = self._context.bindings.key, ", ".join(each.sql for each in table.fields)
        new = [key(f"a.{each.sql}", each.type) for each in table.fields]
        old = [key(f"b.{each.sql}", each.type) for each in table.fields]
        same = " AND ".join(f"{a} IS NOT DISTINCT FROM {b}" for a, b in zip(new, old, strict=True))
        distinct = f"SELECT DISTINCT ON ({', '.join(new)}) a.* FROM"
        return (
            f"({distinct} {start} AS a) UNION ALL "
            f"({distinct} {step} AS a({names}) ANTI JOIN recurring.{table.sql} AS b ON {same})"
        )

    def _set_operation(self, operation: plan.SetOperation) -> QuerySql:
        queries = list(map(self._query, operation.operands))
        fields = _named_like(queries[0], list(map(self._typing.of, operation.fields)))
        sql, *others = (self._context.projected(each, [f.type for f in fields]) for each in queries)
        for words, other, query in zip(operation.operators, others, queries[1:], strict=True):
            operator = f" {words} "
            if operator != " UNION ALL " and any(each.type.descriptor.canonical for each in fields):
                sql = self._by_canonical_form(
                    QuerySql(f"({sql})", fields), operator, QuerySql(other, query.fields)
                )
            else:
                sql += operator + other
        return QuerySql(sql, fields)

    def _by_canonical_form(self, left: QuerySql, operator: str, right: QuerySql) -> str:
        """Return a set operation that compares canonical forms, and keeps a spelling of each row."""
        kinds, canonical = [each.type for each in left.fields], self._context.bindings.key
        distinct = f"SELECT DISTINCT ON ({', '.join(canonical(x.sql, x.type) for x in left.fields)}) * FROM"
        if operator == " UNION ":
            return f"({distinct} ({left.sql} UNION ALL {right.sql}))"
        rows = operator.join(self._context.canonical(x.sql, x.fields, kinds) for x in (left, right))
        same = " AND ".join(
            f"a.{x.sql} IS NOT DISTINCT FROM {canonical('b.' + x.sql, x.type)}" for x in left.fields
        )
        return bounded(f"(SELECT b.* FROM ({rows}) AS a JOIN ({distinct} {left.sql}) AS b ON {same})")

    def _values(self, values: plan.Values, need: Need) -> QuerySql:
        scalars = ScalarCompiler(self._context)
        rows = [list(map(scalars.value, row)) for row in values.rows]
        fields = [CompiledField.of(self._typing.of(each), self._column(each.name)) for each in values.fields]
        kinds = [each.type for each in fields]
        items = [", ".join(map(self._context.coerced, row, kinds)) for row in rows]
        names, order = [each.sql for each in fields], []
        if need is Need.KEYS:
            items = [f"{each}, {position}" for position, each in enumerate(items)]
            names.append(self._column("position"))
            order.append(SortKey(names[-1]))
        listed, alias = ", ".join(f"({x})" for x in items), f"{next(self._relations)}({', '.join(names)})"
        return QuerySql(f"SELECT * FROM (VALUES {listed}) AS {alias}", fields, order=order)

    # The operators that become one SELECT.
    def _select(self, query: plan.Query, need: Need) -> QuerySql:
        pipeline, input_need = query.pipeline, row_order.input_need(query, need)
        self._selects.append(query)
        source = self._joins(pipeline.source, input_need)
        self._selects.pop()
        scalars = ScalarCompiler(self._context)
        scalars.is_repeated = bool(query.outer or self._recursion_depth)
        if source.order:
            scalars.input_order = dict.fromkeys(sensitive_calls(query), source.order)
        if self._needs_stages(query):
            sql, fields, order = self._select_in_stages(query, source, scalars, need)
        else:
            scalars.names_lists = input_need is Need.KEYS and isinstance(pipeline.source, plan.OneRow)
            sql, fields, order = self._single_select(query, source, scalars, need)
        if scalars.has_checked_window_key:  # In all clauses, so that they still match GROUP BY.
            sql = sql.replace(DUCKDB_FAILURE, _STABLE_FAILURE)
        pairs = zip(fields, pipeline.outputs, strict=True) if query in self._context.effect_queries else ()
        if effects := [field.sql for field, output in pairs if have_effects([output.term])]:
            # DuckDB omits the calls of unused outputs. This condition uses them, and is always true.
            used = f"length(CAST(hash({', '.join(effects)}) AS VARCHAR)) > 0"
            return QuerySql(f"SELECT * FROM ({sql}) WHERE {used}", fields, order=order)
        return QuerySql(sql, fields, order)

    def _needs_stages(self, query: plan.Query) -> bool:
        for key in query.pipeline.aggregate.terms() if query.pipeline.aggregate else ():
            # `Bindings.grouped` cannot match such a key, because each copy of a subquery has other names.
            if has_subquery(key) and self._typing.column(key).type.descriptor.canonical:
                return True
        if self._context.bindings.uses_guards and has_window_guard(query):
            return True
        return any(has_calendar_frame(each, self._typing) for each in query.pipeline.calls)

    def _single_select(
        self, query: plan.Query, source: FromItem, scalars: ScalarCompiler, need: Need
    ) -> QuerySql:
        pipeline, bindings = query.pipeline, self._context.bindings
        sql, fields = self._select_list(query, scalars)
        implied = _implied_order(query, source, scalars)
        sorted_by = implied if need is Need.SORTED or pipeline.sort or pipeline.limit else []
        rows = self._rows(query, source, scalars)
        rest, grouped = self._after_groups(query, scalars, sorted_by), dict[str, str]()
        if pipeline.aggregate and pipeline.aggregate.has_keys:
            rows += f" GROUP BY {self._group(query, pipeline.aggregate.keys, scalars, grouped)}"
        with bindings.grouping(bindings.grouped | grouped):
            if grouped:
                sql, fields = self._select_list(query, scalars)
                rest = self._after_groups(query, scalars, sorted_by)
            hidden, order = self._hidden(self._exported_order(query, scalars, implied, need))
        return QuerySql(sql + hidden + rows + rest, fields, order)

    def _select_in_stages(
        self, query: plan.Query, source: FromItem, scalars: ScalarCompiler, need: Need
    ) -> QuerySql:
        """Compile the rows or groups as a subquery, so that `WindowColumns` can be added to them."""
        lower = self._window_input(query, source, scalars)
        scalars.window_columns = added = WindowColumns(lower.relation, self._column)
        if source.order and not query.pipeline.aggregate:
            keys = [each._replace(sql=lower.column(each.sql, "position")) for each in source.order]
            scalars.input_order = dict.fromkeys(scalars.input_order, keys)
            source = source._replace(order=keys)
        with lower.reading(scalars):
            sql, fields = self._select_list(query, scalars)
            implied = _implied_order(query, source, scalars)
            rest = _filter("QUALIFY", query.pipeline.window_filter, scalars) + self._tail(
                query, scalars, implied
            )
            hidden, order = self._hidden(self._exported_order(query, scalars, implied, need))
        rows = lower.query([sql, hidden, rest, *added.expressions()])
        return QuerySql(f"{sql}{hidden} FROM {added.extended(rows)}{rest}", fields, order)

    def _window_input(self, query: plan.Query, source: FromItem, scalars: ScalarCompiler) -> WindowInput:
        """Compile the clauses that precede the windows of a query."""
        pipeline, bindings = query.pipeline, self._context.bindings
        items, grouped = group_items(query), dict[str, str]()
        keys = plan.group_keys(items)
        scalars.select(pipeline.outputs, _constant_keys(query))  # Any clause can use their aliases.
        scalars.outputs = values = [self._key_value(scalars, each) for each in keys]
        clauses = self._rows(query, source, scalars)
        if items:
            clauses += f" GROUP BY {self._group(query, items, scalars, grouped)}"
        with bindings.grouping(bindings.grouped | grouped):
            if grouped:
                scalars.select(pipeline.outputs, _constant_keys(query))
            clauses += _filter("HAVING", pipeline.group_filter, scalars)
            lower = WindowInput(self._context, next(self._relations), self._column, clauses)
            for key, value in zip(keys, values, strict=True):
                lower.add_key(key, value)
            for call in own_aggregates(query):
                lower.add_aggregate(call, scalars.value(plan.Reference(call, query.location)))
            lower.add_fields(query)
        scalars.unnested.clear()
        return lower

    def _rows(self, query: plan.Query, source: FromItem, scalars: ScalarCompiler) -> str:
        """Return the clauses FROM and WHERE."""
        sql = source.sql and f" FROM {source.sql}"
        if scalars.names_lists and scalars.unnested:
            sql = f" FROM (SELECT {', '.join(f'{x} AS {name}' for x, name in scalars.unnested.items())})"
        scalars.names_lists = False
        conditions = []
        if guard := self._context.guards.get(query):
            conditions.append(guard)
        if row_filter := query.pipeline.row_filter:
            conditions.append(scalars.condition(row_filter.condition))
        return f"{sql} WHERE {' AND '.join(conditions)}" if conditions else sql

    def _select_list(self, query: plan.Query, scalars: ScalarCompiler) -> tuple[str, list[CompiledField]]:
        pipeline = query.pipeline
        outputs = scalars.select(pipeline.outputs, _constant_keys(query))
        fields = [each._replace(sql=self._column(each.name)) for each in outputs]
        sql = "SELECT "
        if pipeline.distinct:
            keys = ", ".join(self._key(scalars, each) for each in pipeline.distinct.keys)
            if not keys and any(each.type.descriptor.canonical for each in outputs):
                keys = ", ".join(self._compared(each, outputs) for each in outputs)
            sql += f"DISTINCT ON ({keys}) " if keys else "DISTINCT "
        if (guard := self._context.guards.get(query)) and pipeline.calls and not _has_group_keys(query):
            # This query has a row even if the guard rejects all its input.
            outputs = [each._replace(sql=f"CASE WHEN {guard} THEN {each.sql} END") for each in outputs]
        sql += ", ".join(f"{a.sql} AS {b.sql}" for a, b in zip(outputs, fields, strict=True))
        return sql, fields

    def _after_groups(self, query: plan.Query, scalars: ScalarCompiler, implied: Sequence[SortKey]) -> str:
        sql = _filter("HAVING", query.pipeline.group_filter, scalars)
        sql += _filter("QUALIFY", query.pipeline.window_filter, scalars)
        return sql + self._tail(query, scalars, implied)

    def _key(self, scalars: ScalarCompiler, term: Expr) -> str:
        """Compile an item of ORDER BY or DISTINCT ON."""
        return self._compared(self._key_value(scalars, term), scalars.outputs)

    def _compared(self, value: CompiledField, outputs: Sequence[CompiledField]) -> str:
        """Return the canonical form of a key if it needs one, or else its output position if it has one."""
        if value.type.descriptor.canonical and not is_random(value.sql):  # A copy would draw again.
            return self._context.bindings.key(value.sql, value.type)
        return next((str(n) for n, each in enumerate(outputs, 1) if each is value), _position(value, outputs))

    def _key_value(self, scalars: ScalarCompiler, term: Expr) -> CompiledField:
        if isinstance(term, plan.Reference) and isinstance(term.target, plan.Output):
            return self._context.fields[term.target]
        return scalars.value(term)

    def _group(
        self,
        query: plan.Query,
        items: Sequence[Expr | plan.GroupingSet],
        scalars: ScalarCompiler,
        grouped: dict[str, str],
    ) -> str:
        """Compile GROUP BY, and add its entries of `Bindings.grouped` to `grouped`."""
        plain: list[str] = []

        def key(item: Expr | plan.GroupingSet) -> str:
            if isinstance(item, plan.GroupingSet):
                return f"{GROUPINGS[item.kind]}({', '.join(map(key, item.items))})"
            value = self._key_value(scalars, item)
            sql = self._compared(value, scalars.outputs)
            if value.type.descriptor.canonical and not is_random(value.sql):
                # The key is NULL in a grouping set that lacks it.
                grouped[value.sql] = f"CASE WHEN {sql} IS NOT NULL THEN min({value.sql}) END"
            else:
                plain.append(value.sql)
            return sql

        keys = list(map(key, items))
        if grouped:
            grouped.update((each, each) for each in plain)
        if not keys:
            return "ALL"
        if any(each.startswith(("ROLLUP", "CUBE", "GROUPING")) for each in keys):
            return ", ".join(keys)
        for each in determined_fields(query.pipeline.source, items, set(used_fields(query))):
            keys.append(_position(self._context.fields[each], scalars.outputs))
        return ", ".join(dict.fromkeys(keys))

    def _tail(self, query: plan.Query, scalars: ScalarCompiler, implied: Sequence[SortKey]) -> str:
        sql = order_by([*scalars.sort_keys(_order(query), partial(self._key, scalars)), *implied])
        if (limit := query.pipeline.limit) is None:
            return sql
        if sql:  # Pages must not overlap where the keys tie.
            sql += "".join(f", {n + 1} NULLS FIRST" for n in range(len(scalars.outputs)))
        for word, term in (("LIMIT", limit.count), ("OFFSET", limit.offset)):
            if term is not None:
                sql += f" {word} {_count(scalars.value(term))}"
        return sql

    # Leaves and joins.
    def _item(self, item: plan.Operator, need: Need) -> FromItem:
        match item:
            case plan.OneRow():
                return FromItem()
            case plan.Scan():
                return self._scan(item)
            case plan.SubqueryScan(common=plan.CommonTable() as table):
                query = self._common[table]
                if (
                    need is Need.KEYS
                    and not table.query.outer
                    and is_ordered(table.query)
                    and not table.is_recursive
                ):
                    query = self._numbered(QuerySql(f"SELECT * FROM {query.sql}", query.fields))
                    return self._aliased(f"({query.sql})", query.fields, item.fields, query.order)
                return self._aliased(query.sql, query.fields, item.fields)
            case plan.SubqueryScan():
                with naming_errors(item.view) if item.view else self._for_outer_rows(item.query):
                    query = self._query(item.query, need)
                values = [query.fields[at] for at in item.positions]
                return self._aliased(
                    "LATERAL " * item.is_lateral + f"({query.sql})", values, item.fields, query.order
                )
            case plan.Series():
                return self._series(item, need)
        source = self._joins(item, need)
        return source._replace(sql=f"({source.sql})") if len(source.tables) > 1 else source

    @contextmanager
    def _for_outer_rows(self, query: plan.Query) -> Iterator[None]:
        """With guards, restrict a lateral subquery to the keys of the outer rows; see `guards`."""
        fields = self._context.fields
        used = walk.fields(query.outer) if self._context.bindings.uses_guards else ()
        plain = {each: fields[each] for each in used}
        for each, value in plain.items():
            fields[each] = value._replace(sql=f"CASE WHEN {value.sql} IS NOT NULL THEN {value.sql} END")
        yield
        fields.update(plain.items())

    def _scan(self, table: plan.Scan) -> FromItem:
        schema = table.schema
        if table.is_served:
            self._session = self._context.session(table.session)
        stored = self._stored.setdefault(key := table_key(schema), {})
        stored.update({name: self._column(name) for name in schema.column_names if name not in stored})
        values = [
            CompiledField.of(self._typing.of(field), stored[name])
            for field, name in zip(table.fields, table.names, strict=True)
        ]
        return self._aliased(f"t{len(self._fragments) + list(self._stored).index(key)}", values, table.fields)

    def _series(self, series: plan.Series, need: Need) -> FromItem:
        bounds = list(map(ScalarCompiler(self._context).value, series.bounds))
        value = CompiledField("", self._column(series.fields[0].name), DataType.INT64)
        source = self._aliased(f"generate_series({', '.join(b.sql for b in bounds)})", [value], series.fields)
        if need is Need.KEYS and not _is_long_series(bounds):
            position = source.tables[0][0].sql
            if len(bounds) == 3:
                position = f"CAST({position} AS HUGEINT) * sign({bounds[2].sql})"
            source = source._replace(order=[] if is_random(position) else [SortKey(position)])
        return source._replace(sql=f"{source.sql}({value.sql})")

    def _aliased(
        self,
        sql: str,
        values: Sequence[CompiledField],
        fields: Sequence[plan.Field],
        order: Sequence[SortKey] = (),
    ) -> FromItem:
        """Name a relation, whose `values` become those of `fields`."""
        relation = next(self._relations)
        visible = {
            x: CompiledField.of(self._typing.of(x), f"{relation}.{y.sql}")
            for x, y in zip(fields, values, strict=True)
        }
        self._context.fields.update(visible.items())
        keys = [each._replace(sql=f"{relation}.{each.sql}") for each in order]
        return FromItem(f"{sql} AS {relation}", (list(visible.values()),), order=keys)

    def _joins(self, source: plan.Operator, need: Need) -> FromItem:
        joins = []  # Iterative, since a chain may be hundreds long.
        while isinstance(source, plan.Join):
            joins.append(source)
            source = source.left
        left = self._item(source, need)
        for join in reversed(joins):
            if join.side == plan.COMMA:
                left = left.joined(",", self._joins(join.right, need))
                continue
            if isinstance(join.left, plan.Join) and join.left.side == plan.COMMA:
                left = left._replace(sql=f"({left.sql})")
            left = self._join(join, left, self._item(join.right, need))
        return left

    def _join(self, join: plan.Join, left: FromItem, right: FromItem) -> FromItem:
        side, fields = join.side, self._context.fields
        both = left.joined(f" {side} JOIN", right)
        condition = "TRUE" if join.on is None else ScalarCompiler(self._context).condition(join.on)
        if lateral.needs_inner_filter(join, condition):
            both, condition = left.joined(f" {side} JOIN", lateral.filtered_item(right, condition)), "TRUE"
        for each in join.merged:
            column = self._typing.of(each.field)
            listed = ", ".join(self._context.coerced(fields[x], column.type) for x in (each.left, each.right))
            fields[each.field] = CompiledField.of(column, f"coalesce({listed})")
        joined = both._replace(sql=f"{both.sql} ON {condition}")
        if side != "INNER" and "SELECT " in condition:
            return self._projected_join(join, joined)
        return joined

    def _projected_join(self, join: plan.Join, item: FromItem) -> FromItem:
        """Give an outer join with a subquery in ON its own select list, if it is the input of another join.

        DuckDB adds a column for that subquery, and a later join without an equality reads the wrong ones.
        """
        query = self._selects[-1]
        if join is query.pipeline.source:
            return item
        own = set(join.columns())
        fields = [each for each in used_fields(query) if each in own]
        values = [self._context.fields[each] for each in fields]
        named = [each._replace(sql=self._column(each.name)) for each in values]
        outputs = ", ".join(f"{value.sql} AS {name.sql}" for value, name in zip(values, named, strict=True))
        hidden, order = self._hidden(item.order)
        sql = f"(SELECT {outputs or 'TRUE'}{hidden} FROM {item.sql})"
        return self._aliased(sql, named, fields, order)


def _filter(keyword: str, operator: plan.Filter | None, scalars: ScalarCompiler) -> str:
    return f" {keyword} {scalars.condition(operator.condition)}" if operator else ""


def _implied_order(query: plan.Query, source: FromItem, scalars: ScalarCompiler) -> list[SortKey]:
    """Return the keys that order a query's rows beyond its ORDER BY, once its outputs are compiled."""
    if (source.order or scalars.names_lists) and passes_order(query):
        return [*source.order, *scalars.element_order()]
    pipeline = query.pipeline
    if pipeline.sort and pipeline.limit and not (pipeline.distinct or _has_group_keys(query)):
        return scalars.element_order()  # Ties would otherwise be broken by the values of the elements.
    return []


def _constant_keys(query: plan.Query) -> list[plan.Output]:
    """Return the constant outputs that grouping sets name, unless ``grouping()`` must find a constant."""
    if (groups := query.pipeline.aggregate) is None:
        return []
    keys = plan.group_keys(groups.sets)
    named = [x.target for x in keys if isinstance(x, plan.Reference) and isinstance(x.target, plan.Output)]
    constants = [each for each in named if not plan.operands([each.term])]
    if not constants:
        return []
    tested = [term for each in groups.calls if each.name == "grouping" for term in each.arguments]
    return constants if all(plan.operands([each]) for each in tested) else []


def _is_long_series(bounds: Sequence[CompiledField]) -> bool:
    start, stop, step, *_ = [*(each.constant for each in bounds), 1]
    if isinstance(start, int) and isinstance(stop, int) and isinstance(step, int):
        return abs(stop - start) > _SORTED_SERIES_MAX * abs(step)
    return False


def _order(query: plan.Query) -> Sequence[Ordering]:
    return query.pipeline.sort.keys if query.pipeline.sort else ()


def _has_group_keys(query: plan.Query) -> bool:
    return query.pipeline.aggregate is not None and query.pipeline.aggregate.has_keys


def _named_like(first: QuerySql, columns: Sequence[TypedColumn]) -> list[CompiledField]:
    """Return the columns of a set operation, which have the generated names of its first operand."""
    return [CompiledField.of(column, each.sql) for column, each in zip(columns, first.fields, strict=True)]


def _count(value: CompiledField) -> str:
    return str(min(value.constant, _ROWS_MAX)) if isinstance(value.constant, int) else value.sql


def _position(value: CompiledField, outputs: Sequence[CompiledField]) -> str:
    return next((str(n) for n, each in enumerate(outputs, 1) if each.sql == value.sql), value.sql)
