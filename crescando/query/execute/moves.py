"""The rows and bytes that a query moves between storage and the client, for EXPLAIN ANALYZE."""

from collections.abc import Iterable, Sequence
from contextvars import ContextVar
from dataclasses import dataclass

from crescando.client.futures.pending import Pending
from crescando.expressions.binder.sizes import bytes_of_all
from crescando.roles.protocol.requests import ReadOutcome


@dataclass(slots=True)
class Move:
    """What one read of a table has returned, and the size of the copies and keys that were sent with it."""

    table: str
    n_rows: int = 0
    received_bytes: int = 0
    sent_bytes: int = 0

    def add_received(self, outcome: ReadOutcome) -> None:
        """Count the rows or partial groups of an outcome."""
        for page in outcome.pages:
            self.n_rows += len(page)
            self.received_bytes += bytes_of_all(page.columns)
        for each in outcome.groups:
            n_groups, keys, states = each.block.partials.of_read(each.index)
            self.n_rows += n_groups
            self.received_bytes += bytes_of_all(keys) + sum(own.n_bytes for own in states)

    def __str__(self) -> str:
        rows = f"{self.n_rows:,} {'row' if self.n_rows == 1 else 'rows'}"
        return f"{rows} and {size(self.received_bytes)} to the client, {size(self.sent_bytes)} to storage"


OBSERVED_MOVES: ContextVar[list[Move] | None] = ContextVar("observed_moves", default=None)
"""During EXPLAIN ANALYZE, collects the steps of distributed joins and the copies of tables."""


def note_moves(moves: Iterable[Move]) -> None:
    """Report some moves to EXPLAIN ANALYZE, if that is running."""
    if (observed := OBSERVED_MOVES.get()) is not None:
        observed += moves


def moved_lines(reads: Sequence[Pending], moves: Sequence[Move]) -> list[str]:
    """Return the lines of EXPLAIN ANALYZE for all reads of a statement, and for the `moves` among them."""
    if not reads:
        return []
    total = Move("", sent_bytes=sum(each.sent_bytes for each in moves))
    for read in reads:
        if read.done() and read.exception() is None and isinstance(read.result(), ReadOutcome):
            total.add_received(read.result())
    return [f"Moved: {total}", *(f"  {each.table}: {each}" for each in moves)]


def size(n_bytes: float) -> str:
    """Format a number of bytes."""
    return f"{n_bytes / 1e6:,.1f} MB" if n_bytes >= 1e6 else f"{n_bytes / 1e3:,.1f} kB"
