"""Builds the logical plan of a query from its tree; any clause that is not listed here is an error."""

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, NamedTuple, cast

from msgspec.structs import replace

from crescando.catalog.sources import require_current
from crescando.client.execution.dispatcher import Catalog
from crescando.common.lazy import lazy_import
from crescando.errors import UnknownColumnError, counted
from crescando.expressions.expression import Literal, Ordering
from crescando.query.bind.correlation import rank_correlated_limit
from crescando.query.bind.expansion import ViewCatalog, opened, visible_names
from crescando.query.bind.expressions import ExpressionBinder, NodeLocation, Use, session_key
from crescando.query.bind.scope import Names, NameScope, find_field
from crescando.query.bind.translate import check_args, label_of, name_of, named_table
from crescando.query.logical import walk
from crescando.query.logical.errors import check_width, too_deep
from crescando.query.logical.plan import (
    COMMA,
    CommonTable,
    Distinct,
    Field,
    Filter,
    GroupBy,
    GroupingSet,
    Join,
    Limit,
    Merged,
    OneRow,
    Operator,
    Output,
    Project,
    Query,
    Reference,
    Scan,
    Series,
    SetOperation,
    SortBy,
    SubqueryScan,
    Values,
    Window,
    With,
)
from crescando.schema import TableSchema
from crescando.sql.aggregates import aggregate_of
from crescando.sql.tree import SET_OPERATIONS, Node, Parsed, RowLock

if TYPE_CHECKING:
    from crescando.query.extras import has_duckdb
    from crescando.query.logical.given_rows import query_of
    from crescando.query.logical.grouping import determined_fields
    from crescando.query.logical.locks import place_clauses
else:
    lazy_import(globals(), "crescando.query.extras", "has_duckdb")
    lazy_import(globals(), "crescando.query.logical.given_rows", "query_of")
    lazy_import(globals(), "crescando.query.logical.grouping", "determined_fields")
    lazy_import(globals(), "crescando.query.logical.locks", "place_clauses")

GIVEN_ROWS = "given rows"
"""The kind of a query whose `value` is its result."""

_TAIL = ("order", "limit", "offset")
_AROUND = ("with_", *_TAIL)
_CLAUSES = {
    "select": ("expressions", "distinct", "from_", "joins", "where", "group", "having", "qualify", "windows"),
    "values": ("expressions",),
    **dict.fromkeys(SET_OPERATIONS, ("this", "expression", "distinct")),
    **dict.fromkeys(("subquery", "paren"), ("this",)),
}

_Item = tuple[Operator, Names]


class WriteSources(NamedTuple):
    """What the expressions of a write can read."""

    common: Sequence[CommonTable]
    target: Scan
    other: Operator | None
    """The items of FROM or USING."""
    outer: NameScope
    """The scope of the rows to insert, which has only the WITH queries."""
    names: Names

    def scope(self, *versions: str) -> NameScope:
        """Return the scope of a clause in which `versions`, such as ``old``, also name the target."""
        fields = tuple(self.target.fields)
        return self.outer.over(Names(tables=tuple((each, fields) for each in versions))).over(self.names)


def bind(parsed: Parsed, catalog: Catalog, node: Node | None = None, *, expands_views: bool = True) -> Query:
    """Return the plan of a query, which is the whole statement or its `node`, or raise `StatementError`."""
    return QueryBinder(parsed, catalog, expands_views=expands_views).plan(node or parsed.tree)


