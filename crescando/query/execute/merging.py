"""Matches a logical plan with the clauses of one read.

Where possible, a view, a WITH query or a subquery of FROM is *merged*: its expressions replace its columns,
and the query takes its clauses. `joins.query` extends this to several tables.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import nullcontext, suppress
from decimal import Decimal
from typing import Self

from crescando.engine.expressions.aggregate import is_holistic
from crescando.engine.statement.functions import Percentile
from crescando.errors import StatementError
from crescando.expressions.binder.bind import Binder
from crescando.expressions.draws import DRAWS
from crescando.expressions.expression import (
    CLOCKS,
    Call,
    ColumnName,
    Expr,
    InList,
    Literal,
    Ordering,
    ResolvedColumn,
    call,
    conjuncts,
    connect,
    references,
)
from crescando.query.logical import plan, walk
from crescando.query.logical.errors import NESTING_MAX, naming_errors
from crescando.query.logical.laziness import indexed_columns, may_fail
from crescando.query.typer.operators import GenericTyping, Typing
from crescando.schema import DataType, TableSchema
from crescando.sql.constant import Numeral
from crescando.sql.tree import COMPARISON_SYMBOLS

AGGREGATE_PREFIX = "aggregate_"
"""Prefix of the calls that stand for aggregates until `GroupClauses` replaces them by columns."""

_MERGED_NODES_MAX, _MERGED_DEPTH_MAX = 512, 16
"""Bounds on a merged expression, which can double with each level of views."""

_SUM_FORMS = {"widen": "wide", "float8up": "checked"}


_NULL = Literal(None)

Relation = plan.Scan | plan.SubqueryScan


class UnmergeableError(Exception):  # A signal, not an error.
    """The plan has a part that this executor lacks. EXPLAIN shows the message."""


class Select:
    """The clauses of a query as expressions over its table's columns, or those of a part of `outer`.

    Raises `UnmergeableError`, or `StatementError` for a misplaced aggregate. Without a `typing`, the plan
    is typed only if it has a subquery to merge.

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
    bounds: tuple[Expr, Expr] = _NULL, _NULL
    has_limit = has_offset = False

    def __init__(self, query: plan.Query, outer: Select | None = None, typing: Typing | None = None) -> None:
        self.query, pipeline = query, query.pipeline
        if not pipeline.project:
            raise UnmergeableError("it has a set operation, VALUES or clauses outside parentheses")
        if pipeline.window_filter or (pipeline.distinct and pipeline.distinct.keys):
            raise UnmergeableError("it filters by a window function, or has DISTINCT ON")
        self._typing: Typing | None = outer.typing if outer else typing
        self._depth: int = outer._depth + 1 if outer and query.is_nested else 0
        has_tables = not isinstance(pipeline.source, plan.OneRow)
        if not _can_inline(pipeline.with_):
            raise UnmergeableError("a WITH query is recursive, materialized or unused")
        if self._depth > NESTING_MAX:
            raise UnmergeableError("its subqueries are nested too deeply")
        if outer and not has_tables:
            raise UnmergeableError("it has a set-returning function, or a subquery without FROM")
        self._terms: dict[plan.Operand, Expr] = dict(outer._terms) if outer and query.outer else {}
        self.order_by: list[Ordering] = []
        if has_tables:
            self._sources(pipeline.source)
        self.is_distinct = pipeline.distinct is not None
        self.items = [(each.name, self._output(each)) for each in pipeline.outputs]
        view = self.view
        self.where: Expr | None = None if view is None else view.where
        self.group_by: list[Expr]
        self.having: Expr | None
        if view is not None and view.is_grouped:
            self._filter_groups(view, self._condition(pipeline.row_filter))
        else:
            if pipeline.row_filter:
                self._where(pipeline.row_filter)
            self.group_by = self._group_by(pipeline.aggregate) if pipeline.aggregate else []
            self.having = self._condition(pipeline.group_filter)
        if pipeline.sort:
            self.order_by = walk.with_keys(pipeline.sort.keys, self.term)
        if limit := pipeline.limit:
            self.bounds = self._row_count(limit.offset), self._row_count(limit.count)
            self.has_limit, self.has_offset = limit.count is not None, limit.offset is not None
        elif view is not None:
            self.bounds, self.has_limit, self.has_offset = view.bounds, view.has_limit, view.has_offset
        if query.negative_position:
            location, problem = query.negative_position
            raise location.error(problem, "42P10")
        self.is_grouped: bool = pipeline.aggregate is not None or (view is not None and view.is_grouped)

    @property
    def typing(self) -> Typing:
        """The types of the plan, which all its parts share."""
        if self._typing is None:
            self._typing = GenericTyping()
        return self._typing

    @property
    def has_late_outputs(self) -> bool:
        """Whether an output that can fail must not be evaluated for the rows beyond the bounds.

        PostgreSQL evaluates a select list before its own sort, unless an index replaces that.
        """
        pipeline, view = self.query.pipeline, self.view
        if self.is_distinct or not any(may_fail(term) for _, term in self.items):
            return False
        if pipeline.limit and pipeline.sort:
            return self.has_limit and self._is_indexed(self.order_by[0].term)
        if pipeline.limit:  # A lookup by key usually has a limit too, and must stay cheap.
            tests = (x for x in walk.conditions(self.where) if isinstance(x, Call) and x.op == "=")
            is_lookup = any(self._is_indexed(side) for each in tests for side in each.args)
            return self.has_limit and (bool(self.order_by) or not is_lookup)
        if view is None or not (self.has_limit or self.has_offset):
            return False
        return view.has_late_outputs or any(may_fail(each.term) for each in pipeline.outputs)

    def _is_indexed(self, term: Expr) -> bool:
        return isinstance(term, ColumnName) and term.name in indexed_columns(self.schema)

    def _sources(self, source: plan.Operator) -> None:
        """Find the table to read, and map the columns of a merged subquery to expressions on it."""
        item = self._relation(source)
        if self.query.subqueries:
            raise UnmergeableError("it has a subquery in an expression")
        if isinstance(item, plan.SubqueryScan):
            inner = self._inner(item)
            self._merge(item, inner)
            self.schema = inner.schema
        else:
            self.schema = item.schema  # Its fields need no entries.

    def _relation(self, item: plan.Operator) -> Relation:
        """Return a leaf that can be read or merged."""
        if isinstance(item, plan.Scan) and not (item.is_served or item.rows or item.n_aliases):
            name, names = item.schema.name, item.names
        elif isinstance(item, plan.SubqueryScan) and not (
            item.is_lateral or item.query.outer or item.n_aliases
        ):
            name = item.view.name if item.view else item.fields[0].label or "subquery"
            names = item.query.names
        else:
            raise UnmergeableError(_unreadable(item))
        if not self.names:
            self.table_name, self.names = name, names
        return item

    def _inner(self, item: plan.SubqueryScan) -> Self:
        """Return the clauses of an item's query."""
        with naming_errors(item.view) if item.view else nullcontext():
            inner = type(self)(item.query, self)
        if inner.is_distinct and not inner.is_grouped:
            inner.group_by, inner.is_grouped, inner.is_distinct = [x for _, x in inner.items], True, False
        return inner

    def _merge(self, item: plan.SubqueryScan, inner: Select) -> None:
        """Take over the clauses of an item's query, or raise `UnmergeableError`."""
        pipeline = self.query.pipeline
        is_alone = pipeline.source is item and not self.query.subqueries
        is_plain = is_alone and not pipeline.combines_rows
        is_projection = is_plain and not (pipeline.row_filter or pipeline.sort or pipeline.limit)
        if (
            inner.is_distinct
            or (inner.is_grouped and not is_plain)
            or ((inner.has_limit or inner.has_offset) and not is_projection)
        ):
            raise UnmergeableError("it computes on the groups or the limited rows of a subquery")
        self._define(item, [term for _, term in inner.items])
        if not pipeline.combines_rows and walk.leaves(pipeline.source)[0] is item:
            self.order_by = inner.order_by
        if is_alone:
            self.view = inner

    def _define(self, item: plan.SubqueryScan, outputs: Sequence[Expr]) -> list[Expr]:
        """Replace the fields of an item with the outputs of its query, and return those as they are used."""
        if not all(map(_is_small, outputs)):
            raise UnmergeableError("an output of a subquery is too large to repeat")
        kinds = [each.type for each in item.view.columns] if item.view else self._fixed_types(item.query)
        terms = [_typed(term, kind) for term, kind in zip(outputs, kinds, strict=True)]
        self._terms.update((field, terms[at]) for field, at in zip(item.fields, item.positions, strict=True))
        return terms

    def _fixed_types(self, query: plan.Query) -> list[DataType]:
        """Return the types of a subquery's columns, unless they depend on parameters or it is invalid."""
        outputs = [each.term for each in query.pipeline.outputs]
        nested = [term for each in walk.queries_in(outputs) for term in each.terms()]
        if not any(map(is_typed_by_parameter, outputs + nested)):
            with suppress(StatementError):
                return [each.type for each in self.typing.statement(query)]
        raise UnmergeableError("the types of a subquery's outputs are not fixed")

    def _output(self, output: plan.Output) -> Expr:
        self._terms[output] = term = self.term(output.term)
        return term

    def _condition(self, operator: plan.Filter | None) -> Expr | None:
        return self.term(operator.condition) if operator else None

    def _where(self, operator: plan.Filter) -> None:
        predicate = self.term(operator.condition)
        if self.query.pipeline.aggregate and has_aggregate(predicate):
            raise operator.location.error("aggregates are not allowed in WHERE; use HAVING", "42803")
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
            case plan.Aggregation(window=None, order=[], ignores_nulls=False) if target.signature.in_storage:
                return self._aggregate(target, reference.location)
            case plan.Invocation(name) if name in CLOCKS:
                return call(name)
            case plan.Invocation(name) if (
                name in DRAWS and not self.names and not self.query.pipeline.row_filter
            ):
                return call(name)
        raise UnmergeableError(_unsupported(target))

    def _aggregate(self, target: plan.Aggregation, location: plan.Location) -> Expr:
        name, term = target.name, self.term(target.arguments[0]) if target.arguments else Literal(1)
        if target.signature.method == "sum":
            if isinstance(term, Call) and term.op in _SUM_FORMS and len(term.args) == 1:
                name, term = f"{_SUM_FORMS[term.op]}_{name}", term.args[0]
        elif target.within:
            name = _percentile(target).name
        if target.is_distinct and not target.signature.is_extreme:
            name += "_distinct"
        if is_holistic(name):
            self._admit_holistic()
        if target.filter is not None:
            term = call("case", self.term(target.filter), term, None)
        if has_aggregate(term):
            raise location.error("aggregates cannot be nested", "42803")
        return aggregate(name, term)

    def _admit_holistic(self) -> None:
        """Accept a percentile or distinct sum. A plain read cannot, since a plug-in engine may lack them."""
        raise UnmergeableError("it has a percentile, or a sum or mean of distinct values")

    def _group_by(self, groups: plan.GroupBy) -> list[Expr]:
        if not groups.has_keys:
            return []
        if groups.infers_keys:
            return [term for _, term in self.items if not has_aggregate(term)]
        rows = (
            x.items if isinstance(x, plan.GroupingSet) and x.kind == "tuple" else [x] for x in groups.keys
        )
        listed = [each for row in rows for each in row]
        keys = [self.term(each) for each in listed if isinstance(each, Expr)]
        if not keys or len(keys) < len(listed):
            raise UnmergeableError("it has grouping sets")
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
            if isinstance(reference.target, plan.Subquery):
                raise UnmergeableError("LIMIT or OFFSET has a subquery")
            if not isinstance(reference.target, plan.Invocation):
                problem = "LIMIT and OFFSET cannot use a column or an aggregate; use a subquery"
                raise reference.location.error(problem, "42P10")
            return self._known(reference)

        return _NULL if term is None else plan.substituted(term, operand)


