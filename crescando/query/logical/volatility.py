"""Finds the calls that keep a planner from evaluating a query, or a part of it, more than once."""

from collections.abc import Sequence
from typing import TypeGuard

from crescando.expressions.draws import DRAWS
from crescando.expressions.expression import Expr
from crescando.query.logical import plan, walk


def uses_sequence(operand: plan.Operand) -> TypeGuard[plan.Invocation]:
    """Return whether an operand calls ``nextval`` or a related function."""
    return isinstance(operand, plan.Invocation) and operand.routine is not None and operand.name != "routine"


def call_identity(call: plan.Invocation) -> object:
    """Return a key that is equal for the copies that a translation has made of one call."""
    if call.name == "routine":
        return id(call.routine)  # The translation creates one for each call.
    return (call.name, call.call_site) if call.call_site >= 0 else call


def is_effect(operand: plan.Operand) -> TypeGuard[plan.Invocation]:
    """Return whether an operand can change something, or can observe what an earlier call has changed."""
    routine = operand.routine if isinstance(operand, plan.Invocation) else None
    return routine is not None and routine.is_volatile and callable(routine.body)


def has_effect(query: plan.Query) -> bool:
    """Return whether running a query can change anything, such as a sequence."""
    return any(map(is_effect, walk.invocations(query)))


def have_effects(terms: Sequence[Expr]) -> bool:
    """Like `has_effect`, for expressions."""
    return any(map(is_effect, all_operands(terms)))


def subqueries_with_effects(root: plan.Query) -> set[plan.Query]:
    """Return the queries below `root` that make the calls of their outputs even if nothing reads those.

    EXISTS does not evaluate the select list of a query without aggregates.
    """
    if not has_effect(root):
        return set()
    queries = walk.queries(root)
    tested = {each.query for query in queries for each in query.subqueries if each.form == "EXISTS"}
    return {each for each in queries[1:] if has_effect(each) and (each not in tested or each.pipeline.calls)}


def is_volatile(query: plan.Query) -> bool:
    """Return whether a query, or a view or WITH query that it reads, calls a volatile function."""
    return any(map(is_volatile_call, walk.invocations(query)))


def are_volatile(terms: Sequence[Expr]) -> bool:
    """Like `is_volatile`, for expressions."""
    return any(map(is_volatile_call, all_operands(terms)))


def all_operands(terms: Sequence[Expr]) -> list[plan.Operand]:
    """Return the operands of expressions and of the queries that they read."""
    return [*plan.operands(terms), *(x for each in walk.queries_in(terms) for x in each.operands)]


def is_repeatable(query: plan.Query) -> bool:
    """Return whether running a query again on the same state selects the same rows, and has no effect.

    Random values that are only returned do not count, since those of a discarded result are never seen.
    """
    clauses = [each for each in query.operators if not isinstance(each, plan.Project)]
    if are_volatile([term for each in clauses for term in each.terms()]):
        return False
    return not has_effect(query) and not any(map(is_volatile, walk.children(query)))


def draws_only_for_results(query: plan.Query) -> bool:
    """Return whether only the outputs and sort keys of a query are volatile, and none uses another.

    Its joins and filter can then run as a query of their own, as in ``ORDER BY random() LIMIT 1``.
    """
    pipeline = query.pipeline
    if pipeline.combines_rows or has_effect(query) or any(map(is_volatile, walk.children(query))):
        return False
    rows = plan.operators(pipeline.row_filter or pipeline.source)
    keys = pipeline.sort.terms() if pipeline.sort else []
    computed = [each.term for each in pipeline.outputs]
    computed += (each for each in keys if not isinstance(each, plan.Reference))
    uses_output = any(isinstance(each, plan.Output) for each in plan.operands(computed))
    return not uses_output and not are_volatile([term for each in rows for term in each.terms()])


def is_volatile_call(operand: plan.Operand) -> bool:
    """Return whether an operand can have another value each time that it is evaluated."""
    if not isinstance(operand, plan.Invocation):
        return False
    return operand.routine.is_volatile if operand.routine else operand.name in DRAWS
