"""Turns the operators of one query into the clauses of a read. `joins.query` extends this to joins."""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from crescando.common.lazy import lazy_import
from crescando.compute.statement.functions import Percentile
from crescando.expressions.binder.bind import Binder
from crescando.expressions.expression import (
    Call,
    ColumnName,
    Expr,
    Literal,
    Ordering,
    ResolvedColumn,
    call,
    references,
)
from crescando.query.logical import plan, walk
from crescando.query.logical.obstacles import fraction_of
from crescando.schema import TableSchema

if TYPE_CHECKING:
    from crescando.query.execute.statistics import statistic
    from crescando.query.logical.laziness import indexed_columns, may_fail
else:
    lazy_import(globals(), "crescando.query.execute.statistics", "statistic")
    lazy_import(globals(), "crescando.query.logical.laziness", "indexed_columns", "may_fail")

AGGREGATE_PREFIX = "aggregate_"
"""Prefix of the calls that stand for aggregates until `GroupClauses` replaces them by columns."""

_SUM_FORMS = {"widen": "wide", "float8up": "checked"}

_NULL = Literal(None)


class Select:
    """The clauses of a query that has no `obstacle_to_read`, as expressions over its table's columns.

    Raises `StatementError` for a misplaced aggregate. `outer_terms` are the columns of enclosing queries.
    """

    schema = TableSchema("", (), "")
    bounds: tuple[Expr, Expr] = _NULL, _NULL
    has_limit = has_offset = False

    def __init__(self, query: plan.Query, outer_terms: Mapping[plan.Operand, Expr] | None = None) -> None:
        self.query, pipeline = query, query.pipeline
        self.has_tables = not isinstance(pipeline.source, plan.OneRow)
        self._terms = dict(outer_terms or {})
        self.order_by: list[Ordering] = []
        self._sources(pipeline.source)
        self.is_distinct, self.is_grouped = pipeline.distinct is not None, pipeline.aggregate is not None
        self.items = [(each.name, self._output(each)) for each in pipeline.outputs]
        self.where: Expr | None = None
        if pipeline.row_filter:
            self._where(pipeline.row_filter)
        self.group_by = self._group_by(pipeline.aggregate) if pipeline.aggregate else []
        self.having = self.term(pipeline.group_filter.condition) if pipeline.group_filter else None
        if pipeline.sort:
            self.order_by = walk.with_keys(pipeline.sort.keys, self.term)
        if limit := pipeline.limit:
            self.bounds = self._row_count(limit.offset), self._row_count(limit.count)
            self.has_limit, self.has_offset = limit.count is not None, limit.offset is not None
        if query.negative_position:
            location, problem = query.negative_position
            raise location.error(problem, "42P10")

    @property
    def has_late_outputs(self) -> bool:
        """Whether an output that can fail must not be evaluated for the rows beyond the bounds.

        PostgreSQL evaluates a select list before its own sort, unless an index replaces that.
        """
        limit = self.query.pipeline.limit
        if not limit or self.is_distinct or not any(may_fail(term) for _, term in self.items):
            return False
        if limit.precedes_outputs:
            return True
        if self.order_by:
            return self.has_limit and self._is_indexed(self.order_by[0].term)
        # A lookup by key usually has a limit too, and must stay cheap.
        tests = (x for x in walk.conditions(self.where) if isinstance(x, Call) and x.op == "=")
        return self.has_limit and not any(self._is_indexed(side) for each in tests for side in each.args)

    def _is_indexed(self, term: Expr) -> bool:
        return isinstance(term, ColumnName) and term.name in indexed_columns(self.schema)

    def _sources(self, source: plan.Operator) -> None:
        if isinstance(source, plan.Scan):
            self.schema = source.schema  # Its fields need no entries.

    def _output(self, output: plan.Output) -> Expr:
        self._terms[output] = term = self.term(output.term)
        return term

    def _where(self, operator: plan.Filter) -> None:
        self.where = self.term(operator.condition)
        if self.is_grouped and has_aggregate(self.where):
            raise operator.location.error("aggregates are not allowed in WHERE; use HAVING", "42803")

    def primary_key(self, column: ColumnName) -> Sequence[Expr]:
        """Return the primary key of a column's table."""
        return [ResolvedColumn(self.schema.column(name)) for name in self.schema.unique_key]

    def comparison_key(self, term: Expr) -> Expr:
        """See `Binder.comparison_key`."""
        return Binder(None, {}).comparison_key(term)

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
                return ResolvedColumn(self.schema.column(target.name))
            case plan.Aggregation():
                return self._aggregate(target, reference.location)
        assert isinstance(target, plan.Invocation)
        return call(target.name)

    def _aggregate(self, target: plan.Aggregation, location: plan.Location) -> Expr:
        if target.signature.is_statistic:
            terms, condition = list(map(self.term, target.arguments)), walk.optional(self.term, target.filter)
            if any(map(has_aggregate, terms if condition is None else [*terms, condition])):
                raise location.error("aggregates cannot be nested", "42803")
            return statistic(target.name, terms, condition, aggregate)
        name, term = target.name, self.term(target.arguments[0]) if target.arguments else Literal(1)
        if target.signature.method == "sum":
            if isinstance(term, Call) and term.op in _SUM_FORMS and len(term.args) == 1:
                name, term = f"{_SUM_FORMS[term.op]}_{name}", term.args[0]
        elif target.within and (fraction := fraction_of(target)) is not None:
            name = Percentile(name == "percentile_cont", fraction, target.within[0].is_descending).name
        if target.is_distinct and not target.signature.is_extreme:
            name += "_distinct"
        if target.filter is not None:
            term = call("case", self.term(target.filter), term, None)
        if has_aggregate(term):
            raise location.error("aggregates cannot be nested", "42803")
        return aggregate(name, term)

    def _group_by(self, groups: plan.GroupBy) -> list[Expr]:
        if groups.infers_keys:
            return [term for _, term in self.items if not has_aggregate(term)]
        keys = list(map(self.term, groups.terms()))
        if any(map(has_aggregate, keys)):
            problem = "GROUP BY takes one or more expressions without aggregates"
            raise groups.location.error(problem, "42803")
        return keys

    def ungrouped_use(self, column: str) -> plan.Location:
        """Return where a column is first used above the groups, for an error."""
        pipeline = self.query.pipeline
        for operator in filter(None, (pipeline.project, pipeline.group_filter, pipeline.sort)):
            for use in (each for term in operator.terms() for each in references(term)):
                match use:
                    case plan.Reference(target=plan.Field(name)) if name == column:
                        return use.location
        return self.query.location

    def _row_count(self, term: Expr | None) -> Expr:
        def operand(reference: plan.Reference) -> Expr:
            if not isinstance(reference.target, plan.Invocation):
                problem = "LIMIT and OFFSET cannot use a column or an aggregate; use a subquery"
                raise reference.location.error(problem, "42P10")
            return self._known(reference)

        return _NULL if term is None else plan.substituted(term, operand)


def aggregate(function: str, term: Expr) -> Expr:
    """Return an aggregate as it appears in an expression of a `Select`."""
    return call(AGGREGATE_PREFIX + function, term)


def is_aggregate(term: Expr) -> bool:
    """Return whether an expression of a `Select` is an aggregate."""
    return isinstance(term, Call) and term.op.startswith(AGGREGATE_PREFIX)


def has_aggregate(term: Expr) -> bool:
    """Return whether an expression of a `Select` contains an aggregate."""
    return is_aggregate(term) or any(map(has_aggregate, term.children()))
