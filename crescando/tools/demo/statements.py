"""Translate the demo's operations into calls of the public table API.

Some predicates are expressions and others are SQL strings, so that the demo checks both forms.
"""

from datetime import UTC, datetime
from functools import lru_cache
from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando import (
    Answer,
    ColumnDef,
    DataType,
    Expr,
    RangePartition,
    ReadHandle,
    Table,
    TableSchema,
    WriteHandle,
    agg,
    col,
    functions,
)
from crescando.tools.demo.flights import FIELDS, KEY, NAMES, Flights, Row, Value
from crescando.tools.demo.operations import (
    SELECTED,
    CancelEvening,
    DelayKey,
    DelayTail,
    Divide,
    Insert,
    Magnify,
    Operation,
    Purge,
    ReadCancelled,
    ReadDelays,
    ReadDepartures,
    ReadHours,
    ReadKey,
    ReadLate,
    ReadTail,
    ReadUnknown,
    SwapAircraft,
    Upsert,
    Withdraw,
)
from crescando.tools.demo.workload import TIME_FORMAT

TABLE = "flights"

YEAR = (datetime(2013, 1, 1, tzinfo=UTC), datetime(2014, 1, 1, tzinfo=UTC))
"""The bounds of the range partition. The year's last flights fall in 2014 in UTC and are clamped."""

ROWS_AS_ARRAYS_MIN = 1_000

TIMESTAMP_COLUMNS = frozenset(field.name for field in FIELDS if field.type == "timestamp")


def table_schema() -> TableSchema:
    """Return the schema of the flights table, range-partitioned by scheduled hour."""
    low, high = (int(bound.timestamp()) * 1_000_000 for bound in YEAR)
    return TableSchema(
        TABLE,
        tuple(ColumnDef(field.name, DataType(field.type), field.nullable) for field in FIELDS),
        partition_key="time_hour",
        primary_key=KEY,
        partition=RangePartition(low, high),
    )


@lru_cache(maxsize=1 << 20)
def to_datetime(text: str) -> datetime:
    """Parse a timestamp string as UTC."""
    return datetime.strptime(text, TIME_FORMAT).replace(tzinfo=UTC)


def to_columns(flights: Flights) -> dict[str, Any]:
    """Return the columns for a bulk insert, with timestamps as NumPy arrays in UTC."""
    return {
        field.name: _timestamp_array(flights.columns[field.name])
        if field.type == "timestamp"
        else flights.columns[field.name]
        for field in FIELDS
    }


def _timestamp_array(values: list[Value]) -> NDArray[np.datetime64]:
    return np.array([str(value).removesuffix("Z") for value in values], "datetime64[us]")


def to_dicts(rows: tuple[Row, ...]) -> list[dict[str, Any]]:
    """Convert rows to dicts with datetime values."""
    return [
        {
            name: to_datetime(str(value)) if name in TIMESTAMP_COLUMNS else value
            for name, value in zip(NAMES, row, strict=True)
        }
        for row in rows
    ]


def plain_rows(answer: Answer) -> list[tuple[Any, ...]]:
    """Return an answer's rows with timestamps as strings, for comparison with SQLite.

    Small answers are read as rows and large ones as arrays, which exercises both accessors.
    """
    if len(answer) < ROWS_AS_ARRAYS_MIN:
        columns: list[Any] = list(zip(*answer.rows(), strict=True)) or [() for _ in answer.names]
        for index, name in enumerate(answer.names):
            if name in TIMESTAMP_COLUMNS:
                columns[index] = [_format_timestamp(value) for value in columns[index]]
    else:
        columns = [_plain_column(values) for values in answer.to_numpy().values()]
    return list(zip(*columns, strict=True))


@lru_cache(maxsize=1 << 20)
def _format_timestamp(value: datetime) -> str:
    # Formatting with TIME_FORMAT would hide a spurious fraction of a second.
    return value.isoformat().replace("+00:00", "Z")


def _plain_column(values: NDArray[Any]) -> list[Any]:
    if values.dtype.kind != "M":
        return list(values.tolist())
    distinct, inverse = np.unique(values, return_inverse=True)
    strings = [
        f"{text.removesuffix('.000000')}Z" for text in np.datetime_as_string(distinct, unit="us").tolist()
    ]
    return [strings[index] for index in inverse.tolist()]


