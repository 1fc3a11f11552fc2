"""The operator of MERGE, and the subquery that chooses a WHEN clause for each row of its join."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from crescando.compute.statement.shape import Kind
from crescando.expressions.expression import Call, Expr, Literal
from crescando.query.logical import plan, walk
from crescando.query.logical.building import outputs_of, selecting, with_window
from crescando.query.logical.writes import Assignment, Write
from crescando.sql.tree import Match


class WhenClause(NamedTuple):
    """A WHEN clause. Its `kind` is None for DO NOTHING. An INSERT assigns only the values that it gives."""

    match: Match
    condition: Expr | None
    kind: Kind | None
    assignments: Sequence[Assignment] = ()
    overriding: str = ""


class MergeInto(Write, frozen=True):
    """Joins `source` to the target, and applies to each row the first of the `clauses` that fits it.

    A condition may be volatile, so the choice is made once, in a subquery. `on` and the conditions therefore
    read the fields of the two leaves, whereas the values and RETURNING read their `copies`.
    """

    source: plan.Leaf
    on: Expr
    clauses: Sequence[WhenClause]
    copies: Mapping[plan.Field, plan.Field]
    choice: plan.Field
    """The index of a row's clause."""

    def terms(self) -> Sequence[Expr]:
        conditions = [each.condition for each in self.clauses if each.condition is not None]
        values = [x.value for each in self.clauses for x in each.assignments if x.value is not None]
        return [self.on, *conditions, *values]

    def has(self, kind: Kind) -> bool:
        """Return whether a clause has some action."""
        return any(each.kind is kind for each in self.clauses)

    @property
    def target_copies(self) -> dict[str, plan.Field]:
        """The columns of the target by name, as the values read them."""
        return {name: self.copies[x] for name, x in zip(self.target.names, self.target.fields, strict=True)}

    def matches(self) -> plan.Query | None:
        """Return the inner join, or None if a clause also concerns the rows of the target outside it."""
        if any(each.match is Match.TARGET_ONLY for each in self.clauses):
            return None
        joined = plan.Join(self.target, self.source, "INNER")
        matched = walk.filtered(joined, walk.conditions(self.on), self.location)
        return selecting(matched, [Literal(True)], self.location)

    def as_query(self) -> plan.Query:
        """Return a query with the inputs of the statement and the types of its RETURNING list."""
        stored = self.target_copies

        def unversioned(reference: plan.Reference) -> Expr:
            field = walk.as_field(reference)
            if field is None or field not in self.returning.is_before:
                return reference
            return plan.Reference(stored[field.name], reference.location)

        outputs = [replace(x, term=plan.substituted(x.term, unversioned)) for x in self.returning.outputs]
        return plan.Query(plan.Project(ChosenRows(self).scan, outputs), self.location)


class ChosenRows:
    """The rows of the join, each with its `MergeInto.choice`.

    Attributes
    ----------
    scan : SubqueryScan
        Returns the choice and the `MergeInto.copies`.
    number : Field or None
        Also returned by the scan: the row number in the `numbered` leaf, if one is given.
    """

    def __init__(self, merge: MergeInto, numbered: plan.Leaf | None = None) -> None:
        self._merge, self._location = merge, merge.location
        acting = {each.match for each in merge.clauses if each.kind}
        self._keeps_target, self._keeps_source = Match.TARGET_ONLY in acting, Match.SOURCE_ONLY in acting
        self._leaves: dict[plan.Leaf, plan.Leaf] = {merge.target: merge.target, merge.source: merge.source}
        self._markers: dict[plan.Leaf, plan.Field] = {}
        if numbered is not None:
            self._mark(numbered, with_window(_with_new_fields(numbered), "row_number", self._location))
        inner, outer = list(merge.copies), list(merge.copies.values())
        self.number = None if numbered is None else plan.Field("row number", "", 0)
        if numbered is not None and self.number is not None:
            inner.append(self._markers[numbered])
            outer.append(self.number)
        choice = plan.Output(merge.choice.name, self._choice(), self._location)
        outputs = [choice, *outputs_of(inner, self._location)]
        query = plan.Query(plan.Project(self._join(), outputs), self._location)
        self.scan = plan.SubqueryScan.of(query, [merge.choice, *outer])

    def _join(self) -> plan.Join:
        target, source = self._leaves[self._merge.target], self._leaves[self._merge.source]
        if self._keeps_source:
            return plan.Join(source, target, "FULL" if self._keeps_target else "LEFT", self._merge.on)
        return plan.Join(target, source, "LEFT" if self._keeps_target else "INNER", self._merge.on)

    def _choice(self) -> Expr:
        """Return nested CASE expressions, so that a condition is evaluated only for its kind of row."""
        merge, branches = self._merge, list[Expr]()
        if self._keeps_source:
            branches += self._is_absent(merge.target), self._choice_for(Match.SOURCE_ONLY)
        if self._keeps_target:
            branches += self._is_absent(merge.source), self._choice_for(Match.TARGET_ONLY)
        return _case(branches, self._choice_for(Match.BOTH))

    def _choice_for(self, match: Match) -> Expr:
        branches = list[Expr]()
        for index, clause in enumerate(self._merge.clauses):
            if clause.match is match:
                if clause.condition is None:
                    return _case(branches, Literal(index))
                branches += clause.condition, Literal(index)
        return _case(branches, Literal(NO_CLAUSE))

    def _is_absent(self, leaf: plan.Leaf) -> Expr:
        """Return whether the outer join has found no row of a leaf."""
        witness = self._markers.get(leaf) or self._witness(leaf)
        if witness is None:
            inner = _with_new_fields(leaf)
            terms = [Literal(True), *(plan.Reference(each, self._location) for each in inner.fields)]
            witness = self._mark(leaf, selecting(inner, terms, self._location))
        return plan.Reference(witness, self._location).is_null()

    def _witness(self, leaf: plan.Leaf) -> plan.Field | None:
        """Return a column that is not NULL in any row of a leaf that the join returns."""
        if isinstance(leaf, plan.Scan) and not leaf.schema.view:
            for name, field in zip(leaf.names, leaf.fields, strict=True):
                if not leaf.schema.column(name).nullable:
                    return field
        if self._keeps_source and self._keeps_target:
            return None
        tests = (each for each in walk.conditions(self._merge.on) if isinstance(each, Call))
        equated = (walk.as_field(side) for each in tests if each.op == "=" for side in each.args)
        return next((each for each in equated if each in leaf.fields), None)

    def _mark(self, leaf: plan.Leaf, query: plan.Query) -> plan.Field:
        """Replace a leaf by a query that returns a marker and then its columns; return the marker."""
        marker = self._markers[leaf] = plan.Field("marker", "", 0)
        self._leaves[leaf] = plan.SubqueryScan.of(query, [marker, *leaf.fields])
        return marker


NO_CLAUSE = -1
"""The choice for a row that fits no clause."""


def _case(branches: Sequence[Expr], otherwise: Expr) -> Expr:
    return Call("case", (*branches, otherwise)) if branches else otherwise


def _with_new_fields(leaf: plan.Leaf) -> plan.Leaf:
    return replace(leaf, fields=list(map(replace, leaf.fields)))
