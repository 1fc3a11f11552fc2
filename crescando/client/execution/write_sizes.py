"""Recognize small writes without a request, from what storage has reported of its long tables."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from crescando.engine import preparing
from crescando.engine.preparing import LongTable
from crescando.engine.statement.shape import Apply, ColumnRef, Parameter, Term
from crescando.protocol.requests import Request

PIPELINED_MAX = 32
"""A session with this many undecided writes that `may_be_large` takes further ones for small, since their
estimates would cost far more than their shared scan.
"""


def may_be_large(long_tables: Mapping[int, LongTable], write: Request) -> bool:
    """Return whether a write is a single update or delete that can match many rows of a long table."""
    shape = write.shape
    if shape.table not in long_tables or shape.columns or write.steps or write.entry or write.load:
        return False
    table = long_tables[shape.table]
    return table.n_rows * _share(shape.where, write.parameters, table.peaks) >= preparing.LARGE_ROWS


def _share(where: Term | None, parameters: tuple[Any, ...], peaks: Mapping[int, float]) -> float:
    """Estimate the share of matching rows for the most common constants, with independent columns."""
    match where:
        case Apply("=", (ColumnRef(column), Parameter())) if column in peaks:
            return peaks[column]
        case Apply("in", (ColumnRef(column), Parameter(index))) if column in peaks:
            return min(peaks[column] * len(parameters[index]), 1.0)
        case Apply("and", terms):
            share = 1.0
            for each in terms:
                share *= _share(each, parameters, peaks)
            return share
        case Apply("or", terms):
            return min(sum(_share(each, parameters, peaks) for each in terms), 1.0)
    return 1.0
