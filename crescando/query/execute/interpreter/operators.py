"""Evaluates the queries of a plan, operator by operator. All sorts are stable, which keeps implied orders."""

from collections.abc import Callable, Container, Mapping, Sequence
from functools import partial
from typing import NamedTuple
from weakref import proxy

import numpy as np

from crescando.compute.expressions.distinct import stable_order
from crescando.compute.expressions.unpacked import column_of, concatenated, value_of
from crescando.compute.expressions.values import Value
from crescando.compute.statement.shape import Column
from crescando.expressions.expression import Expr
from crescando.query.execute.interpreter import sets
from crescando.query.execute.interpreter.choosing import chosen, first_rows, projected
from crescando.query.execute.interpreter.domains import (
    OWNER,
    Result,
    Runs,
    domain_of,
    halves,
    reunited,
    runs_of,
)
from crescando.query.execute.interpreter.expressions import Expressions, coerced
from crescando.query.execute.interpreter.group_joins import GroupJoin, group_join_of, group_joined
from crescando.query.execute.interpreter.groups import grouped
from crescando.query.execute.interpreter.joins import (
    FirstPartners,
    inputs_of,
    joined,
    membership,
    owned_membership,
)
from crescando.query.execute.interpreter.lists import arrays_of
from crescando.query.execute.interpreter.vectors import (
    ROWS_MAX,
    DeclinedError,
    TooManyRowsError,
    UnimplementedError,
    VectorRows,
    bounded,
    padded,
)
from crescando.query.execute.interpreter.windows import with_windows
from crescando.query.logical import plan, walk
from crescando.query.logical.regularity import has_outer_aggregate, is_grouped_properly
from crescando.query.typer import Typing
from crescando.query.typer.columns import TypedColumn
from crescando.query.typer.expressions import TypedExpression
from crescando.schema import DataType

_VALUES_MAX = 32
"""DuckDB evaluates a longer VALUES list faster."""

_HALVINGS_MAX = 4
"""DuckDB is faster for a correlated query with more rows than these allow."""

_SEARCHED_FACTOR = 16
"""A correlated limit or a `GroupJoin` can have this many times the usual input, since it builds few pairs."""

_Conditions = list[TypedExpression]


class _Steps(NamedTuple):
    """What a query does, whatever its parameters and rows."""

    row_tests: Sequence[Expr]
    group_tests: Sequence[Expr]
    window_tests: Sequence[Expr]
    width: int
    """The number of values that it computes per row."""
    unnested: Sequence[plan.Invocation]
    group_join: GroupJoin | None


class Steps(dict[plan.Query, _Steps]):
    """The steps of a plan's queries, which its executions share. Each is derived on first use."""

    def __missing__(self, query: plan.Query) -> _Steps:
        pipeline = query.pipeline
        if any(each.is_recursive or not each.is_used for each in walk.common_tables(query)):
            raise UnimplementedError
        if has_outer_aggregate(query) or (
            pipeline.aggregate and not is_grouped_properly(query, pipeline.aggregate)
        ):
            raise UnimplementedError
        outputs = plan.operands(each.term for each in pipeline.outputs)
        unnested = [each for each in outputs if isinstance(each, plan.Invocation) and each.name == "unnest"]
        if unnested and pipeline.sort and pipeline.limit and not isinstance(pipeline.source, plan.OneRow):
            raise UnimplementedError  # Ties are broken by the positions of the elements.
        steps = self[query] = _Steps(
            walk.tests_of(pipeline.row_filter),
            walk.tests_of(pipeline.group_filter),
            walk.tests_of(pipeline.window_filter),
            len(pipeline.outputs) + len(pipeline.calls),
            unnested,
            group_join_of(query),
        )
        return steps


