"""Information about a session's tables and views that tools need, and that the public API does not offer."""

from collections.abc import Collection

from crescando.client.alteration.attempts import SchemaChange
from crescando.cluster.session.store import Session
from crescando.schema import TableSchema


def row_counts(store: Session, tables: Collection[str]) -> dict[str, int]:
    """Return the numbers of stored rows, even of tables whose queries are refused."""
    if not tables:
        return {}
    with SchemaChange(store._dispatcher, None, "the count of rows").pin(list(tables)) as pinned:
        return {name: n_rows for name, (n_rows, _) in pinned.sizes().items()}


def define_view(session: Session, statement: str) -> TableSchema:
    """Return the entry that a CREATE VIEW would add in a session."""
    return session._executors.sql().define_view(statement)
