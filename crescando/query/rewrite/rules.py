"""The planner's rules in their order, and the driver that applies them before a path is chosen.

To add a rule:

1. Write a function in a module of this package. A rule for an operator receives it, and returns it or its
   replacement, without other effects. A rule for a `Subquery` or an `Aggregation` changes that in place. A
   rule for a `Query` also receives the `Typing`, and calls ``query.rewrite(root)``.
2. End its docstring with ``Before:`` and ``After:``, each followed by a query on the tables of
   ``tests/query/conftest.py``.
3. Add it to `rules_of`, with its pass and the class of its subject.
4. Run ``python -m tests.query.plans``, review the changes of ``plans.txt``, and run the tests in
   ``tests/query/plans`` and ``tests/query/rewrite``. They check that the rule changes the plan of its
   example, but no type or result.
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from contextvars import ContextVar
from enum import Enum, auto
from functools import cache, partial
from typing import TYPE_CHECKING, Any, NamedTuple, get_args

from crescando.common.lazy import lazy_import
from crescando.errors import StatementError
from crescando.expressions.parameters import Value
from crescando.query.logical import plan, walk
from crescando.query.logical.building import evaluated_queries
from crescando.query.logical.features import ORDINARY_SELECT, has_only
from crescando.query.logical.obstacles import obstacle_to_cut
from crescando.query.rewrite import join_conditions, normalize, outer_aggregates

if TYPE_CHECKING:
    from crescando.query.logical.regularity import is_regular
    from crescando.query.logical.substitution import refresh
    from crescando.query.rewrite import anti_joins, completion, flattening, pruning, pushdown, readers
    from crescando.query.typer import Typing
    from crescando.query.typer.operators import GenericTyping
else:
    lazy_import(globals(), "crescando.query.logical.regularity", "is_regular")
    lazy_import(globals(), "crescando.query.logical.substitution", "refresh")
    lazy_import(
        globals(),
        "crescando.query.rewrite",
        "anti_joins",
        "completion",
        "flattening",
        "pruning",
        "pushdown",
        "readers",
    )
    lazy_import(globals(), "crescando.query.typer.operators", "GenericTyping")


class Pass(Enum):
    """A walk over the queries of a plan, each of which gets all rules of the pass in turn."""

    FORMS = auto()
    """From the innermost query outwards, in every plan. There are no types yet."""
    OUTWARDS = auto()
    """The same in a typed copy, in which each subquery has one reader."""
    INWARDS = auto()
    ROOT = auto()
    """Only the outermost query, for a rule that walks the plan itself."""


class Rule(NamedTuple):
    """A function and the kind of its `subject`, which determines how it is called.

    For an operator, it returns the replacement. It changes an operand in place, and likewise a query, with
    which it also receives the `Typing`. A rule that `needs_select` sees only ordinary, regular SELECTs.
    """

    when: Pass
    function: Callable[..., Any]
    subject: Any = plan.Query
    needs_select: bool = False

    @property
    def name(self) -> str:
        """Its name in EXPLAIN and in tests."""
        return self.function.__name__


@cache
def rules_of(when: Pass) -> list[Rule]:
    """Return the rules of a pass in their order. A query that is not cut needs only those of the first."""
    if when is Pass.FORMS:
        return [
            Rule(Pass.FORMS, normalize.remove_parentheses, plan.Subquery),
            Rule(Pass.FORMS, normalize.drop_clauses_of_tests, plan.Subquery),
            Rule(Pass.FORMS, normalize.drop_constants_of_exists, plan.Subquery),
            Rule(Pass.FORMS, normalize.lower_boolean_aggregates, plan.Aggregation),
            Rule(Pass.FORMS, normalize.skip_nested_scans, plan.SubqueryScan),
            Rule(Pass.FORMS, normalize.flip_joins, plan.Join),
            Rule(Pass.FORMS, normalize.drop_null_matches, plan.Join),
            Rule(Pass.FORMS, normalize.spell_memberships, plan.Filter),
            Rule(Pass.FORMS, normalize.fold_subqueries_without_tables, plan.Filter),
            Rule(Pass.FORMS, normalize.spell_elements, plan.Filter | plan.Join),
            Rule(Pass.FORMS, normalize.drop_order_below_groups, plan.GroupBy),
            Rule(Pass.FORMS, join_conditions.make_joins_inner, plan.Unary),
            Rule(Pass.FORMS, join_conditions.copy_constants_across_joins, plan.Unary),
            Rule(Pass.FORMS, outer_aggregates.group_before_subqueries),
        ]
    typed = [
        Rule(Pass.OUTWARDS, completion.add_select_list),
        Rule(Pass.OUTWARDS, completion.add_determined_keys),
        Rule(Pass.OUTWARDS, flattening.flatten, needs_select=True),
        Rule(Pass.INWARDS, join_conditions.make_joins_inner, plan.Unary, needs_select=True),
        Rule(Pass.INWARDS, join_conditions.copy_constants_across_joins, plan.Unary, needs_select=True),
        Rule(Pass.INWARDS, anti_joins.make_anti_joins, needs_select=True),
        Rule(Pass.INWARDS, pushdown.push_filters, needs_select=True),
        Rule(Pass.ROOT, pruning.prune),
        Rule(Pass.ROOT, readers.merge_readers),
    ]
    return [each for each in typed if each.when is when]


type Observer = Callable[[Rule, plan.Query, Typing | None, Callable[[], None]], None]
"""Receives a rule, the whole plan, its types if it has any, and the function that applies the rule."""

OBSERVER: ContextVar[Observer | None] = ContextVar("observer of rules", default=None)


def normalize_forms(root: plan.Query) -> None:
    """Apply the first pass in place."""
    _run(Pass.FORMS, root, walk.queries(root)[::-1], None)


def simplified(query: plan.Query, typing: Typing) -> plan.Query:
    """Return a copy after the other passes, or raise a type error. `typing` then has the copy's columns."""
    from crescando.query.rewrite.unsharing import unshared

    if any(not table.is_used for each in walk.queries(query) for table in walk.common_tables(each)):
        typing.statement(query)
    root = unshared(query)
    typing.statement(root)
    _run(Pass.OUTWARDS, root, evaluated_queries(root), typing)
    _run(Pass.INWARDS, root, evaluated_queries(root)[::-1], typing)
    _run(Pass.ROOT, root, [root], typing)
    typing.forget_queries()
    return root


