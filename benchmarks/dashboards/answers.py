"""Compares the answers of two runs of the same statements."""

import math
from datetime import date, datetime, time
from decimal import Decimal
from typing import Any
from uuid import UUID

import pyarrow as pa

from benchmarks.dashboards.clients import Execution, Run

Row = tuple[Any, ...]


def _rows(execution: Execution) -> list[Row]:
    result = execution.result
    if isinstance(result, pa.Table):
        return list(zip(*(column.to_pylist() for column in result.columns), strict=True))
    if result.rowcount:
        result.scroll(0, "absolute")
    return list(result.fetchall())


def _without_type(value: Any) -> Any:
    """DuckDB computes quotients in floats, and gives UUIDs and some dates other types."""
    if isinstance(value, UUID):
        return str(value)
    if isinstance(value, Decimal):
        return float(value)
    if isinstance(value, datetime):
        return value.replace(tzinfo=None)
    return datetime.combine(value, time()) if isinstance(value, date) else value


def _is_close(first: Any, second: Any) -> bool:
    if isinstance(first, float) and isinstance(second, float):
        return math.isclose(first, second, rel_tol=1e-9)
    return bool(first == second)


def are_same(found: list[Row], expected: list[Row]) -> bool:
    """Return whether two results have the same rows, in any order. Only floats may differ, by rounding."""

    def sort_key(row: Row) -> list[Any]:
        return [(x is None, round(x, 6) if isinstance(x, float) else x) for x in row]

    pairs = zip(sorted(found, key=sort_key), sorted(expected, key=sort_key), strict=False)
    return len(found) == len(expected) and all(
        len(a) == len(b) and all(map(_is_close, a, b)) for a, b in pairs
    )


def compare(system: str, found: Run, source: Run) -> int:
    """Raise an error if an answer differs from the source's; return how many both systems gave."""
    n_compared = 0
    for ours, theirs in zip(found.executions, source.executions, strict=True):
        if ours.has_failed or theirs.has_failed:
            continue
        results = [_rows(ours), _rows(theirs)]
        if isinstance(ours.result, pa.Table):
            results = [[tuple(map(_without_type, row)) for row in rows] for rows in results]
        if not are_same(*results):
            raise AssertionError(f"{system} and the source give different answers to {theirs.statement.sql}")
        n_compared += 1
    return n_compared
