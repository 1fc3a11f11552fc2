"""Compiles a query's tree into DuckDB's SQL for `query`; any clause not listed here is an error.

All names are generated: ``t0`` is an extract (the rows fetched from one table), ``r1`` a relation and ``c2``
a column. `scalars` compiles the expressions.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from functools import partial
from itertools import count
from typing import Any, NamedTuple

from crescando.client.execution.dispatcher import Catalog
from crescando.client.expressions.parameters import Value
from crescando.constraints import ViewSource
from crescando.errors import TypeMismatchError, counted
from crescando.query.analytic.cancellation import Cancellation
from crescando.query.analytic.common_types import shared_field, shared_type
from crescando.query.analytic.draws import is_random
from crescando.query.analytic.extracts import TableExtract
from crescando.query.analytic.pushdown import Pushdown, TableScan
from crescando.query.analytic.scalars import CompileContext, ScalarCompiler
from crescando.query.analytic.scope import CompiledField, FromItem, NameScope, Query, find_field, join_columns
from crescando.query.analytic.terms import Bindings, bounded
from crescando.query.expansion import opened, visible_names
from crescando.query.translate import check_args, label_of, name_of, named_table, output_name
from crescando.schema import COLUMNS_MAX, DataType, TableSchema
from crescando.sql.aggregates import aggregate_of
from crescando.sql.information_schema import is_system_table
from crescando.sql.routines import SystemSession
from crescando.sql.tree import GROUPINGS, SET_OPERATIONS, WRITES, Node, Parsed

_TAIL = ("order", "limit", "offset")
_ROWS_MAX = 1 << 62
"""DuckDB's largest LIMIT."""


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
    """The generated names of each extract's columns."""
    names: list[str]
    """The user's name for each generated column, for error messages."""


