"""Decides which columns and filters storage applies before rows reach DuckDB.

The compiler offers each conjunct. One is pushed down if it reads a single scan and cannot fail; a filter on
one column is also copied across equijoins. DuckDB still evaluates the whole query, so an extract (the rows
fetched from one table) may hold any superset of the rows that matter.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from crescando.engine.statement.shape import Apply, ColumnRef, Term
from crescando.expressions.expression import (
    ColumnName,
    Expr,
    connect,
    with_columns,
)
from crescando.expressions.parameters import Value, with_values
from crescando.query.execute.analytic.extracts import TableExtract
from crescando.query.execute.analytic.terms import can_fail
from crescando.schema import ColumnDef, TableSchema
from crescando.sql.tree import COMPARISON_SYMBOLS

_STRICT = COMPARISON_SYMBOLS | {"in", "like", "ilike", "starts_with", "ends_with", "contains"}


@dataclass(eq=False)
class TableScan:
    """One occurrence of a table in a FROM clause."""

    schema: TableSchema
    used: set[str] = field(default_factory=set)
    is_nullable: bool = False
    """Whether an outer join compiled so far can substitute NULLs for its rows."""


Origin = tuple[TableScan, str]
"""A column of a scan."""


@dataclass(frozen=True)
class _Filter:
    expression: Expr = field(compare=False)
    number: int
    scan: TableScan
    columns: tuple[tuple[str, str], ...]
    """Each name in the expression, and the column that it stands for."""

    def renamed(self) -> Expr:
        """Return the expression over the table's own column names."""
        names = dict(self.columns)
        return with_columns(self.expression, lambda each: ColumnName(names[each.name]))


class Pushdown:
    """Collects the scans of a statement and their filters."""

    def __init__(self, values: Mapping[int | str, Value]) -> None:
        self._values = values
        self._scans: dict[tuple[str, int], list[TableScan]] = {}
        self._filters: list[_Filter] = []
        # For each column, the columns that its filters may be copied to.
        self._equals: dict[Origin, list[Origin]] = {}

    def add(self, scan: TableScan) -> int:
        """Register a scan and return the number of its table's extract."""
        key = scan.schema.name, scan.schema.id  # A stored table may have the name of a system table.
        self._scans.setdefault(key, []).append(scan)
        return list(self._scans).index(key)

    def used(self) -> list[tuple[TableSchema, list[ColumnDef]]]:
        """Return each table with the columns that any of its scans uses."""
        return [
            (scans[0].schema, [x for x in scans[0].schema.columns if any(x.name in s.used for s in scans)])
            for scans in self._scans.values()
        ]

    def offer(
        self, expression: Expr, term: Term, origins: Mapping[str, Origin | None], scans: Sequence[TableScan]
    ) -> None:
        """Consider a condition without which no row of `scans` contributes to the result."""
        known = {label: origin for label, origin in origins.items() if origin}
        # Storage would also report errors in rows that the query never evaluates.
        if not known or len(known) < len(origins) or can_fail(term):
            return
        first, *others = known.values()
        scan = first[0]
        if all(other[0] is scan for other in others):
            # Removing a row below an outer join can add a row of NULLs, which the condition must reject.
            if scan in scans and (not scan.is_nullable or _rejects_null(term)):
                columns = tuple((label, name) for label, (_, name) in known.items())
                self._filters.append(_Filter(expression, len(self._filters), scan, columns))
        elif _is_equijoin(term):
            for source, target in ((first, others[0]), (others[0], first)):
                if target[0] in scans:
                    self._equals.setdefault(source, []).append(target)

    def extracts(self) -> list[TableExtract]:
        """Return one extract per table, which serves all its scans."""
        filters: dict[TableScan, list[Expr]] = {}
        for each in self._implied():
            filters.setdefault(each.scan, []).append(with_values(each.renamed(), self._values))
        extracts = []
        for scans, (schema, used) in zip(self._scans.values(), self.used(), strict=True):
            columns = tuple(each.name for each in used) or schema.column_names[:1]
            where = None
            if all(scan in filters for scan in scans):
                where = connect("or", *(connect("and", *filters[scan]) for scan in scans))
            partners = self._partners(scans[0]) if len(scans) == 1 else ()
            extracts.append(TableExtract(schema, columns, where, partners))
        return extracts

    def _partners(self, scan: TableScan) -> tuple[tuple[str, str, str], ...]:
        return tuple(
            (column, source.schema.name, name)
            for (source, name), targets in self._equals.items()
            for target, column in targets
            if target is scan and not scan.schema.column(column).type.is_float
        )

    def _implied(self) -> list[_Filter]:
        """Return the filters, with those on one column copied to the columns that must equal it."""
        filters, seen = list(self._filters), set(self._filters)
        for each in filters:
            (label, name), *others = each.columns
            for scan, column in () if others else self._equals.get((each.scan, name), ()):
                copy = _Filter(each.expression, each.number, scan, ((label, column),))
                if copy not in seen:
                    seen.add(copy)
                    filters.append(copy)
        return filters


def _is_equijoin(term: Term) -> bool:
    match term:
        case Apply("=", (ColumnRef(type=left), ColumnRef(type=right))):
            return left is right or (left.is_integer and right.is_integer)
    return False


def _rejects_null(term: Term) -> bool:
    """Check that a predicate is not true when all its columns are NULL."""
    if not isinstance(term, Apply):
        return isinstance(term, ColumnRef)
    if term.op in ("and", "or"):
        return (any if term.op == "and" else all)(map(_rejects_null, term.args))
    return term.op in _STRICT and any(isinstance(arg, ColumnRef) for arg in term.args)
