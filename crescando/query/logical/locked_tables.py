"""Finds the tables that a locking clause applies to, and adds the identities of their rows to the outputs.

As in PostgreSQL, a clause reaches into the views and subqueries of FROM, but not into WITH queries. In the
store's dialect it covers those too, so such a query is left to the validation of its commit.
"""

from __future__ import annotations

from typing import NamedTuple

from msgspec.structs import replace

from crescando.errors import NotSupportedError
from crescando.query.logical import walk
from crescando.query.logical.plan import (
    Field,
    Join,
    Leaf,
    OneRow,
    Operator,
    Output,
    Project,
    Query,
    Reference,
    Scan,
    SetOperation,
    SubqueryScan,
    Values,
)
from crescando.query.logical.volatility import is_repeatable
from crescando.schema import ColumnDef, TableSchema
from crescando.sql.information_schema import is_system_table
from crescando.sql.tree import RowLock
from crescando.transactions.layout import identity_columns


class LockedTable(NamedTuple):
    """One use of a table, and its lock. If it `is_optional`, an outer join can leave it without a row."""

    schema: TableSchema
    lock: RowLock
    is_optional: bool
    columns: tuple[str, ...]
    """Those that the query also returns. They begin with the `identity_columns`."""


def refusal(query: Query, place: str, fix: str) -> NotSupportedError:
    """Return the error for a query whose locking clause cannot be executed."""
    assert query.lock is not None
    return query.location.unsupported(f"{query.lock.sql} is not supported {place}; {fix}")


class Identities:
    """A locking query with further outputs. Raises `NotSupportedError` unless its rows are stored rows.

    Attributes
    ----------
    query : Query
        The new plan. The given one is unchanged.
    tables : list of LockedTable
    columns : list of ColumnDef
        The further outputs: the `LockedTable.columns` of each table in turn.
    is_repeatable : bool
        If false, they are whole rows, so that a change can be detected without running the query again.
    """

    def __init__(self, query: Query, *, is_postgres: bool) -> None:
        assert query.lock is not None
        self._is_postgres = is_postgres
        self._root, self.is_repeatable = query, is_repeatable(query)
        self.tables: list[LockedTable] = []
        self.columns: list[ColumnDef] = []
        self._unmatched = {name.lower() for name in query.lock.tables}
        self.query = self._query(query, query.lock, is_optional=False)
        if self._unmatched:
            name = min(self._unmatched)
            if is_postgres:
                problem = f'relation "{name}" in {query.lock.sql} clause not found in FROM clause'
                raise query.location.error(problem, "42P01")
            raise refusal(query, f"for {name!r}", "name an item of FROM")

    def _query(self, query: Query, lock: RowLock, *, is_optional: bool) -> Query:
        start, fix = len(self.columns), "lock the rows in a query of their own"
        pipeline = query.pipeline
        if isinstance(query.root, SetOperation):
            for each in query.root.operands:
                self._query(each, lock, is_optional=is_optional)
            if self.columns[start:]:
                raise refusal(self._root, "with UNION, INTERSECT or EXCEPT", fix)
        if isinstance(pipeline.source, SetOperation | Values | OneRow):
            return query
        if query is not self._root and isinstance(own := query.lock, RowLock):
            if own.clauses or own.tables or own.strength < lock.strength:
                raise refusal(self._root, "above a subquery with a different locking clause", "remove one")
            return query
        source = pipeline.source
        if not pipeline.project and isinstance(source, SubqueryScan):
            source, fields = self._through(source, lock, is_optional=is_optional)
        else:
            source, fields = self._source(source, lock, is_optional=is_optional)
            if fields and pipeline.combines_rows:
                raise refusal(self._root, "with DISTINCT, GROUP BY or an aggregate", fix)
        root = query.root
        if project := pipeline.project:
            pairs = zip(self.columns[start:], fields, strict=True)
            added = [Output(x.name, Reference(y, query.location), query.location) for x, y in pairs]
            root = walk.replaced(root, project, Project(project.input, [*project.outputs, *added]))
        return query.with_root(walk.replaced(root, pipeline.source, source))

    def _source(
        self, source: Operator, clause: RowLock, *, is_optional: bool
    ) -> tuple[Operator, list[Field]]:
        """Return an item of FROM that provides the identities, and their fields."""
        if isinstance(source, Join):
            is_optional |= source.side in ("RIGHT", "FULL")
            left, fields = self._source(source.left, clause, is_optional=is_optional)
            right, further = self._source(
                source.right, clause, is_optional=is_optional or source.side == "LEFT"
            )
            return replace(source, left=left, right=right), fields + further
        assert isinstance(source, Leaf)
        label = source.fields[0].label or ""
        is_named = label.lower() in map(str.lower, clause.tables)
        if is_named:
            self._unmatched.discard(label.lower())
        if (lock := clause.of(label)) is None:
            return source, []
        match source:
            case SubqueryScan(common=None):
                return self._through(source, lock, is_optional=is_optional)
            case SubqueryScan() if is_named or not self._is_postgres:
                raise refusal(self._root, "for a WITH query", "move the clause into that query")
            case Scan() if not is_system_table(source.schema):
                names = identity_columns(source.schema)
                if not self.is_repeatable:
                    names = tuple(dict.fromkeys((*names, *source.names)))
                self.tables.append(LockedTable(source.schema, lock, is_optional, names))
                return self._table(source, names)
        return source, []

    def _table(self, table: Scan, names: tuple[str, ...]) -> tuple[Scan, list[Field]]:
        schema, first = table.schema, table.fields[0]
        fields = dict(zip(table.names, table.fields, strict=True))
        for name in names:
            fields.setdefault(name, Field(name, first.label, first.item))  # A view may not use the column.
            output = f"\0identity {len(self.columns)} {schema.name}.{name}"
            self.columns.append(ColumnDef(output, schema.column(name).type))
        table = replace(table, fields=list(fields.values()), names=list(fields))
        return table, [fields[name] for name in names]

    def _through(
        self, item: SubqueryScan, lock: RowLock, *, is_optional: bool
    ) -> tuple[Operator, list[Field]]:
        start, first = len(self.columns), item.fields[0]
        query = self._query(item.query, lock, is_optional=is_optional)
        added = self.columns[start:]
        fields = [Field(each.name, first.label, first.item) for each in added]
        if item.view:
            item = replace(item, view=replace(item.view, columns=(*item.view.columns, *added)))
        positions = [*item.positions, *range(len(item.query.names), len(query.names))]
        return replace(item, query=query, fields=[*item.fields, *fields], positions=positions), fields
