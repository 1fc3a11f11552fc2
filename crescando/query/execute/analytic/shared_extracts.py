"""Keeps large extracts for later and concurrent queries, for as long as their table is unchanged.

A kept extract has all rows of its columns, so it serves queries with any constants; DuckDB applies the filter
again in any case. One that has a filter is kept only once its table has stayed unchanged between two queries,
since reading all rows costs more. Stamps show whether a table has changed.
"""

import threading
from collections import OrderedDict
from collections.abc import Sequence
from dataclasses import dataclass, replace

from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.handles import read_together
from crescando.client.execution.stamps import Stamps, new_nonce, stamp_request, stamps_of
from crescando.client.memory.pool import POOL
from crescando.common.threads import Mutex
from crescando.compute.statement.shape import column_bytes
from crescando.errors import PluginError, RefusedError
from crescando.query.execute.analytic.extracts import ExtractFetch, KeptPages, Pages, TableExtract
from crescando.schema import TableSchema
from crescando.types import Position

ROWS_MIN = 1 << 15
"""A smaller extract is read again by each query."""

BYTES_MAX = 1 << 30
"""The extracts that a session keeps, with their Arrow form; the least recently used is evicted."""

_ENTRIES_MAX = 256

_POLL_S = 0.02

_Key = tuple[TableSchema, tuple[str, ...]]


@dataclass(slots=True)
class _SharedExtract:
    stamps: Stamps | None = None
    pages: KeptPages | None = None
    n_bytes: int = 0
    """Its size when it was last read whole."""


def _key(extract: TableExtract) -> _Key:
    return extract.schema, extract.columns


class SharedExtracts:
    """The extracts of a session and its subsessions that have been large. It is thread-safe."""

    def __init__(self) -> None:
        self._entries: OrderedDict[_Key, _SharedExtract] = OrderedDict()
        self._lock, self._reading = Mutex(), threading.Lock()
        self._has_stamps = True
        POOL.add_cache(self)

    def clear(self) -> None:
        """Free the extracts that no query uses."""
        with self._lock:
            self._entries.clear()

    @staticmethod
    def of(session: Dispatcher) -> SharedExtracts:
        """Return the instance that a session uses."""
        shared = session.root.shared
        found: SharedExtracts = shared.get(SharedExtracts) or shared.setdefault(
            SharedExtracts, SharedExtracts()
        )
        return found

    def fetch(self, dispatcher: Dispatcher, fetch: ExtractFetch) -> list[Pages]:
        """Return the pages of each extract, from one state."""
        entries = {x: entry for x in fetch.extracts if (entry := self._entries.get(_key(x))) is not None}
        found = None
        if entries and self._has_stamps:
            try:
                found = self._with_kept(dispatcher, fetch, entries)
            except PluginError, RefusedError:  # Only the scan engine has stamps.
                self._has_stamps = False
        found = found or dispatcher.fetch_tables(fetch)
        with self._lock:
            for extract, pages in zip(fetch.extracts, found, strict=True):
                if sum(map(len, pages)) >= ROWS_MIN:
                    self._entries.setdefault(_key(extract), _SharedExtract())
                    self._entries.move_to_end(_key(extract))
            while len(self._entries) > _ENTRIES_MAX or self._n_bytes() > BYTES_MAX:
                self._entries.popitem(last=False)
        return found

    def _n_bytes(self) -> int:
        return sum(each.n_bytes for each in self._entries.values() if each.pages is not None)

    def _with_kept(
        self, dispatcher: Dispatcher, fetch: ExtractFetch, entries: dict[TableExtract, _SharedExtract]
    ) -> list[Pages] | None:
        """Use and renew the kept extracts; return None if one of them changes while the others are read."""
        position, stamps = _stamps(dispatcher, fetch, list(entries))
        # Queries that want the same rows wait for the one that is reading them.
        while not self._reading.acquire(timeout=_POLL_S):
            fetch.cancellation.check()
        try:
            wanted = {}
            for extract, entry in entries.items():
                is_unchanged = entry.stamps == stamps[extract]
                entry.stamps, entry.pages = stamps[extract], entry.pages if is_unchanged else None
                if (
                    entry.pages is None
                    and entry.n_bytes <= BYTES_MAX
                    and (is_unchanged or extract.where is None)
                ):
                    wanted[extract] = TableExtract(extract.schema, extract.columns, None)
            kept = {extract: entry.pages for extract, entry in entries.items() if entry.pages is not None}
            if wanted:
                return _completed(dispatcher, fetch, kept, wanted, entries, stamps)
        finally:
            self._reading.release()
        if len(kept) == len(fetch.extracts):
            return [kept[each].at(position) for each in fetch.extracts]
        return _completed(dispatcher, fetch, kept, {}, entries, stamps) if kept else None


def _completed(
    dispatcher: Dispatcher,
    fetch: ExtractFetch,
    kept: dict[TableExtract, KeptPages],
    wanted: dict[TableExtract, TableExtract],
    entries: dict[TableExtract, _SharedExtract],
    before: dict[TableExtract, Stamps],
) -> list[Pages] | None:
    """Read the extracts that are not `kept`, and keep the whole ones that are `wanted`."""
    missing = [each for each in fetch.extracts if each not in kept]
    fetched = replace(fetch, extracts=[wanted.get(each, each) for each in missing]).at_one_position(
        dispatcher
    )
    found, after = dict(zip(missing, fetched, strict=True)), _stamps(dispatcher, fetch, list(entries))[1]
    for extract in wanted:
        entry, pages = entries[extract], KeptPages(found[extract])
        entry.n_bytes = 2 * sum(column_bytes(column) for page in pages for column in page._columns)
        if after[extract] == before[extract] and entry.n_bytes <= BYTES_MAX:
            found[extract] = entry.pages = pages
    if any(after[each] != before[each] for each in kept):
        return None
    position = fetched[0][0].position
    return [kept[each].at(position) if each in kept else found[each] for each in fetch.extracts]


def _stamps(
    dispatcher: Dispatcher, fetch: ExtractFetch, extracts: Sequence[TableExtract]
) -> tuple[Position, dict[TableExtract, Stamps]]:
    handle = read_together(
        dispatcher, [stamp_request(x.schema, new_nonce(dispatcher.nonce())) for x in extracts]
    )
    with fetch.cancellation.calling(handle.cancel):
        outcomes = handle.only_result(fetch.left_s())
    return outcomes[0].position, dict(zip(extracts, map(stamps_of, outcomes), strict=True))
