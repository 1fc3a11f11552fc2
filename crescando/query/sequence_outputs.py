"""Evaluates the sequence functions of a select list in the client, after the rest of its query.

As in PostgreSQL, they then run row by row, in the order of ORDER BY and only for the rows within LIMIT.
Calls in other places, and those that depend on a condition, run in DuckDB.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from itertools import chain, repeat
from typing import NamedTuple

from crescando.client.binder.template import Params
from crescando.client.data.answer import Answer
from crescando.client.data.columns import column_from_list
from crescando.client.execution.clauses import RowEvaluator
from crescando.client.expressions.draws import is_draw
from crescando.client.expressions.expression import Expr, Literal
from crescando.client.expressions.translate import Translator
from crescando.engine.expressions.python_values import python_values
from crescando.query.analytic import FUNCTIONS
from crescando.query.plans import PlanContext, SqlPlan
from crescando.query.running import StatementRun
from crescando.query.sequence_functions import (
    SequenceFunctions,
    has_sequence_call,
    is_sequence_call,
    routine_of,
)
from crescando.schema import ColumnDef
from crescando.sql.aggregates import AGGREGATES
from crescando.sql.tree import QUERIES, Node, identifier, literal


class _Call(NamedTuple):
    function: str
    arguments: list[Expr]
    result: ColumnDef


def can_postpone(select: Node) -> bool:
    """Return whether a query has calls in its select list, all of which `SequenceOutputs` can evaluate."""
    distinct = select.args.get("distinct")
    if select.key != "select" or (distinct and not distinct.args.get("on")):
        return False
    outputs = {n: each for n, each in enumerate(select.expressions, 1) if any(_calls(each))}
    labels = {each.alias.lower() for each in outputs.values()}
    has_star = any(each.is_star for each in select.expressions)
    clauses = filter(None, map(select.args.get, ("distinct", "group", "order")))
    for each in chain.from_iterable(clause.walk() for clause in clauses):
        is_position = (
            each.key == "literal" and type(each.value) is int and (has_star or each.value in outputs)
        )
        is_label = each.key == "column" and not each.table and each.name.lower() in labels
        if is_position or is_label or is_sequence_call(each):
            return False
    paths = {x: list(_path(x, select)) for output in outputs.values() for x in _calls(output)}
    certain = {_identity(call) for call, path in paths.items() if not any(map(_is_conditional, path))}
    return bool(paths) and all(
        _identity(call) in certain and not any(map(_needs_query, path)) for call, path in paths.items()
    )


def _calls(output: Node) -> Iterator[Node]:
    return filter(is_sequence_call, output.walk(lambda each: each.key in QUERIES))


def _path(node: Node, select: Node) -> Iterator[Node]:
    while node is not select:
        yield node
        node = node.parent


def _identity(call: Node) -> object:
    """The binder repeats some operands, whose copies are one call."""
    return (call.this, call.start) if call.start >= 0 else call


def _is_conditional(node: Node) -> bool:
    parent = node.parent
    if parent.key in ("case", "if"):
        return node.arg_key != "this" and node not in parent.args.get("ifs", ())[:1]
    is_lazy = parent.key in ("and", "or") or (
        parent.key == "function" and parent.this in ("coalesce", "ifnull")
    )
    return is_lazy and node is not parent.expressions[0]


def _needs_query(node: Node) -> bool:
    if node.key == "function":
        return bool(node.this in AGGREGATES | FUNCTIONS or node.args.get("over") or is_draw(node))
    is_quantified = node.args.get("query") or (node.expression and node.expression.key in ("any", "all"))
    return bool(node.key in ("column", "routine", *QUERIES) or is_quantified)


class SequenceOutputs(SqlPlan):
    """A query for which `can_postpone` holds.

    Attributes
    ----------
    tree : Node
        The query with a constant for each output that has a call, followed by the operands of those outputs.
    query : SqlPlan
        Its plan.
    """

    def __init__(
        self, context: PlanContext, select: Node, plan_query: Callable[[PlanContext, Node], SqlPlan]
    ) -> None:
        super().__init__(context)
        self._parsed, self._operands = context.parsed, list[Node]()
        self._labels: dict[object, str] = {}
        self._stages: list[list[_Call]] = [[]]
        """The calls in order. The arguments of each use only the results of earlier stages."""
        self._outputs: dict[str, tuple[str, Expr]] = {}
        outputs = list(select.expressions)
        for at, each in enumerate(outputs):
            if any(_calls(each)):
                label, term = f"\0output {at}", self._term(self._replaced(each.unalias()))
                self._outputs[label] = each.alias or each.source or each.name, term
                outputs[at] = Node("alias", this=literal(True), alias=identifier(label))
        self.tree = select.copy(expressions=outputs + self._operands)
        self.query = plan_query(context, self.tree)

    def _term(self, node: Node) -> Expr:
        return Translator(self._parsed).expression(node.copy())

    def _replaced(self, node: Node) -> Node:
        """Return an expression with columns in place of its calls, and of what only the query can compute."""
        if is_sequence_call(node):
            label = self._labels.get(_identity(node)) or self._add(node)
        elif node.key == "if" or any(_calls(node)):
            args = {
                name: list(map(self._replaced, x))
                if type(x) is list
                else self._replaced(x)
                if type(x) is Node
                else x
                for name, x in node.args.items()
            }
            return Node(node.key, node.start, node.value, **args)
        elif any(map(_needs_query, node.walk())):
            label = f"\0operand {len(self._operands)}"
            self._operands.append(Node("alias", this=node, alias=identifier(label)))
        else:
            return node
        return Node("column", this=identifier(label))

    def _add(self, call: Node) -> str:
        result = routine_of(self._parsed, call).result
        arguments = [self._term(self._replaced(each)) for each in call.expressions]
        label = self._labels[_identity(call)] = f"\0call {len(self._labels)}"
        if any(map(has_sequence_call, call.expressions)):
            self._stages.append([])
        self._stages[-1].append(_Call(call.this, arguments, ColumnDef(label, result)))
        return label

    def subplans(self) -> list[SqlPlan]:
        """See `SqlPlan.subplans`."""
        return [self.query]

    def run(self, run: StatementRun, params: Params) -> Answer:
        """Run the query, and then the calls."""
        return self.completed(run, params, self.query.run(run, params))

    def completed(self, run: StatementRun, params: Params, answer: Answer) -> Answer:
        """Return the result, given that of `query`."""
        run.dispatcher.after_reads()
        functions = SequenceFunctions(run.dispatcher, run.left_s, partial(run.check, is_change=False))
        names, columns, values = list(answer.names), list(answer._columns), self.values(params)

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
        labels, outputs = names[:width], columns[:width]
        for label, (name, term) in self._outputs.items():
            labels[at := names.index(label)], outputs[at] = name, rows.compute(term)
        return Answer.of(answer.position, tuple(labels), outputs)

    def explain(self, run: StatementRun, params: Params) -> list[str]:
        """See `SqlPlan.explain`."""
        return [*self.query.explain(run, params), "Evaluate sequence functions in the client"]