class QueryBinder:
    """Binds one statement or view for one catalog. Unless it `expands_views`, they count as tables.

    Attributes
    ----------
    tables : dict
        What each table name has resolved to.
    uses : list of Use
        The uses of fields so far.
    has_locks : bool
        Whether a query or view so far has a locking clause.
    """

    def __init__(self, parsed: Parsed, catalog: Catalog, *, expands_views: bool = True) -> None:
        self._parsed, self._catalog, self._expands_views = parsed, catalog, expands_views
        self._n_items = 0
        self._views: dict[str, Query] = {}
        self.tables: dict[Node, Scan] = {}
        self.uses: list[Use] = []
        self.has_locks = False
        self.may_have_gaps: list[TableSchema] = []
        """The named views, and the tables with options, which all followed ones have."""
        self._locking: dict[Node, Query] = {}
        self._in_step_of: set[CommonTable] = set()
        self._outer_uses: dict[Query, list[Use]] = {}

    def at(self, node: Node | None) -> NodeLocation:
        """Return the location of a node."""
        return NodeLocation(self._parsed, node)

    def plan(self, node: Node) -> Query:
        """Bind a query that no other encloses."""
        try:
            return self._query(node, NameScope(self._parsed))
        except RecursionError:
            raise too_deep(self.at(node)) from None

    def write(self, node: Node) -> WriteSources:
        """Bind the tables of a write, except for the source of a MERGE."""
        common, outer = self._with(node.args.get("with_"), NameScope(self._parsed))
        (target, names), other = self._item(node.this, NameScope(self._parsed)), None
        if node.key != "merge" and (sources := node.args.get("sources")):
            other, further = self._item(sources, outer.over(names))
            names = names.joined(further)
        return WriteSources(common, cast(Scan, target), other, outer, names)

    def expressions(self, scope: NameScope) -> ExpressionBinder:
        """Return the binder for the expressions of a scope."""
        return ExpressionBinder(scope, self.subquery, self.uses)

    def subquery(self, node: Node, scope: NameScope, *handled: str) -> Query:
        """Bind a query without its own parentheses. The caller takes care of the arguments `handled`."""
        if node.key != "subquery" or any(map(node.args.get, _AROUND)):
            return self._query(node, scope, *handled)
        self._only(node, "this", *handled)
        return self._query(node.this, scope)

    def _only(self, node: Node, *understood: str) -> None:
        check_args(self._parsed, node, *understood)

    # Queries.
    def _query(self, node: Node, scope: NameScope, *handled: str) -> Query:
        if node.key == GIVEN_ROWS:
            return query_of(node.value, self.at(node))
        if node.key not in _CLAUSES:
            raise self._parsed.error(node, "expected a query")
        self._only(node, *_CLAUSES[node.key], *_AROUND, *handled)
        n_items, n_uses, clause = self._n_items, len(self.uses), node.args.get("with_")
        common, scope = self._with(clause, scope)
        if node.key == "select":
            query = self._select(node, scope)
        elif node.key in ("subquery", "paren"):
            query = self._enclosed(node, self._query(node.this, scope), scope)
        else:
            query = self._values(node, scope) if node.key == "values" else self._set_operation(node, scope)
            if any(map(node.args.get, _AROUND)):
                self._note_outer_uses(query, n_items, n_uses)
                query = self._enclosed(node, query, scope)
        if clause:
            query.rewrite(With(query.root, common, bool(clause.args.get("recursive"))))
        if n_items:
            self._note_outer_uses(query, n_items, n_uses)
        if isinstance(node.value, RowLock):
            self.has_locks, query.lock = True, node.value
        rank_correlated_limit(query)
        if self.has_locks:
            place_clauses(query)
        if query.lock:  # A translation repeats some operands, which must lock their rows once.
            copies = (
                each
                for other, each in self._locking.items()
                if other.start == node.start and other.equals(node)
            )
            query.location, self._locking[node] = next(copies, query).location, query
        return query

    def _note_outer_uses(self, query: Query, n_items: int, n_uses: int) -> None:
        """Record a query's uses of outer columns, given the numbers of items and uses that preceded it."""
        uses = [each for each in dict.fromkeys(self.uses[n_uses:]) if each.target.item <= n_items]
        self._outer_uses[query], query.outer = uses, [each.reference for each in uses]

    def _as_query(self, root: Operator, node: Node) -> Query:
        return Query(root, self.at(node), is_nested=node.parent is not None)

    def _with(self, node: Node | None, outer: NameScope) -> tuple[list[CommonTable], NameScope]:
        if not node:
            return [], outer
        common: dict[str, CommonTable] = {}
        scope = NameScope(self._parsed, outer, common=common)
        for cte in node.expressions:
            if cte.alias in common:
                raise self._parsed.error(cte, f"the WITH query {cte.alias!r} is defined twice", "42712")
            tables = (each for each in cte.this.walk() if each.key == "table" and not each.db)
            if node.args.get("recursive") and any(each.name.lower() == cte.alias.lower() for each in tables):
                common[cte.alias] = self._recursive(cte, scope)
            else:
                common[cte.alias] = self._common_table(cte, self._query(cte.this, scope))
        return list(common.values()), scope

    def _common_table(self, cte: Node, query: Query) -> CommonTable:
        # Only DuckDB materializes. The other executors inline nothing volatile, so their rows are the same.
        is_materialized = cte.args.get("materialized") and has_duckdb()
        return CommonTable(self._renamed(query.names, cte.args["alias"]), query, is_materialized)

    def _recursive(self, cte: Node, scope: NameScope) -> CommonTable:
        body, error = cte.this, self._parsed.error
        while body.key == "subquery" and not any(map(body.args.get, _AROUND)):
            body = body.this
        if body.key != "union":
            raise error(cte, "a recursive query must have the form: start UNION [ALL] step", "42P19")
        self._only(body, *_CLAUSES["union"])
        if not body.args["distinct"] and _always_has_a_row(body.expression):
            problem = "a recursive step that aggregates without GROUP BY never ends; add HAVING"
            raise error(body.expression, problem, "42P19")
        n_items, n_uses, start = self._n_items, len(self.uses), self._query(body.this, scope)
        # The step's scans must refer to the whole union, or a rule could take their rows for the start's.
        table = self._common_table(cte, self._combined([body], [start, start]))
        table.is_recursive = True
        self._in_step_of.add(table)
        step = self._query(body.expression, NameScope(self._parsed, scope, common={cte.alias: table}))
        self._in_step_of.remove(table)
        table.query.rewrite(self._combined([body], [start, step]).root)
        self._note_outer_uses(table.query, n_items, n_uses)
        return table

    def _set_operation(self, root: Node, scope: NameScope) -> Query:
        chain = [root]  # Iterative, since a chain may be hundreds long.
        while chain[0].this.key in SET_OPERATIONS:
            chain.insert(0, chain[0].this)
        operands = (chain[0].this, *(each.expression for each in chain))
        return self._combined(chain, [self._query(each, scope) for each in operands])

    def _combined(self, chain: Sequence[Node], operands: Sequence[Query]) -> Query:
        self._require_one_width(chain[-1], (len(each.names) for each in operands))
        operators = [each.key.upper() + ("" if each.args.get("distinct") else " ALL") for each in chain]
        fields = Names.of("", operands[0].names).fields
        return self._as_query(SetOperation(fields, operands, operators), chain[-1])

    def _values(self, node: Node, scope: NameScope) -> Query:
        terms = self.expressions(scope.over(Names()))
        rows = [terms.listed(row.expressions) for row in node.expressions]
        self._require_one_width(node, map(len, rows))
        names = [f"column{n + 1}" for n in range(len(rows[0]))]
        return self._as_query(Values(Names.of("", names).fields, rows), node)

    def _require_one_width(self, node: Node, widths: Iterable[int]) -> None:
        if len(found := set(widths)) != 1 or 0 in found:
            problem = f"each part of {node.key.upper()} must have the same number of columns"
            raise self._parsed.error(node, problem)

    def _enclosed(self, node: Node, inner: Query, outer: NameScope) -> Query:
        scope = outer.over(self._names(inner.names, None))
        source, location = SubqueryScan.of(inner, scope.source.fields), self.at(node)
        scope.outputs += (Output(each.name, Reference(each, location), location) for each in source.fields)
        terms = self.expressions(scope)
        order = walk.with_keys(terms.order(node.args.get("order"), terms.sort_key), walk.without_aliases)
        return self._as_query(self._sorted_and_limited(source, node, order, terms), node)

    def _select(self, node: Node, outer: NameScope) -> Query:
        root: Operator = OneRow(())
        args, names = node.args, Names()
        if args.get("from_"):
            root, names = self._joins(self._item(args["from_"].this, outer), args.get("joins"), outer)
        scope = NameScope(self._parsed, outer, names, windows=args.get("windows") or ())
        terms, outputs, n_uses = self.expressions(scope), scope.outputs, len(self.uses)
        for item in node.expressions:
            if not item.is_star:
                outputs += terms.outputs(item)
            elif _ignores_outputs(node) and scope.star(item):
                outputs.append(Output("", Literal(True), self.at(item)))
            else:
                outputs += terms.outputs(item)
                check_width(outputs)  # Nested stars can double the width at each level.
        # Any clause can add a call, so all are bound before the operators are stacked.
        distinct, group = args.get("distinct"), args.get("group")
        on = distinct.args.get("on") if distinct else None
        distinct_keys = list(map(terms.sort_key, on.expressions)) if on else []
        where = terms.clause(node, "where")
        keys = list(map(terms.group_key, group.expressions)) if group else []
        having, qualify = terms.clause(node, "having"), terms.clause(node, "qualify")
        order = terms.order(args.get("order"), terms.sort_key)
        aggregates = [each for each in terms.calls if not each.window]
        windows = [each for each in terms.calls if each.window]

        if any(isinstance(each, GroupingSet) for each in keys):
            used = {each.target for each in self.uses[n_uses:]}
            keys += [Reference(each, self.at(group)) for each in determined_fields(root, keys, used)]

        if where is not None:
            root = Filter(root, where, self.at(args["where"]))
        if group or aggregates or having is not None:
            root = GroupBy(root, keys, aggregates, self.at(group or node), bool(group) and not keys)
        if having is not None:
            root = Filter(root, having, self.at(args["having"]))
        if windows or qualify is not None:
            root = Window(root, windows)
        if qualify is not None:
            root = Filter(root, qualify, self.at(args["qualify"]))
        root = Project(root, outputs)
        if distinct:
            root = Distinct(root, distinct_keys)
        query = self._as_query(self._sorted_and_limited(root, node, order, terms), node)
        query.negative_position = terms.negative_position
        return query

    def _sorted_and_limited(
        self, root: Operator, node: Node, order: Sequence[Ordering], terms: ExpressionBinder
    ) -> Operator:
        if order:
            root = SortBy(root, order, self.at(node.args["order"]))
        count, offset = terms.clause(node, "limit"), terms.clause(node, "offset")
        if count is None and offset is None:
            return root
        return Limit(root, count, offset, self.at(node.args.get("limit")), self.at(node.args.get("offset")))

    # FROM.
    def _item(self, node: Node, outer: NameScope, lateral: NameScope | None = None) -> _Item:
        """Bind one item with its own joins. `lateral` also sees the items to its left."""
        alias = node.args.get("alias")
        if node.key == "table":
            self._only(node, "this", "alias", "joins", "db" if node.this.key == "identifier" else "")
            is_call = node.this.key not in ("identifier", "relation")
            item = self._series(node.this, alias, lateral or outer) if is_call else self._table(node, outer)
        elif node.key == "subquery" and not node.holds_query:
            if alias:
                raise self._parsed.unsupported(alias, "an alias for a join is not supported; use a subquery")
            self._only(node, "this", "joins")
            item = self._item(node.this, outer, lateral)
        else:
            if is_lateral := node.key == "lateral":
                query = self.subquery(node.this, lateral or outer)
            else:
                query = self.subquery(node, outer, "alias", "joins")
            names = self._names(query.names, alias)
            scan = SubqueryScan(names.fields, query, range(len(names.fields)), is_lateral=is_lateral)
            item = _linked(scan), names
        return self._joins(item, node.args.get("joins"), outer)

    def _table(self, node: Node, scope: NameScope) -> _Item:
        alias, relation = node.args.get("alias"), node.this if node.this.key == "relation" else None
        if not (relation or node.args.get("db")) and (common := scope.common_table(node.this)):
            common.is_used, names = True, self._names(common.names, alias, node.name)
            self.uses += self._outer_uses.get(common.query, ())
            scan = SubqueryScan(
                names.fields,
                common.query,
                range(len(names.fields)),
                common=common,
                is_working_table=common in self._in_step_of,
            )
            return _linked(scan), names
        schema = relation.value if relation else named_table(self._parsed, node, self._catalog)
        if schema.options or schema.view:
            self.may_have_gaps.append(schema)
        if schema.options and not schema.view:
            require_current(schema)
        columns = visible_names(schema, self._catalog)
        query = self._view(schema) if schema.view and self._expands_views else None
        names = self._names(columns, alias, label_of(schema), schema.name)
        n_aliases = len(alias.columns) if alias else 0
        if query:
            positions = list(map(schema.column_names.index, columns))
            return _linked(SubqueryScan(names.fields, query, positions, schema, n_aliases)), names
        table = Scan(names.fields, schema, columns, n_aliases)
        if relation:
            table = replace(table, is_served=True, session=session_key(relation))
        self.tables[node] = table
        return table, names

    def _view(self, view: TableSchema) -> Query:
        require_current(view)
        # Within a view, each use counts towards the limits.
        if view.name not in self._views or isinstance(self._catalog, ViewCatalog):
            with opened(view, self._catalog) as (parsed, catalog):
                binder = QueryBinder(parsed, catalog)
                self._views[view.name] = binder.plan(parsed.tree)
                self.has_locks |= binder.has_locks
        return self._views[view.name]

    def _series(self, node: Node, alias: Node | None, scope: NameScope) -> _Item:
        if node.this != "generate_series":
            raise self._parsed.unsupported(node, f"the table function {node.name}() is not supported in FROM")
        bounds = self.expressions(scope.over(Names())).listed(node.expressions)
        names = self._names([(alias or node).name], alias, node.this)
        return Series(names.fields, bounds), names

    def _names(self, columns: Sequence[str], alias: Node | None, label: str = "", table: str = "") -> Names:
        self._n_items += 1
        return Names.of(alias.name if alias else label, self._renamed(columns, alias), self._n_items, table)

    def _renamed(self, columns: Sequence[str], alias: Node | None) -> Sequence[str]:
        if not alias:
            return columns
        names = [name_of(self._parsed, each).name for each in alias.columns]
        if len(names) > len(columns):
            problem = f"{alias.name!r} has only {counted(len(columns), 'column')}"
            raise self._parsed.error(alias, problem, "42P10")
        return [*names, *columns[len(names) :]]

    def _joins(self, first: _Item, nodes: Sequence[Node] | None, outer: NameScope) -> _Item:
        if not nodes:
            return first
        # A comma binds less tightly than JOIN. `listed` and `before` have the items before the last one.
        listed: list[Operator] = []
        before, left = Names(), first
        for node in nodes:
            seen = before.joined(left[1])
            right = self._item(node.this, outer, outer.over(seen))
            if node.is_comma:
                listed.append(left[0])
                before, left = seen, right
            else:
                left = self._join(node, left, right, outer.over(before))
        source, *others = *listed, left[0]
        for each in others:
            source = Join(source, each, COMMA)
        return source, before.joined(left[1])

    def _join(self, node: Node, first: _Item, second: _Item, outer: NameScope) -> _Item:
        (source, left), (item, right) = first, second
        side, on, is_natural = node.text("side") or "INNER", node.args.get("on"), bool(node.text("method"))
        n_conditions = sum(map(bool, (on, node.args.get("using"), is_natural)))
        if n_conditions > 1 or (side != "INNER" and not n_conditions):
            raise self._parsed.error(node, "the join needs exactly one of ON, USING and NATURAL")
        both = left.joined(right)
        if on:
            return Join(source, item, side, self.expressions(outer.over(both)).expression(on)), both
        using = [
            (a, b, Field(a.name, None, b.item) if side == "FULL" else b if side == "RIGHT" else a)
            for a, b in self._equated(node, left, right)
        ]
        others = (each for each in both.fields if not any(each in fields for fields in using))
        names = Names((*(merged for *_, merged in using), *others), both.tables)
        location = self.at(node)
        equalities = [Reference(a, location) == Reference(b, location) for a, b, _ in using]
        merged = list(map(Merged._make, using)) if side == "FULL" else []
        return Join(source, item, side, walk.conjunction(equalities), merged), names

    def _equated(self, join: Node, left: Names, right: Names) -> list[tuple[Field, Field]]:
        """Return the columns that USING or NATURAL equates."""

        def column(name: Node, source: Names) -> Field:
            if found := find_field(self._parsed, name, source.fields):
                return found
            raise UnknownColumnError(name.name, source.tables[-1][0], tuple(f.name for f in source.fields))

        names = join.args.get("using") or []
        if join.args.get("method"):
            names = [Node("identifier", this=each.name) for each in left.fields]
            names = [name for name in names if find_field(self._parsed, name, right.fields)]
        pairs = [(column(name, left), column(name, right)) for name in names]
        if len(set(pairs)) < len(pairs):
            raise self._parsed.error(join, "USING names a column twice", "42701")
        return pairs


def _linked(scan: SubqueryScan) -> SubqueryScan:
    """Record which output of its query each field of a scan is."""
    if outputs := scan.query.pipeline.outputs:
        for field, at in zip(scan.fields, scan.positions, strict=True):
            field.definition = outputs[at]
    return scan


def _ignores_outputs(select: Node) -> bool:
    """Return whether the columns of ``*`` need not be fetched."""
    is_tested = select.parent is not None and select.parent.key == "exists"
    return is_tested and not any(map(select.args.get, ("group", *_TAIL)))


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
