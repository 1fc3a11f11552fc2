"""The demo's operations as plain values, one class per kind.

`crescando.tools.demo.statements` translates them for crescando and `crescando.tools.demo.replay` for SQLite,
independently, so that the two cannot share a mistake. Timestamps are strings, and ``low`` and ``high`` are
inclusive.
"""

from dataclasses import dataclass

from crescando.tools.demo.flights import Row

Key = tuple[str, str, int]
"""A flight's `time_hour`, carrier and flight number."""


SELECTED = ("time_hour", "carrier", "flight", "tailnum", "origin", "dest", "departs", "dep_delay", "status")
"""The columns that most reads select."""


@dataclass(frozen=True, slots=True)
class ReadKey:
    """Select all columns of one flight by primary key."""

    key: Key


@dataclass(frozen=True, slots=True)
class ReadTail:
    """Select the flights of one aircraft, by a non-key column."""

    tailnum: str


@dataclass(frozen=True, slots=True)
class ReadHours:
    """Select the flights from one airport in a range of the partition key, ``time_hour``."""

    origin: str
    low: str
    high: str


@dataclass(frozen=True, slots=True)
class ReadDepartures:
    """Select the flights in a range of departure times, a non-key column."""

    low: str
    high: str


@dataclass(frozen=True, slots=True)
class ReadLate:
    """Select the flights to one airport that departed at least `minutes` late."""

    dest: str
    minutes: int


@dataclass(frozen=True, slots=True)
class ReadCancelled:
    """Select the cancelled flights from one airport in a range of departure times."""

    origin: str
    low: str
    high: str


@dataclass(frozen=True, slots=True)
class ReadUnknown:
    """Select the carriers' flights in a departure range that never arrived or were 2 hours or more late."""

    carriers: tuple[str, ...]
    low: str
    high: str


@dataclass(frozen=True, slots=True)
class ReadDelays:
    """Aggregate the departure delays of one carrier in a range of departure times."""

    carrier: str
    low: str
    high: str


@dataclass(frozen=True, slots=True)
class CancelEvening:
    """Cancel every departure from one airport in a range of departure times."""

    origin: str
    low: str
    high: str


@dataclass(frozen=True, slots=True)
class DelayKey:
    """Add `minutes` to one flight's delay, treating NULL as zero."""

    key: Key
    minutes: int


@dataclass(frozen=True, slots=True)
class DelayTail:
    """Add `minutes` to the delays of one aircraft in a range of hours. NULL delays remain NULL."""

    tailnum: str
    low: str
    high: str
    minutes: int


@dataclass(frozen=True, slots=True)
class Magnify:
    """Multiply arrival delays. The write fails if a product does not fit 16 bits."""

    origin: str
    low: str
    high: str
    factor: int


@dataclass(frozen=True, slots=True)
class Divide:
    """Set air time to distance / arrival delay. The write fails if a delay is zero."""

    carrier: str
    low: str
    high: str


@dataclass(frozen=True, slots=True)
class SwapAircraft:
    """Reassign flights in a range of hours to another aircraft. Later reads filter on this column."""

    old: str
    new: str
    low: str
    high: str


@dataclass(frozen=True, slots=True)
class Withdraw:
    """Delete the flights with one carrier and flight number in a range of hours."""

    carrier: str
    flight: int
    low: str
    high: str


@dataclass(frozen=True, slots=True)
class Purge:
    """Delete the cancelled flights of one airport in a range of departure times."""

    origin: str
    low: str
    high: str


@dataclass(frozen=True, slots=True)
class Insert:
    """Insert flights. The write fails if one of their keys exists."""

    rows: tuple[Row, ...]


@dataclass(frozen=True, slots=True)
class Upsert:
    """Insert flights, replacing rows with the same key."""

    rows: tuple[Row, ...]


Read = ReadKey | ReadTail | ReadHours | ReadDepartures | ReadLate | ReadCancelled | ReadUnknown | ReadDelays
Write = (
    CancelEvening
    | DelayKey
    | DelayTail
    | Magnify
    | Divide
    | SwapAircraft
    | Withdraw
    | Purge
    | Insert
    | Upsert
)
Operation = Read | Write

READS = (
    ReadKey,
    ReadTail,
    ReadHours,
    ReadDepartures,
    ReadLate,
    ReadCancelled,
    ReadUnknown,
    ReadDelays,
)


def is_read(operation: Operation) -> bool:
    """Return whether the operation is a read."""
    return isinstance(operation, READS)
