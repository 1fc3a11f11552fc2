"""Questions about the bound tree of a join."""

from collections.abc import Callable, Iterable, Iterator, Mapping

from msgspec.structs import replace

from crescando.compute.statement.functions import aggregate_type
from crescando.compute.statement.relations import (
    RELATIONS_MAX,
    Grouped,
    Relation,
    RelationJoin,
    column_id,
    split_id,
)
from crescando.compute.statement.shape import Aggregate, Apply, ColumnRef, JoinShape, Term
from crescando.schema import DataType, TableSchema

Schemas = Mapping[int, TableSchema]

Convert = Callable[[Term], Term]


def references(terms: Iterable[Term | None]) -> set[ColumnRef]:
    """Return the columns that some expressions read."""
    parts = list(terms)
    for each in parts:  # The loop also visits what it appends.
        if isinstance(each, Apply):
            parts += each.args
    return {each for each in parts if isinstance(each, ColumnRef)}


def number_of(column: ColumnRef) -> int:
    """Return the number of a column's relation."""
    return split_id(column.column)[0]


def numbers_in(terms: Iterable[Term | None]) -> set[int]:
    """Return the numbers of the relations that some expressions read."""
    return set(map(number_of, references(terms)))


def numbers_below(relation: Relation) -> set[int]:
    """Return the numbers of a relation and of all below it."""
    return {each.number for each in relation.walk()}


def unused_numbers(root: Relation) -> list[int]:
    """Return the numbers that further relations of a tree can have."""
    return sorted(set(range(RELATIONS_MAX)) - numbers_below(root))


def outer_numbers(join: RelationJoin) -> set[int]:
    """Return the relations that must be joined before a join."""
    return numbers_in([*join.probes, join.condition]) - numbers_below(join.relation)


def inner_joined(relation: Relation) -> Iterator[Relation]:
    """Yield a relation and those that inner joins connect to it. They form one *level* of a tree."""
    yield relation
    for join in relation.joins:
        if join.kind == "inner":
            yield from inner_joined(join.relation)


def output_terms(shape: JoinShape) -> list[Term | None]:
    """Return the expressions of a shape over its joined rows."""
    return [*shape.group_by, *(x.term for x in shape.aggregates), *(x.term for x in shape.projections)]


def type_of(aggregate: Aggregate) -> DataType:
    """Return the type of an aggregate's result."""
    return aggregate_type(aggregate.function, None if aggregate.term is None else aggregate.term.type)


def group_columns(relation: Relation) -> list[ColumnRef]:
    """Return the columns of a grouped subquery: its keys, and then its aggregates."""
    groups = relation.source
    assert isinstance(groups, Grouped)
    kinds = [*(each.type for each in groups.keys), *map(type_of, groups.aggregates)]
    return [ColumnRef(column_id(relation.number, n), kind) for n, kind in enumerate(kinds)]


def group_keys(relation: Relation) -> dict[Term, Term]:
    """Return the expression that each key column of a grouped subquery stands for; none for a table."""
    if isinstance(relation.source, Grouped):
        return dict(zip(group_columns(relation), relation.source.keys, strict=False))
    return {}


def stored_column(relation: Relation, schemas: Schemas, name: str) -> ColumnRef:
    """Return a column of a stored relation."""
    column = schemas[relation.table].column(name)
    return ColumnRef(column_id(relation.number, column.id), column.type)


def has_unique_key(terms: Iterable[Term], relation: Relation, schemas: Schemas) -> bool:
    """Return whether some expressions include a key of a relation's source."""
    if isinstance(relation.source, Grouped):
        return set(terms).issuperset(group_keys(relation))
    names = schemas[relation.table].unique_key
    return bool(names) and set(terms).issuperset(stored_column(relation, schemas, x) for x in names)


def may_expand(joins: Iterable[RelationJoin], schemas: Schemas) -> bool:
    """Return whether some joins can find several partners for one row."""
    return any(
        not has_unique_key(each.keys, each.relation, schemas) or may_expand(each.relation.joins, schemas)
        for each in joins
        if each.adds_columns
    )


def survives_grouping(term: Term) -> bool:
    """Return whether storage groups only identical values of an expression. It merges 0 and -0."""
    return not term.type.is_float


def with_columns(term: Term, columns: Mapping[Term, Term]) -> Term:
    """Replace some columns of an expression."""
    if isinstance(term, Apply):
        return replace(term, args=tuple(with_columns(each, columns) for each in term.args))
    return columns.get(term, term)


def converted_join(join: RelationJoin, convert: Convert) -> RelationJoin:
    """Convert the expressions of a join, but not those of its relation."""
    return replace(
        join,
        probes=tuple(map(convert, join.probes)),
        keys=tuple(map(convert, join.keys)),
        condition=join.condition and convert(join.condition),
    )


def converted_aggregates(aggregates: Iterable[Aggregate], convert: Convert) -> tuple[Aggregate, ...]:
    """Convert the arguments of some aggregates."""
    return tuple(replace(each, term=each.term and convert(each.term)) for each in aggregates)


class Classes:
    """Sets of expressions that are equal to each other."""

    def __init__(self) -> None:
        self.members: dict[Term, list[Term]] = {}

    def of(self, term: Term) -> list[Term]:
        """Return the class of an expression. Its first member represents it."""
        return self.members.setdefault(term, [term])

    def unite(self, first: Term, second: Term) -> None:
        """Record an equality."""
        ours, theirs = self.of(first), self.of(second)
        if ours is not theirs:
            ours += theirs
            self.members |= dict.fromkeys(theirs, ours)