class Interpreter:
    """One execution over the results of fragments. `check` raises if it is cancelled or late.

    For `is_inline`, see `Expressions`.
    """

    def __init__(
        self,
        steps: Steps,
        typing: Typing,
        inputs: Mapping[plan.Query, Sequence[Column]],
        check: Callable[[], None],
        *,
        is_inline: bool = False,
    ) -> None:
        self._steps, self._typing, self._inputs, self._check = steps, typing, inputs, check
        # A reference cycle would keep the rows until the next collection.
        subquery = partial(Interpreter._subquery, proxy(self))
        self._expressions = Expressions(typing, subquery, check, is_inline=is_inline)
        self._results: dict[plan.Query, Result] = {}

    def run(self, query: plan.Query) -> list[Column]:
        """Return the columns of a typed query, or raise `DeclinedError`."""
        if query in self._inputs:
            return list(self._inputs[query])
        n_rows = sum([columns[0].values.size for columns in self._inputs.values()])
        bounded(n_rows // _SEARCHED_FACTOR if n_rows > ROWS_MAX and _has_search(query) else n_rows)
        return list(map(column_of, self._result(query).values))

    def _result(self, query: plan.Query) -> Result:
        """Evaluate an uncorrelated query."""
        if query not in self._results:
            if columns := self._inputs.get(query):
                self._results[query] = Result(list(map(value_of, columns)), columns[0].values.size)
            else:
                self._results[query] = self._pipeline(query, None)
        return self._results[query]

    def _for_rows(self, query: plan.Query, rows: VectorRows) -> tuple[Result, Runs]:
        """Evaluate a correlated query, and return which of its rows belong to each outer row."""
        domain, owners = domain_of(rows, list(dict.fromkeys([each.target for each in query.outer])))
        result = self._for_domain(query, domain, _HALVINGS_MAX)
        assert result.owners is not None
        return result, runs_of(result.owners, domain.n_rows).take(owners)

    def _for_domain(self, query: plan.Query, domain: VectorRows, n_halvings: int) -> Result:
        """Evaluate a correlated query for all owners at once or, if it has too many rows, for each half."""
        try:
            return self._pipeline(query, domain)
        except TooManyRowsError:
            if not n_halvings or domain.n_rows < 2:
                raise DeclinedError from None  # An outer query must not repeat these attempts.
        first, second = halves(domain)
        parts = [self._for_domain(query, each, n_halvings - 1) for each in (first, second)]
        return reunited(parts[0], parts[1], first.n_rows)

    # Subqueries in expressions.
    def _subquery(self, subquery: plan.Subquery, rows: VectorRows) -> Value:
        query = subquery.query
        if subquery.tested:
            return self._quantified(subquery, rows)
        if query.outer:
            result, runs = self._for_rows(query, rows)
            index = np.arange(rows.n_rows)
        else:
            result, index = self._result(query), np.zeros(rows.n_rows, np.int64)
            runs = Runs(np.zeros(1, np.int64), np.full(1, result.n_rows))
        if subquery.form == "EXISTS":
            return Value(DataType.BOOL, runs.sizes[index] > 0)
        if subquery.form == "ARRAY":
            elements = result.values[0].take(runs.pairs()[1])
            return arrays_of(elements, runs.sizes, self._typing.of(subquery).type).take(index)
        if runs.sizes.max(initial=0) > 1:
            raise DeclinedError
        return padded(result.values[0], np.where(runs.sizes > 0, runs.starts, -1)[index])

    def _quantified(self, subquery: plan.Subquery, rows: VectorRows) -> Value:
        query = subquery.query
        if subquery.form not in ("IN", "= ANY") or len(subquery.tested) > 1:
            raise UnimplementedError
        tested = self._expressions.value(subquery.tested[0], rows)
        if not query.outer:
            result = self._result(query)
            return membership(tested, rows.n_rows, result.values[0], result.n_rows)
        domain, owners = domain_of(rows, list(dict.fromkeys([each.target for each in query.outer])))
        result = self._for_domain(query, domain, _HALVINGS_MAX)
        assert result.owners is not None
        return owned_membership(tested, owners, result.values[0], result.owners, domain.n_rows)

    # Queries.
    def _pipeline(self, query: plan.Query, domain: VectorRows | None) -> Result:
        self._check()
        steps, pipeline, expressions = self._steps[query], query.pipeline, self._expressions
        rows = self._group_join(steps.group_join, steps.row_tests) if steps.group_join else None
        if rows is None:
            pending = self._typed(steps.row_tests) if steps.row_tests else []
            rows = self._source(pipeline.source, pending, domain)
            if domain is not None:
                rows = self._with_owners(rows, pending, domain, first_rows(expressions, query, rows))
            if pending:
                rows = expressions.filtered(pending, rows)
            if pipeline.aggregate:
                rows = grouped(expressions, pipeline.aggregate, rows, domain)
        if steps.group_tests:
            rows = expressions.filtered(self._typed(steps.group_tests), rows)
        bounded(rows.n_rows, steps.width)
        if pipeline.window:
            rows = with_windows(expressions, pipeline.window, rows)
        if steps.window_tests:
            rows = expressions.filtered(self._typed(steps.window_tests), rows)
        if steps.unnested:
            rows = sets.with_elements(expressions, steps.unnested, rows)
        if pipeline.distinct or pipeline.sort or pipeline.limit:
            return chosen(expressions, query, rows)
        return projected(expressions, query, rows)

    def _group_join(self, operator: GroupJoin, tests: Sequence[Expr]) -> VectorRows | None:
        """Return the groups of a join, or None if they need its pairs."""
        join, pending = operator.join, self._typed(tests)
        conditions = self._typed(walk.tests_of(join))
        if join.side != "LEFT":
            conditions = pending = conditions + pending
        left = self._source(join.left, pending, None)
        if join.side == "LEFT" and pending:
            return None
        right = self._source(join.right, conditions, None)
        return group_joined(self._expressions, operator, left, right, conditions)

    def _typed(self, tests: Sequence[Expr]) -> _Conditions:
        return [self._typing.expression(each, DataType.BOOL) for each in tests]

    def _with_owners(
        self,
        rows: VectorRows,
        pending: _Conditions,
        domain: VectorRows | None,
        wanted: FirstPartners | None = None,
    ) -> VectorRows:
        """Join rows with the domain, if they have none yet. That is done as late as possible."""
        if domain is None or OWNER in rows.values:
            return rows
        ready = _take_ready(pending, domain.values | rows.values)
        return joined(self._expressions, "INNER", domain, rows, ready, wanted=None if pending else wanted)

    # FROM.
    def _source(self, operator: plan.Operator, pending: _Conditions, domain: VectorRows | None) -> VectorRows:
        """Evaluate a leaf or join. It removes from `pending` the conditions that it has applied."""
        if isinstance(operator, plan.Join):
            rows = self._join(operator, pending, domain)
        elif isinstance(operator, plan.Values | plan.SetOperation) and domain is not None:
            result = self._parts(operator, domain)
            assert result.owners is not None
            order = stable_order(result.owners, domain.n_rows)
            rows = _named(operator, result.take(order))
            rows.values.update(domain.take(result.owners[order]).values)
        elif isinstance(operator, plan.Leaf) and walk.is_dependent(operator):
            if domain is None:
                raise UnimplementedError
            rows = self._lateral("INNER", domain, operator, [])
        else:
            rows = _named(operator, self._leaf(operator))
        return self._expressions.filtered(_take_ready(pending, rows.values), rows) if pending else rows

    def _closed(self, operator: plan.Operator) -> VectorRows:
        """Evaluate an input of an outer join, to which the conditions above that do not apply."""
        pending: _Conditions = []
        rows = self._source(operator, pending, None)
        return self._expressions.filtered(pending, rows)

    def _join(self, join: plan.Join, pending: _Conditions, domain: VectorRows | None) -> VectorRows:
        expressions, conditions = self._expressions, self._typed(walk.tests_of(join))
        if join.side in ("RIGHT", "FULL"):
            rows = joined(
                expressions, join.side, self._closed(join.left), self._closed(join.right), conditions
            )
            return self._with_merged(join, rows)
        if join.side == plan.COMMA and isinstance(right := join.right, plan.Join) and _is_chain(right):
            first = plan.Join(join.left, right.left, plan.COMMA)  # Lateral items can read all earlier ones.
            return self._join(plan.Join(first, right.right, right.side, right.on), pending, domain)
        if join.side != "LEFT":
            pending[:0], conditions = conditions, []
        left = self._source(join.left, pending, domain)
        if isinstance(join.right, plan.Leaf) and walk.is_dependent(join.right):
            if not all(each in left.values for each in _outer_fields(join.right)) or _reads(
                conditions, domain
            ):
                left = self._with_owners(left, pending, domain)
            return self._lateral(join.side, left, join.right, conditions)
        if join.side == "LEFT":
            left = self._with_owners(left, pending, domain) if _reads(conditions, domain) else left
            return joined(expressions, "LEFT", left, self._closed(join.right), conditions)
        right_rows = self._source(join.right, pending, None)
        if domain is not None and _connects(pending, domain, left):
            left = self._with_owners(left, pending, domain)
        return joined(
            expressions, "INNER", left, right_rows, _take_ready(pending, left.values | right_rows.values)
        )

    def _with_merged(self, join: plan.Join, rows: VectorRows) -> VectorRows:
        """Add the columns of USING to the rows of a full join."""
        n_rows = rows.n_rows
        for left, right, field in join.merged:
            kind = self._typing.of(field).type
            sides = [
                coerced(rows.values[each], self._typing.of(each), kind, n_rows) for each in (left, right)
            ]
            index = np.arange(n_rows) + n_rows * ~sides[0].known()
            rows.values[field] = concatenated(sides, [n_rows, n_rows]).take(index)
        return rows

    def _lateral(self, side: str, left: VectorRows, leaf: plan.Leaf, conditions: _Conditions) -> VectorRows:
        if isinstance(leaf, plan.Series):
            numbers, sources = sets.series(self._expressions, leaf, left)
            right, pairs = (
                VectorRows({leaf.fields[0]: numbers}, len(sources)),
                (sources, np.arange(len(sources))),
            )
        elif isinstance(leaf, plan.SubqueryScan):
            result, runs = self._for_rows(leaf.query, left)
            right, pairs = _named(leaf, _selected(leaf, result)), runs.pairs()
        else:
            raise UnimplementedError
        return joined(self._expressions, side, left, right, conditions, pairs)

    def _leaf(self, leaf: plan.Operator) -> Result:
        match leaf:
            case plan.OneRow():
                return Result([], 1)
            case plan.Series():
                numbers, sources = sets.series(self._expressions, leaf, VectorRows({}, 1))
                return Result([numbers], len(sources))
            case plan.SubqueryScan():
                return _selected(leaf, self._result(leaf.common.query if leaf.common else leaf.query))
            case plan.Values() | plan.SetOperation():
                return self._parts(leaf, None)
        raise UnimplementedError

    def _parts(self, leaf: plan.Values | plan.SetOperation, domain: VectorRows | None) -> Result:
        """Evaluate a leaf whose rows or operands follow each other. Its owners are not yet in order."""
        if isinstance(leaf, plan.SetOperation):
            parts = [self._operand(each, domain) for each in leaf.operands]
            result = self._appended(leaf, parts, list(map(self._typing.columns, leaf.operands)))
            return sets.combined(result, [each.n_rows for each in parts], leaf.operators)
        if len(leaf.rows) > _VALUES_MAX:
            raise UnimplementedError
        rows = VectorRows({}, 1) if domain is None else domain.take(np.arange(domain.n_rows))
        owners = None if domain is None else np.arange(domain.n_rows)
        parts = [
            Result([self._expressions.value(x, rows) for x in row], rows.n_rows, owners) for row in leaf.rows
        ]
        return self._appended(leaf, parts, [list(map(self._typing.column, row)) for row in leaf.rows])

    def _operand(self, query: plan.Query, domain: VectorRows | None) -> Result:
        if domain is None:
            return self._result(query)
        if query.outer:
            return self._pipeline(query, domain)
        result = self._result(query)
        owners, index = Runs(np.zeros(domain.n_rows, np.int64), np.full(domain.n_rows, result.n_rows)).pairs()
        return result.take(index)._replace(owners=owners)

    def _appended(
        self, leaf: plan.Leaf, parts: Sequence[Result], columns: Sequence[Sequence[TypedColumn]]
    ) -> Result:
        lengths, values = [each.n_rows for each in parts], []
        n_rows = bounded(sum(lengths), len(leaf.fields))
        for at, field in enumerate(leaf.fields):
            kind, pairs = self._typing.of(field).type, zip(parts, columns, strict=True)
            values.append(
                concatenated([coerced(x.values[at], own[at], kind, x.n_rows) for x, own in pairs], lengths)
            )
        owners = [each.owners for each in parts if each.owners is not None]
        return Result(values, n_rows, np.concatenate(owners) if owners else None)


def _has_search(root: plan.Query) -> bool:
    return any(
        (each.outer and each.pipeline.sort and each.pipeline.limit) or group_join_of(each)
        for each in walk.queries(root)
    )


def _selected(scan: plan.SubqueryScan, result: Result) -> Result:
    return Result([result.values[at] for at in scan.positions], result.n_rows)


def _named(leaf: plan.Operator, result: Result) -> VectorRows:
    return VectorRows(dict(zip(leaf.columns(), result.values, strict=True)), result.n_rows)


def _is_chain(join: plan.Join) -> bool:
    """Return whether inner and left joins add lateral items, and so must follow the items before a comma."""
    return walk.join_steps(join) is not None and any(map(walk.is_dependent, walk.leaves(join)))


def _outer_fields(leaf: plan.Leaf) -> set[plan.Field]:
    return walk.fields(leaf.query.outer if isinstance(leaf, plan.SubqueryScan) else leaf.terms())


def _reads(conditions: _Conditions, domain: VectorRows | None) -> bool:
    """Return whether some conditions use an outer column."""
    return domain is not None and any(not inputs_of(each).isdisjoint(domain.values) for each in conditions)


def _connects(pending: _Conditions, domain: VectorRows, rows: VectorRows) -> bool:
    """Return whether a condition compares some rows with the domain, so that it can reduce them now."""
    known = domain.values | rows.values
    return any(_is_ready(x, known) and not inputs_of(x).isdisjoint(rows.values) for x in pending)


def _is_ready(condition: TypedExpression, known: Container[object]) -> bool:
    return all(each.source in known for each in condition.inputs.values())


def _take_ready(pending: _Conditions, known: Container[object]) -> _Conditions:
    """Remove and return the conditions whose operands are all known."""
    ready = [each for each in pending if _is_ready(each, known)]
    pending[:] = [each for each in pending if each not in ready]
    return ready
