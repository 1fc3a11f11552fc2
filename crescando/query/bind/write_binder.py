"""Binds INSERT, UPDATE and DELETE."""

from collections import Counter
from collections.abc import Sequence
from typing import Any

from crescando.catalog import sequences
from crescando.client.data.sources import is_generated
from crescando.client.execution.dispatcher import Catalog
from crescando.compute.statement.shape import Kind
from crescando.errors import NotSupportedError, TypeMismatchError, counted
from crescando.expressions.binder.generated import generated_error
from crescando.expressions.expression import Expr
from crescando.query.bind.binder import QueryBinder
from crescando.query.bind.conflict_targets import ConflictTargets
from crescando.query.bind.expressions import ExpressionBinder, is_copy
from crescando.query.bind.scope import Names, NameScope
from crescando.query.bind.translate import StatementTranslator, named_table
from crescando.query.logical import plan, walk
from crescando.query.logical.building import selecting
from crescando.query.logical.writes import (
    DEFAULT,
    Assignment,
    Change,
    Conflict,
    Insert,
    Returning,
    Write,
    is_only_for_queries,
)
from crescando.query.sequence_functions import has_sequence_call, is_sequence_call
from crescando.schema import ColumnDef, TableSchema
from crescando.sql.aggregates import AGGREGATES, SIGNATURES
from crescando.sql.clock import CLOCK, LATER_CLOCKS
from crescando.sql.dialects import EXPRESSION
from crescando.sql.information_schema import is_system_table
from crescando.sql.parser.queries import QueryParser
from crescando.sql.reader_zone import with_zone
from crescando.sql.tree import QUERIES, Node, Parsed

_FUNCTIONS_OF_ROWS = frozenset({*SIGNATURES, "generate_series", "unnest"})


class RowTerms(ExpressionBinder):
    """Binds expressions over one row."""

    def _call(self, node: Node) -> Expr:
        if node.this in AGGREGATES:
            raise self._error(node, self._misplaced_aggregate.format(node.this), "42803")
        if node.this in _FUNCTIONS_OF_ROWS or node.args.get("over"):
            problem = "an aggregate or window function is not allowed here; use a subquery"
            raise self._error(node, problem, "42803")
        return super()._call(node)


class _StorageTerms(RowTerms):
    """Also refuses the calls that only a query can evaluate."""

    def _call(self, node: Node) -> Expr:
        if is_sequence_call(node) or node.this in _FUNCTIONS_OF_ROWS:
            return StatementTranslator.expression(self, node)
        return super()._call(node)

    def _subquery(self, form: str, node: Node, tested: Node | None = None) -> Expr:
        term = super()._subquery(form, node, tested)
        match term:
            case plan.Reference(target=plan.Subquery() as subquery) if is_only_for_queries(subquery):
                return term if walk.fields([term]) else _as_subquery(term, term.location)
        return term


class ReturningTerms(_StorageTerms):
    """Also refuses subqueries."""

    def _subquery(self, form: str, node: Node, tested: Node | None = None) -> Expr:
        raise self.parsed.unsupported(node, "a subquery is not supported in RETURNING")


