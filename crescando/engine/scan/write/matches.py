"""Record which operations of a batch match the *dirty* rows: those that one of its writes may change.

After the scan, `replay` applies the batch in log order to one working copy, or *image*, of each such row. An
*event* is a match of an operation with an image; its *time* orders it in the batch. A *group* is the
operations of one shape; an operation has a *local index* in its group and a *batch index* in the batch.

`DirtyMatches` saves the scan's matches, so that the replay need not evaluate those predicates again. For a
group that exceeds the memory limit, only the counts remain, and the replay matches it again. `RowEvents`
sorts events by image and then by time, so that one binary search finds an image's next event.
"""

from collections.abc import Iterable, Iterator, Sequence
from functools import cached_property

import msgspec
import numpy as np

from crescando.compute.columns.sort_keys import I64
from crescando.compute.expressions.values import Errors
from crescando.engine.scan.match.group import ShapeGroup
from crescando.engine.scan.match.matcher import Matched

EventPart = tuple[I64, I64, int, I64, Errors | None]
"""The unsorted events of one group: images, times, the group's index, items and error causes."""


class RowEvents(msgspec.Struct, frozen=True):
    """Matches of operations with row images, as parallel arrays sorted by image and time.

    Attributes
    ----------
    group, item : ndarray of int64
        The group's index, and the operation's local index or, for inserts and upserts, the row's index in
        `InsertRows`.
    error : ndarray of uint8
        The cause if the predicate is an ERROR on the image, else 0.
    code : ndarray of int64
        ``image * span + time``, the sort key.
    """

    image: I64
    time: I64
    group: I64
    item: I64
    error: Errors
    code: I64

    def pick(self, indices: I64 | slice) -> RowEvents:
        """Return a subset of the events."""
        return RowEvents(
            self.image[indices],
            self.time[indices],
            self.group[indices],
            self.item[indices],
            self.error[indices],
            self.code[indices],
        )


_NONE: I64 = np.zeros(0, np.int64)
NO_EVENTS = RowEvents(_NONE, _NONE, _NONE, _NONE, np.zeros(0, np.uint8), _NONE)


def join_events(parts: Sequence[EventPart], span: int) -> RowEvents:
    """Combine the events of several groups and sort them; `span` exceeds every time."""
    if not parts:
        return NO_EVENTS
    images, times, groups, items, causes = zip(*parts, strict=True)
    image, time, item = np.concatenate(images), np.concatenate(times), np.concatenate(items)
    group = np.array(groups).repeat(list(map(len, images)))
    if all(each is None for each in causes):
        error = np.zeros(len(image), np.uint8)
    else:
        error = np.concatenate([np.zeros(len(p[0]), np.uint8) if p[4] is None else p[4] for p in parts])
    code = image * span + time
    events = RowEvents(image, time, group, item, error, code)
    if not np.count_nonzero(code[1:] < code[:-1]):
        return events  # Already sorted, as is usual for a single operation.
    return events.pick(code.argsort(kind="stable"))


def merge(left: RowEvents, right: RowEvents) -> RowEvents:
    """Merge two sorted lists of events."""
    if len(left.code) == 0 or len(right.code) == 0:
        return right if len(left.code) == 0 else left
    both = chain(left, right)
    return both.pick(both.code.argsort(kind="stable"))


def chain(left: RowEvents, right: RowEvents) -> RowEvents:
    """Concatenate two lists of events. The result is unsorted, so it can be indexed but not searched."""
    return RowEvents(
        np.concatenate((left.image, right.image)),
        np.concatenate((left.time, right.time)),
        np.concatenate((left.group, right.group)),
        np.concatenate((left.item, right.item)),
        np.concatenate((left.error, right.error)),
        np.concatenate((left.code, right.code)),
    )


def by_group(groups: I64) -> Iterator[tuple[int, I64 | slice]]:
    """Yield each distinct group index with the positions at which it occurs."""
    distinct = np.bincount(groups).nonzero()[0].tolist()
    for group in distinct:
        yield group, slice(None) if len(distinct) == 1 else (groups == group).nonzero()[0]


PAIRS_KEPT = 1 << 20
"""The most (row, operation) pairs that one scan task keeps, about 20 MB."""


class DirtyMatches:
    """One scan task's matches on dirty rows, as they were before the batch.

    Per block, call `add_write`, then `set_rows`, then `add_read`. The `uncertain` groups test columns that
    the batch may update, so their matches are only counted.
    """

    def __init__(self, groups: Sequence[ShapeGroup], n_operations: int, uncertain: Iterable[int]) -> None:
        self._groups = groups
        self._counts: I64 = np.zeros(n_operations, np.int64)
        self._pending: list[tuple[int, Matched]] = []
        self._rows: I64 = np.zeros(0, np.int64)
        self._first = 0
        self._chunks: dict[int, list[tuple[I64, I64, Errors | None]]] = {}
        self._n_left = PAIRS_KEPT
        self._incomplete = set(uncertain)

    def empty_copy(self) -> DirtyMatches:
        """Return an empty instance for another scan task."""
        return DirtyMatches(self._groups, len(self._counts), self._incomplete)

    def add_write(self, index: int, found: Matched) -> None:
        """Add a group of writes' matches in the current block, whose rows have no image numbers yet."""
        if self._reserve(index, found.operations):
            self._pending.append((index, found))

    def set_rows(self, rows: I64, first: int) -> None:
        """Set the current block's dirty rows, in ascending order, and the image number of the first."""
        self._rows, self._first = rows, first
        for index, found in self._pending:
            self._put(index, found)
        self._pending.clear()

    def add_read(self, index: int, found: Matched) -> None:
        """Add a group of reads' matches on the current block's dirty rows."""
        if len(found.rows) and self._reserve(index, found.operations):
            self._put(index, found)

    def _reserve(self, index: int, operations: I64) -> bool:
        """Reserve room for a group's matches; if there is none, only count them and return False."""
        if index not in self._incomplete and len(operations) <= self._n_left:
            self._n_left -= len(operations)
            return True
        self._incomplete.add(index)
        self._count(index, operations)
        return False

    def _put(self, index: int, found: Matched) -> None:
        images = self._first + self._rows.searchsorted(found.rows)
        self._chunks.setdefault(index, []).append((images, found.operations, found.errors))

    def merge(self, other: DirtyMatches, first: int) -> None:
        """Merge the matches of another scan task, whose images are numbered from `first` here."""
        self._counts += other._counts
        self._incomplete |= other._incomplete
        for index, chunks in other._chunks.items():
            moved = [(images + first, operations, errors) for images, operations, errors in chunks]
            self._chunks.setdefault(index, []).extend(moved)

    @cached_property
    def counts(self) -> I64:
        """After the scan, the number of matches by batch index, by which the replay sizes its windows."""
        for index, chunks in self._chunks.items():
            self._count(index, np.concatenate([operations for _, operations, _ in chunks]))
        return self._counts

    def _count(self, index: int, operations: I64) -> None:
        order = self._groups[index].order
        self._counts[order] += np.bincount(operations, minlength=len(order))

    def is_complete(self, index: int) -> bool:
        """Whether all matches of a group were kept."""
        return index not in self._incomplete

    def parts(self, index: int, width: int) -> list[EventPart]:
        """Return a group's matches as events, at time ``batch index * width``.

        `width` leaves a separate time for each row of an insert that repeats a key.
        """
        order = self._groups[index].order
        return [
            (images, order[operations] * width, index, operations, errors)
            for images, operations, errors in self._chunks.get(index, ())
        ]
