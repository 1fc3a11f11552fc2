"""Keys for SQLAlchemy's autoincrement columns.

They come from the column's identity. A column without one, as in tables that earlier releases created, uses
a counter row in `TABLE`. Adding an identity on first use would abort the open transactions on the table.
Both kinds of counter advance outside the caller's transaction; inside it, concurrent inserts would conflict.
"""

from __future__ import annotations

from typing import Any

from crescando.catalog.constraints import quoted
from crescando.client.execution.claims import furthest
from crescando.client.futures.waiting import Steps, checked_timeout, wait
from crescando.dbapi.catalog import Catalog
from crescando.dbapi.connection import Connection, executor_of
from crescando.dbapi.reflection import COUNTER_TABLE
from crescando.errors import ConflictError, UnknownTableError
from crescando.protocol.requests import SchemaChanged
from crescando.schema import ColumnDef, TableSchema
from crescando.transactions.buffer.overlay import KeylessOverlay, Overlay

TABLE = f"public.{COUNTER_TABLE}"

_CREATE = f"CREATE TABLE IF NOT EXISTS {TABLE} (table_id BIGINT PRIMARY KEY, last_key BIGINT NOT NULL)"
_ADVANCE = (
    f"INSERT INTO {TABLE} VALUES (:table, :at_least) ON CONFLICT (table_id) "
    "DO UPDATE SET last_key = greatest(last_key + :n, :at_least) RETURNING last_key"
)


def fills_null(connection: Connection, column: Any, namespace: str | None = None) -> bool:
    """Return whether the cached catalog shows that the store replaces NULL in a SQLAlchemy column."""
    stored = Catalog.cached(connection).column(namespace, column.table.name, column.name)
    return stored is not None and stored.identity is not None and not stored.identity.is_always


def find_column(
    connection: Connection, table: str, column: str, namespace: str | None = None
) -> tuple[TableSchema, ColumnDef]:
    """Return the current definitions of a table and a column, by the names that SQLAlchemy has for them."""
    catalog = Catalog.fetch(connection)
    if (schema := catalog.table(namespace, table)) is None:
        raise UnknownTableError(f"{namespace}.{table}" if namespace else table, tuple(catalog.entries))
    return schema, catalog.column(namespace, table, column) or schema.column(column)


def allocate(connection: Connection, schema: TableSchema, column: str, n_keys: int, above: int) -> range:
    """Reserve keys that follow `above`, any key visible to the connection and any key reserved earlier."""
    stored = schema.column(column)
    if stored.identity is None:
        return _from_counter_table(connection, schema, column, n_keys, above)
    dispatcher = connection._scope._dispatcher
    overlay = _overlay(connection, schema)
    uncommitted = None if overlay is None else overlay.supplied_keys.get(stored.id)
    beyond = furthest(stored, (above if above > 0 and stored.identity.step > 0 else None, uncommitted))

    def steps() -> Steps[range]:
        yield (reserved := dispatcher.backend.take_values(schema, stored, n_keys, beyond, is_exact=False))
        values: range = reserved.result()
        return values

    timeout_s = checked_timeout(connection.timeout_s, dispatcher.timeout_s)
    try:
        return wait(steps(), timeout_s, what=f"the reservation of keys for table {schema.name!r}")
    except SchemaChanged:
        raise ConflictError(f"table {schema.name!r} was altered or dropped") from None


def _from_counter_table(
    connection: Connection, schema: TableSchema, column: str, n_keys: int, above: int
) -> range:
    def sql(text: str, parameters: Any = (), scope: Any = connection._session) -> Any:
        return executor_of(scope).run(text, parameters, connection.timeout_s)

    # Only the transaction can read a table that it has created or altered.
    is_private = connection._scope._dispatcher.draft is not None and (
        connection._session._dispatcher.catalog().get(schema.name) != schema
    )
    query = f"SELECT max({quoted(column)}) FROM {quoted(schema.namespace.schema)}.{quoted(schema.local_name)}"
    [(largest,)] = sql(query, scope=connection._scope if is_private else connection._session)
    floor = max(largest or 0, above, _largest_uncommitted(connection, schema, column))
    parameters = {"table": schema.id, "n": n_keys, "at_least": floor + n_keys}
    try:
        result = sql(_ADVANCE, parameters)
    except UnknownTableError:
        sql(_CREATE)
        result = sql(_ADVANCE, parameters)
    [(last,)] = result.rows()
    return range(last - n_keys + 1, last + 1)


def _overlay(connection: Connection, schema: TableSchema) -> Overlay | None:
    transaction = connection._transaction
    return None if transaction is None else transaction._dispatcher._work.overlays.get(schema.name)


def _largest_uncommitted(connection: Connection, schema: TableSchema, column: str) -> int:
    """Return the largest key in the transaction's write set, or 0.

    A query in the transaction would depend on all keys, and so conflict with every concurrent insert.
    """
    if (overlay := _overlay(connection, schema)) is None:
        return 0
    index = overlay.layout.schema.column_names.index(column)
    rows = overlay._local_rows() if isinstance(overlay, KeylessOverlay) else overlay._rows.items()
    return max((row[index] or 0 for _, row in rows if row is not None), default=0)