def _unreadable(item: plan.Operator) -> str:
    """Return why an item of FROM can be neither read nor merged."""
    if isinstance(item, plan.Join):
        return "it has a join"
    if isinstance(item, Relation) and item.n_aliases:
        return "an alias in FROM renames columns"
    if isinstance(item, plan.SubqueryScan):
        return "a subquery of FROM is lateral or correlated"
    return "an item of FROM is not a stored table or a subquery"


_WRITTEN_NAMES = {"first_mode": "mode()", "array_agg": "array_agg() or an aggregate of JSON"}
"""What users write for the aggregates that a translation introduces."""


def _unsupported(operand: plan.Operand) -> str:
    """Return why storage cannot evaluate an operand."""
    match operand:
        case plan.Aggregation(window=None) if operand.signature.in_storage:
            return f"{operand.name}() has ORDER BY or IGNORE NULLS"
        case plan.Aggregation(window=None) | plan.Invocation():
            return f"storage does not compute {_WRITTEN_NAMES.get(operand.name, operand.name + '()')}"
        case plan.Aggregation():
            return f"it has the window function {operand.name}()"
        case plan.Subquery():
            return f"it has a subquery of the form {operand.form} within an expression"
    return "storage cannot evaluate an expression"


def _percentile(target: plan.Aggregation) -> Percentile:
    match target.arguments[1]:
        case Literal(value=int() | float() | Decimal() as value) if not target.is_distinct:
            if type(value) is not bool and 0 <= float(value) <= 1:
                return Percentile(
                    target.name == "percentile_cont", float(value), target.within[0].is_descending
                )
    raise UnmergeableError("a percentile's fraction is not a literal between 0 and 1")


def _can_inline(clause: plan.With | None) -> bool:
    if clause is None:
        return True
    # Nothing but DuckDB's path would report a type error in an unused WITH query.
    return not clause.may_recurse and all(x.is_used and not x.is_materialized for x in clause.tables)


def is_typed_by_parameter(term: Expr) -> bool:
    """Return whether an expression has a parameter outside its casts and comparisons."""
    if isinstance(term, InList):
        return False
    if isinstance(term, Call):
        is_fixed = term.op == "cast" or term.op in COMPARISON_SYMBOLS
        return not is_fixed and any(map(is_typed_by_parameter, term.args))
    if isinstance(term, plan.Reference):
        return any(map(is_typed_by_parameter, plan.arguments(term.target)))
    return bool(walk.parameters([term]))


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
