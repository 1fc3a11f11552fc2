"""The errors after which a query that storage cannot answer runs in another way."""

from crescando.errors import (
    PluginError,
    ReadFailedError,
    ReadLostError,
    RefusedError,
    SnapshotExpiredError,
    StatementError,
)
from crescando.roles.protocol.requests import SchemaChanged


class UnshareableError(Exception):  # A signal, not an error.
    """Storage cannot run a query as one fragment. EXPLAIN shows the message."""


FALLBACK_ERRORS = (
    UnshareableError,
    StatementError,
    ReadFailedError,
    ReadLostError,
    RefusedError,
    PluginError,
    SchemaChanged,
    SnapshotExpiredError,
)
"""Errors after which DuckDB runs the query. It reports them in the user's terms, or skips the row."""
