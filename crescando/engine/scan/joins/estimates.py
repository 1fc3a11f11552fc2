"""The tables of a pass before any is scanned: the zones that can contribute, and estimates of their rows."""

from __future__ import annotations

from collections.abc import Mapping
from math import prod

from crescando.engine.join_plan import JoinPlan, indexes_in, terms_below
from crescando.engine.join_rules import column_pairs
from crescando.engine.scan.joins.sources import TableSource
from crescando.engine.scan.match.sampling import SampledTable
from crescando.engine.scan.pipeline.rows import Queries
from crescando.engine.statement.relations import Grouped, Join, Relation, split_id
from crescando.types import Scope

SCAN_COST = 500_000
"""The fixed cost of scanning a table. All costs are in roughly nanoseconds, and affect only speed."""

_TESTED, _BUILT, _HASHED, _EVALUATED = 1, 5, 30, 15
"""The costs per row of a comparison, of storing or joining the row, of hashing it, and of another filter."""

_VARIANT = 20_000
"""The cost of emitting a comparison for one variant."""

REFINED_ROWS_MIN = 1 << 13


def variants_of(groups: Grouped, queries: Queries) -> dict[int, int]:
    """Return the `Queries.variants` for which a grouped subquery must be computed."""
    if len(queries.numbers) == 1:
        return queries.variants(())
    own = *groups.keys, *(each.term for each in groups.aggregates)
    return queries.variants(indexes_in([*own, *terms_below(groups.relation)]))


class Estimates:
    """Has the source of each table in `sources`, by relation. `scope` restricts the driving table."""

    def __init__(
        self, plan: JoinPlan, tables: Mapping[int, SampledTable], scope: Scope | None, queries: Queries
    ) -> None:
        self._plan, self._tables, self._scope = plan, tables, scope
        self.sources: dict[int, TableSource] = {}
        self._aligned: dict[int, int] = {}
        """The scanned rows of each relation that has restricted the zones of the table above it."""
        self._shares: dict[int, float] = {}
        self._open(plan.root, queries)
        for relation in plan.relations:
            for join in relation.joins:
                for ours, probe, theirs, key in self._equal_columns(relation, join):
                    if join.relation.number not in self._aligned or ours.filter is not None:
                        theirs.restrict_to(key, ours, probe)

    def _open(self, relation: Relation, queries: Queries) -> None:
        plan, number = self._plan, relation.number
        if isinstance(relation.source, Grouped):
            variants = variants_of(relation.source, queries)
            self._open(relation.source.relation, queries.only(list(variants)))
        else:
            scope = self._scope if number == plan.root.driving.number else None
            self.sources[number] = TableSource(
                number, self._tables[number], plan.filters.get(number), queries, scope
            )
        for join in relation.joins:
            self._open(join.relation, queries)
            for ours, probe, theirs, key in self._equal_columns(relation, join):
                if join.needs_match and ours.restrict_to(probe, theirs, key):
                    self._aligned[join.relation.number] = theirs.n_scanned

    def _equal_columns(
        self, relation: Relation, join: Join
    ) -> list[tuple[TableSource, int, TableSource, int]]:
        """Return the columns of a join's two tables that have the same stored number in every match."""
        ours, theirs = self.sources.get(relation.number), self.sources.get(join.relation.number)
        if ours is None or theirs is None or join.kind == "not in":
            return []
        if ours.columns.extent.selected is None and theirs.columns.extent.selected is None:
            return []
        return [
            (ours, split_id(probe.column)[1], theirs, split_id(key.column)[1])
            for probe, key in column_pairs(relation, join)
            if not key.type.is_textual and key.type.scale == probe.type.scale
        ]

    @property
    def n_rows(self) -> int:
        """The rows that the pass scans at least, by which passes are ordered."""
        grouped = [each for each in self._plan.relations if isinstance(each.source, Grouped)]
        return max(map(self.size, (self._plan.root, *grouped)))

    def size(self, relation: Relation) -> int:
        """Return the rows that a scan of a relation reads."""
        return self.sources[relation.driving.number].n_scanned

    def refine(self, relation: Relation) -> bool:
        """Estimate a relation's filter unless that costs too much; return whether its share is then known."""
        if (source := self.sources.get(relation.number)) is None:
            return relation.where is None
        if source.filter is not None and source.filter.plan.residual and source.n_scanned < REFINED_ROWS_MIN:
            return False
        source.estimate()
        return True

    def n_partners(self, join: Join) -> int | None:
        """Return the rows among which the probes of a join find their partners, unless these are all rows."""
        return self._aligned.get(join.relation.number)

    def own_share(self, join: Join) -> float:
        """Return the share of the probing rows whose partner passes the filter of its own table."""
        source = self.sources.get(join.relation.number)
        if source is None or not (join.needs_match and join.keys):
            return 1.0
        return source.density if join.relation.number in self._aligned else source.share

    def share(self, join: Join) -> float:
        """Return the share of the probing rows that a join keeps, with the joins below it."""
        number = join.relation.number
        if number not in self._shares:
            below = prod(map(self.share, join.relation.joins)) if join.needs_match else 1.0
            self._shares[number] = self.own_share(join) * below
        return self._shares[number]

    def prefers_in_place(self, join: Join, n_probes: float) -> bool:
        """Return whether looking up some rows in a kept index costs less than scanning the table."""
        source = self.sources[join.relation.number]
        further, hashing = _BUILT * len(join.relation.joins), _HASHED * (len(join.keys) > 1)
        scanning = SCAN_COST + source.n_scanned * _TESTED + source.n_left * (_BUILT + further + 2 * hashing)
        probing = n_probes * (_BUILT + hashing + further * self.own_share(join))
        if (tests := source.filter) is not None:
            n_variants = len(tests.sets)
            probing += len(tests.plan.comparisons) * (2 * _TESTED * n_probes + _VARIANT * n_variants)
            if tests.plan.residual:
                probing += len(tests.plan.residual) * _EVALUATED * n_probes * n_variants
                scanning += SCAN_COST
        return probing < scanning
