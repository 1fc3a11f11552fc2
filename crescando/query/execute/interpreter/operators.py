"""Evaluates the queries of a plan, operator by operator. All sorts are stable, which keeps implied orders."""

from __future__ import annotations

from collections.abc import Callable, Container, Mapping, Sequence
from functools import partial
from typing import NamedTuple
from weakref import proxy

import numpy as np

from crescando.engine.columns.sort_keys import I64
from crescando.engine.expressions.distinct import leading_rows
from crescando.engine.expressions.unpacked import column_of, concatenated, value_of
from crescando.engine.expressions.values import Value
from crescando.engine.statement.shape import Column
from crescando.expressions.expression import Expr
from crescando.query.execute.interpreter.aggregates import Groups, Level, aggregated
from crescando.query.execute.interpreter.expressions import Expressions, coerced
from crescando.query.execute.interpreter.groups import grouped
from crescando.query.execute.interpreter.joins import joined, membership
from crescando.query.execute.interpreter.lists import series, unnested
from crescando.query.execute.interpreter.vectors import (
    DeclinedError,
    Rows,
    UnimplementedError,
    bounded,
    identities,
    keys_of,
    numbered,
    ordered,
    padded,
    spelling_of,
)
from crescando.query.execute.interpreter.windows import with_windows
from crescando.query.logical import plan, walk
from crescando.query.typer import Typing
from crescando.query.typer.columns import TypedColumn
from crescando.query.typer.expressions import TypedExpression
from crescando.schema import DataType

_VALUES_MAX = 32
"""DuckDB evaluates a longer VALUES list faster."""


class _Result(NamedTuple):
    values: Sequence[Value]
    n_rows: int

    def take(self, index: I64) -> _Result:
        return _Result([each.take(index) for each in self.values], len(index))


class _Steps(NamedTuple):
    """What a query does, whatever its parameters and rows."""

    pipeline: plan.Pipeline
    row_tests: Sequence[Expr]
    group_tests: Sequence[Expr]
    window_tests: Sequence[Expr]
    width: int
    """The number of values that it computes per row."""
    unnest: plan.Invocation | None
    """The call that produces its rows, if its only output is one."""
    columns: Sequence[plan.Operand]


class Steps(dict[plan.Query, _Steps]):
    """The steps of a plan's queries, which its executions share. Each is derived on first use."""

    def __missing__(self, query: plan.Query) -> _Steps:
        if query.outer or any(each.is_recursive or not each.is_used for each in walk.common_tables(query)):
            raise UnimplementedError
        pipeline, unnest = query.pipeline, None
        match pipeline.project:
            case plan.Project(
                plan.OneRow(), [plan.Output(term=plan.Reference(target=plan.Invocation("unnest") as call))]
            ):
                unnest = call
        steps = self[query] = _Steps(
            pipeline,
            walk.tests_of(pipeline.row_filter),
            walk.tests_of(pipeline.group_filter),
            walk.tests_of(pipeline.window_filter),
            len(pipeline.outputs) + len(pipeline.calls),
            unnest,
            query.root.columns(),
        )
        return steps


