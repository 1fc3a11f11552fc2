"""Finds the tables that a locking clause applies to, and adds the identities of their rows to the outputs.

As in PostgreSQL, a clause reaches into the views and subqueries of FROM, but not into WITH queries. In the
store's dialect it covers those too, so such a query is left to the validation of its commit.
"""

from __future__ import annotations

from typing import NamedTuple

from msgspec.structs import replace

from crescando.errors import NotSupportedError
from crescando.query.logical.plan import (
    COMMA,
    Derived,
    Enclosed,
    Field,
    Joins,
    Output,
    Query,
    Reference,
    Select,
    SetOperation,
    Source,
    Table,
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
    return query.parsed.unsupported(query.node, f"{query.node.value.sql} is not supported {place}; {fix}")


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

    def __init__(self, query: Query) -> None:
        self._root, self.is_repeatable = query, is_repeatable(query)
        self.tables: list[LockedTable] = []
        self.columns: list[ColumnDef] = []
        self._unmatched = {name.lower() for name in query.node.value.tables}
        self.query = self._query(query, query.node.value, is_optional=False)
        if self._unmatched:
            name = min(self._unmatched)
            if query.parsed.source:
                problem = f'relation "{name}" in {query.node.value.sql} clause not found in FROM clause'
                raise query.parsed.error(query.node, problem, "42P01")
            raise refusal(query, f"for {name!r}", "name an item of FROM")

    def _query(self, query: Query, lock: RowLock, *, is_optional: bool) -> Query:
        start, fix = len(self.columns), "lock the rows in a query of their own"
        if isinstance(query, SetOperation):
            for each in query.operands:
                self._query(each, lock, is_optional=is_optional)
            if self.columns[start:]:
                raise refusal(self._root, "with UNION, INTERSECT or EXCEPT", fix)
        if not isinstance(query, Select | Enclosed) or query.source is None:
            return query
        if query is not self._root and isinstance(own := query.node.value, RowLock):
            if own.clauses or own.tables or own.strength < lock.strength:
                raise refusal(self._root, "above a subquery with a different locking clause", "remove one")
            return query
        source: Source
        if isinstance(query, Enclosed):
            source, fields = self._through(query.source, query.source.query, lock, is_optional=is_optional)
        else:
            source, fields = self._source(query.source, lock, is_optional=is_optional)
            if fields and combines_rows(query):
                raise refusal(self._root, "with DISTINCT, GROUP BY or an aggregate", fix)
        names = [each.name for each in self.columns[start:]]
        added = [Output(x, Reference(y, query.node), query.node) for x, y in zip(names, fields, strict=True)]
        return replace(query, source=source, outputs=[*query.outputs, *added], names=[*query.names, *names])

    def _source(self, source: Source, clause: RowLock, *, is_optional: bool) -> tuple[Source, list[Field]]:
        """Return an item of FROM that provides the identities, and their fields."""
        if isinstance(source, Joins):
            is_optional |= any(each.side in ("RIGHT", "FULL") for each in source.joins)
            first, fields = self._source(source.first, clause, is_optional=is_optional)
            joins = []
            for join in source.joins:
                is_outer = join.side not in ("INNER", COMMA)
                item, further = self._source(join.item, clause, is_optional=is_optional or is_outer)
                joins.append(replace(join, item=item))
                fields += further
            return Joins(first, joins), fields
        label = source.fields[0].label or ""
        is_named = label.lower() in map(str.lower, clause.tables)
        if is_named:
            self._unmatched.discard(label.lower())
        if (lock := clause.of(label)) is None:
            return source, []
        match source:
            case Table(query=Query() as inner) | Derived(query=inner, common=None):
                return self._through(source, inner, lock, is_optional=is_optional)
            case Derived() if is_named or not self._root.parsed.source:
                raise refusal(self._root, "for a WITH query", "move the clause into that query")
            case Table() if not is_system_table(source.schema):
                names = identity_columns(source.schema)
                if not self.is_repeatable:
                    names = tuple(dict.fromkeys((*names, *source.columns)))
                self.tables.append(LockedTable(source.schema, lock, is_optional, names))
                return self._table(source, names)
        return source, []

    def _table(self, table: Table, names: tuple[str, ...]) -> tuple[Table, list[Field]]:
        schema, first = table.schema, table.fields[0]
        fields = dict(zip(table.columns, table.fields, strict=True))
        for name in names:
            fields.setdefault(name, Field(name, first.label, first.item))  # A view may not use the column.
            output = f"\0identity {len(self.columns)} {schema.name}.{name}"
            self.columns.append(ColumnDef(output, schema.column(name).type))
        table = replace(table, fields=list(fields.values()), columns=list(fields))
        return table, [fields[name] for name in names]

    def _through(
        self, item: Table | Derived, query: Query, lock: RowLock, *, is_optional: bool
    ) -> tuple[Source, list[Field]]:
        start, first = len(self.columns), item.fields[0]
        query = self._query(query, lock, is_optional=is_optional)
        added = self.columns[start:]
        fields = [Field(each.name, first.label, first.item) for each in added]
        if isinstance(item, Table):
            view = replace(item.schema, columns=(*item.schema.columns, *added))
            item = replace(item, schema=view, columns=[*item.columns, *(each.name for each in added)])
        return replace(item, query=query, fields=[*item.fields, *fields]), fields


def combines_rows(select: Select) -> bool:
    """Return whether a row of the result can stand for several rows of FROM."""
    return select.has_aggregates or any(x is not None for x in (select.distinct, select.group, select.having))
