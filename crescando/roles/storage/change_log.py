"""The recent changes of one table in one storage process, from which change feeds are served.

A *cut* is a feed's request for the changes after a log position. An event's *anchor* is the start of the key
range that held its row. *Purging* drops events that a later one supersedes.

Invariants:

- The log has every change after `floor`, except that a purged event has a later one of the same key and
  anchor, which records its position (PE02).
- Purging needs no agreement: a cut is answered at its own position, when the last event of each key is the
  row's current state.
"""

from collections import deque
from dataclasses import dataclass
from typing import TYPE_CHECKING

import numpy as np

from crescando.common.lazy import lazy_import
from crescando.common.scopes import common, subtract
from crescando.compute.columns.sort_keys import I64, Mask
from crescando.engine.changes import Events
from crescando.schema import TableSchema
from crescando.types import FULL_RING, KeyRange, Scope

if TYPE_CHECKING:
    from crescando.compute.expressions.distinct import factorise
else:
    lazy_import(globals(), "crescando.compute.expressions.distinct", "factorise")

CHUNK_BYTES, SMALL_CHUNKS = 1 << 16, 32
"""Chunks below this size are joined once there are this many."""

_COLUMN_BYTES = 400
"""Approximate overhead of the Python objects for one column of a chunk."""

Floors = list[tuple[KeyRange, int]]
"""Disjoint key ranges, each with the position after which its changes are complete."""


@dataclass(frozen=True, slots=True)
class _Chunk:
    events: Events
    first: int
    last: int
    n_bytes: int

    @staticmethod
    def of(events: Events) -> _Chunk:
        n_bytes = events.n_bytes + _COLUMN_BYTES * len(events.columns)
        return _Chunk(events, int(events.position.min()), int(events.position.max()), n_bytes)


class ChangeLog:
    """A purged prefix and a complete tail of events.

    Attributes
    ----------
    floor : int
        The position up to which events were discarded.
    n_bytes : int
        Approximate memory use.
    """

    def __init__(self, schema: TableSchema, start: int) -> None:
        self.schema, self.floor, self.n_bytes = schema, -1, 0
        self._floors: Floors = [(FULL_RING, start)]
        self._purged: _Chunk | None = None
        self._tail: deque[_Chunk] = deque()
        self._n_small = 0

    def _chunks(self) -> list[_Chunk]:
        return [*([self._purged] if self._purged else ()), *self._tail]

    def append(self, events: Events) -> None:
        """Add events. Those of one row must arrive in order."""
        chunk = _Chunk.of(events)
        self._tail.append(chunk)
        self.n_bytes += chunk.n_bytes
        self._n_small = self._n_small + 1 if chunk.n_bytes < CHUNK_BYTES else 0
        if self._n_small >= SMALL_CHUNKS:
            small = [self._tail.pop() for _ in range(self._n_small)][::-1]
            self._tail.append(_Chunk.of(Events.join([each.events for each in small])))
            self.n_bytes += self._tail[-1].n_bytes - sum(each.n_bytes for each in small)
            self._n_small = 0

    def clear(self, position: int) -> None:
        """Discard all events; readers before `position` must start over."""
        self.floor, self._purged, self.n_bytes, self._n_small = max(self.floor, position), None, 0, 0
        self._tail.clear()

    def floors(self, scope: Scope) -> Floors:
        """Return the positions after which the changes in a scope are complete."""
        return [(part, max(at, self.floor)) for each, at in self._floors for part in common((each,), scope)]

    def set_floors(self, floors: Floors) -> None:
        """Replace the floors of some key ranges."""
        scope = tuple(each for each, _ in floors)
        self._floors = [(part, at) for each, at in self._floors for part in subtract((each,), scope)] + floors

    def forget(self, scope: Scope, position: int) -> None:
        """Discard the events of ranges that another process is about to supply."""
        kept = [_selected(chunk.events, ~_within(chunk.events, scope)) for chunk in self._chunks()]
        self.clear(-1)
        for events in filter(len, kept):
            self.append(events)
        self.set_floors([(each, position) for each in scope])

    def after(self, position: int, scope: Scope) -> list[Events]:
        """Return the events in a scope that follow a position."""
        found = []
        for chunk in self._chunks():
            if chunk.last > position:
                events = chunk.events
                if chunk.first <= position or scope != (FULL_RING,):
                    events = _selected(events, (events.position > position) & _within(events, scope))
                found.append(events)
        return list(filter(len, found))

    def count_after(self, position: int) -> int:
        """Return the number of events that follow a position."""
        return sum(int((x.events.position > position).sum()) for x in self._chunks() if x.last > position)

    def purge(self, tail_bytes: int) -> None:
        """Drop obsolete events, except among the newest `tail_bytes`."""
        purged_bytes = self._purged.n_bytes if self._purged else 0
        # Waiting for a share of the prefix keeps the work linear when few events are obsolete.
        if not self.schema.unique_key or self.n_bytes - purged_bytes < max(2 * tail_bytes, purged_bytes):
            return
        old = [self._purged] if self._purged else []
        self.n_bytes -= purged_bytes
        while self.n_bytes > tail_bytes:
            old.append(self._tail.popleft())
            self.n_bytes -= old[-1].n_bytes
        self._purged = _Chunk.of(latest(Events.join([each.events for each in old]), self.schema))
        self.n_bytes += self._purged.n_bytes
        self._n_small = min(self._n_small, len(self._tail))

    def drop_oldest(self) -> None:
        """Discard one chunk."""
        chunk, self._purged = self._purged or self._tail.popleft(), None
        self.floor, self.n_bytes = max(self.floor, chunk.last), self.n_bytes - chunk.n_bytes
        self._n_small = min(self._n_small, len(self._tail))


def latest(events: Events, schema: TableSchema) -> Events:
    """Keep the last event of each key and anchor; events with different anchors may be read separately."""
    rows = factorise([events.row_numbers(schema), events.anchor.view(np.int64)])[1]
    order: I64 = np.lexsort((events.position, rows))
    is_repeat = rows[order[1:]] == rows[order[:-1]]
    purged = events.purged[order]
    purged[1:] = np.maximum(purged[1:], np.where(is_repeat, events.position[order[:-1]], -1))
    is_last = np.append(~is_repeat, True)
    return events.take(order[is_last]).with_purged(purged[is_last])


def _within(events: Events, scope: Scope) -> Mask:
    found, anchor = np.zeros(len(events), np.bool_), events.anchor
    for low, high in scope:
        found |= (np.uint64(low) <= anchor) & (anchor <= np.uint64(high))
    return found


def _selected(events: Events, mask: Mask) -> Events:
    return events if mask.all() else events.take(mask.nonzero()[0])
