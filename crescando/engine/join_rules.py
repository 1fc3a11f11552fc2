"""Rules that move the tests of a join. None lets an expression that can fail meet additional rows."""

from collections.abc import Collection, Mapping, Sequence

from msgspec.structs import replace

from crescando.compute.statement.relations import Grouped, Relation, RelationJoin, split_id
from crescando.compute.statement.shape import Apply, ColumnRef, Term
from crescando.engine.plan import ShapePlan
from crescando.engine.validate import columns_of
from crescando.schema import DataType

_COMPARISONS = "=", "<>", "<", "<=", ">", ">="

_TESTS = *_COMPARISONS, "in", "is_null", "and", "or", "not"


def all_of(terms: Sequence[Term]) -> Term | None:
    """Return the conjunction of some predicates, or None if there are none."""
    return Apply("and", tuple(terms), DataType.BOOL) if len(terms) > 1 else next(iter(terms), None)


def column_pairs(relation: Relation, join: RelationJoin) -> list[tuple[ColumnRef, ColumnRef]]:
    """Return the probes and keys of a join that are columns of the sources of its two relations."""
    return [
        (probe, key)
        for probe, key in zip(join.probes, join.keys, strict=True)
        if isinstance(probe, ColumnRef)
        and isinstance(key, ColumnRef)
        and split_id(probe.column)[0] == relation.number
        and split_id(key.column)[0] == join.relation.number
    ]


def equalities(plan: ShapePlan, key: ColumnRef, probe: ColumnRef) -> list[Term]:
    """Return a filter's equalities of a key with constants, as those of the column that probes it."""
    if probe.type is not key.type and not (probe.type.is_integer and key.type.is_integer):
        return []
    return [
        Apply(op, (probe, constant), DataType.BOOL)
        for path in plan.comparisons
        for op, constant in path.comparisons
        if op == "=" and path.column == split_id(key.column)[1]
    ]


def with_late_tests(relation: Relation) -> Relation:
    """Turn the comparisons between two columns of a table into its first conditions.

    They exclude no zone, so they cost least in a program, after the selective lookups.
    """
    source, where, conditions = relation.source, relation.where, relation.conditions
    if isinstance(source, Grouped):
        source = replace(source, relation=with_late_tests(source.relation))
    elif isinstance(where, Apply):
        conjuncts = where.args if where.op == "and" else (where,)
        late = tuple(filter(_compares_columns, conjuncts))
        if late and not any(map(_can_fail, (where, *_lookup_terms(relation)))):
            conditions, where = late + conditions, all_of([x for x in conjuncts if not _compares_columns(x)])
    joins = tuple([replace(each, relation=with_late_tests(each.relation)) for each in relation.joins])
    return replace(relation, source=source, where=where, joins=joins, conditions=conditions)


def guarding(relations: Sequence[Relation], visible: Mapping[int, Collection[int]]) -> set[int]:
    """Return the relations whose own joins and conditions must not be interleaved with those above them.

    An expression above reads their columns, and may fail on the rows that they drop.
    """
    found = set[int]()
    for relation in relations:
        for term in filter(_can_fail, (*relation.conditions, *_lookup_terms(relation))):
            columns, (_, *below) = columns_of(term), relation.walk()
            found.update(
                each.number
                for each in below
                if (each.joins or each.conditions) and not columns.isdisjoint(visible[each.number])
            )
    return found


def _lookup_terms(relation: Relation) -> list[Term]:
    return [term for each in relation.joins for term in (*each.probes, each.condition) if term is not None]


def _can_fail(term: Term) -> bool:
    return isinstance(term, Apply) and (term.op not in _TESTS or any(map(_can_fail, term.args)))


def is_plain_test(term: Term) -> bool:
    """Return whether a predicate only compares columns with each other and with constants."""
    if isinstance(term, Apply) and columns_of(term):
        return term.op in _TESTS and all(map(is_plain_test, term.args))
    return True


def _compares_columns(term: Term) -> bool:
    if not (isinstance(term, Apply) and term.op in _COMPARISONS):
        return False
    return all(isinstance(x, ColumnRef) and not (x.type.is_textual or x.type.is_float) for x in term.args)
