"""Appends the results of fragments for a UNION ALL, at any size and without converting their columns."""

from collections.abc import Container, Mapping, Sequence

from crescando.compute.statement.shape import Column
from crescando.expressions.values.columns import concatenate
from crescando.query.logical import plan, walk
from crescando.query.typer import Typing

_Source = tuple[plan.Query, Sequence[int]]
"""A given query, and the positions of some of its columns."""


def union_sources(query: plan.Query, given: Container[plan.Query]) -> list[_Source]:
    """Return the source of each operand if a query is only a UNION ALL of given columns, and else none."""
    union = query.root
    if not isinstance(union, plan.SetOperation) or set(union.operators) != {"UNION ALL"}:
        return []
    sources = [source for each in union.operands if (source := _source(each, given))]
    return sources if len(sources) == len(union.operands) else []


def _source(operand: plan.Query, given: Container[plan.Query]) -> _Source | None:
    if operand in given:
        return operand, range(len(operand.names))
    match operand.root:
        case plan.Project(plan.SubqueryScan() as scan, outputs) if scan.query in given:
            position_of = dict(zip(scan.fields, scan.positions, strict=True))
            fields = [walk.as_field(each.term) for each in outputs]
            if all(each in position_of for each in fields):
                return scan.query, [position_of[each] for each in fields if each]
    return None


def appended(query: plan.Query, given: Mapping[plan.Query, Sequence[Column]], typing: Typing) -> list[Column]:
    """Return the result of a query that has `union_sources` of its own types, or else no columns."""
    operands = [[given[source][at] for at in positions] for source, positions in union_sources(query, given)]
    types = [each.type for each in typing.columns(query)]
    if any([column.type for column in each] != types for each in operands):
        return []
    return list(map(concatenate, zip(*operands, strict=True)))
