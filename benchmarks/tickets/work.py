"""What is asked of a table of tickets: batches of keys and changes that meet some rows.

Rules of the file: constants are drawn from the rows themselves, so that every
operation meets about as many rows as the next; each trial has a batch of its own.
"""

from dataclasses import dataclass
from typing import Any

import numpy as np
import pyarrow as pa

OUTPUTS = ("ticket_id", "last_name", "flight_no", "origin", "status")
"""The five columns that reads give."""


@dataclass(frozen=True, slots=True)
class Points:
    """Reads ``rloc = key``."""

    keys: list[str]

    def __len__(self) -> int:
        return len(self.keys)


@dataclass(frozen=True, slots=True)
class Changes:
    """Updates ``miles = miles + delta where rloc = key``; keys are distinct."""

    keys: list[str]
    deltas: list[int]

    def __len__(self) -> int:
        return len(self.keys)


@dataclass(frozen=True, slots=True)
class Mixed:
    """Reads ``rloc = key``, some of them updates ``status = new where rloc = key`` instead, in this order.

    ``statuses[i]`` is None where operation i is a read.
    """

    keys: list[str]
    statuses: list[str | None]

    def __len__(self) -> int:
        return len(self.keys)


class Draw:
    """Batches of operations on a table.

    Parameters
    ----------
    table : pyarrow.Table
    seed : int
    """

    def __init__(self, table: pa.Table, seed: int) -> None:
        self._table = table
        self._chance = np.random.Generator(np.random.PCG64(seed))
        self._locators: list[str] | None = None

    def _rows(self, n: int) -> Any:
        return self._chance.integers(0, len(self._table), n)

    def _values(self, column: str, n: int) -> list[Any]:
        values: list[Any] = self._table.column(column).take(pa.array(self._rows(n))).to_pylist()
        return values

    def points(self, n: int) -> Points:
        """Draw reads of one value each."""
        return Points(self._values("rloc", n))

    def numbers(self, n: int, column: str) -> list[int]:
        """Draw values of a column of numbers."""
        return self._values(column, n)

    def changes(self, n: int) -> Changes:
        """Draw updates of distinct bookings."""
        if self._locators is None:
            self._locators = self._table.column("rloc").combine_chunks().unique().to_pylist()
        n = min(n, len(self._locators))
        places = self._chance.permutation(len(self._locators))[:n]
        keys = [self._locators[place] for place in places.tolist()]
        return Changes(keys, self._chance.integers(1, 1000, n).tolist())

    def mixed(self, n: int, share_of_updates: float) -> Mixed:
        """Draw reads with updates between them, some of which concern bookings that are read."""
        keys = self._values("rloc", n)
        is_update = self._chance.random(n) < share_of_updates
        numbers = self._chance.integers(0, 1000, n)
        statuses = [
            f"S{number}" if update else None
            for update, number in zip(is_update.tolist(), numbers.tolist(), strict=True)
        ]
        # Half of the updates hit what was read just before, or will be right after.
        for place in np.flatnonzero(is_update)[::2].tolist():
            keys[place] = keys[max(place - 1, 0)]
        return Mixed(keys, statuses)