class QueryCompiler:
    """Compiles one statement for one catalog and one set of parameter values.

    Unless it `expands_views`, they count as tables, and the program must not be run.
    """

    def __init__(
        self,
        parsed: Parsed,
        catalog: Catalog,
        values: Mapping[int | str, Value],
        cancellation: Cancellation,
        *,
        expands_views: bool = True,
    ) -> None:
        self._expands_views = expands_views
        self._parsed = parsed
        self._catalog = catalog
        self._cancellation = cancellation
        self._context = CompileContext(values, Pushdown(values), self._query)
        self._relations = (f"r{n}" for n in count())
        self._session: SystemSession | None = None
        self._names: list[str] = []
        self._stored: dict[tuple[int, str], dict[str, str]] = {}
        """The generated column names of each table."""
        self.tables: dict[Node, TableScan] = {}
        """The scan of each table name that has been compiled."""
        self.columns = self._context.columns

    def program(self, node: Node) -> Program:
        """Compile a query, or raise `StatementError`."""
        try:
            sql, fields, _ = self._query(node, NameScope(self._parsed))
        except RecursionError:
            raise self._parsed.error(node, "the query is nested too deeply; simplify it", "54001") from None
        bindings, extracts = self._context.bindings, self._context.pushdown.extracts()
        parameters = {name: bindings.values[name] for name in re.findall(r"\$(p\d+)", sql)}
        inputs = [
            [self._stored[each.schema.id, each.schema.name][name] for name in each.columns]
            for each in extracts
        ]
        return Program(sql, fields, parameters, bindings, self._session, extracts, inputs, self._names)

    def outputs(self, node: Node) -> Sequence[CompiledField]:
        """Return the columns of a query, or of a write's RETURNING list."""
        if node.key not in WRITES:
            return self.program(node).fields
        if not node.args.get("returning"):
            return ()
        outer = self._with(node.args.get("with_"), NameScope(self._parsed))[1]
        source = self._item(node.this, NameScope(self._parsed))
        versions = FromItem(tables=(("old", source.fields), ("new", source.fields)))
        if other := node.args.get("sources"):
            source = source.joined(",", self._item(other, outer))
        scalars = ScalarCompiler(self._context, outer.over(versions).over(source))
        return [each for item in node.args["returning"].expressions for each in self._outputs(item, scalars)]

    def sources(self, node: Node) -> tuple[ViewSource, ...]:
        """Return the tables that a query reads, and the columns that it uses."""
        self.program(node)
        return tuple(
            ViewSource(schema.name, tuple(x.name for x in used), tuple(x.type.value for x in used))
            for schema, used in self._context.pushdown.used()
            if not is_system_table(schema)
        )

    def _only(self, node: Node, *understood: str) -> None:
        check_args(self._parsed, node, *understood)

    def _column(self, name: str) -> str:
        self._names.append(name)
        return f"c{len(self._names) - 1}"

    # Queries.
    def _query(self, node: Node, scope: NameScope, *handled: str) -> Query:
        """Compile a query. The caller takes care of the arguments `handled`."""
        self._cancellation.check()
        ctes, scope = self._with(node.args.get("with_"), scope)
        allowed = (*handled, "with_", *_TAIL)
        if node.key == "select":
            clauses = ("expressions", "distinct", "from_", "joins", "where", "group", "having", "qualify")
            self._only(node, *allowed, *clauses, "windows")
            query = self._select(node, scope)
        elif node.key in SET_OPERATIONS:
            self._only(node, *allowed, "this", "expression", "distinct")
            query = self._set_operation(node, scope)
        elif node.key == "values":
            self._only(node, *allowed, "expressions")
            query = self._values(node, scope)
        elif node.key in ("subquery", "paren"):
            self._only(node, *allowed, "this")
            query = self._query(node.this, scope)
        else:
            raise self._parsed.error(node, "expected a query")
        if node.key != "select" and (ctes or any(map(node.args.get, _TAIL))):
            inner = scope.over(self._aliased(f"({query.sql})", query.fields, None))
            inner.outputs += inner.source.fields
            tail = self._tail(node, ScalarCompiler(self._context, inner))
            query = Query(f"SELECT * FROM {inner.source.sql}{tail}", query.fields)
        return Query(bounded(ctes + query.sql), query.fields)

    def _with(self, node: Node | None, outer: NameScope) -> tuple[str, NameScope]:
        if not node:
            return "", outer
        ctes: dict[str, Query] = {}
        scope, definitions = NameScope(self._parsed, outer, ctes=ctes), []
        for cte in node.expressions:
            if cte.alias in ctes:
                raise self._parsed.error(cte, f"the WITH query {cte.alias!r} is defined twice", "42712")
            relation, body = next(self._relations), cte.this
            tables = (each for each in body.walk() if each.key == "table" and not each.db)
            if node.args.get("recursive") and any(each.name.lower() == cte.alias.lower() for each in tables):
                query = self._recursive(cte, relation, scope)
            else:
                query = self._query(body, scope)
                query = Query(f"SELECT * FROM ({query.sql})", query.fields)  # Never a recursive UNION.
            ctes[cte.alias] = Query(relation, self._renamed(query.fields, cte.args["alias"]))
            hint = {None: "", True: "MATERIALIZED ", False: "NOT MATERIALIZED "}[cte.args.get("materialized")]
            definitions.append(f"{relation} AS {hint}({query.sql})")
        return f"WITH {'RECURSIVE ' if node.args.get('recursive') else ''}{', '.join(definitions)} ", scope

    def _recursive(self, cte: Node, relation: str, scope: NameScope) -> Query:
        """Compile a recursive query, widening its columns until they hold the results of its step."""
        body = cte.this
        if body.key != "union":
            raise self._parsed.error(
                cte, "a recursive query must have the form: start UNION [ALL] step", "42P19"
            )
        self._only(body, "this", "expression", "distinct")
        if not body.args["distinct"] and _always_has_a_row(body.expression):
            problem = "a recursive step that aggregates without GROUP BY never ends; add HAVING"
            raise self._parsed.error(body.expression, problem, "42P19")
        start = self._query(body.this, scope)
        known = Query(relation, self._shared(body, [start.fields]))
        while True:
            itself = Query(relation, self._renamed(known.fields, cte.args["alias"]))
            step = self._query(body.expression, NameScope(self._parsed, scope, ctes={cte.alias: itself}))
            fields = self._shared(body, [known.fields, step.fields])
            kinds = [each.type for each in fields]
            if fields == known.fields:
                sides = (self._context.projected(each, kinds) for each in (start, step))
                return Query(_set_operator(body).join(sides), fields)
            known = Query(relation, fields)

    def _set_operation(self, root: Node, scope: NameScope) -> Query:
        chain = [root]  # Iterative, since a chain may be hundreds long.
        while chain[0].this.key in SET_OPERATIONS:
            chain.insert(0, chain[0].this)
        queries = [self._query(each, scope) for each in (chain[0].this, *(n.expression for n in chain))]
        fields = self._shared(root, [each.fields for each in queries])
        sql, *others = (self._context.projected(each, [f.type for f in fields]) for each in queries)
        for node, other, query in zip(chain, others, queries[1:], strict=True):
            operator = _set_operator(node)
            if operator != " UNION ALL " and any(each.type.descriptor.canonical for each in fields):
                sql = self._by_canonical_form(Query(f"({sql})", fields), operator, Query(other, query.fields))
            else:
                sql += operator + other
        return Query(sql, fields)

    def _by_canonical_form(self, left: Query, operator: str, right: Query) -> str:
        """Return a set operation that compares canonical forms, and keeps a spelling of each row."""
        kinds, canonical = [each.type for each in left.fields], self._context.bindings.canonical
        distinct = f"SELECT DISTINCT ON ({', '.join(canonical(x.sql, x.type) for x in left.fields)}) * FROM"
        if operator == " UNION ":
            return f"({distinct} ({left.sql} UNION ALL {right.sql}))"
        rows = operator.join(self._context.canonical(x.sql, x.fields, kinds) for x in (left, right))
        same = " AND ".join(
            f"a.{x.sql} IS NOT DISTINCT FROM {canonical('b.' + x.sql, x.type)}" for x in left.fields
        )
        return bounded(f"(SELECT b.* FROM ({rows}) AS a JOIN ({distinct} {left.sql}) AS b ON {same})")

    def _values(self, node: Node, scope: NameScope) -> Query:
        scalars = ScalarCompiler(self._context, scope.over(FromItem()))
        rows = [list(map(scalars.value, row.expressions)) for row in node.expressions]
        fields = [
            each._replace(name=f"column{n}", sql=self._column(f"column{n}"))
            for n, each in enumerate(self._shared(node, rows), 1)
        ]
        kinds = [each.type for each in fields]
        listed = ", ".join(f"({', '.join(map(self._context.coerced, row, kinds))})" for row in rows)
        alias = f"{next(self._relations)}({', '.join(each.sql for each in fields)})"
        return Query(f"SELECT * FROM (VALUES {listed}) AS {alias}", fields)

    def _shared(self, node: Node, rows: Sequence[Sequence[CompiledField]]) -> list[CompiledField]:
        """Return the columns of the first row, with types that hold those of all rows."""
        what = node.key.upper()
        if len(set(map(len, rows))) != 1 or not rows[0]:
            raise self._parsed.error(node, f"each part of {what} must have the same number of columns")
        return [shared_field(each, what) for each in zip(*rows, strict=True)]

    # The clauses of SELECT.
    def _select(self, node: Node, outer: NameScope, *, is_transparent: bool = False) -> Query:
        """Compile a SELECT. The caller's filters can reach the tables of one that `is_transparent`."""
        args, source = node.args, FromItem()
        if args.get("from_"):
            source = self._joins(self._item(args["from_"].this, outer), args.get("joins") or (), outer)
        scope = NameScope(self._parsed, outer, source, windows=args.get("windows") or ())
        scalars, bindings = ScalarCompiler(self._context, scope), self._context.bindings
        sql, fields = self._select_list(node, scalars, is_transparent)
        rows = source.sql and f" FROM {source.sql}"
        if args.get("where"):
            rows += f" WHERE {scalars.condition(args['where'].this, source.scans)}"
        rest, grouped = self._after_groups(node, scalars), dict[str, str]()
        if args.get("group"):  # Last, because it depends on the columns that the other clauses use.
            rows += f" GROUP BY {self._group(args['group'], scalars, grouped)}"
        if grouped:
            scope.outputs.clear()
            with bindings.grouping(bindings.grouped | grouped):
                sql, fields = self._select_list(node, scalars, is_transparent)
                rest = self._after_groups(node, scalars)
        if node.parent and any(each.is_destructive for each in bindings.routines):
            # DuckDB omits the calls of unused outputs. This condition uses all, and is always true.
            used = f"length(CAST(hash({', '.join(each.sql for each in fields)}) AS VARCHAR)) > 0"
            return Query(f"SELECT * FROM ({sql}{rows}{rest}) WHERE {used}", fields, ())
        return Query(sql + rows + rest, fields, source.scans if is_transparent else ())

    def _select_list(
        self, node: Node, scalars: ScalarCompiler, is_transparent: bool
    ) -> tuple[str, list[CompiledField]]:
        scope, args = scalars.scope, node.args
        for item in node.expressions:
            scope.outputs += self._outputs(item, scalars)
            if len(scope.outputs) > COLUMNS_MAX:
                raise self._parsed.error(item, f"a query can return at most {COLUMNS_MAX} columns", "54011")
        fields = [
            each._replace(sql=self._column(each.name), origin=each.origin if is_transparent else None)
            for each in scope.outputs
        ]
        sql = "SELECT "
        if distinct := args.get("distinct"):
            on = distinct.args["on"].expressions if distinct.args.get("on") else ()
            keys = ", ".join(self._key(scalars, each) for each in on)
            if not on and any(each.type.descriptor.canonical for each in scope.outputs):
                keys = ", ".join(self._compared(each, scope.outputs) for each in scope.outputs)
            sql += f"DISTINCT ON ({keys}) " if keys else "DISTINCT "
        sql += ", ".join(f"{a.sql} AS {b.sql}" for a, b in zip(scope.outputs, fields, strict=True))
        return sql, fields

    def _after_groups(self, node: Node, scalars: ScalarCompiler) -> str:
        filters = (node.args[name] for name in ("having", "qualify") if node.args.get(name))
        return "".join(f" {x.key.upper()} {scalars.condition(x.this)}" for x in filters) + self._tail(
            node, scalars
        )

    def _outputs(self, item: Node, scalars: ScalarCompiler) -> list[CompiledField]:
        if not item.is_star:
            value = scalars.value(item.unalias())
            is_named = item.key == "column" and value.name.lower() == item.name.lower()
            return [value if is_named else value._replace(name=output_name(item))]
        fields, select = scalars.scope.star(item), item.parent
        if (
            select.parent
            and select.parent.key == "exists"
            and not any(map(select.args.get, ("group", *_TAIL)))
        ):
            return [CompiledField("", "TRUE", DataType.BOOL)]  # Its columns need not be fetched.
        return [self._context.grouped(each.use()) for each in fields]

    def _key(self, scalars: ScalarCompiler, node: Node) -> str:
        """Compile an item of ORDER BY or DISTINCT ON."""
        return self._compared(self._key_value(scalars, node), scalars.scope.outputs)

    def _compared(self, value: CompiledField, outputs: Sequence[CompiledField]) -> str:
        """Return the canonical form of a key if it needs one, or else its output position if it has one."""
        if value.type.descriptor.canonical and not is_random(value.sql):  # A copy would draw again.
            return self._context.bindings.canonical(value.sql, value.type)
        return next((str(n) for n, each in enumerate(outputs, 1) if each is value), _position(value, outputs))

    def _key_value(
        self, scalars: ScalarCompiler, node: Node, *, prefers_output: bool = True
    ) -> CompiledField:
        outputs = scalars.scope.outputs
        if node.key == "literal" and type(position := scalars.constant(node)) is int:
            if not 1 <= position <= len(outputs):
                raise self._parsed.error(
                    node, f"the output position must be from 1 to {len(outputs)}", "42P10"
                )
            return outputs[position - 1]
        is_name = prefers_output and node.key == "column" and not node.table
        return (find_field(self._parsed, node.this, outputs) if is_name else None) or scalars.value(node)

    def _group(self, node: Node, scalars: ScalarCompiler, grouped: dict[str, str]) -> str:
        """Compile GROUP BY, and add its entries of `Bindings.grouped` to `grouped`."""

        def key(item: Node) -> str:
            if item.key in GROUPINGS:
                return f"{GROUPINGS[item.key]}({', '.join(map(key, item.expressions))})"
            value = self._key_value(scalars, item, prefers_output=False)
            sql = self._compared(value, scalars.scope.outputs)
            if value.type.descriptor.canonical and not is_random(value.sql):
                # The key is NULL in a grouping set that lacks it.
                grouped[value.sql] = f"CASE WHEN {sql} IS NOT NULL THEN min({value.sql}) END"
            return sql

        keys = list(map(key, node.expressions))
        if not keys:
            return "ALL" if node.args.get("all") else ""
        if any(each.startswith(("ROLLUP", "CUBE", "GROUPING")) for each in keys):
            return ", ".join(keys)
        # A primary key determines the other columns of its table.
        for _, fields in scalars.scope.source.tables:
            origins = [(each.origin, each) for each in fields if each.origin]
            for scan in dict.fromkeys(origin[0] for origin, _ in origins):
                used = {
                    name: _position(each, scalars.scope.outputs)
                    for (owner, name), each in origins
                    if owner is scan and name in scan.used
                }
                spelled = {name for (owner, name), each in origins if owner is scan and each.sql in grouped}
                if scan.schema.primary_key and all(
                    used.get(name) in keys or name in spelled for name in scan.schema.primary_key
                ):
                    keys += (each for name, each in used.items() if name not in spelled)
        return ", ".join(dict.fromkeys(keys))

    def _tail(self, node: Node, scalars: ScalarCompiler) -> str:
        order, limit, offset = map(node.args.get, _TAIL)
        sql = scalars.order(order, partial(self._key, scalars)) if order else ""
        if order and (limit or offset):  # Pages must not overlap where the keys tie.
            sql += "".join(f", {n + 1} NULLS FIRST" for n in range(len(scalars.scope.outputs)))
        for word, clause in (("LIMIT", limit), ("OFFSET", offset)):
            if clause:
                sql += f" {word} {self._count(word, clause, scalars)}"
        return sql

    def _count(self, word: str, clause: Node, scalars: ScalarCompiler) -> str:
        node = clause.expression
        value = scalars.value(node)
        if not value.type.is_integer or (isinstance(value.constant, int) and value.constant < 0):
            raise self._parsed.error(node, f"{word} must be a non-negative integer")
        return str(min(value.constant, _ROWS_MAX)) if isinstance(value.constant, int) else value.sql

    # FROM.
    def _item(self, node: Node, outer: NameScope, lateral: NameScope | None = None) -> FromItem:
        """Compile one FROM item. `lateral` also sees the items to its left."""
        alias = node.args.get("alias")
        if node.key == "lateral":
            query = self._query(node.this, lateral or outer)
            source = self._aliased(f"LATERAL ({query.sql})", query.fields, alias)
        elif node.key == "table":
            self._only(node, "this", "alias", "joins", "db" if node.this.key == "identifier" else "")
            if node.this.key == "identifier":
                source = self._table(node, alias, outer)
            elif node.this.key == "relation":
                self._session = self._context.session(node.this)
                source = self._scan(node.this.value, node.this.value.column_names, alias)
            else:
                source = self._series(node.this, alias, lateral or outer)
        elif node.key == "subquery" and not node.holds_query:
            if alias:
                raise self._parsed.unsupported(alias, "an alias for a join is not supported; use a subquery")
            self._only(node, "this", "joins")
            source = self._item(node.this, outer, lateral)
        else:
            query = self._query(node, outer, "alias", "joins")
            source = self._aliased(f"({query.sql})", query.fields, alias)
        if not node.args.get("joins"):
            return source
        source = self._joins(source, node.args["joins"], outer)
        return source._replace(sql=f"({source.sql})")

    def _table(self, node: Node, alias: Node | None, scope: NameScope) -> FromItem:
        if not node.db and (cte := scope.cte(node.this)):
            return self._aliased(cte.sql, cte.fields, alias, node.name)
        schema = named_table(self._parsed, node, self._catalog)
        names = visible_names(schema, self._catalog)
        if schema.view and self._expands_views:
            query = self._view(schema)
            named = {  # A view of an earlier release has recorded no declared types.
                x.name: each._replace(name=x.name, declared=x.declared or each.declared)
                for x, each in zip(schema.columns, query.fields, strict=True)
            }
            source = self._aliased(f"({query.sql})", [named[name] for name in names], alias, schema.name)
            return source._replace(scans=query.scans)
        source = self._scan(schema, names, alias)
        self.tables[node] = source.scans[0]
        return source

    def _scan(self, schema: TableSchema, names: Sequence[str], alias: Node | None) -> FromItem:
        if (key := (schema.id, schema.name)) not in self._stored:
            self._stored[key] = {name: self._column(name) for name in schema.column_names}
        scan, stored, columns = TableScan(schema), self._stored[key], {x.name: x for x in schema.columns}
        fields = [
            CompiledField(
                name, stored[name], columns[name].type, (scan, name), declared=columns[name].declared
            )
            for name in names
        ]
        if alias and not self._expands_views:  # A list of column aliases depends on the columns' positions.
            scan.used.update(names[: len(alias.columns)])
        source = self._aliased(f"t{self._context.pushdown.add(scan)}", fields, alias, label_of(schema))
        return source._replace(scans=(scan,))

    def _view(self, view: TableSchema) -> Query:
        """Compile a view's query in a scope of its own, which the caller's WITH queries do not reach."""
        outer = self._parsed, self._catalog
        try:
            with opened(view, self._catalog) as (self._parsed, self._catalog):
                node, scope = self._parsed.tree, NameScope(self._parsed)
                clauses = {name for name, value in node.args.items() if value}
                if node.key != "select" or clauses - {"expressions", "from_", "joins", "where"}:
                    return self._query(node, scope)
                if any(
                    each.key == "window" or aggregate_of(each) for x in node.expressions for each in x.walk()
                ):
                    return self._query(node, scope)
                query = self._select(node, scope, is_transparent=True)
                return query._replace(sql=bounded(query.sql))
        finally:
            self._parsed, self._catalog = outer

    def _series(self, node: Node, alias: Node | None, scope: NameScope) -> FromItem:
        if node.this != "generate_series":
            raise self._parsed.unsupported(node, f"the table function {node.name}() is not supported in FROM")
        bounds = list(map(ScalarCompiler(self._context, scope.over(FromItem())).value, node.expressions))
        if len(bounds) not in (2, 3) or not all(each.type.is_integer for each in bounds):
            raise TypeMismatchError("generate_series() takes integers: start, stop and optionally step")
        name = alias.name if alias else node.this
        field = CompiledField(name, self._column(name), DataType.INT64)
        source = self._aliased(f"generate_series({', '.join(b.sql for b in bounds)})", [field], alias, name)
        return source._replace(sql=f"{source.sql}({field.sql})")

    def _aliased(
        self, sql: str, fields: Sequence[CompiledField], alias: Node | None, name: str = ""
    ) -> FromItem:
        relation = next(self._relations)
        renamed = self._renamed(fields, alias)
        visible = tuple(each.seen_as(f"{relation}.{each.sql}") for each in renamed)
        return FromItem(f"{sql} AS {relation}", visible, ((alias.name if alias else name, visible),))

    def _renamed(self, fields: Sequence[CompiledField], alias: Node | None) -> list[CompiledField]:
        names = [name_of(self._parsed, each).name for each in alias.columns] if alias else []
        if alias and len(names) > len(fields):
            raise self._parsed.error(
                alias, f"{alias.name!r} has only {counted(len(fields), 'column')}", "42P10"
            )
        return [each._replace(name=names[n]) if n < len(names) else each for n, each in enumerate(fields)]

    def _joins(self, left: FromItem, joins: Sequence[Node], outer: NameScope) -> FromItem:
        before = FromItem()  # The items before the last comma, which binds less tightly than JOIN.
        for join in joins:
            right = self._item(join.this, outer, outer.over(before.joined(",", left)))
            if not join.is_comma:
                left = self._join(join, left, right, outer.over(before))
            else:
                before, left = before.joined(",", left), right
        return before.joined(",", left)

    def _join(self, node: Node, left: FromItem, right: FromItem, outer: NameScope) -> FromItem:
        side, on, using = node.text("side") or "INNER", node.args.get("on"), node.args.get("using")
        n_conditions = sum(map(bool, (on, using, node.text("method"))))
        if n_conditions > 1 or (side != "INNER" and not n_conditions):
            raise self._parsed.error(node, "the join needs exactly one of ON, USING and NATURAL")
        both = left.joined(f" {side} JOIN", right)
        scalars = ScalarCompiler(self._context, outer.over(both))
        # The condition removes no rows from the preserved side of an outer join.
        filtered = {"INNER": both.scans, "LEFT": right.scans, "RIGHT": left.scans, "FULL": ()}[side]
        conditions = [scalars.condition(on, filtered)] if on else []
        pairs, merged = join_columns(self._parsed, node, left, right), []
        for pair in pairs:
            conditions.append(scalars.equality(pair[0], pair[1], filtered))
            merged.append(pair[side == "RIGHT"])
            if side == "FULL":
                kind = shared_type(pair, "USING")
                listed = ", ".join(self._context.coerced(each, kind) for each in pair)
                merged[-1] = CompiledField(pair[0].name, f"coalesce({listed})", kind)
        for scan in {"INNER": (), "FULL": both.scans}.get(side, filtered):
            scan.is_nullable = True
        return both.merging(pairs, merged)._replace(sql=f"{both.sql} ON {' AND '.join(conditions) or 'TRUE'}")


def _always_has_a_row(query: Node) -> bool:
    """Return whether a query aggregates all its rows into one, which it returns even if there are none."""
    while query.key == "subquery" and "limit" not in query.args:
        query = query.this
    if query.key != "select" or any(
        query.args.get(x) for x in ("group", "having", "qualify", "limit", "offset")
    ):
        return False
    parts = (
        x for each in query.expressions for x in each.walk(lambda node: node.key in ("subquery", "exists"))
    )
    return any(aggregate_of(each) and "over" not in each.args for each in parts)


def _set_operator(node: Node) -> str:
    return f" {node.key.upper()}{'' if node.args.get('distinct') else ' ALL'} "


def _position(value: CompiledField, outputs: Sequence[CompiledField]) -> str:
    return next((str(n) for n, each in enumerate(outputs, 1) if each.sql == value.sql), value.sql)
