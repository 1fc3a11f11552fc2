"""Matches a logical plan with the clauses of one read.

Where possible, a view, a WITH query or a subquery of FROM is *merged*: its expressions replace its columns,
and the query takes its clauses. `joins.query` extends this to several tables.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import nullcontext, suppress
from typing import Self

from crescando.client.expressions.draws import DRAWS
from crescando.client.expressions.expression import (
    CLOCKS,
    Call,
    ColumnName,
    Expr,
    InList,
    Literal,
    Ordering,
    call,
    conjuncts,
    connect,
)
from crescando.client.expressions.parameters import placeholders
from crescando.errors import StatementError
from crescando.query.describe import columns_of
from crescando.query.expansion import NESTING_MAX, naming_errors
from crescando.query.logical import plan, walk
from crescando.query.translate import AGGREGATES
from crescando.schema import ColumnDef, DataType, TableSchema
from crescando.sql.constant import Numeral
from crescando.sql.tree import COMPARISON_SYMBOLS, Node

AGGREGATE_PREFIX = "aggregate_"
"""Prefix of the calls that stand for aggregates until `GroupClauses` replaces them by columns."""

_MERGED_NODES_MAX, _MERGED_DEPTH_MAX = 512, 16
"""Bounds on a merged expression, which can double with each level of views."""

_SUM_FORMS = {"widen": "wide", "float8up": "checked"}

_NULL = Literal(None)

Relation = plan.Table | plan.Derived


class UnmergeableError(Exception):  # A signal, not an error.
    """The plan has a part that this executor lacks."""


class Select:
    """The clauses of a query as expressions over its table's columns, or those of a part of `outer`.

    Raises `UnmergeableError`, or `StatementError` for a misplaced aggregate.

    Attributes
    ----------
    view : Select or None
        The merged query that is the only source.
    names : sequence of str
        The columns of the first source; none without FROM.
    """

    schema = TableSchema("", (), "")
    table_name = ""
    names: Sequence[str] = ()
    view: Select | None = None

    def __init__(self, query: plan.Query, outer: Select | None = None) -> None:
        if not isinstance(query, plan.Select) or query.distinct or query.qualify is not None:
            raise UnmergeableError
        self.query, self.parsed, self.node = query, query.parsed, query.node
        self._depth: int = outer._depth + 1 if outer and outer.parsed is query.parsed else 0
        # Nothing but DuckDB's path would report a type error in an unused WITH query.
        is_inlined = not query.may_recurse and all(x.is_used and not x.is_materialized for x in query.common)
        if not is_inlined or self._depth > NESTING_MAX or (outer and not query.source):
            raise UnmergeableError
        self._terms: dict[plan.Operand, Expr] = dict(outer._terms) if outer and query.outer else {}
        self._input_order: list[Ordering] = []
        if query.source:
            self._sources(query.source)
        self.is_distinct = query.distinct is not None
        self.items = [(each.name, self._output(each)) for each in query.outputs]
        view = self.view
        self.where: Expr | None = None if view is None else view.where
        self.group_by: list[Expr]
        self.having: Expr | None
        if view is not None and view.is_grouped:
            self._filter_groups(view, self._clause(query.where))
        else:
            if query.where is not None:
                self._where(query.where)
            self.group_by = [] if query.group is None else self._group_by(query.group)
            self.having = self._clause(query.having)
        self.order_by = [Ordering(self.term(x.term), x.is_descending, x.are_nulls_first) for x in query.order]
        self.order_by = self.order_by or self._input_order
        self.bounds = self._row_count(query.offset), self._row_count(query.limit)
        self.has_limit, self.has_offset = query.limit is not None, query.offset is not None
        self._refuse_negative_positions()
        self.is_grouped: bool = bool(self.group_by) or self.having is not None or query.has_aggregates
        if view is not None:
            self.is_grouped |= view.is_grouped
            if view.has_limit or view.has_offset:
                self.bounds, self.has_limit, self.has_offset = view.bounds, view.has_limit, view.has_offset

    def _sources(self, source: plan.Source) -> None:
        """Give each field of the FROM clause its expression."""
        if self.query.has_subqueries:
            raise UnmergeableError
        item = self._relation(source)
        if item.query is not None:
            inner = self._inner(item, item.query)
            self._merge(item, inner)
            self.schema = inner.schema
        elif isinstance(item, plan.Table):
            self.schema = item.schema  # Its fields need no entries.

    def _relation(self, item: plan.Source) -> Relation:
        """Return an item of FROM that can be read or merged."""
        if isinstance(item, plan.Table) and not (item.relation or item.n_aliases):
            name, names = item.schema.name, item.columns
        elif isinstance(item, plan.Derived) and not (item.is_lateral or item.query.outer):
            name, names = item.fields[0].label or "subquery", item.query.names
        else:
            raise UnmergeableError
        if not self.names:
            self.table_name, self.names = name, names
        return item

    def _inner(self, item: Relation, query: plan.Query) -> Self:
        """Return the clauses of an item's query."""
        with naming_errors(item.schema) if isinstance(item, plan.Table) else nullcontext():
            inner = type(self)(query, self)
        if inner.is_distinct and not inner.is_grouped:
            inner.group_by, inner.is_grouped, inner.is_distinct = [x for _, x in inner.items], True, False
        return inner

    def _merge(self, item: Relation, inner: Select) -> None:
        """Take over the clauses of an item's query, or raise `UnmergeableError`."""
        query = self.query
        is_alone = query.source is item and not query.has_subqueries
        is_plain = is_alone and _keeps_rows(query)
        is_projection = is_plain and query.where is None and not query.has_tail
        if (
            inner.is_distinct
            or (inner.is_grouped and not is_plain)
            or ((inner.has_limit or inner.has_offset) and not is_projection)
        ):
            raise UnmergeableError
        self._define(item, [term for _, term in inner.items])
        if _keeps_rows(query) and walk.items(query.source)[0] is item:
            self._input_order = inner.order_by
        if is_alone:
            self.view = inner

    def _define(self, item: Relation, outputs: Sequence[Expr]) -> list[Expr]:
        """Replace the fields of an item with the outputs of its query, and return those as they are used."""
        if not all(map(_is_small, outputs)):
            raise UnmergeableError
        columns = item.schema.columns if isinstance(item, plan.Table) else _fixed_columns(item.query)
        used = terms = [_typed(term, each.type) for each, term in zip(columns, outputs, strict=True)]
        if isinstance(item, plan.Table):
            named = dict(zip(item.schema.column_names, terms, strict=True))
            used = [named[each] for each in item.columns]
        self._terms.update(zip(item.fields, used, strict=True))
        return terms

    def _output(self, output: plan.Output) -> Expr:
        self._terms[output] = term = self.term(output.term)
        return term

    def _clause(self, predicate: Expr | None) -> Expr | None:
        return None if predicate is None else self.term(predicate)

    def _where(self, predicate: Expr) -> None:
        predicate = self.term(predicate)
        if self.query.has_aggregates and has_aggregate(predicate):
            problem = "aggregates are not allowed in WHERE; use HAVING"
            raise self.parsed.error(self.node.args["where"], problem, "42803")
        self._filter_rows(predicate)

    def _filter_rows(self, predicate: Expr) -> None:
        self.where = _both(self.where, predicate)

    def _filter_groups(self, view: Select, predicate: Expr | None) -> None:
        """Take over the groups of a view. Storage applies the conditions on their keys."""
        self.group_by, self.having = view.group_by, view.having
        for each in () if predicate is None else conjuncts(predicate):
            # HAVING, or a condition on an aggregate, may guard one that can fail.
            if view.group_by and not has_aggregate(each) and _is_comparison(each):
                self._filter_rows(each)
            else:
                self.having = _both(self.having, each)

    def primary_key(self, column: str) -> Sequence[str]:
        """Return the primary key of a column's table."""
        return self.schema.primary_key

    def term(self, term: Expr) -> Expr:
        """Return an expression of the plan as one over the columns of tables."""
        return plan.substituted(term, self._known)

    def _known(self, reference: plan.Reference) -> Expr:
        if (term := self._terms.get(reference.target)) is None:
            term = self._terms[reference.target] = self._operand(reference)
        return term

    def _operand(self, reference: plan.Reference) -> Expr:
        match target := reference.target:
            case plan.Field():
                return ColumnName(target.name)
            case plan.Aggregate(window=None, order=[], ignores_nulls=False) if target.name in AGGREGATES:
                return self._aggregate(target, reference.node)
            case plan.Invocation(name) if name in CLOCKS:
                return call(name)
            case plan.Invocation(name) if name in DRAWS and not self.names and self.query.where is None:
                return call(name)
        raise UnmergeableError

    def _aggregate(self, target: plan.Aggregate, node: Node) -> Expr:
        name, term = target.name, self.term(target.arguments[0]) if target.arguments else Literal(1)
        if name in ("sum", "avg"):
            if target.is_distinct:
                raise UnmergeableError
            if isinstance(term, Call) and term.op in _SUM_FORMS and len(term.args) == 1:
                name, term = f"{_SUM_FORMS[term.op]}_{name}", term.args[0]
        elif name == "count" and target.is_distinct:
            name = "count_distinct"
        if target.filter is not None:
            term = call("case", self.term(target.filter), term, None)
        if has_aggregate(term):
            raise self.parsed.error(node, "aggregates cannot be nested", "42803")
        return aggregate(name, term)

    def _group_by(self, items: Sequence[Expr | plan.GroupingSet]) -> list[Expr]:
        if not items:
            return [term for _, term in self.items if not has_aggregate(term)]
        rows = (x.items if isinstance(x, plan.GroupingSet) and x.kind == "tuple" else [x] for x in items)
        listed = [each for row in rows for each in row]
        keys = [self.term(each) for each in listed if isinstance(each, Expr)]
        if not keys or len(keys) < len(listed):
            raise UnmergeableError
        if any(map(has_aggregate, keys)):
            problem = "GROUP BY takes one or more expressions without aggregates"
            raise self.parsed.error(self.node.args["group"], problem, "42803")
        return keys

    def _refuse_negative_positions(self) -> None:
        """The binder must accept these, because DuckDB's path has always read them as constants."""
        for clause in filter(None, map(self.node.args.get, ("group", "order"))):
            for key in (x.this if x.key == "ordered" else x for x in clause.expressions):
                if key.key == "neg" and key.this.key == "literal" and type(n := key.this.value) is int:
                    problem = f"{clause.key.upper()} BY position {-n} is not an output column"
                    raise self.parsed.error(key, f"{problem}; use 1 to {len(self.items)}", "42P10")

    def _row_count(self, term: Expr | None) -> Expr:
        def operand(reference: plan.Reference) -> Expr:
            if isinstance(reference.target, plan.Subquery):
                raise UnmergeableError
            if not isinstance(reference.target, plan.Invocation):
                problem = "LIMIT and OFFSET cannot use a column or an aggregate; use a subquery"
                raise self.parsed.error(reference.node, problem, "42P10")
            return self._known(reference)

        return _NULL if term is None else plan.substituted(term, operand)


