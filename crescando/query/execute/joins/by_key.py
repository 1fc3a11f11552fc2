"""Runs a join that names its first rows by a unique key as one lookup per table, on the only replica.

For example, ``users JOIN orders ON user_id = users.id WHERE email = $1`` reads the user with that address,
and then the orders whose ``user_id`` is among the ids just read. The rows are joined as tuples. That needs
neither a snapshot nor a program, whose fixed costs exceed those of the lookups.

The attempt is given up if the replica declines a lookup, or has changed between two. The join then runs as
usual, which also reports any error.
"""

from collections.abc import Iterator, Mapping, Sequence
from itertools import chain, compress, repeat
from operator import itemgetter
from typing import NamedTuple

from crescando.catalog.constraints import Unique
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.local_rows import Values, outcome_of, outputs_of, physical_rows
from crescando.client.transactions.atomic.infallible import is_total
from crescando.client.transactions.buffer.layout import condition, conjunction
from crescando.compute.scalar.terms import prepare_term
from crescando.compute.statement.functions import Cause
from crescando.compute.statement.relations import Relation, RelationJoin, Stored, on_table, split_id
from crescando.compute.statement.shape import (
    Apply,
    ColumnRef,
    JoinShape,
    Kind,
    Parameter,
    Projection,
    Shape,
    Term,
)
from crescando.expressions.parameters import literal_type
from crescando.roles.protocol.requests import ReadOutcome
from crescando.schema import DataType, TableSchema

ROWS_MAX, STRING_LENGTH_MAX = 256, 1 << 20
"""A join with more rows, or with longer strings in total, is left to a program."""


class _Link(NamedTuple):
    """The rows of `relation` join those whose `probe` equals their `key`."""

    relation: Relation
    key: ColumnRef
    probe: ColumnRef
    is_left: bool


class _Step(NamedTuple):
    """A lookup, whose last parameter lists the values at the index `probe` of the rows joined so far.

    Its rows begin with their key. A row without a partner gets the `padding`, or is dropped if that is empty.
    """

    shape: Shape
    probe: int
    padding: list[Values]


class KeyJoin:
    """The lookups of a join. Each appends the columns of its table to the joined rows."""

    @staticmethod
    def of(
        shape: JoinShape, root: Relation, schemas: Mapping[int, TableSchema], n_parameters: int
    ) -> KeyJoin | None:
        """Return None unless the join has only inner and left joins on one column, and a unique key."""
        relations = list(root.walk())
        if (
            shape.assumed
            or not all(map(_is_plain, relations))
            or any(map(_computes_strings, outputs_of(shape)))
        ):
            return None
        joins = [join for each in relations for join in each.joins]
        optional = {each.relation.number for each in joins if each.kind == "left"}
        for first in relations:
            if first.number not in optional and _has_unique_key(first, schemas[first.table]):
                links = _ordered(first, list(_links(relations, optional)))
                if len(links) == len(joins):
                    return KeyJoin(shape, relations, first, links, n_parameters)
        return None

    def __init__(
        self,
        shape: JoinShape,
        relations: Sequence[Relation],
        first: Relation,
        links: Sequence[_Link],
        n_parameters: int,
    ) -> None:
        tests = [
            x for each in relations for x in (*each.conditions, *(join.condition for join in each.joins)) if x
        ]
        outputs = outputs_of(shape)
        used = [*(x for each in links for x in (each.key, each.probe)), *_columns([*tests, *outputs])]
        indexes: dict[int, int] = {}

        def read_of(relation: Relation, leading: Sequence[ColumnRef], tests: Sequence[Term]) -> Shape:
            own = dict.fromkeys([*leading, *(x for x in used if split_id(x.column)[0] == relation.number)])
            indexes.update({each.column: at for at, each in enumerate(own, len(indexes))})
            where = conjunction(map(on_table, [*tests, *_conjuncts(relation.where)]))
            projections = tuple(Projection("", on_table(each)) for each in own)
            assert isinstance(relation.source, Stored)
            return Shape(Kind.READ, relation.table, relation.source.version, where, projections, names=-1)

        self._shape, self._first, self._steps = shape, read_of(first, (), ()), list[_Step]()
        for relation, key, probe, is_left in links:
            is_listed = condition("in", key, Parameter(n_parameters, literal_type(key.type), True))
            read = read_of(relation, [key], [is_listed])
            padding = [(None,) * len(read.projections)] if is_left else []
            self._steps.append(_Step(read, indexes[probe.column], padding))
        self._are_textual = [each.type.is_textual for each in outputs]
        self._tests = [prepare_term(each, indexes) for each in tests]
        self._outputs = [
            indexes[each.column] if isinstance(each, ColumnRef) else prepare_term(each, indexes)
            for each in outputs
        ]

    def read(self, session: Dispatcher, parameters: Values) -> ReadOutcome | None:
        """Return the outcome of the join, or None if it must run as usual."""
        if (first := session.read_now(self._first, parameters)) is None:
            return None
        rows = physical_rows(first)
        for shape, probe, padding in self._steps:
            keys = tuple(dict.fromkeys([row[probe] for row in rows if row[probe] is not None]))
            # Even a lookup without keys verifies the version of its table.
            found = session.read_now(shape, (*parameters, keys))
            if found is None or found.position != first.position:
                return None
            partners: dict[object, list[Values]] = {}
            for row in physical_rows(found):
                partners.setdefault(row[0], []).append(row)
            matches = [partners.get(row[probe], padding) for row in rows]
            if sum(map(len, matches)) > ROWS_MAX:
                return None
            rows = [row + other for row, others in zip(rows, matches, strict=True) for other in others]
        for test in self._tests:
            rows = [row for row in rows if test(row, parameters)]
        columns = [
            list(
                map(itemgetter(each), rows) if isinstance(each, int) else map(each, rows, repeat(parameters))
            )
            for each in self._outputs
        ]
        if Cause in map(type, chain.from_iterable(columns)):
            return None
        strings = chain.from_iterable(compress(columns, self._are_textual))
        if sum(map(len, filter(None, strings))) > STRING_LENGTH_MAX:
            return None
        return outcome_of(self._shape, list(zip(*columns, strict=True)) or [()] * len(rows), first.position)