class WriteBinder(QueryBinder):
    """Binds one write."""

    def __init__(self, parsed: Parsed, catalog: Catalog, *, expands_views: bool) -> None:
        super().__init__(parsed, catalog, expands_views=expands_views)
        self._node = parsed.tree
        self._schema = self._stored_table(self._node.this)
        self._sources = self.write(self._node)
        self._target, fields = self._sources.target, tuple(self._sources.target.fields)
        self._label = fields[0].label or ""
        self._own = self._sources.outer.over(Names(fields, ((self._label, fields),), self._schema.name))
        """The scope that has only the target."""
        self._operands: dict[int, list[tuple[Node, plan.Query]]] = {}
        """The subqueries of the write's own expressions, by their offsets."""

    def statement(self) -> Write:
        """Return its plan."""
        node = self._node
        write = self._insert() if node.key == "insert" else self._change()
        has_query = self._operands or self._sources.other or (isinstance(write, Insert) and write.query)
        if self._sources.common and not has_query and not has_sequence_call(node):
            problem = "WITH is not supported in a write without a subquery"
            raise self._parsed.unsupported(node.args["with_"], problem)
        return write

    def _stored_table(self, node: Node) -> TableSchema:
        schema = named_table(self._parsed, node, self._catalog)
        if schema.view or is_system_table(schema):
            problem = f"writing to the view {schema.name!r} is not supported; write to its table"
            raise self._parsed.unsupported(node, problem)
        return schema

    def _terms[Terms: RowTerms](self, kind: type[Terms], scope: NameScope) -> Terms:
        return kind(scope, self._operand, self.uses)

    def _operand(self, node: Node, scope: NameScope) -> plan.Query:
        """Bind a subquery. A translation repeats some operands, whose copies must have one result."""
        known = self._operands.setdefault(node.start, [])
        for other, query in known:
            if not query.outer and is_copy(node, other):
                return query
        query = self.subquery(node, scope)
        uses = self._outer_uses.get(query)
        if uses and not self._node.args.get("sources") and all(_names_output(each.node) for each in uses):
            query = self.subquery(node, self._sources.outer)
        while isinstance(query.root, plan.SubqueryScan) and not query.lock:
            query = query.root.query
        known.append((node, query))
        return query

    def _version(self, label: str) -> Names:
        """Return further fields for the written row, which only a qualified name can reach."""
        return Names(tables=Names.of(label, self._target.names, self._target.fields[0].item).tables)

    def _returning(self) -> Returning:
        if not (clause := self._node.args.get("returning")):
            return Returning()
        is_before = dict.fromkeys(self._target.fields, self._node.key == "delete")
        versions = self._version("old").joined(self._version("new"))
        for label, fields in versions.tables:
            is_before.update(dict.fromkeys(fields, label == "old"))
        scope = self._sources.outer.over(versions).over(self._sources.names)
        stars = self._terms(ReturningTerms, scope)
        # A column of the target hides those of other tables.
        terms = self._terms(ReturningTerms, scope.over(self._own.source)) if self._sources.other else stars
        outputs = [x for item in clause.expressions for x in (stars if item.is_star else terms).outputs(item)]
        return Returning(outputs, is_before)

    # UPDATE and DELETE.
    def _change(self) -> Change:
        node, location = self._node, self.at(self._node)
        source: plan.Operator = self._target
        if other := self._sources.other:
            if any(label == self._label for label, _ in self._sources.names.tables[1:]):
                problem = f"the table name {self._label!r} is used twice; give one of them an alias"
                raise self._parsed.error(node.args["sources"], problem, "42712")
            for each in _listed_items(other):
                source = plan.Join(source, each, "INNER")
        returning, terms = self._returning(), self._terms(RowTerms, self._sources.scope())
        assignments = self._assignments(node, terms)
        if (condition := terms.clause(node, "where")) is not None:
            source = plan.Filter(source, condition, self.at(node.args["where"]))
        return Change(self._target, returning, location, Kind(node.key), source, assignments)

    def _assignments(self, owner: Node, terms: RowTerms) -> list[Assignment]:
        error, found, seen = self._parsed.error, list[Assignment](), set[str]()
        for item in owner.expressions:
            columns, right = [self._schema.column(each.name) for each in item.columns], item.expression
            if right.key == "default" and owner.key == "update":
                right = self._sequence_default(columns[0]) or right
            for column, node in zip(columns, item.columns, strict=True):
                if column.name in seen:
                    raise error(node, f"column {column.name!r} is assigned twice")
                if column.identity and column.identity.is_always and right is item.expression:
                    problem = f"column {column.name!r} is GENERATED ALWAYS and cannot be assigned"
                    raise error(node, problem, "428C9")
                seen.add(column.name)
            if len(columns) == 1:
                found.append(Assignment(columns, None if right.key == "default" else terms.expression(right)))
            elif right.key == "subquery" and owner.key == "update":
                found.append(Assignment(columns, self._row_subquery(right, len(columns), terms.scope)))
            else:
                raise error(item, "SET takes a list of column = expression, with one value per column")
        for assignment in found:
            for column in assignment.columns:
                if column.generated and assignment.value is not None:
                    raise generated_error(self._schema, column.name)
        return found

    def _sequence_default(self, column: ColumnDef) -> Node | None:
        """Return a column's default if it takes values from a sequence."""
        own = column.has_sequence and sequences.Sequence(self._schema, column).name
        sql = sequences.nextval_sql(own) if own else column.default
        if not sequences.sequences_in(sql):
            return None
        value = Node("paren", this=QueryParser.of(with_zone(sql, CLOCK.get().zone), EXPRESSION).expression())
        for each in value.walk():
            each.start = -1
            if each.key == "function" and each.this in LATER_CLOCKS:
                raise NotSupportedError(
                    f"column {column.name!r} cannot be set to DEFAULT, which calls both nextval() and "
                    f"{each.this}(); write out the expression with statement_timestamp()"
                )
        return value.linked()

    def _row_subquery(self, node: Node, width: int, scope: NameScope) -> Expr:
        query = self._operand(node, scope)
        if len(query.names) != width:
            problem = f"the subquery must return {counted(width, 'column')}, not {len(query.names)}"
            raise self._parsed.error(node, problem)
        return plan.Reference(plan.Subquery("VALUE", query), self.at(node))

    # INSERT.
    def _insert(self) -> Insert:
        node, returning = self._node, self._returning()
        targets, conflict, source = self._targets(node.columns), self._conflict(), node.expression
        query, rows, computed = None, list[Sequence[Any]](), list[int]()
        if not source:
            rows, computed = [[DEFAULT] * len(targets)], [0]
        elif source.key != "values" or source.args.get("with_"):
            query = self._operand(source, self._sources.outer)
        else:
            rows, computed = self._rows(source, targets)
        return Insert(
            self._target,
            returning,
            self.at(node),
            targets,
            query,
            rows,
            computed,
            overriding=node.text("overriding"),
            conflict=conflict,
        )

    def _targets(self, listed: Sequence[Node]) -> Sequence[ColumnDef]:
        if not listed:
            return self._schema.columns
        targets = [self._schema.column(each.name) for each in listed]
        counts = Counter(each.name for each in targets)
        if len(counts) < len(targets):
            raise self._parsed.error(
                listed[0], f"column {counts.most_common(1)[0][0]!r} is named twice", "42701"
            )
        for column in self._schema.columns:
            if not (column.nullable or is_generated(column) or column.name in counts):
                raise TypeMismatchError(
                    f"column {column.name!r} is NOT NULL and has no default; supply a value",
                    sqlstate="23502",
                    column=column.name,
                )
        return targets

    def _rows(self, values: Node, targets: Sequence[ColumnDef]) -> tuple[list[Sequence[Any]], list[int]]:
        """Return `Insert.rows` and `Insert.computed`."""
        rows, computed = list[Sequence[Any]](), list[int]()
        terms = self._terms(_StorageTerms, self._sources.outer)
        defaults = self._defaults_among_calls(values, targets)
        for item in values.expressions:
            if item.key == "rows":
                rows += item.value
                continue
            computed.append(len(rows))
            cells = (defaults.get(n, x) if x.key == "default" else x for n, x in enumerate(item.expressions))
            rows.append([self._cell(each, terms) for each in cells])
        return rows, computed

    def _defaults_among_calls(self, values: Node, targets: Sequence[ColumnDef]) -> dict[int, Node]:
        """Return, by position, the defaults that must draw from a sequence in turn with a column's calls."""
        rows = [each.expressions for each in values.expressions if each.key != "rows"]
        if not any(cell.key == "default" for row in rows for cell in row):
            return {}
        calling = {at for row in rows for at, cell in enumerate(row) if cell.args and has_sequence_call(cell)}
        defaults = ((at, self._sequence_default(each)) for at, each in enumerate(targets) if at in calling)
        return {at: each for at, each in defaults if each}

    def _cell(self, node: Node, terms: RowTerms) -> object:
        """Bind an item of VALUES. One that uses a sequence, and so may block, becomes a subquery."""
        if node.key == "default":
            return DEFAULT
        if not (node.args and has_sequence_call(node)):
            return terms.expression(node)
        return _as_subquery(self._terms(RowTerms, terms.scope).expression(node), self.at(node))

    def _conflict(self) -> Conflict | None:
        parsed, clause = self._parsed, self._node.args.get("conflict")
        action = self._node.text("alternative").upper()
        if action not in ("", "IGNORE", "REPLACE") or (action and clause):
            raise parsed.unsupported(
                None, f"INSERT OR {action}{' with ON CONFLICT' if clause else ''} is not supported"
            )
        if not (action or clause):
            return None
        excluded = self._version("excluded")
        terms = self._terms(_StorageTerms, self._sources.outer.over(excluded).over(self._own.source))
        keys = ConflictTargets(self._schema, terms).arbiters(clause)
        has_target = bool(clause and (clause.args.get("keys") or clause.args.get("constraint")))
        if clause is None or not clause.expressions:
            return Conflict(action or "DO NOTHING", keys, has_target=has_target)
        if not keys:
            problem = f"ON CONFLICT needs a primary key, and table {self._schema.name!r} has none"
            raise parsed.error(clause, problem, "42P10")
        if len(keys) > 1:
            raise parsed.error(
                clause, "the table has several unique keys; write ON CONFLICT (columns) DO UPDATE"
            )
        assignments, condition = self._assignments(clause, terms), terms.clause(clause, "where")
        for _, query in (pair for each in self._operands.values() for pair in each):
            if query.outer:
                raise query.outer[0].location.unsupported(
                    "a correlated subquery is not supported in ON CONFLICT"
                )
        return Conflict("DO UPDATE", keys, assignments, condition, excluded.tables[0][1], has_target)


def _as_subquery(value: Expr, location: plan.Location) -> Expr:
    """Return ``(SELECT value)``, for an expression without columns that only a query can evaluate."""
    return plan.Reference(plan.Subquery("VALUE", selecting(plan.OneRow(()), [value], location)), location)


def _listed_items(source: plan.Operator) -> list[plan.Operator]:
    """Return the comma-separated items of FROM or USING."""
    if isinstance(source, plan.Join) and source.side == plan.COMMA:
        return [*_listed_items(source.left), source.right]
    return [source]


def _names_output(column: Node) -> bool:
    """Check for an alias in ORDER BY or GROUP BY, which does not make a write's subquery correlated."""
    node, name = column, column.name.lower()
    while node.parent and node.parent.key not in QUERIES:
        node = node.parent
    is_key = node.arg_key in ("order", "group") and not column.table
    return is_key and any(each.alias.lower() == name for each in node.parent.expressions)
