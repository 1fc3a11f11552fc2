"""Equivalent trees of a join, which differ in the table that stays in place and in when rows are grouped."""

from collections.abc import Container, Iterator, Sequence
from contextlib import suppress
from typing import NamedTuple

from msgspec.structs import replace

from crescando.compute.statement.relations import Grouped, Relation, RelationJoin, Stored, column_id
from crescando.compute.statement.shape import Aggregate, Apply, ColumnRef, JoinShape, Parameter, Term
from crescando.query.execute.joins.distributed import trees
from crescando.query.execute.joins.distributed.trees import Schemas
from crescando.schema import DataType

CONSTANTS = (0, 1)
"""Every read of a distributed join has these parameters, after those of its statement."""

_STRICT = "+", "-", "*", "cast", "widen"


def constant(value: int, n_parameters: int) -> Parameter:
    """Return the parameter that has one of `CONSTANTS`."""
    return Parameter(n_parameters + CONSTANTS.index(value), DataType.INT64)


class Arrangement(NamedTuple):
    """A tree, and a shape with the clauses that turn its rows into the result."""

    root: Relation
    shape: JoinShape


class _InapplicableError(Exception):  # A signal, not an error.
    """A tree cannot be arranged in this way."""


class _Split(NamedTuple):
    """A tree without one join, and the joins and conditions that can only follow that join."""

    rest: Relation
    joins: list[RelationJoin]
    conditions: list[Term]


class _Grouping(NamedTuple):
    """The input and the clauses of GROUP BY."""

    root: Relation
    keys: tuple[Term, ...]
    aggregates: tuple[Aggregate, ...]


class Arranger:
    """Finds the arrangements of joins whose statement has `n_parameters`."""

    def __init__(self, schemas: Schemas, n_parameters: int) -> None:
        self._schemas, self._n_parameters = schemas, n_parameters

    def alternatives(
        self, written: Arrangement, in_place: Container[int], moved: Container[int]
    ) -> Iterator[Arrangement]:
        """Yield arrangements that avoid that a relation is `moved`, or not `in_place` for its groups."""
        root, shape = written
        whole = _Grouping(root, shape.group_by, shape.aggregates)
        if (grouped := self._with_grouped_children(whole, trees.unused_numbers(root))) != whole:
            yield _arrangement(grouped, shape)
        for join in (join for each in trees.inner_joined(root) for join in each.joins):
            is_table = isinstance(join.relation.source, Stored)
            if not (join.adds_columns and join.keys and is_table) or join.relation.number in in_place:
                continue
            with suppress(_InapplicableError):
                split = _without(replace(root, first_rows=None), join)
                if join.kind == "inner" and join.relation.number in moved:
                    yield Arrangement(replace(_driven_by(join, split), first_rows=root.first_rows), shape)
                if trees.numbers_in(shape.group_by) & trees.numbers_below(join.relation):
                    yield _arrangement(self._joined_last(whole, join, split), shape)

    def _joined_last(self, whole: _Grouping, join: RelationJoin, split: _Split) -> _Grouping:
        """Group the rows before a join that supplies descriptive columns.

        Before: SELECT s.id, name, sum(price) FROM sales JOIN shops s ON s.id = shop GROUP BY 1, 2
        After:  SELECT s.id, name, sum(total)
                FROM shops s JOIN (SELECT shop, sum(price) AS total FROM sales GROUP BY shop) g ON s.id = shop
                GROUP BY 1, 2

        The groups are then whole where the shops are, so storage applies HAVING and the limit.
        """
        below = _GroupsBelow(split.rest, trees.unused_numbers(whole.root), self._n_parameters)
        first, *later = (trees.converted_join(each, below.above) for each in (join, *split.joins))
        conditions, keys = list(map(below.above, split.conditions)), tuple(map(below.above, whole.keys))
        are_whole = (
            join.kind == "inner"
            and not trees.may_expand([first, *later], self._schemas)
            and _with_equals(keys, first).issuperset(below.keys.values())
        )
        aggregates = below.combined(whole, are_whole=are_whole)
        if join.kind == "inner":
            return _Grouping(_driven_by(first, _Split(below.relation(), later, conditions)), keys, aggregates)
        root = replace(below.relation(), joins=(first, *later), conditions=tuple(conditions))
        return _Grouping(root, keys, aggregates)

    def _with_grouped_children(self, whole: _Grouping, unused: list[int]) -> _Grouping:
        """Apply `_children_first` to a query and to the grouped subqueries that it reads."""
        whole = whole._replace(root=self._in_subqueries(whole.root, unused))
        for join in whole.root.joins if whole.keys or whole.aggregates else ():
            if join.kind == "left" and join.keys and trees.may_expand([join], self._schemas):
                with suppress(_InapplicableError):
                    return _with_zero_counts(
                        whole, self._children_first(whole, join, unused), unused, self._n_parameters
                    )
        return whole

    def _in_subqueries(self, relation: Relation, unused: list[int]) -> Relation:
        source = relation.source
        if isinstance(source, Grouped):
            inner = _Grouping(source.relation, source.keys, source.aggregates)
            source = Grouped(*self._with_grouped_children(inner, unused))
        joins = [replace(x, relation=self._in_subqueries(x.relation, unused)) for x in relation.joins]
        return replace(relation, source=source, joins=tuple(joins))

    def _children_first(self, whole: _Grouping, join: RelationJoin, unused: list[int]) -> _Grouping:
        """Group the right input of a left join, which cannot drive the join however large it is.

        Before: SELECT region, count(price) FROM shops s LEFT JOIN sales ON shop = s.id GROUP BY 1
        After:  SELECT region, sum(coalesce(prices, 0)) FROM shops s
                LEFT JOIN (SELECT shop, count(price) AS prices FROM sales GROUP BY shop) g ON shop = s.id
                GROUP BY 1
        """
        root, below = whole.root, _GroupsBelow(join.relation, unused, self._n_parameters, is_optional=True)
        own_keys = tuple(map(below.export, join.keys))
        others = {id(x): trees.converted_join(x, below.above) for x in root.joins if x is not join}
        own = replace(join, keys=own_keys, condition=join.condition and below.above(join.condition))
        conditions, keys = tuple(map(below.above, root.conditions)), tuple(map(below.above, whole.keys))
        are_whole = (
            trees.has_unique_key(keys, root, self._schemas)
            and not trees.may_expand(others.values(), self._schemas)
            and {*keys, *own_keys}.issuperset(below.keys.values())
        )
        aggregates = below.combined(whole, are_whole=are_whole)
        own = replace(own, relation=below.relation())
        joins = tuple(others.get(id(each), own) for each in root.joins)
        return _Grouping(replace(root, joins=joins, conditions=conditions), keys, aggregates)


