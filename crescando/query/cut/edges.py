"""Finds the edges for `execute.transfer`: comparisons by which one part of a cut can restrict another.

The remainder still evaluates each comparison, so a read may return any superset of the rows that can satisfy
it. Each filter leaves the statement's result unchanged, so they can be applied in any order.
"""

from collections.abc import Container, Iterator, Sequence
from contextlib import suppress
from typing import NamedTuple

from crescando.errors import StatementError
from crescando.expressions.expression import Call, Expr, Literal, identity_of, references
from crescando.query.logical import plan, walk
from crescando.query.logical.features import (
    LIMITS,
    ORDINARY_SELECT,
    PLAIN_SELECT,
    PROJECTION,
    SET_OPERATIONS,
    Feature,
    has_only,
    has_only_at_any_depth,
)
from crescando.query.logical.laziness import is_strict
from crescando.query.logical.regularity import has_regular_calls
from crescando.query.logical.substitution import Substitution
from crescando.query.rewrite.divisions import Division
from crescando.query.rewrite.first_rows import RowsWanted, rows_wanted
from crescando.query.rewrite.flattening import definitions_of
from crescando.query.rewrite.pushdown import OnRows, on_input_rows
from crescando.query.rewrite.uniqueness import always_has_one_row
from crescando.query.typer import Typing
from crescando.schema import DataType

NULL_SAFE = "is not distinct from"

_MIRRORED = {"=": "=", "<": ">", "<=": ">=", ">": "<", ">=": "<=", NULL_SAFE: NULL_SAFE}

_PASSING_ON_VALUES = PLAIN_SELECT | LIMITS | {Feature.VOLATILE_CALL, Feature.SET_RETURNING_CALL}
"""In all clauses of a query with only these, a column has only values that it has in the FROM clause."""

_EMPTY_WITHOUT_INPUT = _PASSING_ON_VALUES - {Feature.TOTAL}

_KEEPING_ALL_VALUES = PROJECTION | {
    Feature.TOTAL,
    Feature.GROUPS,
    Feature.WINDOW,
    Feature.DISTINCT,
    Feature.SORT,
    Feature.WITH,
    Feature.SET_RETURNING_CALL,
}
"""A query with only these has hardly fewer keys than its input."""

_COMPUTED_AHEAD = (
    (PLAIN_SELECT - {Feature.RECURSIVE_SCAN})
    | LIMITS
    | SET_OPERATIONS
    | {
        Feature.VALUES,
        Feature.INFERRED_GROUPS,
        Feature.GROUPING_SETS,
        Feature.SET_RETURNING_CALL,
    }
)
"""A query with only these has the same rows whenever the remainder reads it for the same outer row."""


class Keys(NamedTuple):
    """The values of an expression in the rows of a scan, whose query is an input of the remainder."""

    scan: plan.SubqueryScan
    term: Expr
    are_elements: bool = False
    """Whether the keys are the elements of those values."""
    has_null_row: bool = False
    """Whether they include its value for a row of NULLs, which stands for a subquery without a result."""


class Buckets(NamedTuple):
    """A correlated query needs only the `wanted` rows between each two keys of its `n_tests` inequalities.

    With ``sent > p.sent ORDER BY price LIMIT 3``, the values of ``p.sent`` divide the rows into buckets. An
    outer row sees a bucket entirely or not at all, so only the three cheapest rows of each can be chosen.
    """

    wanted: RowsWanted
    n_tests: int


class KeyTest(NamedTuple):
    """A fragment needs only the rows whose `probe` compares by `op` with one of the `keys`."""

    fragment: plan.Query
    probe: Expr
    probe_type: DataType
    op: str
    keys: Keys
    buckets: Buckets | None = None


class _FilterPosition(NamedTuple):
    query: plan.Query
    scan: plan.SubqueryScan
    is_nullable: bool


def key_tests(
    remainder: Sequence[plan.Query], fragments: Container[plan.Query], typing: Typing
) -> list[KeyTest]:
    """Return the tests that the conditions of a remainder imply for its fragments.

    Before: SELECT id, price FROM sales
            JOIN (SELECT shop AS best FROM refunds ORDER BY price, shop LIMIT 2) r ON best = shop
    After:  WITH t0 AS (SELECT shop AS best FROM refunds ORDER BY price, shop LIMIT 2),
                t1 AS (SELECT id, price, shop FROM sales WHERE shop IN (SELECT best FROM t0))
            SELECT id, price FROM t1 JOIN t0 ON best = shop
    """
    finder = _Finder(remainder, fragments, typing)
    for query in remainder:
        if has_only(query, ORDINARY_SELECT) and has_regular_calls(query):
            with suppress(StatementError):  # An expression has become too large.
                finder.visit(query)
    return list((finder.tests | finder.bucket_tests).values())