class Rewritten(NamedTuple):
    """A plan after all passes, which is valid for any parameters."""

    root: plan.Query
    typing: GenericTyping

    def for_values(self, values: Mapping[int | str, Value]) -> Typing:
        """Type the plan for some parameters, and change it in place if they are limits of its subqueries."""
        typing = self.typing.with_values(values)
        typing.statement(self.root)
        limits = filter(None, (each.pipeline.limit for each in walk.queries(self.root)[1:]))
        if any(values[key] in (0, 1) for each in limits for key in walk.parameters(each.terms())):
            _run(Pass.ROOT, self.root, [self.root], typing)
            typing.forget_queries()
        return typing


def for_any_parameters(query: plan.Query) -> Rewritten | None:
    """Like `simplified`, unless the plan cannot be cut, or parameters decide the types of its columns."""
    queries = walk.queries(query)
    # No rule copies the outputs of the statement, or of a subquery in an expression that reads tables.
    final = {query, *(x.query for each in queries for x in each.subqueries if walk.scans(x.query))}
    columns = [output.term for each in queries if each not in final for output in each.pipeline.outputs]
    columns += (term for each in queries for leaf in walk.leaves(each.root) for term in leaf.terms())
    typing = GenericTyping()
    if typing.is_exact(columns) and not obstacle_to_cut(query):
        with suppress(StatementError, RecursionError):  # The execution reports it, with its parameters.
            return Rewritten(simplified(query, typing), typing)
    return None


def _run(when: Pass, root: plan.Query, queries: Sequence[plan.Query], typing: Typing | None) -> None:
    rules, observer = rules_of(when), OBSERVER.get()
    for query in queries:
        if when is Pass.OUTWARDS:
            refresh(query)  # Its subqueries have changed.
        is_select = False
        for rule in rules:
            if rule.needs_select and not (is_select := is_select or _is_ordinary_select(query)):
                continue
            if observer is None:
                _apply(rule, query, typing)
            else:
                observer(rule, root, typing, partial(_apply, rule, query, typing))


def _is_ordinary_select(query: plan.Query) -> bool:
    return query.pipeline.project is not None and has_only(query, ORDINARY_SELECT) and is_regular(query)


_OPERANDS = get_args(plan.Operand)


def _apply(rule: Rule, query: plan.Query, typing: Typing | None) -> None:
    """Apply a rule to all its subjects in one query, and derive again what depends on them."""
    function, subject, before = rule.function, rule.subject, query.root
    if subject is plan.Query:
        function(query, typing)
    elif subject in _OPERANDS:
        for operand in query.operands:
            if type(operand) is subject:
                function(operand)
    elif any(function(each) is not each for each in query.operators if isinstance(each, subject)):
        query.rewrite(walk.transformed(query.root, lambda x: function(x) if isinstance(x, subject) else x))
    if typing is not None and query.root is not before:
        refresh(query)