class _GroupsBelow:
    """Groups the rows of `lower` by everything that the rest of its tree reads, apart from aggregates.

    If it `is_optional`, it is the right input of a left join.
    """

    def __init__(
        self, lower: Relation, unused: list[int], n_parameters: int, *, is_optional: bool = False
    ) -> None:
        if not unused:
            raise _InapplicableError
        self._lower, self._number, self._is_optional = lower, unused.pop(), is_optional
        self._numbers, self._n_parameters = trees.numbers_below(lower), n_parameters
        self.keys: dict[Term, ColumnRef] = {}
        self._aggregates: list[Aggregate] = []

    def relation(self) -> Relation:
        """Return the groups."""
        groups = Grouped(self._lower, tuple(self.keys), tuple(self._aggregates))
        return Relation(self._number, groups, None, (), ())

    def export(self, term: Term) -> ColumnRef:
        """Make an expression a key, and return its column."""
        if not trees.survives_grouping(term):
            raise _InapplicableError
        return self.keys.setdefault(term, ColumnRef(column_id(self._number, len(self.keys)), term.type))

    def above(self, term: Term) -> Term:
        """Return an expression over the groups."""
        if self._is_lower(term) and (not self._is_optional or _is_strict(term)):
            return self.export(term)
        return replace(term, args=tuple(map(self.above, term.args))) if isinstance(term, Apply) else term

    def _is_lower(self, term: Term) -> bool:
        return set() < trees.numbers_in([term]) <= self._numbers

    def combined(self, whole: _Grouping, *, are_whole: bool) -> tuple[Aggregate, ...]:
        """Return aggregates over the groups. If those `are_whole`, each group of the result has only one."""
        return tuple(self._combined(each, whole, are_whole) for each in whole.aggregates)

    def _combined(self, aggregate: Aggregate, whole: _Grouping, are_whole: bool) -> Aggregate:
        function, term, kind = aggregate.function, aggregate.term, trees.type_of(aggregate)
        if function in ("min", "max") and self._numbers.isdisjoint(trees.numbers_in([term])):
            return aggregate
        if term is not None and not (self._is_lower(term) and (_is_strict(term) or not self._is_optional)):
            raise _InapplicableError
        partial: Term = ColumnRef(column_id(self._number, len(self.keys) + len(self._aggregates)), kind)
        self._aggregates.append(aggregate)
        if self._is_optional and function.startswith("count"):
            without_match = constant(1 if term is None else 0, self._n_parameters)
            partial = Apply("coalesce", (partial, without_match), kind)
        is_exact_sum = function in ("sum", "wide_sum") and not kind.is_float
        if function in ("min", "max"):
            combined = replace(aggregate, term=partial)
        elif is_exact_sum or function == "count":
            combined = replace(aggregate, function="sum", term=partial)
        elif are_whole and whole.keys:
            combined = replace(aggregate, function="max", term=partial)
        else:
            raise _InapplicableError
        if trees.type_of(combined) is not kind:
            raise _InapplicableError
        return combined