class _Finder:
    def __init__(
        self, remainder: Sequence[plan.Query], fragments: Container[plan.Query], typing: Typing
    ) -> None:
        self._remainder, self._fragments, self._typing = remainder, fragments, typing
        self.tests: dict[tuple[object, ...], KeyTest] = {}
        self.bucket_tests: dict[tuple[object, ...], KeyTest] = {}
        self._places: dict[plan.Field, _FilterPosition] = {}
        for query in remainder:
            if has_only(query, ORDINARY_SELECT):
                self._add_places(
                    query, query.pipeline.source, is_nullable=not has_only(query, _PASSING_ON_VALUES)
                )

    def _add_places(self, query: plan.Query, source: plan.Operator, *, is_nullable: bool) -> None:
        while isinstance(source, plan.Join):
            self._add_places(query, source.right, is_nullable=is_nullable or source.side in ("LEFT", "FULL"))
            is_nullable, source = is_nullable or source.side in ("RIGHT", "FULL"), source.left
        if isinstance(source, plan.SubqueryScan):
            self._places |= dict.fromkeys(source.fields, _FilterPosition(query, source, is_nullable))

    def visit(self, query: plan.Query) -> None:
        """Add the tests that follow from the conditions on a query's rows."""
        for operator in plan.operators(query.pipeline.row_filter or query.pipeline.source):
            if isinstance(operator, plan.Filter | plan.Join) and operator.terms():
                filtered = set(_filtered_side(operator).columns()) if not _is_full(operator) else set()
                for condition in walk.tests_of(operator):
                    self._add_condition(walk.without_aliases(condition), filtered)
                    self._add_membership(condition)
        for step in walk.join_steps(query.pipeline.source) or ():
            if isinstance(step.item, plan.SubqueryScan) and not step.is_left:
                self._add_existence(step.item.query, set(query.pipeline.source.columns()))
        if query.outer and isinstance(scan := query.pipeline.source, plan.SubqueryScan):
            self._add_buckets(query, scan)

    def _add_buckets(self, query: plan.Query, scan: plan.SubqueryScan) -> None:
        """Add `Buckets` to the inequalities of a correlated query that reads only the rows of a fragment."""
        if scan.query not in self._fragments or not scan.query.pipeline.only_filters:
            return
        tests, others = {}, []
        for condition in map(walk.without_aliases, walk.tests_of(query.pipeline.row_filter)):
            if test := self._bucket_test(condition, scan):
                tests[_name_of(test)] = test
            else:
                others.append(condition)
        if not tests:
            return
        wanted = rows_wanted(query, Division(scan, (), (), others), self._remainder[0], has_buckets=True)
        if wanted is None:
            return
        places = [self._targets_in(scan, each, "=") for each in (*wanted.partition, wanted.order.term)]
        if all(places):
            *partition, key = (each[0].term for each in places)
            (order,) = walk.with_keys([wanted.order], lambda _: key)
            buckets = Buckets(RowsWanted(partition, order, wanted.n_rows), len(tests))
            self.bucket_tests |= {name: test._replace(buckets=buckets) for name, test in tests.items()}

    def _bucket_test(self, condition: Expr, scan: plan.SubqueryScan) -> KeyTest | None:
        """Return the test for an inequality between a fragment and outer columns, of integers or times."""
        for probe, op, key in _comparisons(condition):
            if op in ("=", NULL_SAFE) or not walk.fields([key]).isdisjoint(scan.fields):
                continue
            if walk.fields([probe]).issubset(scan.fields) and (keys := self._keys_of(key)):
                for fragment, term in self._targets_of(probe, op):
                    kind, key_type = self._typing.column(term).type, self._typing.column(keys.term).type
                    if _can_compare(kind, op, key_type) and not (kind.is_decimal or key_type.is_decimal):
                        return KeyTest(fragment, term, kind, op, keys)
        return None

    def _add_condition(self, condition: Expr, filtered: Container[object]) -> None:
        """Use a condition without which no row of the `filtered` columns contributes to the result."""
        match condition:
            case plan.Reference(target=plan.Subquery("EXISTS", inner)):
                self._add_existence(inner, filtered)
            case plan.Reference(target=plan.Subquery("IN" | "= ANY", inner, tested)):
                scan = self._scan_of(inner)
                for probe, field in zip(tested, scan.fields, strict=True):
                    self._add(
                        probe, "=", self._keys_in(scan, plan.Reference(field, inner.location)), filtered
                    )
            case Call(op="array_has", args=(array, probe)):
                self._add(probe, "=", self._elements_of(array), filtered)
            case (
                Call(op="is_true", args=(test,))
                | Call(op="case", args=(_, test, Literal(value=None | False)))
            ):
                for each in walk.conditions(test):
                    self._add_condition(each, filtered)
            case _:
                for probe, op, key in _comparisons(condition):
                    self._add(probe, op, self._keys_of(key), filtered)

    def _add_existence(self, inner: plan.Query, filtered: Container[object]) -> None:
        """Use the correlation of a subquery that must have a row."""
        if inner.outer and has_only(inner, _EMPTY_WITHOUT_INPUT) and has_regular_calls(inner):
            own = inner.pipeline.source.columns()
            for condition in map(walk.without_aliases, walk.tests_of(inner.pipeline.row_filter)):
                match condition:
                    case Call(op="array_has", args=(array, probe)) if walk.fields([array]).issubset(own):
                        self._add(probe, "=", self._elements_of(array), filtered)
                for probe, op, key in _comparisons(condition):
                    if walk.fields([key]).issubset(own):
                        self._add(probe, op, self._keys_of(key), filtered)

    def _add_membership(self, condition: Expr) -> None:
        """Restrict the subquery of IN to the tested values, where FALSE has the same effect as NULL."""
        match condition:
            case Call(op="or" | "and"):
                for each in condition.args:
                    self._add_membership(each)
            case plan.Reference(target=plan.Subquery("IN" | "= ANY", inner, tested)):
                if sum(_n_uses(each, inner) for each in self._remainder) == 1:
                    scan = self._scan_of(inner)
                    for key, field in zip(tested, scan.fields, strict=True):
                        probe = plan.Reference(field, inner.location)
                        self._add_targets(self._targets_in(scan, probe, "="), "=", self._keys_of(key))

    def _scan_of(self, query: plan.Query) -> plan.SubqueryScan:
        scan = plan.SubqueryScan.of(query)
        self._typing.source(scan)
        return scan

    def _add(self, probe: Expr, op: str, keys: Keys | None, filtered: Container[object]) -> None:
        if keys is not None and all(each in filtered for each in walk.fields([probe])):
            self._add_targets(self._targets_of(probe, op), op, keys)

    def _add_targets(self, targets: Sequence[OnRows], op: str, keys: Keys | None) -> None:
        if keys is None:
            return
        for fragment, probe in targets:
            probe_type, key_type = self._typing.column(probe).type, self._typing.column(keys.term).type
            key_type = key_type.descriptor.element or key_type if keys.are_elements else key_type
            if fragment is not keys.scan.query and _can_compare(probe_type, op, key_type):
                test = KeyTest(fragment, probe, probe_type, op, keys)
                self.tests[_name_of(test)] = test

    def _place_of(self, term: Expr) -> _FilterPosition | None:
        """Return the one scan whose rows determine an expression."""
        places = {self._places.get(each) for each in walk.fields([term])}
        if len(places) != 1 or (place := places.pop()) is None or not walk.is_scalar(term):
            return None
        return place if is_strict(term) or not place.is_nullable else None

    def _targets_of(self, probe: Expr, op: str) -> list[OnRows]:
        """Return the fragments whose rows determine an expression, each with its form of that."""
        place = self._place_of(probe)
        if place is None or (op == NULL_SAFE and place.is_nullable):
            return []
        return self._targets_in(place.scan, probe, op)

    def _targets_in(self, scan: plan.SubqueryScan, probe: Expr, op: str) -> list[OnRows]:
        found = []
        for each in on_input_rows(scan, probe, self._typing) or ():
            if each.query in self._fragments:
                found.append(each)
            elif walk.fields([each.term]).isdisjoint(walk.fields(each.query.outer)):
                # A test of a subquery's rows does not remove the outer rows whose columns it passes on.
                found += self._targets_of(each.term, op)
        return [each for each in found if walk.fields([each.term])]

    def _keys_of(self, term: Expr) -> Keys | None:
        """Return a superset of the values of an expression, apart from NULL."""
        match term:
            case plan.Reference(target=plan.Subquery("VALUE", inner)) if inner.outer:
                return self._keys_of_extreme(inner)
        match [each for each in plan.operands([term]) if not walk.is_clock(each)]:
            case [plan.Subquery("VALUE") as subquery]:
                return self._keys_with(subquery, term)
        place = self._place_of(term)
        return None if place is None else self._keys_in(place.scan, term)

    def _keys_of_extreme(self, query: plan.Query) -> Keys | None:
        """Like `_keys_of`, for a correlated ``min`` or ``max``, whose result is among its arguments."""
        if _passes_on_values(query):
            match query.pipeline.outputs[0].term:
                case plan.Reference(target=plan.Aggregation() as call) if call.signature.is_extreme:
                    return self._keys_of(walk.without_aliases(call.arguments[0]))
        return None

    def _keys_with(self, subquery: plan.Subquery, term: Expr) -> Keys | None:
        """Like `_keys_of`, for an expression of one scalar subquery."""
        scan = self._scan_of(subquery.query)
        value = plan.Reference(scan.fields[0], subquery.query.location)
        if is_strict(term) or always_has_one_row(subquery.query):
            return self._keys_in(scan, plan.substituted(term, lambda x: value if x.target is subquery else x))
        keys = self._keys_in(scan, value)
        if keys is None or keys.has_null_row or not walk.as_field(keys.term):
            return None
        column = keys.term
        term = plan.substituted(term, lambda x: column if x.target is subquery else x)
        return keys._replace(term=term, has_null_row=True)

    def _elements_of(self, array: Expr) -> Keys | None:
        """Like `_keys_of`, for the elements of an array."""
        place, field = self._place_of(array), walk.as_field(array)
        if place and field and place.scan.query.outer:
            scan, pipeline = place.scan, place.scan.query.pipeline
            if not _passes_on_values(scan.query):
                return None
            array = walk.without_aliases(pipeline.outputs[scan.positions[scan.fields.index(field)]].term)
            match array:
                case plan.Reference(target=plan.Aggregation("array_agg", [element])):
                    return self._keys_of(element)
            return self._elements_of(array)
        keys = self._keys_of(array)
        return keys and keys._replace(are_elements=True)

    def _keys_in(self, scan: plan.SubqueryScan, term: Expr) -> Keys | None:
        query = scan.query
        if query in self._fragments:
            return Keys(scan, term)
        if not has_only_at_any_depth(query, _COMPUTED_AHEAD):
            return None
        below = self._keys_below(scan, term)
        if query.outer or (below and has_only(query, _KEEPING_ALL_VALUES)):
            return below
        return Keys(scan, term)

    def _keys_below(self, scan: plan.SubqueryScan, term: Expr) -> Keys | None:
        """Return the keys in the input of a subquery, which spares computing that subquery first."""
        if not _passes_on_values(scan.query):
            return None
        definitions = definitions_of(scan, term, self._typing)
        if definitions is None or not all(map(walk.is_scalar, definitions.values())):
            return None
        return self._keys_of(Substitution(definitions).term(term))


