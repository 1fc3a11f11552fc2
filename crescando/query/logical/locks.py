"""The `Lock` operator: finds the tables of a locking clause, and selects the identities of their rows.

As in PostgreSQL, a clause reaches into the views and subqueries of FROM, but not into WITH queries.
"""

from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import replace

from crescando.errors import NotSupportedError
from crescando.query.logical import plan, walk
from crescando.query.logical.building import evaluated_queries, outputs_of, with_outputs
from crescando.query.logical.volatility import is_repeatable
from crescando.schema import ColumnDef, TableSchema
from crescando.sql.information_schema import is_system_table
from crescando.sql.tree import RowLock

_FIX = "lock the rows in a query of their own"


class LockedTable(NamedTuple):
    """One use of a table, and its lock. If it `is_optional`, an outer join can leave it without a row."""

    schema: TableSchema
    lock: RowLock
    is_optional: bool
    columns: tuple[str, ...]
    """Those that the input returns. They begin with the `identity_columns`."""


class Lock(plan.Operator, frozen=True):
    """Locks the stored rows behind the rows of its input. A skipped row does not count towards the limit."""

    input: plan.Query
    """Returns the `width` columns of the result, and then the `LockedTable.columns` of each table."""
    width: int
    tables: Sequence[LockedTable]
    is_repeatable: bool
    """If false, the input returns whole rows, so that a change is detected without running it again."""

    def columns(self) -> Sequence[plan.Field | plan.Output]:
        return self.input.root.columns()[: self.width]


def locking_queries(root: plan.Query) -> list[plan.Query]:
    """Return the queries at any depth that lock rows, each after those that it reads."""
    return [each for each in evaluated_queries(root) if each.lock]


def place_clauses(query: plan.Query) -> None:
    """Combine the clause of a newly bound query, if it has one, with those of its subqueries in FROM."""
    if query.lock:
        query.rewrite(_strengthened(query.root, query.lock))
    # A query that only filters a subquery takes over its clause, so that only returned rows are locked.
    scan = query.pipeline.source
    if not isinstance(scan, plan.SubqueryScan) or scan.common or query.pipeline.combines_rows:
        return
    inner = scan.query
    if inner.lock is None or inner.pipeline.limit or any(each.tables for each in _clauses(inner.lock)):
        return
    if query.lock is None or not query.lock.tables:
        query.lock = inner.lock
        query.rewrite(walk.replaced(query.root, scan, replace(scan, query=replace(inner, lock=None))))


def _clauses(lock: RowLock) -> Sequence[RowLock]:
    return lock.clauses or [lock]


def _strengthened(root: plan.Operator, clause: RowLock) -> plan.Operator:
    """Add a clause to those of the subqueries that it reaches."""

    def converted(scan: plan.Operator) -> plan.Operator:
        if not isinstance(scan, plan.SubqueryScan) or scan.common:
            return scan
        if (lock := clause.of(scan.fields[0].label or "")) is None:
            return scan
        inner = scan.query.with_root(_strengthened(scan.query.root, lock))
        if inner.lock:
            inner.lock = RowLock.combined([*_clauses(inner.lock), lock])
        return replace(scan, query=inner)

    return walk.transformed(root, converted)


def lock_of(query: plan.Query, *, may_repeat: bool = True) -> Lock:
    """Return the operator for a query's clause. Raises `NotSupportedError` if it cannot lock rows."""
    return _Identities(query, may_repeat and is_repeatable(query)).lock()