def _with_zero_counts(
    written: _Grouping, combined: _Grouping, unused: list[int], n_parameters: int
) -> _Grouping:
    """Without keys and rows, a sum of counts is NULL. Add a query above it that makes it 0."""
    if written.keys or all(each.function != "count" for each in written.aggregates):
        return combined
    if not unused:
        raise _InapplicableError
    totals, aggregates = Relation(unused.pop(), Grouped(*combined), None, (), ()), []
    for each, column in zip(written.aggregates, trees.group_columns(totals), strict=True):
        or_zero = Apply("coalesce", (column, constant(0, n_parameters)), column.type)
        aggregates.append(replace(each, function="max", term=or_zero if each.function == "count" else column))
    return _Grouping(totals, (), tuple(aggregates))


def _is_strict(term: Term) -> bool:
    """Return whether an expression is known to be NULL if all its columns are."""
    if isinstance(term, Apply):
        return term.op in _STRICT and any(map(_is_strict, term.args))
    return isinstance(term, ColumnRef)


def _with_equals(terms: Sequence[Term], join: RelationJoin) -> set[Term]:
    """Return some expressions, and the probes of an inner join that equal one of them."""
    return {*terms, *(probe for probe, key in zip(join.probes, join.keys, strict=True) if key in terms)}


def _arrangement(grouping: _Grouping, shape: JoinShape) -> Arrangement:
    return Arrangement(grouping.root, replace(shape, group_by=grouping.keys, aggregates=grouping.aggregates))


def _without(relation: Relation, removed: RelationJoin) -> _Split:
    """Remove a join from the first level of a tree."""
    absent = trees.numbers_below(removed.relation)
    kept: list[RelationJoin] = []
    later: list[RelationJoin] = []
    conditions: list[Term] = []
    for join in relation.joins:
        if join is removed:
            continue
        if removed.relation.number in trees.numbers_below(join.relation):
            rest, moved, moved_conditions = _without(join.relation, removed)
            absent |= trees.numbers_below(join.relation) - trees.numbers_below(rest)
            if trees.numbers_in([*join.keys, join.condition]) & absent:
                raise _InapplicableError
            kept.append(replace(join, relation=rest))
            later += moved
            conditions += moved_conditions
        elif trees.outer_numbers(join) & absent:
            absent |= trees.numbers_below(join.relation)
            later.append(join)
        else:
            kept.append(join)
    own = tuple(each for each in relation.conditions if absent.isdisjoint(trees.numbers_in([each])))
    conditions += (each for each in relation.conditions if each not in own)
    return _Split(replace(relation, joins=tuple(kept), conditions=own), later, conditions)


def _driven_by(join: RelationJoin, split: _Split) -> Relation:
    """Reverse an inner join, so that its relation looks up the rest of the tree."""
    root, reverse = join.relation, RelationJoin("inner", split.rest, join.keys, join.probes, join.condition)
    return replace(
        root, joins=(*root.joins, reverse, *split.joins), conditions=(*root.conditions, *split.conditions)
    )
