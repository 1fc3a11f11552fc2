"""Integer keys for SQLAlchemy's autoincrement columns, from one counter row per table.

Counters advance outside the caller's transaction; inside it, all concurrent inserts would conflict.
"""

from __future__ import annotations

from functools import partial

from crescando.client.expressions.expression import Identifier, resolve
from crescando.client.serializable.overlay import KeylessOverlay
from crescando.client.sql.parsing import quote_name
from crescando.dbapi.connection import Connection
from crescando.errors import UnknownTableError
from crescando.schema import TableSchema

TABLE = "crescando_sequences"

_CREATE = f"CREATE TABLE IF NOT EXISTS {TABLE} (table_id BIGINT PRIMARY KEY, last_key BIGINT NOT NULL)"
_ADVANCE = (
    f"INSERT INTO {TABLE} VALUES (:table, :at_least) ON CONFLICT (table_id) "
    "DO UPDATE SET last_key = greatest(last_key + :n, :at_least) RETURNING last_key"
)


def allocate(connection: Connection, schema: TableSchema, column: str, n_keys: int, above: int) -> range:
    """Reserve keys greater than `above`, any key visible to the connection and any key reserved earlier."""
    sql = partial(connection.store.sql, timeout_s=connection.timeout_s)
    [(largest,)] = sql(f"SELECT max({quote_name(column)}) FROM {quote_name(schema.name)}")
    floor = max(largest or 0, above, _largest_uncommitted(connection, schema, column))
    parameters = {"table": schema.id, "n": n_keys, "at_least": floor + n_keys}
    try:
        result = sql(_ADVANCE, parameters)
    except UnknownTableError:
        sql(_CREATE)
        result = sql(_ADVANCE, parameters)
    [(last,)] = result.rows()
    return range(last - n_keys + 1, last + 1)


def _largest_uncommitted(connection: Connection, schema: TableSchema, column: str) -> int:
    """Return the largest key in the transaction's write set, or 0.

    A query in the transaction would depend on all keys, and so conflict with every concurrent insert.
    """
    transaction = connection._transaction
    overlay = None if transaction is None else transaction._dispatcher._overlays.get(schema.name)
    if overlay is None:
        return 0
    names = [each.name for each in overlay.layout.schema.columns]
    index = names.index(resolve(Identifier(column), names))
    rows = overlay._local_rows() if isinstance(overlay, KeylessOverlay) else overlay._rows.items()
    return max((row[index] or 0 for _, row in rows if row is not None), default=0)
