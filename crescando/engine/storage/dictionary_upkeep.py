"""Decide when a table's dictionaries are enlarged or cleaned up, and advance that work in short steps.

Maintenance takes most steps. Operations take some in proportion to the strings that they have added, so that
the work keeps pace with any writer, and a small table needs no maintenance.

Since a store may be open too briefly for any step, opening completes the pending work, and closing cleans up
the dictionaries of short tables. Replicas clean up independently, since codes never affect a result.

Storage frees unused strings at once when they take more than the room below the watermark, and then recodes a
table together with its forks. An open branch holds codes, so a write that runs out of memory on its branch
closes it, and is prepared once more after the cleanup. Rebuilding a dictionary that a pin retains frees
nothing, so it waits until the pin ends, three quarters of the dictionary are unused, or a write would be
refused. A rebuild also waits while the process has no room for its copy.
"""

import weakref
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import suppress
from typing import Protocol

from crescando.compute.columns.dictionary import Dictionary
from crescando.engine.storage import string_cleanup
from crescando.engine.storage.segment import Segment
from crescando.engine.storage.string_cleanup import StringCleanup

INTERVAL_STRINGS, INTERVAL_BYTES = 1 << 12, 1 << 17
"""A dictionary is checked whenever it has grown by about one of these."""

INTERVAL_WORK = 1 << 20
"""The work (see `string_cleanup`) that an operation does for each such interval."""

INTERVALS_MAX = 6
"""An operation leaves the work of any further intervals to maintenance."""

RESERVE = 32
"""A large dictionary is enlarged once it has no room for its size divided by this."""


class _Table(Protocol):
    """The part of `ScanTable` that the upkeep uses."""

    dictionaries: dict[int, Dictionary]
    cleanup_sizes: dict[int, int]
    n_collections: int

    @property
    def n_rows(self) -> int: ...

    @property
    def n_stored(self) -> int: ...

    @property
    def n_staged(self) -> int: ...

    def every_segment(self) -> Iterator[Segment]: ...

    def schedule_gc(self) -> None: ...


def _never(_: Dictionary) -> bool:
    return False


