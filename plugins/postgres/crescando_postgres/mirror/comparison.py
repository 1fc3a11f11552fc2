"""Compare followed tables with those of another store, by the hashes of their rows."""

from itertools import pairwise
from typing import NamedTuple

import numpy as np

from crescando.catalog.names import MIRROR_ENTRY
from crescando.client.locks.catalog import table_of
from crescando.client.transactions.buffer.layout import condition, conjunction, layout_of
from crescando.cluster.session.store import Session
from crescando.compute.columns.sort_keys import I64, KEY_MAX, KEY_MIN
from crescando.compute.statement.shape import Apply, Kind, Parameter, Projection
from crescando.errors import RefusedError
from crescando.roles.protocol.requests import Request
from crescando.schema import DataType
from crescando.types import FULL_RING
from crescando_postgres.mirror.link import Link
from crescando_postgres.mirror.state import state_of

PART_ROWS = 1 << 21
"""About this many hashes of each side are in memory at a time."""


class Difference(NamedTuple):
    """The rows that a table lacks, and those that it should not have. A changed row counts as both."""

    n_missing: int
    n_extra: int


class PinnedMirror:
    """The tables of a mirror and its `note` at one `position`, until `close`."""

    def __init__(self, store: Session, name: str) -> None:
        self._link = link = Link(store)
        link.wait(link.sender.take_snapshot())
        if (snapshot := link.sender.snapshot) is None:
            raise RefusedError("the store's engine has no snapshots, which a comparison needs")
        self.tables = snapshot.schemas
        self.position, self.note = state_of(link, table_of(self.tables, MIRROR_ENTRY + name))

    def difference(self, expected: PinnedMirror, table: str, n_rows: int) -> Difference:
        """Compare a table of about `n_rows` rows with one that has the same columns."""
        n_parts, seed = n_rows // PART_ROWS + 1, self._link.sender.seed()
        n_missing = n_extra = 0
        ends = [int(KEY_MIN) + (n << 64) // n_parts for n in range(n_parts)] + [int(KEY_MAX) + 1]
        for low, end in pairwise(ends):
            ours, theirs = (each._hashes(table, seed, low, end - 1) for each in (self, expected))
            _, numbers = np.unique(np.concatenate((ours, theirs)), return_inverse=True)
            surplus = np.bincount(numbers, np.repeat([1, -1], [len(ours), len(theirs)]))
            n_extra += int(surplus[surplus > 0].sum())
            n_missing -= int(surplus[surplus < 0].sum())
        return Difference(n_missing, n_extra)

    def _hashes(self, table: str, seed: int, low: int, high: int) -> I64:
        layout = layout_of(self._link.dispatcher, self.tables[table])
        salt, first, last = (Parameter(n, DataType.INT64) for n in range(3))
        hashed = Apply("hash_row", (salt, *layout.refs), DataType.INT64)
        where = conjunction([condition(">=", hashed, first), condition("<=", hashed, last)])
        shape = layout.shape(Kind.READ, where, projections=(Projection("hash", hashed),))
        rows = self._link.read(Request(shape, (seed, low, high), (FULL_RING,), schema=layout.schema))
        return np.array(rows, np.int64).reshape(-1)

    def close(self) -> None:
        """Release the snapshot."""
        self._link.sender.close()
