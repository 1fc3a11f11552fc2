"""Choose how a join runs: the order of its tables, and the method for each. The choice affects only speed.

Benchmarks for the thresholds: ``bench-joins`` and ``bench-refresh``.
"""

from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING, NamedTuple

from crescando.common.lazy import lazy_import
from crescando.compute.statement.relations import Grouped, Relation, RelationJoin, split_id
from crescando.compute.statement.shape import ColumnRef
from crescando.engine.scan.programs.binding import Binding
from crescando.engine.scan.programs.teams import variants_of

if TYPE_CHECKING:
    from crescando.engine.scan.joins import indexed
    from crescando.engine.scan.programs.filters import TableFilter
    from crescando.engine.storage import index_keys
    from crescando.engine.storage.index_keys import IndexKey
else:
    lazy_import(globals(), "crescando.engine.scan.joins", "indexed")
    lazy_import(globals(), "crescando.engine.storage", "index_keys")

RESTRICTED_ROWS_MIN = 1 << 15
"""A scan that keeps fewer rows is not restricted to the keys that will be looked up."""

SCAN_COST = 100_000
"""The fixed cost of a scan. All costs are in roughly nanoseconds."""

REFRESHED_ROWS_MAX = 1 << 16
"""A refresh looks up few keys, so it avoids a scan of a joined table that keeps more rows."""

_TESTED, _FOUND, _NUMBERED = 0.15, 1, 10
"""The costs per row of a test, of a lookup among scanned rows, and of being held."""

_INERTIA = 1.25
"""A join leaves an index only to save this factor, since it must then compile. The reverse change has no
such threshold, because scans that are underestimated cost far more than a compilation."""

_GUESSED_SHARE = 0.3
"""That of the groups which satisfy a predicate, until an execution has counted them."""


class Route(NamedTuple):
    """The methods of the joined relations, by their numbers. All others are scanned first.

    Attributes
    ----------
    in_place : frozenset of int
        Those that are joined through an index.
    restricted : frozenset of int
        Those whose scan keeps only the keys that the rows before the join have.
    shares : mapping
        The share of the rows that the join of each keeps. Joins run in this order.
    """

    in_place: frozenset[int] = frozenset()
    restricted: frozenset[int] = frozenset()
    shares: Mapping[int, float] = {}


class Methods:
    """What each join of a shape allows, apart from scanning its relation.

    Attributes
    ----------
    index_keys : dict
        By relation, the columns that must be unique for a join in place, if it can be one.
    restricting : dict
        By relation, the index of a key by which its scan can be restricted.
    """

    def __init__(self, root: Relation, never_in_place: Collection[int]) -> None:
        self.index_keys: dict[int, IndexKey] = {}
        self.restricting: dict[int, int] = {}
        for join in (join for relation in root.walk() for join in relation.joins):
            number = join.relation.number
            if number not in never_in_place and (columns := _key_columns(join)):
                self.index_keys[number] = index_keys.IndexKey.of_columns(*columns)
            for index, (probe, key) in enumerate(zip(join.probes, join.keys, strict=True)):
                if join.kind != "not in" and type(probe) is ColumnRef and stored_column(join.relation, key):
                    self.restricting.setdefault(number, index)


def _key_columns(join: RelationJoin) -> tuple[int, ...]:
    relation = join.relation
    if isinstance(relation.source, Grouped) or join.kind == "not in":
        return ()
    if join.kind != "inner" and (relation.joins or relation.conditions):
        return ()
    if join.kind in ("left", "anti") and (relation.where is not None or join.condition is not None):
        return ()
    columns = [
        split_id(each.column) for each in join.keys if isinstance(each, ColumnRef) and not each.type.is_float
    ]
    if len(columns) < len(join.keys) or any(number != relation.number for number, _ in columns):
        return ()
    return tuple([column for _, column in columns])


def stored_column(relation: Relation, term: object) -> ColumnRef | None:
    """Return the column of a relation's driving table that one of its columns repeats, if there is one."""
    if not isinstance(term, ColumnRef):
        return None
    (number, column), source = split_id(term.column), relation.source
    if number != relation.number:
        return None
    if not isinstance(source, Grouped):
        return term
    return stored_column(source.relation, source.keys[column]) if column < len(source.keys) else None