class DictionaryUpkeep:
    """The unfinished work on a table's dictionaries. Advance it only while their codes may change."""

    def __init__(self, table: _Table) -> None:
        self._table: _Table = weakref.proxy(table)  # A dropped table must be freed at once.
        self.check_sizes: dict[int, int] = {}
        """By column, the `string_bytes` above which `plan` must see it again."""
        self.is_pinned: Callable[[Dictionary], bool] = _never
        """Returns whether a pin retains a dictionary. The engine sets it."""
        self.has_room: Callable[[int], bool] | None = None
        """Returns whether the process can hold a copy of some size. The engine sets it."""
        self.postponed: set[int] = set()
        """The columns whose cleanup waits for the end of a pin, or for memory."""
        self.row_bytes: dict[int, float] = {}
        """By column, the `string_bytes` for each row after the last cleanup."""
        self._growths: dict[int, Iterator[None]] = {}
        self._cleanups: dict[int, tuple[StringCleanup, Generator[int, None, Dictionary]]] = {}

    @property
    def has_work(self) -> bool:
        """Whether `step` has anything to do."""
        return bool(self._growths or self._cleanups)

    @property
    def has_cleanups(self) -> bool:
        """Whether `step` has anything to do apart from growth."""
        return bool(self._cleanups)

    @property
    def n_bytes(self) -> int:
        """The memory of the cleanups. Any thread may read it."""
        return sum([cleanup.n_bytes for cleanup, _ in list(self._cleanups.values())])

    def is_cleaning(self, column_id: int) -> bool:
        """Return whether a column's cleanup has begun."""
        return column_id in self._cleanups

    def plan(self, column_id: int) -> int:
        """Begin the work that a dictionary needs; return by how many intervals it has grown."""
        table, dictionary = self._table, self._table.dictionaries[column_id]
        n_strings, n_bytes = len(dictionary), dictionary.string_bytes
        if n_bytes > table.cleanup_sizes.get(column_id, 0) and column_id not in self._cleanups:
            self._begin_cleanup(column_id, waits_for_pins=True)
        if n_bytes > string_cleanup.LARGE_BYTES and column_id not in self._growths:
            reserve = n_strings // RESERVE, n_bytes // RESERVE
            if not dictionary.has_room(*reserve):
                self._growths[column_id] = dictionary.make_room(*reserve)
        interval = min(INTERVAL_BYTES, INTERVAL_STRINGS * n_bytes // n_strings)
        excess = max(n_bytes - self.check_sizes.get(column_id, n_bytes), 0)
        self.check_sizes[column_id] = n_bytes + interval
        return 1 + excess // interval

    def keep_pace(self, column_ids: list[int]) -> None:
        """Do an operation's share of the work, given the columns that are due for `plan`."""
        work = INTERVAL_WORK * min(sum(map(self.plan, column_ids)), INTERVALS_MAX)
        while work > 0 and self.has_work:
            work -= self.step()
        for column_id in column_ids:
            while self._is_outpaced(column_id):
                self._advance_cleanup(column_id)

    def _is_outpaced(self, column_id: int) -> bool:
        """Return whether writes are so large that a cleanup in steps would not bound the memory."""
        if column_id not in self._cleanups:
            return False
        table, n_searched = self._table, self._cleanups[column_id][0].n_searched
        n_added = len(table.dictionaries[column_id]) - n_searched
        return n_added > max(n_searched // 2, table.n_stored + table.n_staged)

    def step(self, *, grows: bool = True) -> int:
        """Take one step and return its work. Growth goes first, since a full dictionary stalls a write."""
        if not grows or not self._growths:
            return self._advance_cleanup(next(iter(self._cleanups)))
        column_id, steps = next(iter(self._growths.items()))
        with suppress(MemoryError):  # No write needs the room yet, and the next step ends the attempt.
            if next(steps, True):
                del self._growths[column_id]
        return string_cleanup.STEP_ROWS

    def reclaim(
        self,
        column_id: int,
        waste: float = string_cleanup.WASTE,
        sharers: Sequence[_Table] = (),
        *,
        waits_for_pins: bool = False,
    ) -> None:
        """Clean up a dictionary at once, if more than the share `waste` of it is unused.

        `sharers` are the other tables that have it for the same column. They are recoded too.
        """
        self._begin_cleanup(column_id, waste, sharers, low_memory=True, waits_for_pins=waits_for_pins)
        while column_id in self._cleanups:
            self._advance_cleanup(column_id)
        for each in sharers:
            if each.dictionaries[column_id] is not self._table.dictionaries[column_id]:
                each.dictionaries[column_id] = self._table.dictionaries[column_id]
                each.cleanup_sizes[column_id] = self._table.cleanup_sizes[column_id]
                each.n_collections += 1

    def unpinned_columns(self) -> list[int]:
        """Return the columns of `postponed` that no pin retains any longer."""
        dictionaries = self._table.dictionaries
        return [each for each in self.postponed if not self.is_pinned(dictionaries[each])]

    def purge(self, column_id: int) -> Iterator[None]:
        """Remove every unused string of a dictionary, in steps. It begins again if it is cancelled."""
        while column_id in self._table.dictionaries:
            cleanup = self._begin_cleanup(column_id, waste=0)
            while column_id in self._cleanups:
                self._advance_cleanup(column_id)
                yield
            if cleanup.is_complete:
                return

    def cancel(self) -> None:
        """Abandon all work, before a dictionary is dropped, replaced or shared. It begins again later."""
        self.cancel_cleanups()
        self._growths.clear()
        self.check_sizes.clear()
        if self.postponed:
            self.postponed.clear()
            self._table.schedule_gc()

    def cancel_cleanups(self) -> None:
        """Abandon the cleanups, which frees their memory."""
        if self._cleanups:
            self._table.schedule_gc()
        while self._cleanups:
            _, (_, steps) = self._cleanups.popitem()
            steps.close()

    def _begin_cleanup(
        self,
        column_id: int,
        waste: float = 0.5,
        sharers: Sequence[_Table] = (),
        *,
        low_memory: bool = False,
        waits_for_pins: bool = False,
    ) -> StringCleanup:
        table = self._table
        if column_id in self._cleanups:
            self._cleanups.pop(column_id)[1].close()

        def segments() -> list[Segment]:
            return [segment for each in (table, *sharers) for segment in each.every_segment()]

        is_pinned = self.is_pinned if waits_for_pins else None
        cleanup = StringCleanup(column_id, table.dictionaries[column_id], segments, is_pinned, self.has_room)
        self._cleanups[column_id] = cleanup, cleanup.run(waste, low_memory=low_memory)
        table.cleanup_sizes[column_id] = 0  # After a restart from a checkpoint, it begins again.
        return cleanup

    def _advance_cleanup(self, column_id: int) -> int:
        table, (cleanup, steps) = self._table, self._cleanups[column_id]
        try:
            return next(steps)
        except StopIteration as end:
            dictionary: Dictionary = end.value
        except BaseException:
            del self._cleanups[column_id]
            raise
        del self._cleanups[column_id]
        cleanup.is_complete = True
        if cleanup.is_postponed:
            self.postponed.add(column_id)
        else:
            self.postponed.discard(column_id)
        if dictionary is not table.dictionaries[column_id]:
            table.dictionaries[column_id] = dictionary
            table.n_collections += 1
            self._growths.pop(column_id, None)
            self.check_sizes.pop(column_id, None)
        self.row_bytes[column_id] = dictionary.string_bytes / max(table.n_rows + table.n_staged, 1)
        # Waiting for growth amortises the next search, unless `schedule_gc` has requested one meanwhile.
        if column_id in table.cleanup_sizes:
            table.cleanup_sizes[column_id] = max(2 * cleanup.used_bytes, 3 * dictionary.string_bytes // 2)
        return min(table.n_stored, string_cleanup.STEP_ROWS)
