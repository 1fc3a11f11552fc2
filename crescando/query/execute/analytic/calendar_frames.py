"""Writes the RANGE frames that follow the calendar, with PostgreSQL's semantics.

DuckDB computes each bound from its own row, so its frames can move backward (see `plan.WindowFrame`). Here, a
bound is the farthest of those of all rows so far. That is itself a window function, which DuckDB does not
allow in a frame, so it becomes one of the `WindowColumns`.
"""

from collections.abc import Sequence
from typing import NamedTuple

from crescando.query.execute.analytic.fields import SortKey
from crescando.query.execute.analytic.window_columns import WindowColumns
from crescando.query.logical import plan
from crescando.query.typer import Typing
from crescando.schema import DataType


def has_calendar_frame(call: plan.Aggregation, typing: Typing) -> bool:
    """Return whether a call needs `window_choices`. DuckDB reports an invalid window as it is written."""
    window = call.window
    if not (window and window.frame and window.frame.follows_calendar and len(window.order) == 1):
        return False
    if any(isinstance(x, plan.Aggregation) and x.window for x in plan.operands(plan.arguments(call))):
        return False
    kind = typing.column(window.order[0].term).type
    return kind.is_timestamp or kind is DataType.DATE


class WindowChoice(NamedTuple):
    """The definition of a window, for the rows that satisfy `condition` but no earlier one."""

    window: str
    condition: str = "TRUE"


def window_choices(
    columns: WindowColumns,
    partition: Sequence[str],
    key: SortKey,
    frame: plan.WindowFrame,
    intervals: Sequence[str | None],
    *,
    may_cross: bool,
) -> list[WindowChoice]:
    """Return the definitions of a window, given the SQL of its keys and offsets.

    A bound `may_cross` the current row if its interval has mixed signs, as ``1 month -30 days`` does.
    DuckDB refuses negative offsets, so frames before, after and around the row then need separate calls.
    """
    time = columns.input(f"CAST({key.sql} AS TIMESTAMP)")
    order = f"ORDER BY {key._replace(sql=f'epoch_us({time})')}"
    if partition:
        order = f"PARTITION BY {', '.join(map(columns.input, partition))} {order}"
    start_side, end_side = sides = [side for _, side in frame.bounds]
    start, end = (
        _distance(columns, key._replace(sql=time), order, interval, side) if interval else "0"
        for interval, side in zip(intervals, sides, strict=True)
    )

    def window(first: str, last: str) -> str:
        low = start_side if start_side.startswith("UNBOUNDED") else _bound(start, first)
        high = end_side if end_side.startswith("UNBOUNDED") else _bound(end, last)
        exclusion = frame.exclusion and f" EXCLUDE {frame.exclusion}"
        return f"{order} RANGE BETWEEN {low} AND {high}{exclusion}"

    if not may_cross:
        return [WindowChoice(window(start_side, end_side))]
    found = []
    if intervals[1]:
        found.append(WindowChoice(window("PRECEDING", "PRECEDING"), f"{end} < 0"))
    if intervals[0]:
        found.append(WindowChoice(window("FOLLOWING", "FOLLOWING"), f"{start} > 0"))
    return [*found, WindowChoice(window("PRECEDING", "FOLLOWING"))]


def _distance(columns: WindowColumns, key: SortKey, order: str, interval: str, side: str) -> str:
    """Return a column with the microseconds by which a bound follows its row; 0 if the key is NULL."""
    is_added = (side == "FOLLOWING") != key.is_descending
    sign = "-" if key.is_descending else ""
    bound = f"{sign}epoch_us({key.sql} {'+' if is_added else '-'} {interval})"
    farthest = f"max({bound}) OVER ({order} ROWS UNBOUNDED PRECEDING)"
    return columns.offset(f"coalesce({farthest} - ({sign}epoch_us({key.sql})), 0)")


def _bound(distance: str, side: str) -> str:
    if side == "CURRENT ROW":
        return side
    return f"greatest({'-' if side == 'PRECEDING' else ''}{distance}, 0) {side}"