class Router:
    """Chooses the route of one execution. `previous` is that of the latest program."""

    def __init__(
        self,
        methods: Methods,
        filters: Mapping[int, TableFilter],
        binding: Binding,
        previous: Route | None = None,
    ) -> None:
        self._previous = previous
        self._methods = methods
        self._states = {number: binding.states[each.key] for number, each in filters.items()}
        self._is_refreshed = binding.facts.is_refreshed and binding.may_reuse
        self._sizes: dict[int, tuple[int, int, float]] = {}
        """By table: its rows, those in the zones that its tests select, and those that pass its filter."""
        self._shares: dict[int, float] = {}
        self._n_variants: dict[int, int] = {}
        """By table, how often a team may have to evaluate its filter."""
        self._in_place: set[int] = set()
        self._restricted: set[int] = set()
        known = self._known = binding.facts.shares
        for number, each in filters.items():
            first = binding.members[0] if binding.members else binding
            if number not in known:
                known[number] = each.residual_share(first)
            n_rows, (n_selected, n_tested) = binding.states[each.key].n_rows, each.estimate(binding)
            n_passing = n_tested * known[number]
            if binding.members and n_rows:
                n_variants = len(variants_of(binding, each.parameters))
                rejected = 1 - min(each.estimate(first)[1] * known[number] / n_rows, 1.0)
                n_passing = min(n_tested, n_rows * (1 - rejected**n_variants))
                if each.residual and n_variants > 1:
                    self._n_variants[number] = n_variants
            self._sizes[number] = n_rows, n_selected, n_passing

    def route(self, root: Relation) -> Route:
        """Return the route."""
        self._share(root)
        self._scan(root, 1.0)
        return Route(frozenset(self._in_place), frozenset(self._restricted), self._shares)

    def _share(self, relation: Relation) -> float:
        """Return the share of the rows or groups of its source that a relation keeps, and note its joins'."""
        if isinstance(relation.source, Grouped):
            share = self._share(relation.source.relation) * self._kept_groups(relation)
        else:
            n_rows, _, n_passing = self._sizes[relation.number]
            share = self._states[relation.number].share * n_passing / n_rows if n_rows else 0.0
        for join in relation.joins:
            own = self._share(join.relation)
            if join.needs_match and join.keys:
                self._shares[join.relation.number] = own
                share *= own
            else:
                self._shares[join.relation.number] = 2.0
        return share

    def _kept_groups(self, relation: Relation) -> float:
        return 1.0 if relation.where is None else self._known.get(relation.number, _GUESSED_SHARE)

    def _scan(self, relation: Relation, share: float) -> float:
        """Route a relation of which a share is wanted, and return its number of rows."""
        n_stored, _, n_passing = self._sizes[relation.driving.number]
        if isinstance(relation.source, Grouped):
            n_rows = self._scan(relation.source.relation, share)
            n_rows *= self._kept_groups(relation)
        else:
            n_rows = n_passing * share
        return self._join_all(relation, n_rows, n_rows / max(n_stored, 1))

    def _join_all(self, relation: Relation, n_rows: float, share: float) -> float:
        """Route the joins of some rows, which are a share of their table."""
        for join in sorted(relation.joins, key=self._rank) if relation.joins[1:] else relation.joins:
            inner, number = join.relation, join.relation.number
            n_stored, n_selected, n_passing = self._sizes[inner.driving.number]
            scanning = SCAN_COST + _TESTED * n_selected + _NUMBERED * n_passing + _FOUND * n_rows
            # If a scan keeps most of a table, a lookup among its rows is no cheaper than one in an index.
            scanning += indexed.ADDRESSED_NS * n_rows * (n_passing / max(n_stored, 1)) ** 2
            if self._previous is not None and number in self._previous.in_place:
                scanning *= _INERTIA
            evaluating = self._n_variants.get(number, 0) * (n_rows - n_selected)
            n_lookups = 0 if self._is_refreshed and n_passing > REFRESHED_ROWS_MAX else n_rows
            if n_stored and self._uses_index(number, n_lookups, scanning - evaluating * (n_lookups > 0)):
                self._in_place.add(number)
                self._join_all(inner, n_rows * n_passing / n_stored, share * n_passing / n_stored)
            else:
                if n_passing >= RESTRICTED_ROWS_MIN and number in self._methods.restricting:
                    restricting = SCAN_COST + _NUMBERED * n_rows + _FOUND * n_passing
                    if restricting < _NUMBERED * n_passing * (1 - share):
                        self._restricted.add(number)
                self._scan(inner, share if number in self._restricted else 1.0)
            kept = min(self._shares[number], 1.0)
            n_rows, share = n_rows * kept, share * kept
        return n_rows

    def _uses_index(self, number: int, n_lookups: float, scan_ns: float) -> bool:
        key = self._methods.index_keys.get(number)
        if key is None or indexed.ADDRESSED_NS * n_lookups >= scan_ns:
            return False
        state = self._states[number]
        return indexed.index_for_join(state.table, key, state.indexes, n_lookups, scan_ns)

    def _rank(self, join: RelationJoin) -> float:
        return self._shares[join.relation.number]
