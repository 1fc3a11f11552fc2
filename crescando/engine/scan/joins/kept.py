"""Indexes on unique keys, which a table and all its snapshots share between reads.

Writers do not maintain an index. A read first enters the rows of its own snapshot that the index does not
*cover*: appended rows, zones in which the key was updated, and segments whose rows have moved. A delete or an
update of another column costs nothing, since lookups read tombstones and columns from the snapshot.

Invariants:

- The key of every covered live row leads to that row, which also proves that the keys are unique.
- Any other entry leads to a row that is absent or deleted in the snapshot. Unless the index `is_exact`, it
  may also lead to a row with another key, so a lookup compares the keys.
- Other threads may be reading an index. Entries are therefore added in place, but replaced only in a copy.

Benchmark for the threshold: ``bench-joins``.
"""

from collections.abc import Generator, Iterator, Sequence
from typing import TYPE_CHECKING, NamedTuple
from weakref import ref

import msgspec
import numpy as np

from crescando.common.lazy import lazy_import
from crescando.compute.columns.sort_keys import I64, KEY_MAX, KEY_MIN
from crescando.compute.expressions.values import both_valid
from crescando.engine.scan.joins.translations import Translations
from crescando.types import RING_MAX

if TYPE_CHECKING:
    from crescando.compute.kernels import program_format
    from crescando.engine.scan.joins.entries import Entries
    from crescando.engine.scan.match.extents import ZoneMap
    from crescando.engine.storage import zones
    from crescando.engine.storage.segment import Segment
    from crescando.engine.storage.zones import Zones
else:
    lazy_import(globals(), "crescando.compute.kernels", "program_format")
    lazy_import(globals(), "crescando.engine.storage", "zones")

SPAN_PER_ROW, SPAN_MIN = 8, 1 << 17
"""A key addresses its entry directly if its range is at most the first per row, plus the second."""

_PARTITIONS_MAX = 4
"""The keys of a partition are sparser than those of its table, which is allowed for up to this factor."""

UNDECLARED_HASHED_ROWS_MAX = 1 << 20
"""A larger hash table is allocated only for the primary key, since other keys are rarely unique."""

SEGMENTS_MAX = 1_000
"""The limit on segments. With those that have been replaced, a place then fits into 31 bits."""

CHUNK_ROWS = 1 << 15
"""The most rows that are entered between two chances to pause."""

KEY_FACTOR = 0x2545_F491_4F6C_DD1D
"""Combines the columns of a key. Two keys with the same combination count as duplicates."""

_Name = tuple[int, tuple[int, ...]]
"""A table and its key columns."""


class _DuplicateKeyError(Exception):
    """Two live rows have the same key."""


class _NoRoomError(Exception):
    """The index must be built again, for other keys or segments."""


class _Covered(NamedTuple):
    """The first `n_rows` of a segment are covered, given these versions and at least `n_dead` tombstones."""

    number: int
    versions: list[int]
    n_rows: int = 0
    n_dead: int = 0


class KeptIndex(msgspec.Struct):
    """An index on some columns. A segment is known by its `Zones`, which are replaced when rows move."""

    columns: tuple[int, ...]
    entries: Entries
    is_exact: bool
    covered: dict[ref[Zones], _Covered]

    def versions(self, segment: Segment) -> list[int]:
        """Return the versions of the key columns."""
        return [segment.versions.get(each, 0) for each in self.columns]

    def uncovered(self, segment: Segment) -> list[tuple[int, int]]:
        """Return the ranges of rows that may lack their entries."""
        covered, size = self.covered.get(ref(segment.zones)), zones.ZONE_ROWS
        if covered is None or segment.n_dead < covered.n_dead:
            return [(0, segment.n_rows)]
        ranges = [(covered.n_rows, segment.n_rows)] if covered.n_rows < segment.n_rows else []
        for column, ours, theirs in zip(self.columns, self.versions(segment), covered.versions, strict=True):
            if ours != theirs:
                updated = segment.zones.updated_since(column, min(ours, theirs))
                ranges += [(zone * size, min((zone + 1) * size, segment.n_rows)) for zone in updated]
        return ranges

    def numbered(self, segments: Sequence[Segment]) -> dict[int, Segment]:
        """Return covered segments by their numbers."""
        return {self.covered[ref(each.zones)].number: each for each in segments}