class Interpreter:
    """One execution over the results of fragments. `check` raises if it is cancelled or late."""

    def __init__(
        self,
        steps: Steps,
        typing: Typing,
        inputs: Mapping[plan.Query, Sequence[Column]],
        check: Callable[[], None],
    ) -> None:
        self._steps, self._typing, self._inputs, self._check = steps, typing, inputs, check
        # A reference cycle would keep the rows until the next collection.
        self._expressions = Expressions(typing, partial(Interpreter._subquery, proxy(self)), check)
        self._results: dict[plan.Query, _Result] = {}

    def run(self, query: plan.Query) -> list[Column]:
        """Return the columns of a typed query, or raise `DeclinedError`."""
        bounded(sum([columns[0].values.size for columns in self._inputs.values()]))
        return list(map(column_of, self._result(query).values))

    def _result(self, query: plan.Query) -> _Result:
        if query not in self._results:
            if columns := self._inputs.get(query):
                self._results[query] = _Result(list(map(value_of, columns)), columns[0].values.size)
            else:
                self._check()
                self._results[query] = self._pipeline(query)
        return self._results[query]

    def _subquery(self, subquery: plan.Subquery, rows: Rows) -> Value:
        if subquery.query.outer:
            return self._correlated(subquery, rows)
        values, n_rows = self._result(subquery.query)
        if subquery.form == "EXISTS":
            return Value(DataType.BOOL, np.full(rows.n_rows, n_rows > 0))
        if subquery.form == "IN" and len(values) == 1:
            return membership(
                self._expressions.value(subquery.tested[0], rows), rows.n_rows, values[0], n_rows
            )
        if subquery.form != "VALUE":
            raise UnimplementedError
        if n_rows > 1:
            raise DeclinedError
        return padded(values[0], np.full(rows.n_rows, n_rows - 1))

    def _correlated(self, subquery: plan.Subquery, outer: Rows) -> Value:
        """Evaluate a subquery that uses the outer rows only in WHERE, by joining them with its source."""
        query, pipeline, expressions = subquery.query, subquery.query.pipeline, self._expressions
        groups, limit, used = pipeline.aggregate, pipeline.limit, walk.fields(query.outer)
        others = [
            x for each in plan.operators(query.root) if each is not pipeline.row_filter for x in each.terms()
        ]
        if subquery.form not in ("VALUE", "EXISTS") or not pipeline.project or query.subqueries:
            raise UnimplementedError
        if pipeline.with_ or pipeline.window or pipeline.distinct or pipeline.group_filter:
            raise UnimplementedError
        if (groups and groups.has_keys) or used & walk.fields(others) or not used <= outer.values.keys():
            raise UnimplementedError
        number, numbers = plan.Field("", "", 0), np.arange(outer.n_rows)
        left = Rows({each: outer.values[each] for each in used}, outer.n_rows)
        left.values[number] = Value(DataType.INT64, numbers)
        right = self._source(pipeline.source, [])
        rows = joined(expressions, "INNER", left, right, self._conditions(pipeline.row_filter))
        owners = rows.values[number].data
        if groups:
            each_row = Groups([Level(numbers, owners, None)])
            rows = Rows({x: aggregated(expressions, x, rows, each_row) for x in groups.calls}, outer.n_rows)
            owners = numbers
        value = expressions.value(pipeline.outputs[0].term, rows)
        keys = (
            expressions.sort_keys(pipeline.sort.keys, rows) + keys_of(value) + spelling_of(value)
            if pipeline.sort
            else []
        )
        order, _ = ordered([owners, *keys], rows.n_rows)
        sizes, (start, stop) = np.bincount(owners, minlength=outer.n_rows), self._bounds(limit)
        counts = (sizes if stop is None else np.minimum(sizes, stop)) - start
        if subquery.form == "EXISTS":
            return Value(DataType.BOOL, counts > 0)
        if counts.max(initial=0) > 1:
            raise DeclinedError
        return padded(value, np.append(order, -1)[np.where(counts > 0, sizes.cumsum() - sizes + start, -1)])

    def _bounds(self, limit: plan.Limit | None) -> tuple[int, int | None]:
        """Return the range of rows that OFFSET and LIMIT keep."""
        if limit is None:
            return 0, None
        start = 0 if limit.offset is None else self._expressions.row_count(limit.offset)
        return start, None if limit.count is None else start + self._expressions.row_count(limit.count)

    def _pipeline(self, query: plan.Query) -> _Result:
        steps, expressions = self._steps[query], self._expressions
        pipeline, pending = steps.pipeline, self._typed(steps.row_tests) if steps.row_tests else []
        rows = self._source(pipeline.source, pending)
        if pending:
            rows = expressions.filtered(pending, rows)
        if pipeline.aggregate:
            rows = grouped(expressions, query, pipeline.aggregate, rows)
            rows = expressions.filtered(self._typed(steps.group_tests), rows)
        bounded(rows.n_rows, steps.width)
        if pipeline.window:
            rows = with_windows(expressions, pipeline.window, rows)
            if steps.window_tests:
                rows = expressions.filtered(self._typed(steps.window_tests), rows)
        if steps.unnest:
            elements = unnested(expressions.value(steps.unnest.arguments[0], rows))
            rows = Rows({steps.unnest: elements}, len(elements.data))
        for output in pipeline.outputs:
            rows.values[output] = expressions.value(output.term, rows)
        result = _Result([rows.values[each] for each in steps.columns], rows.n_rows)
        if pipeline.distinct or pipeline.sort or pipeline.limit:
            return result.take(self._chosen(pipeline, rows, result.values))
        return result

    def _chosen(self, pipeline: plan.Pipeline, rows: Rows, outputs: Sequence[Value]) -> I64:
        """Return the rows that DISTINCT and LIMIT keep, in the order of ORDER BY."""
        index, (start, stop) = np.arange(rows.n_rows), self._bounds(pipeline.limit)
        if pipeline.sort:
            keys = self._expressions.sort_keys(pipeline.sort.keys, rows)
            if stop and not pipeline.distinct:
                index = leading_rows(keys, rows.n_rows, stop)
                keys = [each[index] for each in keys]
            order, ranks = ordered(keys, len(index))
            has_ties = ranks.size and ranks[order[-1]] + 1 < ranks.size
            if pipeline.limit and has_ties:  # Pages must not overlap where the keys tie.
                shown = [each.take(index) for each in outputs]
                further = [key for each in shown for key in keys_of(each) + spelling_of(each)]
                order, _ = ordered([ranks, *further], len(index))
            index = index[order]
        if pipeline.distinct:
            keys = identities([self._expressions.value(x, rows) for x in pipeline.distinct.keys] or outputs)
            firsts, _ = numbered([each[index] for each in keys], rows.n_rows)
            index = index[np.sort(firsts)]
        return index[start:stop]

    def _conditions(self, operator: plan.Filter | plan.Join | None) -> list[TypedExpression]:
        return self._typed(walk.tests_of(operator))

    def _typed(self, tests: Sequence[Expr]) -> list[TypedExpression]:
        return [self._typing.expression(each, DataType.BOOL) for each in tests]

    def _source(self, operator: plan.Operator, pending: list[TypedExpression]) -> Rows:
        """Evaluate a leaf or join. It removes from `pending` the conditions that it has applied."""
        if isinstance(operator, plan.Join):
            rows = self._join(operator, pending)
        else:
            values, n_rows = self._leaf(operator)
            rows = Rows(dict(zip(operator.columns(), values, strict=True)), n_rows)
        return self._expressions.filtered(_take_ready(pending, rows.values), rows) if pending else rows

    def _join(self, join: plan.Join, pending: list[TypedExpression]) -> Rows:
        if join.merged:
            raise UnimplementedError
        is_inner, conditions = join.side in ("INNER", plan.COMMA), self._conditions(join)
        left = self._source(join.left, pending if is_inner or join.side == "LEFT" else [])
        right = self._source(join.right, pending if is_inner else [])
        if is_inner:
            conditions += _take_ready(pending, left.values | right.values)
        return joined(self._expressions, join.side, left, right, conditions)

    def _leaf(self, leaf: plan.Operator) -> _Result:
        match leaf:
            case plan.OneRow():
                return _Result([], 1)
            case plan.Series():
                numbers = series([self._expressions.value(each, Rows({}, 1)) for each in leaf.bounds])
                return _Result([numbers], len(numbers.data))
            case plan.SubqueryScan():
                values, n_rows = self._result(leaf.common.query if leaf.common else leaf.query)
                return _Result([values[at] for at in leaf.positions], n_rows)
            case plan.Values() if len(leaf.rows) <= _VALUES_MAX:
                parts = [
                    _Result([self._expressions.value(x, Rows({}, 1)) for x in row], 1) for row in leaf.rows
                ]
                return self._appended(leaf, parts, [list(map(self._typing.column, row)) for row in leaf.rows])
            case plan.SetOperation():
                parts = list(map(self._result, leaf.operands))
                result = self._appended(leaf, parts, list(map(self._typing.columns, leaf.operands)))
                return _combined(result, [each.n_rows for each in parts], leaf.operators)
        raise UnimplementedError

    def _appended(
        self, leaf: plan.Leaf, parts: Sequence[_Result], columns: Sequence[Sequence[TypedColumn]]
    ) -> _Result:
        lengths, values = [each.n_rows for each in parts], []
        n_rows = bounded(sum(lengths), len(leaf.fields))
        for at, field in enumerate(leaf.fields):
            kind, pairs = self._typing.of(field).type, zip(parts, columns, strict=True)
            values.append(
                concatenated([coerced(x.values[at], own[at], kind, x.n_rows) for x, own in pairs], lengths)
            )
        return _Result(values, n_rows)


def _take_ready(pending: list[TypedExpression], known: Container[object]) -> list[TypedExpression]:
    """Remove and return the conditions whose operands are all known."""
    ready = [each for each in pending if all(x.source in known for x in each.inputs.values())]
    pending[:] = [each for each in pending if each not in ready]
    return ready


def _combined(rows: _Result, lengths: Sequence[int], operators: Sequence[str]) -> _Result:
    """Apply set operators from left to right, given the rows of all operands."""
    if set(operators) == {"UNION ALL"}:
        return rows
    _, ids = numbered(identities(rows.values), rows.n_rows)
    kept, *operands = np.split(np.arange(rows.n_rows), np.cumsum(lengths[:-1]))
    for operator, operand in zip(operators, operands, strict=True):
        if operator in ("UNION", "UNION ALL"):
            kept = np.append(kept, operand)
        elif operator in ("INTERSECT", "EXCEPT"):
            kept = kept[np.isin(ids[kept], ids[operand], invert=operator == "EXCEPT")]
        else:
            raise UnimplementedError
        if operator != "UNION ALL":
            kept = kept[np.sort(numbered([ids[kept]], len(kept))[0])]
    return rows.take(kept)