class Attempts:
    """Spaces the attempts of a plan: each failure in a row doubles the executions that make none."""

    SKIPPED_MAX = 8

    def __init__(self) -> None:
        self._n_skipped = self._n_left = 0

    def is_due(self) -> bool:
        """Count an execution that ran as usual, and return whether the next should try lookups."""
        self._n_left = max(self._n_left - 1, 0)
        return not self._n_left

    def note(self, *, has_succeeded: bool) -> None:
        """Record an attempt."""
        self._n_left = self._n_skipped = (
            0 if has_succeeded else min(2 * self._n_skipped + 1, self.SKIPPED_MAX)
        )


def _is_plain(relation: Relation) -> bool:
    """Its conditions must not fail, since a program would test them on other rows."""
    is_stored = type(relation.source) is Stored and relation.first_rows is None
    return is_stored and all(map(is_total, relation.terms())) and all(map(_is_on_column, relation.joins))


def _is_on_column(join: RelationJoin) -> bool:
    if join.kind == "left":
        if join.condition or join.relation.joins or join.relation.conditions:
            return False
    elif join.kind != "inner":
        return False
    match join.probes, join.keys:
        case [ColumnRef(type=probe)], [ColumnRef(type=key)]:
            return (probe.is_integer and key.is_integer) or probe is key is DataType.STRING
    return False


def _computes_strings(term: Term) -> bool:
    """Only a program limits the time that this takes."""
    return isinstance(term, Apply) and any(each.type.is_textual for each in _parts([term]))


def _has_unique_key(relation: Relation, schema: TableSchema) -> bool:
    equal = set()
    for test in _conjuncts(relation.where):
        match on_table(test):
            case Apply("=" | "in", (ColumnRef(column), Parameter())):
                equal.add(column)
    unique = [each.columns for each in schema.established if isinstance(each, Unique) and each.is_on_columns]
    return any(key and {schema.column(x).id for x in key} <= equal for key in (schema.declared_key, *unique))


def _links(relations: Sequence[Relation], optional: set[int]) -> Iterator[_Link]:
    """Yield the ways to reach one relation from another. Only its left join reaches an `optional` one."""
    by_number = {each.number: each for each in relations}
    for join in (join for each in relations for join in each.joins):
        (probe,), (key,) = _columns(join.probes), _columns(join.keys)
        ends = [(key, probe)] if join.kind == "left" else [(key, probe), (probe, key)]
        for own, other in ends:
            number = split_id(own.column)[0]
            if (join.kind == "left") == (number in optional):
                yield _Link(by_number[number], own, other, join.kind == "left")


def _ordered(first: Relation, links: Sequence[_Link]) -> list[_Link]:
    """Return the links that reach further relations from the first, each after that of its probe."""
    reached, ordered = [first.number], []
    for number in reached:  # The loop also visits what it appends.
        for link in links:
            if split_id(link.probe.column)[0] == number and link.relation.number not in reached:
                reached.append(link.relation.number)
                ordered.append(link)
    return ordered


def _conjuncts(where: Term | None) -> Sequence[Term]:
    if isinstance(where, Apply) and where.op == "and":
        return [x for each in where.args for x in _conjuncts(each)]
    return () if where is None else (where,)


def _parts(terms: Sequence[Term]) -> Iterator[Term]:
    for term in terms:
        yield term
        if isinstance(term, Apply):
            yield from _parts(term.args)


def _columns(terms: Sequence[Term]) -> list[ColumnRef]:
    return [each for each in _parts(terms) if isinstance(each, ColumnRef)]