class _Refresh:
    """Makes `index` cover the segments of a snapshot. It may replace the index by a copy."""

    def __init__(self, index: KeptIndex, segments: Sequence[Segment]) -> None:
        self.index, self._segments, self._is_copy = index, segments, False
        self._n_read = 0

    def run(self) -> Iterator[None]:
        """Yield wherever the read can pause or be abandoned."""
        for segment in self._segments:
            versions, known = self.index.versions(segment), self.index.covered
            covered = known.setdefault(ref(segment.zones), _Covered(len(known), versions))
            if self.index.is_exact and covered.versions != versions:
                self._copy()
                self.index.is_exact = False
        if len(self.index.covered) > 2 * len(self._segments) + 8:
            raise _NoRoomError
        numbered = self.index.numbered(self._segments)
        for number, segment in numbered.items():
            if ranges := self.index.uncovered(segment):
                yield from self._cover(number, segment, ranges)
        if self._is_copy:  # Other snapshots may have needed the replaced entries.
            for name, covered in self.index.covered.items():
                own = numbered.get(covered.number)
                n_rows, n_dead = (0, 0) if own is None else (own.n_rows, own.n_dead)
                self.index.covered[name] = covered._replace(n_rows=n_rows, n_dead=n_dead)

    def _copy(self) -> None:
        if not self._is_copy:
            index, self._is_copy = self.index, True
            self.index = KeptIndex(index.columns, index.entries.copy(), index.is_exact, dict(index.covered))

    def _cover(self, number: int, segment: Segment, ranges: list[tuple[int, int]]) -> Iterator[None]:
        name = ref(segment.zones)
        n_dead = min(self.index.covered[name].n_dead, segment.n_dead)
        for first, end in ranges:
            for start in range(first, end, CHUNK_ROWS):
                rows = np.arange(start, min(start + CHUNK_ROWS, end))
                if segment.alive is not None and not segment.alive[rows].all():
                    n_dead = segment.n_dead
                keys, kept = self._keys(segment, rows)
                if len(keys):
                    self._enter(keys, kept + (number << program_format.ROW_BITS))
                self._n_read += len(rows)
                if self._n_read >= CHUNK_ROWS:  # Other reads wait while this one pauses.
                    self._n_read = 0
                    yield
        self.index.covered[name] = _Covered(number, self.index.versions(segment), segment.n_rows, n_dead)

    def _keys(self, segment: Segment, rows: I64) -> tuple[I64, I64]:
        """Return the keys of those rows that are live and have no NULL, and these rows."""
        keys, counts = np.zeros(1, np.int64), None if segment.alive is None else segment.alive[rows]
        for column in self.index.columns:
            keys = keys * KEY_FACTOR + segment.data[column][rows]
            if column in segment.valid:
                counts = both_valid(counts, segment.valid[column][rows])
        return (keys, rows) if counts is None else (keys[counts], rows[counts])

    def _enter(self, keys: I64, places: I64) -> None:
        if not self.index.entries.has_room(keys):
            raise _NoRoomError
        found = self.index.entries.find(keys)
        if found.max() >= 0:
            differs = found != places
            keys, places, found = keys[differs], places[differs], found[differs]
            if (found >= 0).any():
                self._check_replaceable(keys, found)
                self._copy()
        self.index.entries.put(keys, places)
        if (self.index.entries.find(keys) != places).any():
            raise _DuplicateKeyError

    def _check_replaceable(self, keys: I64, places: I64) -> None:
        for number, segment in self.index.numbered(self._segments).items():
            rows = places - (number << program_format.ROW_BITS)
            own = (rows.view(np.uint64) < segment.n_rows).nonzero()[0]
            if not len(own):
                continue
            present, kept = self._keys(segment, rows[own])
            if (present == keys[own][np.isin(rows[own], kept)]).any():
                raise _DuplicateKeyError


