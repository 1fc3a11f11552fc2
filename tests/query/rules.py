"""Counts how often each rule of the planner changes a plan."""

import pkgutil
import sys
from contextlib import ExitStack, contextmanager
from functools import wraps
from unittest.mock import patch

from crescando.query.logical import plan, walk
from crescando.query.rewrite import rules, splits
from crescando.testing.harness.imports import import_all


# Each of these returns a function that calls a rule, and returns its result and whether it has fired.
def _if(test):
    """The test receives the rule's result and its arguments."""

    def observed(rule, *args, **options):
        result = rule(*args, **options)
        return result, bool(test(result, *args))

    return observed


def _if_changed(state):
    """For a rule that works in place. The state is derived from its first argument."""

    def observed(rule, subject, *args):
        before = state(subject)
        return rule(subject, *args), state(subject) != before

    return observed


def _outline(root):
    return [
        (type(each), getattr(each, "side", None), getattr(each, "query", None), repr(each.terms()))
        for each in plan.operators(root)
    ]


def _n_common_tables(root):
    return sum(len(walk.common_tables(each)) for each in walk.queries(root))


def _split(test):
    """A split counts only if the cutter has kept it."""
    return "cut.cutter.Cutter._apply", _if(lambda _, cutter, rule, query, division: test(rule, division))


_RETURNS = _if(lambda result, *_: result)
_REPLACES = _if(lambda new, old: new is not old and _outline(new) != _outline(old))
_REWRITES = _if_changed(lambda query: query.root)
_REWRITES_SUBQUERY = _if_changed(lambda subquery: subquery.query.root)
_REWRITES_BELOW = _if_changed(lambda query: [each.root for each in walk.queries(query)])

_BY_SUBJECT = {plan.Query: _REWRITES, plan.Subquery: _REWRITES_SUBQUERY}


REWRITES = [each for when in rules.Pass for each in rules.rules_of(when)]


def by_pass(listed):
    """Return a replacement of `rules_of` that has only some rules."""
    return lambda when: [each for each in listed if each.when is when]


def name_of(rule):
    return f"{rule.function.__module__.rpartition('.')[2]}.{rule.name}"


_OBSERVED_DIRECTLY = {
    **{name_of(each): _BY_SUBJECT.get(each.subject, _REPLACES) for each in REWRITES},
    "branches.skip_branches_beyond_limit": _REWRITES,
    "first_rows.rows_wanted": _RETURNS,
    "flattening._remove_nested_joins": _REWRITES,
    "flattening._fold_subqueries": _if_changed(lambda query: {each.query for each in query.subqueries}),
    "join_order.avoid_products": _REWRITES,
    "normalize.lower_boolean_aggregates": _if_changed(lambda aggregate: aggregate.name),
    "pages.limit_branches": _REWRITES_BELOW,
    "pages._with_late_columns": _if(lambda joins, *_: joins[1]),
    "postponement.postponed": _RETURNS,
    "pruning._remove_join": _RETURNS,
    "readers.merge_readers": _REWRITES_BELOW,
    "pushdown.enclose": _RETURNS,
    "pushdown.reduce_tested_rows": _REWRITES_BELOW,
    "completion.add_determined_keys": _if_changed(lambda query: len(query.terms())),
    "scalar_subqueries.combine_bounds": _REWRITES,
    "single_evaluation._materialize_repeated_subqueries": _REWRITES,
    "single_evaluation._share_group_keys": _REWRITES,
    "single_evaluation._add_stage": _RETURNS,
    "single_evaluation._select_after_limit": _REWRITES,
    "splits.below_union": _RETURNS,
    "unsharing.unshared": _if(lambda new, old: _n_common_tables(new) < _n_common_tables(old)),
}

_OBSERVED_ELSEWHERE = {
    "cutter._visit": ("cut.cutter.Cutter._fragment", _RETURNS),
    "divisions._left_joined": _split(lambda _, division: division.is_left_joined),
    "divisions._with_conditions": _split(lambda _, division: division.upper_conditions),
    "divisions._joined_tables": _split(
        lambda _, division: division.upper_joins and not division.is_left_joined
    ),
    "flattening.flatten": ("rewrite.flattening._flattened", _RETURNS),
    "pages.page_below": ("cut.cutter.Cutter._take_page", _RETURNS),
    "pruning.prune": ("rewrite.pruning._keep_outputs", _REWRITES),
    "pushdown.push_filters": ("rewrite.pushdown._push", _RETURNS),
    "splits.GroupsBelow": _split(lambda rule, _: rule is splits.GroupsBelow),
    "splits.PartialGroupsBelow": _split(lambda rule, _: rule is splits.PartialGroupsBelow),
    "splits.RowsBelow": _split(lambda rule, _: rule is splits.RowsBelow),
    "splits._with_lower_arrays": (
        "rewrite.splits.RowsBelow._with_lower_arrays",
        _if(lambda new, _, old: new is not old),
    ),
    "reads restricted by keys": ("cut.parts.Parts.restricted", _RETURNS),
    "writes restricted by keys": (
        "writes.join_keys.RestrictedQuery._restricted",
        _if(lambda answer, *_: answer is not None),
    ),
}

RULES = {
    **{name: (f"query.rewrite.{name}", observed) for name, observed in _OBSERVED_DIRECTLY.items()},
    **{name: (f"query.{path}", observed) for name, (path, observed) in _OBSERVED_ELSEWHERE.items()},
    "reused results": ("engine.scan.programs.reuse.refresh.Refresh._exact_total", _RETURNS),
}
"""The function that shows each rule's effect, and how to observe that."""


@contextmanager
def counting_rules(counts):
    """Add an entry for each rule to a counter."""

    def counting(name, rule, observed):
        @wraps(rule)
        def counted(*args, **options):
            result, has_fired = observed(rule, *args, **options)
            counts[name] += has_fired
            return result

        return counted

    import_all("crescando.query.")
    modules = [each for name, each in sys.modules.items() if name.startswith("crescando.query.")]
    listed = REWRITES
    with ExitStack() as stack:
        for name, (path, observed) in sorted(RULES.items()):
            counts[name] += 0
            owner_path, _, attribute = f"crescando.{path}".rpartition(".")
            owner = pkgutil.resolve_name(owner_path)
            rule = getattr(owner, attribute)
            counted = counting(name, rule, observed)
            for holder in {owner, *(each for each in modules if vars(each).get(attribute) is rule)}:
                stack.enter_context(patch.object(holder, attribute, counted))
            listed = [x._replace(function=counted) if x.function is rule else x for x in listed]
        stack.enter_context(patch.object(rules, "rules_of", by_pass(listed)))
        yield
