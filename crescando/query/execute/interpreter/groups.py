"""Groups the interpreter's rows. A group keeps the columns of its first row, from which its keys follow."""

from __future__ import annotations

from collections.abc import Container, Sequence
from itertools import product
from math import prod

import numpy as np

from crescando.client.expressions.expression import Expr, identity_of
from crescando.engine.columns.sort_keys import I64
from crescando.engine.expressions.values import Value
from crescando.query.execute.interpreter.aggregates import Ranges, aggregated
from crescando.query.execute.interpreter.expressions import Expressions
from crescando.query.execute.interpreter.vectors import (
    DeclinedError,
    Rows,
    UnimplementedError,
    bounded,
    identities,
    numbered,
    padded,
    spelling_of,
)
from crescando.query.logical import plan, walk
from crescando.schema import DataType

_SETS_MAX = 16

_Sets = list[list[Expr]]


def _combined(choices: Sequence[_Sets]) -> _Sets:
    if prod(map(len, choices)) > _SETS_MAX:
        raise UnimplementedError
    return [[key for keys in chosen for key in keys] for chosen in product(*choices)]


def _sets_of(item: walk.GroupItem) -> _Sets:
    if not isinstance(item, plan.GroupingSet):
        return [[item]]
    if item.kind == "rollup":
        return [plan.group_keys(item.items[:n]) for n in range(len(item.items), -1, -1)]
    if item.kind == "cube":
        return _combined([[plan.group_keys([each]), []] for each in item.items])
    if item.kind == "groupingsets":
        return [keys for each in item.items for keys in _sets_of(each)]
    return _combined(list(map(_sets_of, item.items)))


def _is_grouped(term: Expr, keys: Container[str]) -> bool:
    """Return whether an expression has one value in each group."""
    if not isinstance(term, plan.Reference):
        return all(_is_grouped(each, keys) for each in term.children()) or identity_of(term) in keys
    if isinstance(term.target, plan.Field):
        return identity_of(term) in keys
    if isinstance(term.target, plan.Aggregation) and not term.target.window:
        return True
    return all(_is_grouped(each, keys) for each in plan.arguments(term.target))


def _field_of(key: Expr) -> plan.Field:
    """Return a key of a grouping set, which must be a column so that it can be replaced with NULL."""
    if (field := walk.as_field(walk.without_aliases(key))) is None:
        raise UnimplementedError
    return field


def _groups(keys: Sequence[Value], n_rows: int) -> tuple[I64, I64]:
    """Return the first row of each group, in ascending order, and each row's group."""
    if not keys:
        return np.full(1, -1), np.zeros(n_rows, np.int64)
    firsts, ids = numbered(identities(keys), n_rows)
    if any((x != x[firsts][ids]).any() for each in keys for x in spelling_of(each)):
        raise DeclinedError  # The first row may not have the spelling that the other paths choose.
    order = np.argsort(firsts)
    return firsts[order], np.argsort(order)[ids]


def grouped(expressions: Expressions, query: plan.Query, operator: plan.Aggregate, rows: Rows) -> Rows:
    """Return the groups of all grouping sets, with their aggregates."""
    keys, operators = (
        {identity_of(walk.without_aliases(x)) for x in operator.terms()},
        plan.operators(query.root),
    )
    above = (term for each in operators[operators.index(operator) + 1 :] for term in each.terms())
    if operator.infers_keys or not all(_is_grouped(each, keys) for each in above):
        raise UnimplementedError
    sets = _combined(list(map(_sets_of, operator.keys)))
    bounded(len(sets) * rows.n_rows // 2)  # An estimate, so that little work precedes a refusal.
    groups = [_groups([expressions.value(key, rows) for key in each], rows.n_rows) for each in sets]
    counts, firsts = [len(each) for each, _ in groups], np.concatenate([each for each, _ in groups])
    sizes = np.concatenate([np.bincount(ids, minlength=len(each)) for each, ids in groups])
    order, stops = np.concatenate([np.argsort(ids, kind="stable") for _, ids in groups]), sizes.cumsum()
    found = Rows({}, bounded(len(firsts)))
    is_absent = {}
    if operator.sets:
        members = [set(map(_field_of, each)) for each in sets]
        is_absent = {x: np.repeat([x not in each for each in members], counts) for x in set.union(*members)}
    for field in walk.fields(operator.terms()):
        found.values[field] = padded(rows.values[field], np.where(is_absent.get(field, False), -1, firsts))
    for call in operator.calls:
        if call.name == "grouping" and is_absent.keys() >= set(map(_field_of, call.arguments)):
            bits = np.zeros(found.n_rows, np.int64)
            for each in call.arguments:
                bits = 2 * bits + is_absent[_field_of(each)]
            found.values[call] = Value(DataType.INT64, bits)
        else:
            found.values[call] = aggregated(expressions, call, rows, Ranges(order, stops - sizes, stops))
    return found
