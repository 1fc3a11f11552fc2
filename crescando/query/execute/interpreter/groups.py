"""Groups the interpreter's rows. A group keeps the columns of its first row, from which its keys follow."""

from collections.abc import Sequence
from itertools import product
from math import prod

import numpy as np

from crescando.compute.expressions.values import Value
from crescando.expressions.expression import Expr, identity_of
from crescando.query.execute.interpreter.aggregates import GroupingLevel, GroupingSetGroups, aggregated
from crescando.query.execute.interpreter.domains import OWNER
from crescando.query.execute.interpreter.expressions import Expressions
from crescando.query.execute.interpreter.vectors import (
    DeclinedError,
    UnimplementedError,
    VectorRows,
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


def _field_of(key: Expr) -> plan.Field:
    """Return a key of a grouping set, which must be a column so that it can be replaced with NULL."""
    if (field := walk.as_field(walk.without_aliases(key))) is None:
        raise UnimplementedError
    return field


def _levels(expressions: Expressions, sets: _Sets, rows: VectorRows) -> list[GroupingLevel]:
    """Group the rows by each set; the groups are in the order of their first rows."""
    terms = {identity_of(key): key for each in sets for key in each}
    values = {name: expressions.value(term, rows) for name, term in terms.items()}
    columns = {name: identities([value]) for name, value in values.items()}
    members, levels = [set(map(identity_of, each)) for each in sets], list[GroupingLevel]()
    for names in members:
        finer = max((n for n in range(len(levels)) if names < members[n]), default=None)
        index = np.arange(rows.n_rows) if finer is None else levels[finer].firsts
        if not names:
            levels.append(GroupingLevel(np.full(1, -1), np.zeros(len(index), np.int64), finer))
            continue
        keys = [
            key if finer is None else key[index] for name in terms if name in names for key in columns[name]
        ]
        firsts, ids = numbered(keys, len(index))
        if any(
            (x[index] != x[index[firsts]][ids]).any() for name in names for x in spelling_of(values[name])
        ):
            raise DeclinedError  # The first row may not have the spelling that the other paths choose.
        order, ranks = numbered([firsts], len(firsts))
        levels.append(GroupingLevel(index[firsts[order]], ranks[ids], finer))
        bounded(sum(len(each.firsts) for each in levels))
    return levels


def grouped(
    expressions: Expressions, operator: plan.GroupBy, rows: VectorRows, domain: VectorRows | None
) -> VectorRows:
    """Return the groups of all grouping sets with their aggregates; those of each outer row separately."""
    if domain is None:
        levels = _levels(expressions, sets := _combined(list(map(_sets_of, operator.keys))), rows)
    elif operator.sets:
        raise UnimplementedError
    elif operator.keys:
        levels = _levels(
            expressions, sets := [[plan.Reference(OWNER, operator.location), *operator.terms()]], rows
        )
    else:
        levels, sets = [GroupingLevel(np.arange(domain.n_rows), rows.values[OWNER].data, None)], [[]]
    counts, firsts = [len(each.firsts) for each in levels], np.concatenate([each.firsts for each in levels])
    found = VectorRows({}, bounded(len(firsts), len(operator.keys) + len(operator.calls)))
    if domain is not None:
        found.values.update(domain.take(rows.values[OWNER].data[firsts] if operator.keys else firsts).values)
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
            found.values[call] = aggregated(expressions, call, rows, GroupingSetGroups(levels))
    return found
