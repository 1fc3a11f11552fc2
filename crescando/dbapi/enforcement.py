"""Enforce the constraints that a store only records, or report the rows that violate them."""

from collections.abc import Iterator

from crescando.catalog.constraints import Check, Constraint, ForeignKey, Unique, quoted
from crescando.dbapi.catalog import Catalog
from crescando.dbapi.connection import Connection
from crescando.dbapi.conversion import name_in_sql
from crescando.dbapi.errors import Error, IntegrityError
from crescando.schema import TableSchema
from crescando.sql.postgres.reflection import Definitions

ROWS_SHOWN = 20
"""The violating rows that are listed for each constraint."""


def enforce_recorded(connection: Connection) -> list[str]:
    """Enforce all constraints in the caller's transaction, and return the descriptions of the changed ones.

    Raises
    ------
    IntegrityError
        With the rows that violate any of them. The caller must then roll back.
    """
    catalog = Catalog.fetch(connection)
    tables = [x for x in catalog.entries.values() if x.is_listed and not (x.followed or x.temporary_of)]
    recorded = [(table, x) for table in tables for x in table.constraints if not x.is_enforced]
    recorded.sort(key=lambda each: isinstance(each[1], ForeignKey))  # Those need enforced unique keys.
    described = [f"constraint {each.name!r} of table {table.name!r}" for table, each in recorded]
    lines: list[str] = []
    for (table, each), description in zip(recorded, described, strict=True):
        try:
            if violations := list(_violations(connection, catalog, table, each, description)):
                lines += violations
            elif not lines:
                connection.execute(
                    f"ALTER TABLE {name_in_sql(table)} ALTER CONSTRAINT {quoted(each.name)} ENFORCED"
                )
        except Error as error:
            raise type(error)(f"cannot enforce {description}, so nothing was changed: {error}") from error
    if lines:
        advice = "nothing was changed; correct these rows, or pass --constraints record"
        raise IntegrityError("\n".join(["some rows violate recorded constraints:", *lines, advice]))
    return described


def _violations(
    connection: Connection, catalog: Catalog, table: TableSchema, constraint: Constraint, description: str
) -> Iterator[str]:
    """Yield the lines that report the rows which violate a constraint."""
    names = list(dict.fromkeys((*table.declared_key, *constraint.columns))) or list(table.column_names)
    listed = ", ".join(map(quoted, names))
    query = _query(catalog, table, constraint, listed)
    rows = connection.execute(f"{query} LIMIT {ROWS_SHOWN + 1}").fetchall()
    if rows:
        yield f"{description}:"
    for row in sorted(rows, key=repr)[:ROWS_SHOWN]:
        yield "  " + ", ".join(f"{name} = {value!r:.80}" for name, value in zip(names, row, strict=True))
    if len(rows) > ROWS_SHOWN:
        yield f"  and more; to list all, run: {query}"


def _query(catalog: Catalog, table: TableSchema, constraint: Constraint, listed: str) -> str:
    definitions, source = Definitions(catalog.entries, name_in_sql), name_in_sql(table)
    match constraint:
        case Check():
            test = f"NOT ({definitions.expression(table, constraint.expression)})"
        case Unique():
            keys = definitions.index_keys(table, constraint)
            tests = [f"{each} IS NOT NULL" for each in keys if constraint.are_nulls_distinct]
            tests.append(
                f"({definitions.expression(table, constraint.where)})" if constraint.where else "true"
            )
            counted = f'{listed}, count(*) OVER (PARTITION BY {", ".join(keys)}) AS "equal rows"'
            source, test = f"(SELECT {counted} FROM {source} WHERE {' AND '.join(tests)})", '"equal rows" > 1'
        case ForeignKey():
            tests = [f"own.{quoted(each)} IS NOT NULL" for each in constraint.columns]
            if parent := catalog.entries.get(constraint.table):
                pairs = zip(constraint.columns, constraint.references or parent.declared_key, strict=False)
                equal = " AND ".join(f"parent.{quoted(other)} = own.{quoted(own)}" for own, other in pairs)
                tests.append(f"NOT EXISTS (SELECT FROM {name_in_sql(parent)} AS parent WHERE {equal})")
            test = " AND ".join(tests)
    return f"SELECT {listed} FROM {source} AS own WHERE {test}"
