"""Types a logical plan and compiles it into DuckDB's SQL, for `query`.

All names are generated: ``t0`` is an extract (the rows fetched from one table), ``r1`` a relation and ``c2``
a column. `scalars` compiles the expressions.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from functools import partial
from itertools import count
from typing import Any, NamedTuple, cast

from crescando.catalog.constraints import ViewSource
from crescando.client.expressions.expression import Expr
from crescando.client.expressions.parameters import Value
from crescando.engine.functions.floats import DUCKDB_FAILURE
from crescando.engine.statement.functions import Cause
from crescando.errors import TypeMismatchError
from crescando.query.analytic import row_order
from crescando.query.analytic.cancellation import Cancellation
from crescando.query.analytic.common_types import shared_field, shared_type
from crescando.query.analytic.draws import is_random
from crescando.query.analytic.extracts import TableExtract
from crescando.query.analytic.fields import (
    CompiledField,
    FromItem,
    Query,
    SortKey,
    order_by,
)
from crescando.query.analytic.pushdown import Pushdown, TableScan
from crescando.query.analytic.row_order import Need
from crescando.query.analytic.scalars import CompileContext, ScalarCompiler
from crescando.query.analytic.terms import Bindings, bounded
from crescando.query.expansion import naming_errors
from crescando.query.logical import plan, walk
from crescando.query.logical.binder import WriteSources, check_width, too_deep
from crescando.schema import DataType
from crescando.sql.aggregates import aggregate_of
from crescando.sql.information_schema import is_system_table
from crescando.sql.routines import SystemSession
from crescando.sql.tree import GROUPINGS, Parsed

_ROWS_MAX = 1 << 62
"""DuckDB's largest LIMIT."""

_STABLE_FAILURE = f"CAST(concat('{Cause.FLOAT_RANGE.message}') AS REAL)"
"""Replaces ``error()``, which is volatile and therefore not allowed in the key of a window."""

_SORTED_SERIES_MAX = 1 << 24
"""A longer series is not sorted, because its query probably relies on LIMIT to stop it."""


class Program(NamedTuple):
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

    @property
    def is_repeatable(self) -> bool:
        """Whether it has no side effects."""
        return not any(each.is_volatile for each in self.bindings.routines)


