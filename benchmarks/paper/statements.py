"""The use case of RB13 §2: conjunctions of predicates on tickets, with the rows that each must match."""

from collections.abc import Iterator
from itertools import count, cycle
from random import Random
from typing import Any, NamedTuple

import numpy as np
import pyarrow as pa

from benchmarks.tickets.work import OUTPUTS

INDEXED = (("rloc",), ("rloc",), ("flight_no", "dep_date"), ("passenger_id",))
"""The columns by which most statements find their rows. The peer has an index for each entry."""

UNINDEXED = (
    ("last_name", "nationality"),
    ("email",),
    ("phone",),
    ("document",),
    ("customer_no",),
    ("birth_date", "title"),
    ("origin", "destination"),
    ("origin", "departure", "cabin"),
    ("destination", "arrival", "status"),
    ("agent", "issued"),
    ("office", "issued"),
    ("iata_code", "currency"),
)

FLAGS = "cabin", "status", "tier", "bags", "payment", "is_refundable", "booking_class", "coupon", "title"
"""Each template also tests up to three of these."""

TEMPLATES_PER_ENTRY = 4
UPDATE_SHARE = 0.125
DECK = 200
"""This many statements in a row have the exact share of unindexed ones."""

_POOL = 8_192
_HALF_WEEK = np.timedelta64(84, "h")


class Statement(NamedTuple):
    """SQL with ``$n`` parameters, and the ascending ids of the tickets that it matches."""

    sql: str
    parameters: tuple[Any, ...]
    is_update: bool
    ids: list[int]


class Statements:
    """Draws the constants from the rows. Reads return the updated column, but no predicate tests it."""

    def __init__(self, rows: pa.Table) -> None:
        self._rows, self._rng = rows, Random(1)
        self._ids = rows["ticket_id"].to_numpy()
        names = {name for each in (*INDEXED, *UNINDEXED, FLAGS) for name in each}
        self._values = {name: _comparable(rows[name]) for name in names}
        self.first_reads: list[Statement] = []
        """One read for each entry of `INDEXED` and `UNINDEXED`."""
        self._indexed, self._unindexed = self._pool(INDEXED), self._pool(UNINDEXED)

    def _pool(self, entries: tuple[tuple[str, ...], ...]) -> Iterator[Statement]:
        rng, found = self._rng, []
        for entry in entries:
            order = np.argsort(values := self._values[entry[0]], kind="stable")
            ordered, flags = values[order], [each for each in FLAGS if each not in entry]
            templates = [(*entry, *rng.sample(flags, n)) for n in range(TEMPLATES_PER_ENTRY)]
            for _ in range(min(_POOL, len(values)) // len(entries)):
                row = rng.randrange(len(values))
                near = order[ordered.searchsorted(values[row]) : ordered.searchsorted(values[row], "right")]
                found.append(self._statement(rng.choice(templates), row, near))
            self.first_reads.append(next(each for each in reversed(found) if not each.is_update))
        rng.shuffle(found)
        return cycle(found)

    def _statement(self, columns: tuple[str, ...], row: int, matches: Any) -> Statement:
        tests, parameters, numbers = [], list[Any](), count(1)
        for name in columns:
            values, constant = self._values[name], self._rows[name][row].as_py()
            if values.dtype.kind == "M":
                tests.append(f"{name} BETWEEN ${next(numbers)} AND ${next(numbers)}")
                parameters += constant - _HALF_WEEK.item(), constant + _HALF_WEEK.item()
                matches = matches[abs(values[matches] - values[row]) <= _HALF_WEEK]
            else:
                tests.append(f"{name} = ${next(numbers)}")
                parameters.append(constant)
                matches = matches[values[matches] == values[row]]
        is_update = self._rng.random() < UPDATE_SHARE
        verb = (
            "UPDATE tickets SET miles = miles + 1"
            if is_update
            else f"SELECT {', '.join(OUTPUTS)}, miles FROM tickets"
        )
        sql = f"{verb} WHERE {' AND '.join(tests)}"
        return Statement(sql, tuple(parameters), is_update, self._ids[matches].tolist())

    def stream(self, unindexed_share: float) -> Iterator[Statement]:
        """Yield shuffled statements without end."""
        n_unindexed = round(unindexed_share * DECK)
        pools = [self._unindexed] * n_unindexed + [self._indexed] * (DECK - n_unindexed)
        while True:
            yield from map(next, self._rng.sample(pools, DECK))


def _comparable(column: pa.ChunkedArray) -> Any:
    """Return timestamps, or else numbers that are equal where the values are."""
    if pa.types.is_timestamp(column.type):
        return column.to_numpy()
    return column.combine_chunks().dictionary_encode().indices.to_numpy()