def submit(table: Table, operation: Operation) -> ReadHandle[Answer] | WriteHandle:
    """Submit an operation without waiting, and return its handle."""
    match operation:
        case Insert(rows):
            return table.insert(to_dicts(rows))
        case Upsert(rows):
            return table.upsert(to_dicts(rows))
        case Withdraw(carrier, flight, low, high):
            where = "carrier = ? AND flight = ? AND time_hour BETWEEN ? AND ?"
            return table.delete(where, params=(carrier, flight, to_datetime(low), to_datetime(high)))
        case Purge(origin, low, high):
            return table.delete((col("origin") == origin) & _departing(low, high) & col("cancelled"))
        case CancelEvening() | DelayKey() | DelayTail() | Magnify() | Divide() | SwapAircraft():
            return _update(table, operation)
        case ReadDelays(carrier, low, high):
            delay = "dep_delay"
            return table.aggregate_nowait(
                where=(col("carrier") == carrier) & _departing(low, high),
                n=agg.count(),
                n_known=agg.count(delay),
                total=agg.sum(delay),
                least=agg.min(delay),
                greatest=agg.max(delay),
                mean=agg.avg(delay),
            )
        case _:
            return _select(table, operation)


def _departing(low: str, high: str) -> Expr:
    return col("departs").between(to_datetime(low), to_datetime(high))


def _update(table: Table, operation: Operation) -> WriteHandle:
    match operation:
        case CancelEvening(origin, low, high):
            change = {"cancelled": True, "status": "cancelled", "dep_time": None, "arr_time": None}
            return table.update((col("origin") == origin) & _departing(low, high), set=change)
        case DelayKey((hour, carrier, flight), minutes):
            return table.update(
                "time_hour = :hour AND carrier = :carrier AND flight = :flight",
                set={"dep_delay": functions.coalesce(col("dep_delay"), 0) + minutes, "status": "delayed"},
                params={"hour": to_datetime(hour), "carrier": carrier, "flight": flight},
            )
        case DelayTail(tailnum, low, high, minutes):
            hours = col("time_hour").between(to_datetime(low), to_datetime(high))
            return table.update(
                (col("tailnum") == tailnum) & hours, set={"dep_delay": col("dep_delay") + minutes}
            )
        case Magnify(origin, low, high, factor):
            return table.update(
                (col("origin") == origin) & _departing(low, high),
                set={"arr_delay": col("arr_delay") * factor},
            )
        case Divide(carrier, low, high):
            return table.update(
                (col("carrier") == carrier) & _departing(low, high),
                set={"air_time": functions.div(col("distance"), col("arr_delay"))},
            )
        case SwapAircraft(old, new, low, high):
            return table.update(
                "tailnum = ? AND time_hour >= ? AND time_hour <= ?",
                set={"tailnum": new},
                params=(old, to_datetime(low), to_datetime(high)),
            )
    raise TypeError(f"{operation!r} is not an update")


def _select(table: Table, operation: Operation) -> ReadHandle[Answer]:
    match operation:
        case ReadKey((hour, carrier, flight)):
            where = (
                (col("time_hour") == to_datetime(hour))
                & (col("carrier") == carrier)
                & (col("flight") == flight)
            )
            return table.select_nowait(where=where)
        case ReadTail(tailnum):
            return table.select_nowait(SELECTED, "tailnum = ?", params=(tailnum,))
        case ReadHours(origin, low, high):
            text = "origin = ? AND time_hour BETWEEN ? AND ?"
            return table.select_nowait(SELECTED, text, params=(origin, to_datetime(low), to_datetime(high)))
        case ReadDepartures(low, high):
            return table.select_nowait(SELECTED, _departing(low, high))
        case ReadLate(dest, minutes):
            gained = (col("arr_delay") - col("dep_delay")).alias("lost_on_the_way")
            return table.select_nowait(
                (*SELECTED, gained), "dest = ? AND dep_delay >= ?", params=(dest, minutes)
            )
        case ReadCancelled(origin, low, high):
            where = (col("origin") == origin) & col("cancelled") & _departing(low, high)
            return table.select_nowait(SELECTED, where)
        case ReadUnknown(carriers, low, high):
            unknown = col("arr_time").is_null() | ~(col("arr_delay") < 120)
            where = col("carrier").isin(carriers) & _departing(low, high) & unknown
            return table.select_nowait(SELECTED, where)
    raise TypeError(f"{operation!r} is not a read of rows")
