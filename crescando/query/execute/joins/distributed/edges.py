"""Finds the equalities through which one step of a join can restrict another.

Call a row *surviving* if it contributes to the result. Within one level of the tree, the sides of an inner
join or a semi-join are equal in every surviving row, so they form classes. A step that returns a member of
a class has all its surviving values, and any other step of that level needs only the rows with one of them.

The values also pass down into a subquery or the right input of a left join, whose other rows would find no
surviving partner. They never pass up from there, and never into NOT IN, which depends on all its rows.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from crescando.compute.statement.relations import Grouped, Relation, can_be_keys
from crescando.compute.statement.shape import ColumnRef, Term
from crescando.query.execute.joins.distributed import trees
from crescando.query.execute.joins.distributed.steps import Division, Step


@dataclass(frozen=True, eq=False)
class KeyEdge:
    """The `target` needs only the rows whose `probes` equal the columns at `indexes` of a row of `source`."""

    source: Step
    target: Step
    probes: tuple[Term, ...]
    indexes: tuple[int, ...]

    @property
    def keys(self) -> list[Term]:
        """The expressions for which those columns stand."""
        return [self.source.columns[each] for each in self.indexes]


class _Origin(NamedTuple):
    """A column of a step's result or, without a step, a class of the first level, given by a member."""

    step: Step | None
    key: Term


class Edges:
    """The restrictions among some steps of a division.

    Attributes
    ----------
    keys : list of KeyEdge
    slicings : dict
        For each class of the first level, its member in each step that has one. The join can run in passes,
        each of which keeps one range of the hashes of these members.
    """

    def __init__(self, division: Division, steps: Sequence[Step]) -> None:
        self._division, self._steps = division, steps
        self._reads = {each: each.reads() for each in steps}
        self._pairs: defaultdict[tuple[Step, Step], dict[int, Term]] = defaultdict(dict)
        self.slicings: defaultdict[Term, dict[Step, Term]] = defaultdict(dict)
        self._visit(division.root, {})
        self.keys = [
            KeyEdge(source, target, tuple(pairs.values()), tuple(pairs))
            for (source, target), pairs in self._pairs.items()
        ]

    def _visit(self, root: Relation, inherited: Mapping[Term, list[_Origin]]) -> None:
        level, classes = list(trees.inner_joined(root)), trees.Classes()
        for term in (*inherited, *(key for each in level for key in trees.group_keys(each))):
            classes.of(term)
        joins = [join for each in level for join in each.joins]
        for join in joins:
            for probe, key in zip(join.probes, join.keys, strict=True):
                classes.unite(probe, key if join.needs_match else probe)
        origins: dict[Term, list[_Origin]] = {}
        for term, members in classes.members.items():
            if term is members[0]:
                found = [origin for each in members for origin in inherited.get(each, ())]
                found += self._origins(level, members)
                found += [_Origin(None, term)] if root is self._division.root else []
                origins |= dict.fromkeys(members, found)
                self._restrict(level, members, found)
        for join in joins:
            if join.kind != "inner":
                pairs = zip(join.probes, join.keys, strict=True) if join.kind != "not in" else ()
                self._visit(join.relation, {key: origins[probe] for probe, key in pairs})
        for each in level:
            if isinstance(each.source, Grouped):
                keys = trees.group_keys(each).items()
                self._visit(each.source.relation, {key: origins[column] for column, key in keys})

    def _origins(self, level: Sequence[Relation], members: Sequence[Term]) -> list[_Origin]:
        """Return the results that have a member. After a left join, an expression can have further values."""
        numbers = {each.number for each in level}
        return [
            _Origin(step, each)
            for each in members
            for step in self._steps
            if each in step.columns and (isinstance(each, ColumnRef) or step.root.number in numbers)
        ]

    def _restrict(self, level: Sequence[Relation], members: Sequence[Term], origins: list[_Origin]) -> None:
        """Add the edges from some origins to the steps of a level that have a member of their class."""
        numbers = {each.number for each in level}
        for target in (each for each in self._steps if each.root.number in numbers):
            probes = [each for each in members if self._division.can_evaluate(target.root, each)]
            probes.sort(key=partial(_reads_others, target.root))
            for source, key in origins:
                if source is None:
                    for probe in [each for each in probes if _have_same_hashes(each, key)][:1]:
                        self.slicings[key][target] = probe
                elif self._are_independent(source, target):
                    for probe in [each for each in probes if can_be_keys(each.type, key.type)][:1]:
                        self._pairs[source, target][source.columns.index(key)] = probe

    def _are_independent(self, source: Step, target: Step) -> bool:
        """Return whether a step can precede another, and has keys that the other does not know already."""
        if target is self._division.final or source.root.number == target.root.number:
            return False
        return source not in self._reads[target] and target not in self._reads[source]


def _have_same_hashes(first: Term, second: Term) -> bool:
    return first.type is second.type or (first.type.is_integer and second.type.is_integer)


def _reads_others(root: Relation, term: Term) -> bool:
    """A test of the driving table's own columns is the best, since it can skip zones."""
    return trees.numbers_in([term]) != {root.number}