def _name_of(test: KeyTest) -> tuple[object, ...]:
    return test.fragment, identity_of(test.probe), test.op, identity_of(test.keys.term)


def _passes_on_values(query: plan.Query) -> bool:
    return (
        query.pipeline.project is not None
        and has_only(query, _PASSING_ON_VALUES)
        and has_regular_calls(query)
    )


def _is_full(operator: plan.Operator) -> bool:
    return isinstance(operator, plan.Join) and operator.side == "FULL"


def _filtered_side(operator: plan.Filter | plan.Join) -> plan.Operator:
    """Return the rows that a condition can remove."""
    if isinstance(operator, plan.Join) and operator.side in ("LEFT", "RIGHT"):
        return operator.right if operator.side == "LEFT" else operator.left
    return operator


def _n_uses(query: plan.Query, inner: plan.Query) -> int:
    """Return how often the expressions of a query repeat a subquery."""
    terms = [*query.terms(), *(term for each in query.operands for term in plan.arguments(each))]
    targets = (use.target for term in terms for use in references(term) if isinstance(use, plan.Reference))
    return sum(isinstance(each, plan.Subquery) and each.query is inner for each in targets)


def _comparisons(condition: Expr) -> Iterator[tuple[Expr, str, Expr]]:
    """Yield a comparison in both directions."""
    match condition:
        case Call(op="or", args=(Call(op="is_true", args=(Call(op="=", args=(a, b)),)), _)):
            if identity_of(condition) == identity_of(a.is_not_distinct_from(b)):
                yield from ((a, NULL_SAFE, b), (b, NULL_SAFE, a))
        case Call(op="is_true", args=(comparison,)):
            yield from _comparisons(comparison)
        case Call(op=op, args=(a, b)) if op in _MIRRORED:
            yield from ((a, op, b), (b, _MIRRORED[op], a))


def has_ranges(kind: DataType) -> bool:
    """Return whether the stored values of a type are integers in its order."""
    return kind.is_exact or kind.is_timestamp or kind is DataType.DATE


def _can_compare(probe: DataType, op: str, key: DataType) -> bool:
    """Return whether constants of one type select the same rows as a column of that type would."""
    if op not in ("=", NULL_SAFE) and not (has_ranges(probe) and has_ranges(key)):
        return False
    if probe.is_numeric and key.is_numeric:
        return probe.is_float == key.is_float
    return probe is key or (probe.is_timestamp and key.is_timestamp)