def _keeps_rows(query: plan.Select) -> bool:
    """Return whether a SELECT neither groups its rows nor removes duplicates."""
    return not query.has_aggregates and all(x is None for x in (query.distinct, query.group, query.having))


def _fixed_columns(query: plan.Query) -> Sequence[ColumnDef]:
    """Return the columns of a subquery, unless their types depend on parameters or it is invalid."""
    if _has_added_parameters(query):
        raise UnmergeableError
    if not any(each.key == "placeholder" for output in query.node.expressions for each in output.walk()):
        with suppress(StatementError):
            return columns_of(query)
    raise UnmergeableError


def _has_added_parameters(query: plan.Query) -> bool:
    """Return whether a rewrite has added a filter whose parameter the query's own statement lacks."""
    filters = [x.where for x in walk.queries(query) if isinstance(x, plan.Select) and x.where is not None]
    return not set(query.parsed.keys).issuperset(placeholders(filters))


def _typed(term: Expr, kind: DataType) -> Expr:
    """Keep the constants in a view's column from adapting to the expression around it.

    As in a subquery, a column that is only NULL or a decimal literal still adapts.
    """
    if isinstance(term, Literal):
        return term if term.value is None or isinstance(term.value, Numeral) else term.cast(kind)
    return term.cast(kind) if kind.is_float and not isinstance(term, ColumnName) else term


def _both(first: Expr | None, second: Expr) -> Expr:
    return second if first is None else connect("and", first, second)


def _is_comparison(term: Expr) -> bool:
    """Return whether a condition only compares columns and constants, and so cannot fail."""
    is_test = isinstance(term, InList) or (isinstance(term, Call) and term.op in COMPARISON_SYMBOLS)
    return is_test and not any(each.children() for each in term.children())


def _is_small(term: Expr) -> bool:
    level, n_nodes = [term], 0
    for _ in range(_MERGED_DEPTH_MAX):
        level = [child for each in level for child in each.children()]
        n_nodes += len(level)
        if n_nodes > _MERGED_NODES_MAX:
            break
    return not level


def aggregate(function: str, term: Expr) -> Expr:
    """Return an aggregate as it appears in an expression of a `Select`."""
    return call(AGGREGATE_PREFIX + function, term)


def is_aggregate(term: Expr) -> bool:
    """Return whether an expression of a `Select` is an aggregate."""
    return isinstance(term, Call) and term.op.startswith(AGGREGATE_PREFIX)


def has_aggregate(term: Expr) -> bool:
    """Return whether an expression of a `Select` contains an aggregate."""
    return is_aggregate(term) or any(map(has_aggregate, term.children()))