class _Identities:
    """Passes the identities of rows from their scans to the outputs of a locking query."""

    def __init__(self, query: plan.Query, is_repeatable: bool) -> None:
        assert query.lock is not None
        self._root, self._clause = query, query.lock
        self._is_repeatable = is_repeatable
        self._is_in_view = False
        self._tables: list[LockedTable] = []
        self._columns: list[ColumnDef] = []
        self._unmatched = {name.lower() for name in query.lock.tables}

    def lock(self) -> Lock:
        query = self._query(replace(self._root, lock=None), self._clause, is_optional=False)
        if self._unmatched:
            name = min(self._unmatched)
            problem = f'relation "{name}" in {self._clause.sql} clause not found in FROM clause'
            raise query.location.error(problem, "42P01")
        return Lock(query, len(self._root.names), self._tables, self._is_repeatable)

    def _refusal(self, place: str, fix: str) -> NotSupportedError:
        return self._root.location.unsupported(f"{self._clause.sql} is not supported {place}; {fix}")

    def _query(self, query: plan.Query, lock: RowLock, *, is_optional: bool) -> plan.Query:
        if query.lock:  # It locks its own rows; see `place_clauses`.
            return query
        start, pipeline = len(self._columns), query.pipeline
        if pipeline.project is None and isinstance(pipeline.source, plan.SubqueryScan):
            source, fields = self._through(pipeline.source, lock, is_optional=is_optional)
        elif isinstance(pipeline.source, plan.SetOperation):
            if self._is_in_view:  # PostgreSQL accepts this, and locks nothing.
                return query
            for each in pipeline.source.operands:
                self._query(each, lock, is_optional=is_optional)
            if self._columns[start:]:
                raise self._refusal("with UNION, INTERSECT or EXCEPT", _FIX)
            return query
        else:
            source, fields = self._source(pipeline.source, lock, is_optional=is_optional)
        if not fields:
            return query
        if pipeline.combines_rows:
            raise self._refusal("with DISTINCT, GROUP BY or an aggregate", _FIX)
        outputs = list(pipeline.outputs or outputs_of(pipeline.source.columns(), query.location))
        for column, field in zip(self._columns[start:], fields, strict=True):
            outputs.append(plan.Output(column.name, plan.Reference(field, query.location), query.location))
        return with_outputs(query.with_root(walk.replaced(query.root, pipeline.source, source)), outputs)

    def _source(
        self, source: plan.Operator, clause: RowLock, *, is_optional: bool
    ) -> tuple[plan.Operator, list[plan.Field]]:
        """Return a source that provides the identities, and their fields."""
        from crescando.client.transactions.buffer.layout import identity_columns

        if isinstance(source, plan.Join):
            side = source.side
            left, first = self._source(
                source.left, clause, is_optional=is_optional or side in ("RIGHT", "FULL")
            )
            right, last = self._source(
                source.right, clause, is_optional=is_optional or side in ("LEFT", "FULL")
            )
            return replace(source, left=left, right=right), first + last
        if not isinstance(source, plan.Leaf) or not source.fields:
            return source, []
        label = source.fields[0].label or ""
        is_named = label.lower() in map(str.lower, clause.tables)
        if is_named:
            self._unmatched.discard(label.lower())
        if (lock := clause.of(label)) is None:
            return source, []
        match source:
            case plan.SubqueryScan(common=None):
                return self._through(source, lock, is_optional=is_optional)
            case plan.SubqueryScan() if is_named:
                raise self._refusal("for a WITH query", "move the clause into that query")
            case plan.Scan() if not is_system_table(source.schema):
                names = identity_columns(source.schema)
                if not self._is_repeatable:
                    names = tuple(dict.fromkeys((*names, *source.names)))
                self._tables.append(LockedTable(source.schema, lock, is_optional, names))
                return self._scan(source, names)
        return source, []

    def _scan(self, scan: plan.Scan, names: Sequence[str]) -> tuple[plan.Operator, list[plan.Field]]:
        schema, first = scan.schema, scan.fields[0]
        fields = dict(zip(scan.names, scan.fields, strict=True))
        for name in names:
            fields.setdefault(name, plan.Field(name, first.label, first.item))  # A view may not use it.
            self._columns.append(ColumnDef(f"\0identity {len(self._columns)}", schema.column(name).type))
        return replace(scan, fields=list(fields.values()), names=list(fields)), [fields[x] for x in names]

    def _through(
        self, scan: plan.SubqueryScan, lock: RowLock, *, is_optional: bool
    ) -> tuple[plan.Operator, list[plan.Field]]:
        start, first, was_in_view = len(self._columns), scan.fields[0], self._is_in_view
        self._is_in_view |= scan.view is not None
        query = self._query(scan.query, lock, is_optional=is_optional)
        self._is_in_view = was_in_view
        added = self._columns[start:]
        fields = [plan.Field(each.name, first.label, first.item) for each in added]
        wider = replace(
            scan,
            query=query,
            fields=[*scan.fields, *fields],
            positions=[*scan.positions, *range(len(scan.query.names), len(query.names))],
            view=scan.view and replace(scan.view, columns=(*scan.view.columns, *added)),
        )
        return wider, fields