class QueryCompiler:
    """Compiles one plan for one set of parameter values. If its views count as tables, it must not be run.

    `fragments` has the columns of the queries that storage runs. Their results are the first inputs.
    For `uses_guards`, see `guards`.
    """

    def __init__(
        self,
        values: Mapping[int | str, Value],
        cancellation: Cancellation | None = None,
        fragments: Mapping[plan.Query, Sequence[CompiledField]] | None = None,
        *,
        uses_guards: bool = False,
    ) -> None:
        self._cancellation = cancellation or Cancellation()
        self._context = CompileContext(values, Pushdown(values), self._query, uses_guards=uses_guards)
        self._relations = (f"r{n}" for n in count())
        self._session: SystemSession | None = None
        self._names: list[str] = []
        self._stored: dict[tuple[int, str], dict[str, str]] = {}
        """The generated column names of each table."""
        self._common: dict[plan.CommonTable, Query] = {}
        """The WITH queries; `sql` is their generated name."""
        self._positional: list[tuple[TableScan, Sequence[str]]] = []
        """The columns that aliases name by their position."""
        self._fragments = {
            query: Query(f"SELECT * FROM t{n}", [x._replace(sql=self._column(x.name)) for x in columns])
            for n, (query, columns) in enumerate((fragments or {}).items())
        }

    def program(self, query: plan.Query) -> Program:
        """Compile a query, or raise `StatementError`."""
        try:
            sql, fields, *_ = self._query(query, Need.SORTED)
        except RecursionError:
            raise too_deep(query.parsed, query.node) from None
        bindings, extracts = self._context.bindings, self._context.pushdown.extracts()
        parameters = {name: bindings.values[name] for name in re.findall(r"\$(p\d+)", sql)}
        inputs = [[field.sql for field in each.fields] for each in self._fragments.values()]
        inputs += [
            [self._stored[each.schema.id, each.schema.name][name] for name in each.columns]
            for each in extracts
        ]
        return Program(sql, fields, parameters, bindings, self._session, extracts, inputs, self._names)

    def write(self, parsed: Parsed, sources: WriteSources) -> ScalarCompiler:
        """Compile the tables of a write, and return the compiler of its expressions."""
        for each in sources.common:
            self._common_table(each)
        for item in filter(None, (sources.target, sources.other)):
            self._item(item, parsed)
        return ScalarCompiler(self._context, parsed)

    def sources(self, query: plan.Query) -> tuple[ViewSource, ...]:
        """Return the tables that a query reads, and the columns on which it depends."""
        self.program(query)
        for scan, names in self._positional:
            scan.used.update(names)
        return tuple(
            ViewSource(schema.name, tuple(x.name for x in used), tuple(x.type.value for x in used))
            for schema, used in self._context.pushdown.used()
            if not is_system_table(schema)
        )

    def _column(self, name: str) -> str:
        self._names.append(name)
        return f"c{len(self._names) - 1}"

    # Queries.
    def _query(self, query: plan.Query, need: Need = Need.NOTHING) -> Query:
        self._cancellation.check()
        if need is Need.KEYS and not row_order.is_ordered(query):
            need = Need.NOTHING
        if need is Need.KEYS and not query.outer:
            return self._numbered(self._query(query, Need.SORTED))
        if query in self._fragments:
            return self._fragments[query]
        common = ", ".join(map(self._common_table, query.common))
        common = common and f"WITH {'RECURSIVE ' * query.may_recurse}{common} "
        match query:
            case plan.Select():
                body = self._select(query, need)
            case plan.SetOperation():
                body = self._set_operation(query)
            case plan.Values():
                body = self._values(query, need)
            case plan.Enclosed():
                body = self._enclosed(query, need)
        return Query(bounded(common + body.sql), body.fields, order=body.order)

    def _numbered(self, query: Query) -> Query:
        """Add the position of each row to a query that is not correlated."""
        position = self._column("position")
        sql = f"SELECT *, row_number() OVER () AS {position} FROM ({query.sql})"
        return Query(sql, query.fields, order=[SortKey(position)])

    def _hidden(self, keys: Sequence[SortKey]) -> tuple[str, list[SortKey]]:
        """Return the further items of a select list that export sort keys, and the keys by their names."""
        named = [each._replace(sql=self._column("position")) for each in keys]
        return "".join(f", {a.sql} AS {b.sql}" for a, b in zip(keys, named, strict=True)), named

    def _enclosed(self, query: plan.Enclosed, need: Need) -> Query:
        if not (query.common or query.has_tail):
            return self._query(query.source.query, need)
        inner_need = Need.KEYS if query.outer else Need.SORTED
        inner = self._query(query.source.query, Need.NOTHING if query.order else inner_need)
        source = self._aliased(f"({inner.sql})", inner.fields, query.source.fields, inner.order)
        scalars = ScalarCompiler(self._context, query.parsed)
        scalars.select(query.outputs)
        columns = ", ".join(each.sql for each in source.tables[0])
        hidden, order = self._hidden(self._exported_order(query, scalars, source.order, need))
        sql = f"SELECT {columns}{hidden} FROM {source.sql}{self._tail(query, scalars, source.order)}"
        return Query(sql, inner.fields, order=order)

    def _exported_order(
        self, query: plan.Query, scalars: ScalarCompiler, implied: Sequence[SortKey], need: Need
    ) -> list[SortKey]:
        if need is not Need.KEYS:
            return []
        keys = [*scalars.sort_keys(query.order), *implied]
        return [] if any(is_random(each.sql) for each in keys) else keys

    def _common_table(self, table: plan.CommonTable) -> str:
        relation = next(self._relations)
        if table.is_recursive:
            query = self._recursive(table, relation)
        else:
            query = self._query(table.query, Need.SORTED)
            query = Query(f"SELECT * FROM ({query.sql})", query.fields)  # Never a recursive UNION.
        self._common[table] = Query(relation, query.fields)
        hint = {None: "", True: "MATERIALIZED ", False: "NOT MATERIALIZED "}[table.is_materialized]
        return f"{relation} AS {hint}({query.sql})"

    def _recursive(self, table: plan.CommonTable, relation: str) -> Query:
        """Compile a recursive query, widening its columns until they hold the results of its step."""
        union = cast(plan.SetOperation, table.query)
        start = self._query(union.operands[0])
        fields = _shared(union, [start.fields])
        while True:
            self._common[table] = known = Query(relation, fields)
            step = self._query(union.operands[1])
            if (fields := _shared(union, [known.fields, step.fields])) == known.fields:
                first, later = (
                    self._context.projected(each, [x.type for x in fields]) for each in (start, step)
                )
                if union.operators[0] == "UNION" and any(each.type.descriptor.canonical for each in fields):
                    return Query(self._recursion_by_keys(known, first, later), fields)
                return Query(f"{first} {union.operators[0]} {later}", fields)

    def _recursion_by_keys(self, table: Query, start: str, step: str) -> str:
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

    def _set_operation(self, operation: plan.SetOperation) -> Query:
        queries = list(map(self._query, operation.operands))
        fields = _shared(operation, [each.fields for each in queries])
        sql, *others = (self._context.projected(each, [f.type for f in fields]) for each in queries)
        for words, other, query in zip(operation.operators, others, queries[1:], strict=True):
            operator = f" {words} "
            if operator != " UNION ALL " and any(each.type.descriptor.canonical for each in fields):
                sql = self._by_canonical_form(Query(f"({sql})", fields), operator, Query(other, query.fields))
            else:
                sql += operator + other
        return Query(sql, fields)

    def _by_canonical_form(self, left: Query, operator: str, right: Query) -> str:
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

    def _values(self, query: plan.Values, need: Need) -> Query:
        scalars = ScalarCompiler(self._context, query.parsed)
        rows = [list(map(scalars.value, row)) for row in query.rows]
        fields = [
            each._replace(name=name, sql=self._column(name))
            for name, each in zip(query.names, _shared(query, rows), strict=True)
        ]
        kinds = [each.type for each in fields]
        items = [", ".join(map(self._context.coerced, row, kinds)) for row in rows]
        names, order = [each.sql for each in fields], []
        if need is Need.KEYS:
            items = [f"{each}, {position}" for position, each in enumerate(items)]
            names.append(self._column("position"))
            order.append(SortKey(names[-1]))
        listed, alias = ", ".join(f"({x})" for x in items), f"{next(self._relations)}({', '.join(names)})"
        return Query(f"SELECT * FROM (VALUES {listed}) AS {alias}", fields, order=order)

    # The clauses of SELECT.
    def _select(self, query: plan.Select, need: Need, *, is_transparent: bool = False) -> Query:
        """Compile a SELECT. The caller's filters can reach the tables of one that `is_transparent`."""
        check_width(query.parsed, query.outputs)
        input_need = row_order.input_need(query, need)
        source = self._joins(query.source, query.parsed, input_need) if query.source else FromItem()
        scalars, bindings = ScalarCompiler(self._context, query.parsed), self._context.bindings
        scalars.names_lists = input_need is Need.KEYS and query.source is None
        if source.order:
            scalars.input_order = dict.fromkeys(row_order.sensitive_calls(query), source.order)
        sql, fields = self._select_list(query, scalars, is_transparent)
        implied = _implied_order(query, source, scalars)
        sorted_by = implied if need is Need.SORTED or query.has_tail else []
        rows = self._rows(query, source, scalars)
        rest, grouped = self._after_groups(query, scalars, sorted_by), dict[str, str]()
        if query.group is not None:  # Last, because it depends on the columns that the other clauses use.
            rows += f" GROUP BY {self._group(query.group, source, scalars, grouped)}"
        with bindings.grouping(bindings.grouped | grouped):
            if grouped:
                sql, fields = self._select_list(query, scalars, is_transparent)
                rest = self._after_groups(query, scalars, sorted_by)
            hidden, order = self._hidden(self._exported_order(query, scalars, implied, need))
        sql += hidden + rows + rest
        if scalars.has_checked_window_key:  # In all clauses, so that they still match GROUP BY.
            sql = sql.replace(DUCKDB_FAILURE, _STABLE_FAILURE)
        if query.node.parent and any(each.is_destructive for each in bindings.routines):
            # DuckDB omits the calls of unused outputs. This condition uses all, and is always true.
            used = f"length(CAST(hash({', '.join(each.sql for each in fields)}) AS VARCHAR)) > 0"
            return Query(f"SELECT * FROM ({sql}) WHERE {used}", fields, order=order)
        return Query(sql, fields, source.scans if is_transparent else (), order)

    def _rows(self, query: plan.Select, source: FromItem, scalars: ScalarCompiler) -> str:
        """Return the clauses FROM and WHERE."""
        sql = source.sql and f" FROM {source.sql}"
        if scalars.names_lists and scalars.unnested:
            sql = f" FROM (SELECT {', '.join(f'{x} AS {name}' for x, name in scalars.unnested.items())})"
        scalars.names_lists = False
        conditions = []
        if guard := self._context.guards.get(query):
            conditions.append(guard)
        if query.where is not None:
            conditions.append(scalars.condition(query.where, source.scans))
        return f"{sql} WHERE {' AND '.join(conditions)}" if conditions else sql

    def _select_list(
        self, query: plan.Select, scalars: ScalarCompiler, is_transparent: bool
    ) -> tuple[str, list[CompiledField]]:
        outputs = scalars.select(query.outputs, _constant_keys(query))
        fields = [
            each._replace(sql=self._column(each.name), origin=each.origin if is_transparent else None)
            for each in outputs
        ]
        sql = "SELECT "
        if query.distinct is not None:
            keys = ", ".join(self._key(scalars, each) for each in query.distinct)
            if not keys and any(each.type.descriptor.canonical for each in outputs):
                keys = ", ".join(self._compared(each, outputs) for each in outputs)
            sql += f"DISTINCT ON ({keys}) " if keys else "DISTINCT "
        if (guard := self._context.guards.get(query)) and query.has_aggregates and query.group is None:
            # This query has a row even if the guard rejects all its input.
            outputs = [each._replace(sql=f"CASE WHEN {guard} THEN {each.sql} END") for each in outputs]
        sql += ", ".join(f"{a.sql} AS {b.sql}" for a, b in zip(outputs, fields, strict=True))
        return sql, fields

    def _after_groups(self, query: plan.Select, scalars: ScalarCompiler, implied: Sequence[SortKey]) -> str:
        filters = {"HAVING": query.having, "QUALIFY": query.qualify}
        sql = "".join(f" {word} {scalars.condition(x)}" for word, x in filters.items() if x is not None)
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
        items: Sequence[Expr | plan.GroupingSet],
        source: FromItem,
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
        replaced = set(grouped)
        if replaced:
            grouped.update((each, each) for each in plain)
        if not keys:
            return "ALL"
        if any(each.startswith(("ROLLUP", "CUBE", "GROUPING")) for each in keys):
            return ", ".join(keys)
        # A primary key determines the other columns of its table.
        for fields in source.tables:
            origins = [(each.origin, each) for each in fields if each.origin]
            for scan in dict.fromkeys(origin[0] for origin, _ in origins):
                used = {
                    name: _position(each, scalars.outputs)
                    for (owner, name), each in origins
                    if owner is scan and name in scan.used
                }
                spelled = {name for (owner, name), each in origins if owner is scan and each.sql in replaced}
                if scan.schema.primary_key and all(
                    used.get(name) in keys or name in spelled for name in scan.schema.primary_key
                ):
                    keys += (each for name, each in used.items() if name not in spelled)
        return ", ".join(dict.fromkeys(keys))

    def _tail(self, query: plan.Query, scalars: ScalarCompiler, implied: Sequence[SortKey]) -> str:
        counts = [(x, y) for x, y in (("LIMIT", query.limit), ("OFFSET", query.offset)) if y is not None]
        sql = order_by([*scalars.sort_keys(query.order, partial(self._key, scalars)), *implied])
        if sql and counts:  # Pages must not overlap where the keys tie.
            sql += "".join(f", {n + 1} NULLS FIRST" for n in range(len(scalars.outputs)))
        return sql + "".join(f" {word} {_count(query, word, scalars.value(term))}" for word, term in counts)

    # FROM.
    def _item(self, item: plan.Source, parsed: Parsed, need: Need = Need.NOTHING) -> FromItem:
        match item:
            case plan.Table():
                return self._view(item, item.query, need) if item.query else self._scan(item)
            case plan.Derived(common=plan.CommonTable() as table):
                if table not in self._common:  # Only a part of the statement is being typed.
                    self._common_table(table)
                query = self._common[table]
                if (
                    need is Need.KEYS
                    and not table.query.outer
                    and row_order.is_ordered(table.query)
                    and not table.is_recursive
                ):
                    query = self._numbered(Query(f"SELECT * FROM {query.sql}", query.fields))
                    return self._aliased(f"({query.sql})", query.fields, item.fields, query.order)
                return self._aliased(query.sql, query.fields, item.fields)
            case plan.Derived():
                query = self._query(item.query, need)
                return self._aliased(
                    "LATERAL " * item.is_lateral + f"({query.sql})", query.fields, item.fields, query.order
                )
            case plan.Series():
                return self._series(item, parsed, need)
        source = self._joins(item, parsed, need)
        return source._replace(sql=f"({source.sql})")

    def _scan(self, table: plan.Table) -> FromItem:
        schema = table.schema
        if table.relation:
            self._session = self._context.session(table.relation)
        if (key := (schema.id, schema.name)) not in self._stored:
            self._stored[key] = {name: self._column(name) for name in schema.column_names}
        scan, stored, columns = TableScan(schema), self._stored[key], {x.name: x for x in schema.columns}
        values = [
            CompiledField(
                x.name,
                stored[x.name],
                x.type,
                (scan, x.name),
                declared=x.declared,
                is_normalised=x.is_normalised,
            )
            for x in map(columns.__getitem__, table.columns)
        ]
        self._positional.append((scan, table.columns[: table.n_aliases]))
        source = self._aliased(
            f"t{len(self._fragments) + self._context.pushdown.add(scan)}", values, table.fields
        )
        return source._replace(scans=(scan,))

    def _view(self, view: plan.Table, query: plan.Query, need: Need) -> FromItem:
        with naming_errors(view.schema):
            is_opaque = query in self._fragments or (need is Need.KEYS and row_order.is_ordered(query))
            if isinstance(query, plan.Select) and not is_opaque and _only_filters(query):
                inner = self._select(query, need, is_transparent=True)
            else:
                inner = self._query(query, need)
            sql = f"({bounded(inner.sql)})"
        named = {  # A view of an earlier release has recorded no declared types.
            x.name: each._replace(declared=x.declared or each.declared)
            for x, each in zip(view.schema.columns, inner.fields, strict=True)
        }
        source = self._aliased(sql, [named[x] for x in view.columns], view.fields, inner.order)
        return source._replace(scans=inner.scans)

    def _series(self, series: plan.Series, parsed: Parsed, need: Need) -> FromItem:
        bounds = list(map(ScalarCompiler(self._context, parsed).value, series.bounds))
        if len(bounds) not in (2, 3) or not all(each.type.is_integer for each in bounds):
            raise TypeMismatchError("generate_series() takes integers: start, stop and optionally step")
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
        visible = {x: y.seen_as(x.name, f"{relation}.{y.sql}") for x, y in zip(fields, values, strict=True)}
        self._context.fields.update(visible.items())
        keys = [each._replace(sql=f"{relation}.{each.sql}") for each in order]
        return FromItem(f"{sql} AS {relation}", (list(visible.values()),), order=keys)

    def _joins(self, source: plan.Source, parsed: Parsed, need: Need) -> FromItem:
        if not isinstance(source, plan.Joins):
            return self._item(source, parsed, need)
        before, left = FromItem(), self._item(source.first, parsed, need)  # `before` ends at the last comma.
        for join in source.joins:
            right = self._item(join.item, parsed, need)
            if join.side == plan.COMMA:
                before, left = before.joined(",", left), right
            else:
                left = self._join(join, left, right, ScalarCompiler(self._context, parsed))
        return before.joined(",", left)

    def _join(self, join: plan.Join, left: FromItem, right: FromItem, scalars: ScalarCompiler) -> FromItem:
        side, fields = join.side, self._context.fields
        both = left.joined(f" {side} JOIN", right)
        # The condition removes no rows from the preserved side of an outer join.
        filtered = {"INNER": both.scans, "LEFT": right.scans, "RIGHT": left.scans, "FULL": ()}[side]
        conditions = [] if join.on is None else [scalars.condition(join.on, filtered)]
        for a, b, merged in join.using:
            pair = fields[a].use(), fields[b].use()
            conditions.append(scalars.equality(*pair, filtered))
            if side == "FULL":
                kind = shared_type(pair, "USING")
                listed = ", ".join(self._context.coerced(each, kind) for each in pair)
                fields[merged] = CompiledField(merged.name, f"coalesce({listed})", kind)
        for scan in {"INNER": (), "FULL": both.scans}.get(side, filtered):
            scan.is_nullable = True
        return both._replace(sql=f"{both.sql} ON {' AND '.join(conditions) or 'TRUE'}")


