"""Read one storage process's directory, and determine which log positions its files cover."""

from collections.abc import Iterator

from crescando.common.logs import get_logger
from crescando.common.scopes import common, merged
from crescando.composition.durability import format as stored
from crescando.composition.durability.catalog import scope_of, with_counters
from crescando.composition.durability.disk import ReadableDisk
from crescando.composition.durability.log import DamagedLogError, LogReader, Segment, segment_path, segments
from crescando.composition.durability.manifest import read_manifest
from crescando.composition.durability.replay import Stream, entries_of

_log = get_logger(__name__)


class StoredReplica:
    """One storage process's directory.

    Attributes
    ----------
    position : int
        The highest log position in its files.
    state, scope, complete_loads
        As of the end of its log or, with `damage`, of the part before the damage.
    horizon : int
        The log has every entry above this position. Earlier ones may be trimmed or lost.
    commits : dict of LoadEvent to int
        The commits and seals in the log, with their positions.
    damage : DamagedLogError or None
        Why the log cannot be read from the checkpoint to its end.
    damaged_segment : str
        The path of the cut or corrupt segment that keeps the horizon from being lower, if any.
    torn_segment : str
        The path of the segment that ends in an invalid record, if any.
    """

    def __init__(self, source: ReadableDisk, folder: str, manifest: stored.Manifest) -> None:
        self.source, self.folder, self.manifest = source, folder, manifest
        self.position = self.horizon = manifest.position
        self.state, self.scope = manifest.state, scope_of(manifest.ranges)
        self.complete_loads = manifest.complete_loads or ()
        self.commits: dict[stored.LoadEvent, int] = {}
        self.damage: DamagedLogError | None = None
        self.has_log = False
        self.damaged_segment = ""
        self.torn_segment = ""
        self._first = self._last = manifest.number  # The segments with the entries above `horizon`.

    @classmethod
    def read(cls, source: ReadableDisk, folder: str) -> StoredReplica:
        """Read a directory's manifest and verify its log."""
        replica = cls(source, folder, read_manifest(source, folder))
        try:
            replica._read_since_checkpoint()
        except DamagedLogError as error:
            replica.damage = error
            replica._read_after_damage()
        else:
            replica._read_before_checkpoint()
        return replica

    @property
    def name(self) -> str:
        """The directory's name."""
        return self.folder.rpartition("/")[2]

    @property
    def last_number(self) -> int:
        """The number of the segment in which the log ends."""
        return self._last

    @property
    def first_segment(self) -> str:
        """The file with the first entries above the horizon, as error messages show it."""
        return self.source.describe(segment_path(self.folder, self._first))

    @property
    def last_segment(self) -> str:
        """The file in which the log ends, as error messages show it."""
        return self.source.describe(segment_path(self.folder, self._last))

    @property
    def logs_progress(self) -> bool:
        """Whether its writer logged `format.Progress`, which began with format 8."""
        return self.manifest.complete_loads is not None

    def since_checkpoint(self) -> Stream:
        """Return the entries that the checkpoint does not contain."""
        return entries_of(LogReader(self.source, self.folder, self.manifest.number))

    def after(self, position: int) -> Stream:
        """Return the retained entries above a position."""
        return entries_of(self._records(position), position)

    def advanced(self, state: stored.State, position: int) -> stored.State:
        """Apply this log's later changes to the state at a position."""
        for record in self._records(position):
            for entry in record.entries:
                if entry.position > position:
                    state = _state_after(state, entry)
        return state

    def _records(self, position: int) -> Iterator[stored.Record]:
        first = self._first if position < self.manifest.position else max(self._first, self.manifest.number)
        for number in range(first, self._last + 1):
            yield from Segment(self.source, self.folder, number)

    def _read_since_checkpoint(self) -> None:
        log = LogReader(self.source, self.folder, self.manifest.number)
        for record in log:
            self._note(record)
            if record.progress is not None:
                self.complete_loads = record.progress.complete_loads
            for entry in record.entries:
                self.has_log = True
                self.state = _state_after(self.state, entry)
                if isinstance(entry, stored.Change):
                    self.scope = merged(common(self.scope, scope_of(entry.keeps)))
        self._last = log.last.number
        self._note_end(log.last)

    def _read_before_checkpoint(self) -> None:
        """Lower the horizon over the segments that are not trimmed yet."""
        self._extend_backwards(1)
        # A generation's first checkpoint has earlier writes, but the first manifest of a joiner has none.
        if self._first == 1 and not (self.manifest.number == 1 and self.manifest.ranges):
            self.horizon = -1

    def _read_after_damage(self) -> None:
        """Find the intact segments at the end of the log, which may have writes that no other log has."""
        self._first = self._last + 1
        for number in reversed(segments(self.source, self.folder)):
            segment = Segment(self.source, self.folder, number)
            if number >= self.manifest.number and not segment.is_empty:
                for record in segment.valid_records():
                    self._note(record)
                self._first, self._last, self.horizon = number + 1, number, self.position
                self._note_end(segment)
                self._extend_backwards(self.manifest.number)
                break
        if self._first == self.manifest.number:
            self.horizon = self.manifest.position

    def _extend_backwards(self, lowest: int) -> None:
        present = segments(self.source, self.folder)
        while self._first > lowest and self._first - 1 in present:
            segment = Segment(self.source, self.folder, self._first - 1)
            if segment.is_corrupt or not (segment.is_closed or segment.number == self._last):
                self.damaged_segment = segment.path
                return
            self._first = segment.number
            for record in segment:
                self._note(record)
                self.horizon = min([self.horizon, *_ordered_positions(record)])

    def _note(self, record: stored.Record) -> None:
        if record.progress is not None:
            self.position = max(self.position, record.progress.position)
        for entry in record.entries:
            self.position = max(self.position, entry.position)
            if isinstance(entry, stored.Change):
                self.commits |= {x: entry.position for x in entry.loads if x.kind in ("commit", "seal")}

    def _note_end(self, segment: Segment) -> None:
        if segment.is_torn:
            self.torn_segment = segment.path
            _log.warning("%s: discarding an incomplete record at offset %d", self.last_segment, segment.end)


def _ordered_positions(record: stored.Record) -> Iterator[int]:
    """Yield a record's positions, except those of chunks, which can be logged after higher ones."""
    yield from (entry.position for entry in record.entries if not isinstance(entry, stored.Chunk))
    if record.progress is not None:
        yield record.progress.position


def _state_after(state: stored.State, entry: stored.Entry) -> stored.State:
    if isinstance(entry, stored.CounterChange):
        return with_counters(state, entry.counters)
    return entry.state if isinstance(entry, stored.Change) else state
