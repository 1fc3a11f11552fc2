"""Expresses NOT IN as an anti-join, since keys and passes can restrict that.

Before: SELECT id FROM sales WHERE shop NOT IN (SELECT shop FROM refunds)
After:  SELECT id FROM sales, (SELECT count(*) AS n, count(shop) AS n_known FROM refunds) r
        WHERE NOT EXISTS (SELECT FROM refunds WHERE shop = sales.shop)
            AND (n = 0 OR (n = n_known AND shop IS NOT NULL))
"""

from collections.abc import Callable, Mapping
from functools import partial

from msgspec.structs import replace

from crescando.compute.statement.relations import Grouped, Relation, RelationJoin, column_id, split_id
from crescando.compute.statement.shape import Aggregate, Apply, ColumnRef, Term
from crescando.query.execute.joins.distributed import trees
from crescando.schema import DataType


def with_anti_joins(
    relation: Relation, is_large: Callable[[Relation], bool], unused: list[int], zero: Term
) -> Relation:
    """Rewrite each NOT IN of a tree whose subquery `is_large`, as long as there are `unused` numbers."""
    rewritten = partial(with_anti_joins, is_large=is_large, unused=unused, zero=zero)
    source, joins, conditions = relation.source, list[RelationJoin](), list[Term]()
    if isinstance(source, Grouped):
        source = replace(source, relation=rewritten(source.relation))
    for written in relation.joins:
        join = replace(written, relation=rewritten(written.relation))
        below = sorted(trees.numbers_below(join.relation))
        if join.kind == "not in" and is_large(join.relation) and len(below) < len(unused):
            numbers = {each: unused.pop() for each in below}
            counts = Aggregate("count", None, ""), Aggregate("count", _term(numbers, join.keys[0]), "")
            totals = Relation(
                unused.pop(), Grouped(_renumbered(numbers, join.relation), (), counts), None, (), ()
            )
            joins += RelationJoin("left", totals, (), (), None), replace(join, kind="anti")
            conditions.append(_is_decided(join.probes[0], totals, zero))
        else:
            joins.append(join)
    return replace(
        relation, source=source, joins=tuple(joins), conditions=(*conditions, *relation.conditions)
    )


def _is_decided(probe: Term, totals: Relation, zero: Term) -> Term:
    """Return the condition under which NOT IN is true for a row without a match."""

    def test(op: str, *args: Term) -> Term:
        return Apply(op, args, DataType.BOOL)

    n_rows, n_known = trees.group_columns(totals)
    has_no_null = test("and", test("=", n_rows, n_known), test("not", test("is_null", probe)))
    return test("or", test("=", n_rows, zero), has_no_null)


def _term(numbers: Mapping[int, int], term: Term) -> Term:
    if isinstance(term, ColumnRef):
        number, column = split_id(term.column)
        return replace(term, column=column_id(numbers[number], column))
    if isinstance(term, Apply):
        return replace(term, args=tuple(_term(numbers, each) for each in term.args))
    return term


def _renumbered(numbers: Mapping[int, int], relation: Relation) -> Relation:
    """Return a duplicate of a subtree."""
    source, convert = relation.source, partial(_term, numbers)
    if isinstance(source, Grouped):
        aggregates = trees.converted_aggregates(source.aggregates, convert)
        source = Grouped(_renumbered(numbers, source.relation), tuple(map(convert, source.keys)), aggregates)
    joins = tuple(
        replace(trees.converted_join(each, convert), relation=_renumbered(numbers, each.relation))
        for each in relation.joins
    )
    where, conditions = relation.where and convert(relation.where), tuple(map(convert, relation.conditions))
    return Relation(numbers[relation.number], source, where, joins, conditions)
