"""Detects the optional packages that can execute queries."""

import sys
from importlib.util import find_spec


def has_duckdb() -> bool:
    """Return whether DuckDB is installed."""
    return sys.modules["duckdb"] is not None if "duckdb" in sys.modules else find_spec("duckdb") is not None