def _implied_order(query: plan.Select, source: FromItem, scalars: ScalarCompiler) -> list[SortKey]:
    """Return the keys that order a query's rows beyond its ORDER BY, once its outputs are compiled."""
    if (source.order or scalars.names_lists) and row_order.passes_order(query):
        return [*source.order, *scalars.element_order()]
    is_page = query.limit is not None or query.offset is not None
    if query.order and is_page and query.distinct is None and query.group is None:
        return scalars.element_order()  # Ties would otherwise be broken by the values of the elements.
    return []


def _constant_keys(query: plan.Select) -> list[plan.Output]:
    """Return the constant outputs that grouping sets name, unless ``grouping()`` must find a constant."""
    keys = walk.group_keys([each for each in query.group or () if isinstance(each, plan.GroupingSet)])
    named = [x.target for x in keys if isinstance(x, plan.Reference) and isinstance(x.target, plan.Output)]
    constants = [each for each in named if not walk.operands([each.term])]
    if not constants:
        return []
    tested = [term for each in walk.aggregates(query) if each.name == "grouping" for term in each.arguments]
    return constants if all(walk.operands([each]) for each in tested) else []


def _is_long_series(bounds: Sequence[CompiledField]) -> bool:
    start, stop, step, *_ = [*(each.constant for each in bounds), 1]
    if isinstance(start, int) and isinstance(stop, int) and isinstance(step, int):
        return abs(stop - start) > _SORTED_SERIES_MAX * abs(step)
    return False


def _shared(query: plan.Query, rows: Sequence[Sequence[CompiledField]]) -> list[CompiledField]:
    """Return the columns of the first row, with types that hold those of all rows."""
    return [shared_field(each, query.node.key.upper()) for each in zip(*rows, strict=True)]


def _count(query: plan.Query, word: str, value: CompiledField) -> str:
    if not value.type.is_integer or (isinstance(value.constant, int) and value.constant < 0):
        raise query.parsed.error(query.node.args[word.lower()], f"{word} must be a non-negative integer")
    return str(min(value.constant, _ROWS_MAX)) if isinstance(value.constant, int) else value.sql


def _only_filters(query: plan.Select) -> bool:
    """Return whether a query only joins, filters and projects."""
    clauses = query.distinct, query.group, query.having, query.qualify
    if query.common or query.has_tail or any(each is not None for each in clauses):
        return False
    # An aggregate in a subquery can belong to this query.
    return not any(aggregate_of(each) for output in query.outputs for each in output.node.walk())


def _position(value: CompiledField, outputs: Sequence[CompiledField]) -> str:
    return next((str(n) for n, each in enumerate(outputs, 1) if each.sql == value.sql), value.sql)
