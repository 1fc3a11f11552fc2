"""Execute the demo's operations serially in SQLite to obtain the expected results.

The SQL is written independently of crescando's own SQL layer. Each row has an extra ``writer`` column with
the log position of its last write, so that a difference in the final state can be attributed to that write.
"""

import sqlite3
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from crescando.tools.demo.flights import FIELDS, KEY, NAMES, Flights, Row
from crescando.tools.demo.operations import (
    SELECTED,
    CancelEvening,
    DelayKey,
    DelayTail,
    Divide,
    Insert,
    Key,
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

LOADED = 0
"""The ``writer`` of rows that are unchanged since the initial load."""

KEY_IS = "time_hour = :hour AND carrier = :carrier AND flight = :flight"

INDEXES = (
    ("tailnum",),
    ("departs",),
    ("origin", "departs"),
    ("carrier", "departs"),
    ("dest", "dep_delay"),
)
"""Secondary indexes that keep the SQLite replay fast. The crescando table has none."""


@dataclass(frozen=True, slots=True)
class ExpectedRows:
    """The expected rows of a read, in any order."""

    rows: list[tuple[Any, ...]]


@dataclass(frozen=True, slots=True)
class ExpectedCounts:
    """The expected row counts of a write. One that rejects a row affects none."""

    affected: int
    rejected: int


class SqliteReplay:
    """An in-memory SQLite database, initially holding `flights`."""

    def __init__(self, flights: Flights) -> None:
        self._connection = sqlite3.connect(":memory:", isolation_level=None)
        self._deleted_by: dict[Key, int] = {}
        declared = ", ".join(f"{f.name} {'' if f.nullable else 'NOT NULL'}" for f in FIELDS)
        self._run(
            f"CREATE TABLE flights ({declared}, writer INTEGER NOT NULL, PRIMARY KEY ({', '.join(KEY)}))"
        )
        self._run("BEGIN")
        placeholders = ", ".join("?" * len(NAMES))
        self._connection.executemany(f"INSERT INTO flights VALUES ({placeholders}, {LOADED})", flights.rows())
        for columns in INDEXES:
            self._run(f"CREATE INDEX by_{'_'.join(columns)} ON flights ({', '.join(columns)})")
        self._run("ANALYZE")

    def _run(self, sql: str, values: Mapping[str, Any] | tuple[Any, ...] = ()) -> sqlite3.Cursor:
        return self._connection.execute(sql, values)

    def execute(self, operation: Operation, position: int) -> ExpectedRows | ExpectedCounts:
        """Execute one operation. Calls must be in log order."""
        match operation:
            case Insert(rows):
                return self._insert(rows, position)
            case Upsert(rows):
                return self._upsert(rows, position)
            case Withdraw(carrier, flight, low, high):
                where = "carrier = :carrier AND flight = :flight AND time_hour BETWEEN :low AND :high"
                values = {"carrier": carrier, "flight": flight, "low": low, "high": high}
                return self._delete(where, values, position)
            case Purge(origin, low, high):
                where = "origin = :origin AND departs BETWEEN :low AND :high AND cancelled"
                return self._delete(where, {"origin": origin, "low": low, "high": high}, position)
            case CancelEvening() | DelayKey() | DelayTail() | Magnify() | Divide() | SwapAircraft():
                return self._update(operation, position)
            case _:
                return self._read(operation)

    def n_rejected(self, write: Operation) -> int:
        """Return the number of rows that a write would reject now, without executing it."""
        match write:
            case Insert(rows):
                return self._n_existing(rows)
            case DelayKey() | DelayTail() | Magnify() | Divide():
                self._run("SAVEPOINT trial")
                rejected = self._update(write, LOADED).rejected
                self._run("ROLLBACK TO trial")
                self._run("RELEASE trial")
                return rejected
        return 0

    def _read(self, operation: Operation) -> ExpectedRows:
        columns = ", ".join(SELECTED)
        match operation:
            case ReadKey((hour, carrier, flight)):
                sql = f"SELECT {', '.join(NAMES)} FROM flights WHERE {KEY_IS}"
                return self._rows(sql, {"hour": hour, "carrier": carrier, "flight": flight})
            case ReadTail(tailnum):
                return self._rows(f"SELECT {columns} FROM flights WHERE tailnum = ?", (tailnum,))
            case ReadHours(origin, low, high):
                sql = f"SELECT {columns} FROM flights WHERE origin = ? AND time_hour BETWEEN ? AND ?"
                return self._rows(sql, (origin, low, high))
            case ReadDepartures(low, high):
                sql = f"SELECT {columns} FROM flights WHERE departs BETWEEN ? AND ?"
                return self._rows(sql, (low, high))
            case ReadLate(dest, minutes):
                sql = (
                    f"SELECT {columns}, arr_delay - dep_delay FROM flights WHERE dest = ? AND dep_delay >= ?"
                )
                return self._rows(sql, (dest, minutes))
            case ReadCancelled(origin, low, high):
                where = "origin = ? AND departs BETWEEN ? AND ? AND cancelled"
                return self._rows(f"SELECT {columns} FROM flights WHERE {where}", (origin, low, high))
            case ReadUnknown(carriers, low, high):
                sql = (
                    f"SELECT {columns} FROM flights WHERE carrier IN ({', '.join('?' * len(carriers))})"
                    " AND departs BETWEEN ? AND ? AND (arr_time IS NULL OR NOT arr_delay < 120)"
                )
                return self._rows(sql, (*carriers, low, high))
            case ReadDelays(carrier, low, high):
                sql = (
                    "SELECT count(*), count(dep_delay), sum(dep_delay), min(dep_delay), max(dep_delay),"
                    " avg(dep_delay) FROM flights WHERE carrier = ? AND departs BETWEEN ? AND ?"
                )
                return self._rows(sql, (carrier, low, high))
        raise TypeError(f"{operation!r} is not a read")

    def _rows(self, sql: str, values: Mapping[str, Any] | tuple[Any, ...]) -> ExpectedRows:
        return ExpectedRows(self._run(sql, values).fetchall())

    def _update(self, operation: Operation, position: int) -> ExpectedCounts:
        in_int16 = "BETWEEN -32768 AND 32767"
        match operation:
            case CancelEvening(origin, low, high):
                change = "cancelled = 1, status = 'cancelled', dep_time = NULL, arr_time = NULL"
                where = "origin = :origin AND departs BETWEEN :low AND :high"
                fails = "0"
                values: dict[str, Any] = {"origin": origin, "low": low, "high": high}
            case DelayKey((hour, carrier, flight), minutes):
                change = "dep_delay = coalesce(dep_delay, 0) + :minutes, status = 'delayed'"
                where = KEY_IS
                fails = f"coalesce(dep_delay, 0) + :minutes NOT {in_int16}"
                values = {"hour": hour, "carrier": carrier, "flight": flight, "minutes": minutes}
            case DelayTail(tailnum, low, high, minutes):
                change = "dep_delay = dep_delay + :minutes"
                where = "tailnum = :tailnum AND time_hour BETWEEN :low AND :high"
                fails = f"dep_delay + :minutes NOT {in_int16}"
                values = {"tailnum": tailnum, "low": low, "high": high, "minutes": minutes}
            case Magnify(origin, low, high, factor):
                change = "arr_delay = arr_delay * :factor"
                where = "origin = :origin AND departs BETWEEN :low AND :high"
                fails = f"arr_delay * :factor NOT {in_int16}"
                values = {"origin": origin, "low": low, "high": high, "factor": factor}
            case Divide(carrier, low, high):
                change = "air_time = distance / arr_delay"
                where = "carrier = :carrier AND departs BETWEEN :low AND :high"
                fails = f"arr_delay = 0 OR distance / arr_delay NOT {in_int16}"
                values = {"carrier": carrier, "low": low, "high": high}
            case SwapAircraft(old, new, low, high):
                change = "tailnum = :new"
                where = "tailnum = :old AND time_hour BETWEEN :low AND :high"
                fails = "0"
                values = {"old": old, "new": new, "low": low, "high": high}
            case _:
                raise TypeError(f"{operation!r} is not an update")
        # A NULL operand makes `fails` NULL. The assignment then yields NULL, so the row is not rejected.
        (rejected,) = self._run(
            f"SELECT count(*) FROM flights WHERE ({where}) AND coalesce({fails}, 0)", values
        ).fetchone()
        if rejected:
            return ExpectedCounts(0, rejected)
        affected = self._run(
            f"UPDATE flights SET {change}, writer = :writer WHERE {where}", {**values, "writer": position}
        ).rowcount
        return ExpectedCounts(affected, 0)

    def _n_existing(self, rows: tuple[Row, ...]) -> int:
        keys = ({"hour": row[0], "carrier": row[1], "flight": row[2]} for row in rows)
        return sum(len(self._run(f"SELECT 1 FROM flights WHERE {KEY_IS}", key).fetchall()) for key in keys)

    def _insert(self, rows: tuple[Row, ...], position: int) -> ExpectedCounts:
        if rejected := self._n_existing(rows):
            return ExpectedCounts(0, rejected)
        placeholders = ", ".join("?" * (len(NAMES) + 1))
        for row in rows:
            self._run(f"INSERT INTO flights VALUES ({placeholders})", (*row, position))
        return ExpectedCounts(len(rows), 0)

    def _upsert(self, rows: tuple[Row, ...], position: int) -> ExpectedCounts:
        placeholders = ", ".join("?" * (len(NAMES) + 1))
        changed = ", ".join(f"{name} = excluded.{name}" for name in (*NAMES, "writer") if name not in KEY)
        on_conflict = f"ON CONFLICT ({', '.join(KEY)}) DO UPDATE SET {changed}"
        for row in rows:
            self._run(f"INSERT INTO flights VALUES ({placeholders}) {on_conflict}", (*row, position))
        return ExpectedCounts(len(rows), 0)

    def _delete(self, where: str, values: Mapping[str, Any], position: int) -> ExpectedCounts:
        deleted = self._run(
            f"DELETE FROM flights WHERE {where} RETURNING {', '.join(KEY)}", values
        ).fetchall()
        self._deleted_by.update(dict.fromkeys(deleted, position))
        return ExpectedCounts(len(deleted), 0)

    def table(self) -> dict[Key, Row]:
        """Return all rows by primary key."""
        rows = self._run(f"SELECT {', '.join(NAMES)} FROM flights")
        return {row[:3]: row for row in rows}

    def writer_of(self, key: Key) -> int:
        """Return the log position of the last write or deletion of a row, or -1 if there was none."""
        hour, carrier, flight = key
        values = {"hour": hour, "carrier": carrier, "flight": flight}
        found = self._run(f"SELECT writer FROM flights WHERE {KEY_IS}", values).fetchone()
        return self._deleted_by.get(key, -1) if found is None else int(found[0])
