"""Read back the winning rows of a load from storage, in bounded memory, for its driver to validate."""

from collections.abc import Sequence
from dataclasses import dataclass
from math import ceil

import numpy as np

from crescando.client.bulk.load_plan import NUMBER, LoadPlan, with_nulls
from crescando.client.bulk.paging import InterruptedReadError, PagedPin, Pages
from crescando.client.bulk.repeated_keys import merged_rows
from crescando.client.bulk.row_notes import decode_notes
from crescando.client.bulk.rows import Rows
from crescando.client.bulk.stored_rows import Residue
from crescando.client.bulk.tickets import PartReceipt
from crescando.client.futures.waiting import Steps
from crescando.client.integrity.key_changes import positions_in
from crescando.compute.statement.shape import Column
from crescando.engine.load_state import pack_attempt
from crescando.engine.staged_pins import ATTEMPT, ROW
from crescando.expressions.expression import ColumnName, Expr
from crescando.schema import DataType

SHARE_BYTES = 64 << 20
"""The approximate size of the rows that are held at a time. Comparing them takes several times as much."""

_ORDER = "\0order"
"""A column with the number of a row's chunk among all winning ones, and below that its index there."""


@dataclass(frozen=True, slots=True)
class Share:
    """One or more rows, with the columns `LoadPlan.fetched` and the notes.

    If the plan `matches_keys`, these are all rows with the keys of a `residue`, in load order. They end with
    the `merged` rows, which the driver must stage; see `merged_rows`.
    """

    rows: Rows
    residue: Residue
    merged: Rows | None = None


class StagedShares:
    """One pass over the rows of some receipts, which are sorted by partition.

    Raises `InterruptedReadError` if a replica lacks some: the data of a chunk can follow its log entry.
    """

    def __init__(self, pin: PagedPin, plan: LoadPlan, receipts: Sequence[PartReceipt]) -> None:
        self._pin, self._plan = pin, plan
        self._names = [name for name in plan.fetched if name in plan.staged]
        self._attempts = np.array([pack_attempt(x.partition, x.writer) for x in receipts], np.int64)
        self._first_chunks = np.cumsum([0, *(len(each.chunks) for each in receipts)])
        self._notes = [notes for each in receipts for notes in each.evidence or ()]
        self._n_expected, self._n_read = sum(each.n_rows for each in receipts), 0
        self._pages: Pages | None = None
        self._residues: list[Residue] | None = None

    def next(self) -> Steps[Share | None]:
        """Return the next share, or None at the end."""
        if not self._plan.matches_keys:
            return (yield from self._next_page())
        if self._residues is None:
            parts, n_bytes = yield from self._collect(Residue(), SHARE_BYTES)
            self._require_all()
            self._residues = []
            if (n_shares := _n_shares(n_bytes)) > 1:
                self._residues += (Residue(number, n_shares) for number in range(n_shares))
            elif parts:
                return self._in_load_order(parts, Residue())
        while self._residues:
            residue = self._residues.pop(0)
            parts, _ = yield from self._collect(residue, None)
            if parts:
                return self._in_load_order(parts, residue)
        return None

    def _next_page(self) -> Steps[Share | None]:
        self._pages = self._pages or self._read(Residue())
        while (page := (yield from self._pages.next())) is not None:
            if len(rows := self._winning(page)):
                return Share(with_nulls(self._plan.table, rows, self._plan.fetched), Residue())
        self._require_all()
        return None

    def _collect(self, residue: Residue, bytes_max: int | None) -> Steps[tuple[list[Rows], int]]:
        """Return the pages of a residue, or none if they are too large, and their size."""
        pages, parts, n_bytes = self._read(residue), list[Rows](), 0
        while (page := (yield from pages.next())) is not None:
            if len(rows := self._winning(page)):
                parts.append(rows)
                n_bytes += sum(each.values.nbytes + each.strings.n_bytes for each in rows.columns.values())
            if bytes_max is not None and n_bytes > bytes_max:
                parts.clear()
        return parts, n_bytes

    def _read(self, residue: Residue) -> Pages:
        outputs = [*map(self._column, self._names), ColumnName(ATTEMPT), ColumnName(ROW)]
        key = [self._column(name) for name in self._plan.table.declared_key if self._plan.matches_keys]
        return self._pin.read(self._pin.schema, outputs, residue.restrict(None, key))

    def _column(self, name: str) -> Expr:
        """Return a column by the name that it had when the load began."""
        pinned = self._pin.schema.column_by_id(self._plan.table.column(name).id)
        assert pinned is not None
        return ColumnName(pinned.name)

    def _winning(self, page: Sequence[Column]) -> Rows:
        *columns, attempts, numbers = page
        receipt = positions_in(self._attempts, attempts.values)
        order = Column(DataType.INT64, (self._first_chunks[receipt] << 32) + numbers.values)
        rows = Rows({**dict(zip(self._names, columns, strict=True)), _ORDER: order}).keep(receipt >= 0)
        self._n_read += len(rows)
        return rows

    def _require_all(self) -> None:
        if self._n_read != self._n_expected:
            raise InterruptedReadError(
                f"storage has {self._n_read:,} staged rows, but the receipts total {self._n_expected:,}"
            )

    def _in_load_order(self, parts: list[Rows], residue: Residue) -> Share:
        plan, rows = self._plan, Rows.join(parts)
        parts.clear()
        rows = rows.take(rows.columns[_ORDER].values.argsort(kind="stable"))
        places = rows.columns[_ORDER].values
        notes = dict(zip(plan.notes, decode_notes(self._notes, places, [*plan.notes.values()]), strict=True))
        rows = Rows({**with_nulls(plan.table, rows, plan.fetched).only(plan.fetched).columns, **notes})
        if NUMBER in notes:
            receipts = self._first_chunks.searchsorted(places >> 32, side="right")
            rows = rows.take(np.lexsort((notes[NUMBER].values, receipts)))
        merged = merged_rows(plan, rows)
        return Share(rows if merged is None else Rows.join([rows, merged]), residue, merged)


def _n_shares(n_bytes: int) -> int:
    return ceil(n_bytes / SHARE_BYTES)