class KeptIndexes:
    """The indexes of an engine. Any thread may use them; the oldest is evicted."""

    def __init__(self) -> None:
        self._indexes: dict[_Name, KeptIndex] = {}
        self.translations = Translations()
        self._writers: dict[_Name, object] = {}
        self._duplicated: dict[_Name, int] = {}
        """The keys that were not unique, with the table's compactions. The next allows another attempt."""

    @property
    def n_bytes(self) -> int:
        """The memory of the indexes and the translations."""
        return self.translations.n_bytes + sum(
            [each.entries.array.nbytes for each in list(self._indexes.values())]
        )

    def clear(self) -> None:
        """Free the indexes until reads need them again."""
        self._indexes, self._duplicated, self.translations = {}, {}, Translations()

    def covering(
        self, zone_map: ZoneMap, columns: tuple[int, ...], bytes_max: int
    ) -> Generator[None, None, KeptIndex | None]:
        """Return an index that covers a table.

        The result is None if the key has duplicates or the index would exceed `bytes_max`. It yields while
        another read is changing the index.
        """
        table, writer = zone_map.table, object()
        name, segments = (table.schema.id, columns), [each for each in table.all_segments() if each.n_rows]
        if not 0 < len(segments) <= SEGMENTS_MAX or self._duplicated.get(name) == table.n_compactions:
            return None
        if (index := self._indexes.get(name)) and not any(map(index.uncovered, segments)):
            return index
        while self._writers.setdefault(name, writer) is not writer:
            yield
        try:
            index = self._indexes.get(name) or _empty_index(zone_map, columns, bytes_max)
            while index is not None:
                try:
                    yield from (refresh := _Refresh(index, segments)).run()
                except _NoRoomError:
                    index = _empty_index(zone_map, columns, bytes_max)
                else:
                    self._keep(name, refresh.index, bytes_max)
                    return refresh.index
        except _DuplicateKeyError:
            self._duplicated[name] = table.n_compactions
        finally:
            del self._writers[name]
        self._indexes.pop(name, None)
        return None

    def _keep(self, name: _Name, index: KeptIndex, bytes_max: int) -> None:
        self._indexes[name] = index
        for other in list(self._indexes):
            if self.n_bytes <= bytes_max:
                break
            if other != name:
                self._indexes.pop(other, None)


def _empty_index(zone_map: ZoneMap, columns: tuple[int, ...], bytes_max: int) -> KeptIndex | None:
    """Return an index with room for a table and some growth, unless it would be too large."""
    from crescando.engine.scan.joins.entries import DirectEntries, HashedEntries

    n_rows, (lows, highs) = zone_map.table.n_stored, zone_map.bounds(columns[0])
    low = int(lows.min(initial=KEY_MAX))
    span = max(int(highs.max(initial=KEY_MIN)) - low + 1, 0)
    n_positions = sum(each.high - each.low + 1 for each in zone_map.table.ranges)
    n_partitions = 1 if zone_map.table.schema.is_reference else min(RING_MAX / n_positions, _PARTITIONS_MAX)
    if len(columns) == 1 and span <= SPAN_PER_ROW * n_rows * max(n_partitions, 1) + SPAN_MIN:
        size, low = span + span // 4 + 64, max(low - span // 16, int(KEY_MIN))
        if 4 * size > bytes_max:
            return None
        return KeptIndex(columns, DirectEntries(np.zeros(size, np.int32), low), True, {})
    size, is_declared = 1 << (3 * n_rows // 2 + 8).bit_length(), set(columns) == set(zone_map.table.key_ids)
    if 16 * size > bytes_max or (n_rows > UNDECLARED_HASHED_ROWS_MAX and not is_declared):
        return None
    return KeptIndex(columns, HashedEntries(np.full((size, 2), -1)), False, {})
