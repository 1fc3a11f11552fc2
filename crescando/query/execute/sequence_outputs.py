"""Evaluates the sequence functions of a select list in the client, after the rest of its query.

As in PostgreSQL, they then run row by row, in the order of ORDER BY and only for the rows within LIMIT.
Calls in other places, and those that depend on a condition, run in DuckDB.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from itertools import chain, repeat
from typing import NamedTuple

from msgspec.structs import replace

from crescando.client.data.answer import Answer
from crescando.client.execution.clauses import RowEvaluator
from crescando.engine.expressions.python_values import python_values
from crescando.expressions.binder.template import Params
from crescando.expressions.expression import Call, ColumnName, Expr, Literal, call, with_children
from crescando.expressions.values.columns import column_from_list
from crescando.query.execute.plans import ParamValues, PlanContext, SqlPlan
from crescando.query.execute.running import StatementRun
from crescando.query.logical import plan, walk
from crescando.query.logical.building import with_outputs
from crescando.query.logical.volatility import call_identity, uses_sequence
from crescando.query.sequence_functions import SequenceFunctions
from crescando.schema import ColumnDef

_LAZY = ("case", "coalesce", "and", "or")
"""The operators that may evaluate only their first argument."""


class _Call(NamedTuple):
    function: str
    arguments: list[Expr]
    result: ColumnDef


def _calls(terms: Sequence[Expr]) -> set[object]:
    return {call_identity(each) for each in plan.operands(terms) if uses_sequence(each)}


def can_postpone(query: plan.Query) -> bool:
    """Return whether a query has calls in its select list, all of which `SequenceCalls` can evaluate."""
    pipeline = query.pipeline
    if not any(map(uses_sequence, query.operands)) or (pipeline.distinct and not pipeline.distinct.keys):
        return False
    outputs = [each.term for each in pipeline.outputs]
    calls = _calls(outputs)
    for operator in plan.operators(query.root):
        own = _calls(operator.terms())
        if isinstance(operator, plan.Distinct | plan.Aggregate | plan.Sort) and own:
            return False
        if operator is not pipeline.project and own & calls:
            return False
    for each in plan.operands(outputs):
        if not (isinstance(each, plan.Output) or uses_sequence(each)) and _calls(plan.arguments(each)):
            return False
    return bool(calls) and calls == set(_certain_calls(outputs))


def _certain_calls(terms: Sequence[Expr]) -> Iterator[object]:
    for term in terms:
        if isinstance(term, plan.Reference):
            if uses_sequence(term.target):
                yield call_identity(term.target)
            yield from _certain_calls(plan.arguments(term.target))
        elif isinstance(term, Call) and term.op in _LAZY:
            yield from _certain_calls(term.args[:1])
        else:
            yield from _certain_calls(term.children())


class SequenceCalls:
    """The calls of a query for which `can_postpone` holds.

    Attributes
    ----------
    input : Query
        The query with a constant for each output that has a call, followed by the operands of those outputs.
    """

    def __init__(self, query: plan.Query) -> None:
        self._location, self._operands = query.location, list[plan.Output]()
        self._labels: dict[object, str] = {}
        self._stages: list[list[_Call]] = [[]]
        """The calls in order. The arguments of each use only the results of earlier stages."""
        self._outputs: dict[int, Expr] = {}
        outputs = list(query.pipeline.outputs)
        for at, each in enumerate(outputs):
            if _calls([each.term]):
                self._outputs[at], outputs[at] = self._replaced(each.term), replace(each, term=Literal(True))
        self.input = with_outputs(query, outputs + self._operands)

    def _replaced(self, term: Expr) -> Expr:
        """Return an expression with columns in place of its calls, and of what only the query can compute."""
        operands = plan.operands([term])
        if not all(map(walk.is_clock, operands)) and not any(map(uses_sequence, operands)):
            self._operands.append(plan.Output(f"\0operand {len(self._operands)}", term, self._location))
            return ColumnName(self._operands[-1].name)
        if not isinstance(term, plan.Reference):
            return with_children(term, self._replaced)
        if isinstance(target := term.target, plan.Output):
            return self._replaced(target.term)
        assert isinstance(target, plan.Invocation)
        if target.routine is None:
            return call(target.name)
        if (identity := call_identity(target)) not in self._labels:
            arguments = list(map(self._replaced, target.arguments))
            label = self._labels[identity] = f"\0call {len(self._labels)}"
            if _calls(target.arguments):
                self._stages.append([])
            self._stages[-1].append(_Call(target.name, arguments, ColumnDef(label, target.routine.result)))
        return ColumnName(self._labels[identity])

    def completed(self, run: StatementRun, values: ParamValues, answer: Answer) -> Answer:
        """Return the result of the query, given that of `input`."""
        run.dispatcher.after_reads()
        functions = SequenceFunctions(run.dispatcher, run.left_s, partial(run.check, is_change=False))
        names, columns = list(answer.names), list(answer._columns)

        def bound(call: _Call) -> Iterator[tuple[str, tuple[object, ...]]]:
            rows = RowEvaluator(names, columns, "SELECT", values)
            lists = [
                [x.value] * len(answer) if isinstance(x, Literal) else python_values(rows.compute(x))
                for x in call.arguments
            ]
            return zip(repeat(call.function), zip(*lists, strict=True) if lists else [()] * len(answer))

        for stage in self._stages:
            results = functions.evaluate(list(chain.from_iterable(zip(*map(bound, stage), strict=True))))
            names += (each.result.name for each in stage)
            columns += (column_from_list(results[n :: len(stage)], x.result) for n, x in enumerate(stage))
        rows, width = RowEvaluator(names, columns, "SELECT", values), len(answer.names) - len(self._operands)
        outputs = columns[:width]
        for at, term in self._outputs.items():
            outputs[at] = rows.compute(term)
        return Answer.of(answer.position, tuple(names[:width]), outputs)


class SequenceOutputs(SqlPlan):
    """Runs `query`, which is the plan of `SequenceCalls.input`, and then the calls."""

    def __init__(self, context: PlanContext, calls: SequenceCalls, query: SqlPlan) -> None:
        super().__init__(context)
        self._calls, self.query = calls, query

    def subplans(self) -> list[SqlPlan]:
        """See `SqlPlan.subplans`."""
        return [self.query]

    def run(self, run: StatementRun, params: Params) -> Answer:
        """See `SqlPlan.run`."""
        return self._calls.completed(run, self.values(params), self.query.run(run, params))

    def explain(self, run: StatementRun, params: Params) -> list[str]:
        """See `SqlPlan.explain`."""
        return [*self.query.explain(run, params), "Evaluate sequence functions in the client"]
