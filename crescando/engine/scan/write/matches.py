"""Events of a replay: which operation meets which row image, and when.

Rules of the file: events are parallel arrays, ordered by image and then by
time, so that an image's next event, or all up to a time, are found by binary
search on one number.

What a scan has matched on rows that are replayed, so that nobody looks it up again.

Rules of the file: pairs are kept while there is room for them, group by group;
of a group that has too many only how many each operation has is known.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

import numpy as np

from crescando.engine.columns.sort_keys import I64
from crescando.engine.expressions.values import Errors
from crescando.engine.scan.match.group import Group
from crescando.engine.scan.match.matcher import Matched

Part = tuple[I64, I64, int, I64, Errors | None]
"""Events of one group: images, times, the group, items, causes."""


@dataclass(frozen=True, slots=True)
class Events:
    """Pairs of image and time, ascending by both, with what happens there.

    Attributes
    ----------
    image, time : ndarray of int64, shape (n,)
    group, item : ndarray of int64
        The group, and the local operation in it (or, for inserts and upserts,
        the index of the incoming row).
    error : ndarray of uint8
        Cause, if the predicate is an ERROR on the image.
    code : ndarray of int64
        ``image * span + time``: one number that sorts as the pair does.
    """

    image: I64
    time: I64
    group: I64
    item: I64
    error: Errors
    code: I64

    def pick(self, places: I64 | slice) -> Events:
        """Give some of the events."""
        return Events(
            self.image[places],
            self.time[places],
            self.group[places],
            self.item[places],
            self.error[places],
            self.code[places],
        )


_NONE: I64 = np.zeros(0, np.int64)
NOTHING = Events(_NONE, _NONE, _NONE, _NONE, np.zeros(0, np.uint8), _NONE)


def join_events(parts: Sequence[Part], span: int) -> Events:
    """Put events (image, time, group, item, errors) of many groups into one order."""
    if not parts:
        return NOTHING
    images, times, groups, items, causes = zip(*parts, strict=True)
    image, time, item = np.concatenate(images), np.concatenate(times), np.concatenate(items)
    group = np.array(groups).repeat(list(map(len, images)))
    if all(each is None for each in causes):
        error = np.zeros(len(image), np.uint8)
    else:
        error = np.concatenate([np.zeros(len(p[0]), np.uint8) if p[4] is None else p[4] for p in parts])
    code = image * span + time
    events = Events(image, time, group, item, error, code)
    if not np.count_nonzero(code[1:] < code[:-1]):
        return events  # One broad operation: its rows come in order.
    return events.pick(code.argsort(kind="stable"))


def merge(left: Events, right: Events) -> Events:
    """Merge two ordered lists of events."""
    if len(left.code) == 0 or len(right.code) == 0:
        return right if len(left.code) == 0 else left
    both = chain(left, right)
    return both.pick(both.code.argsort(kind="stable"))


def chain(left: Events, right: Events) -> Events:
    """Put two lists of events end to end."""
    return Events(
        np.concatenate((left.image, right.image)),
        np.concatenate((left.time, right.time)),
        np.concatenate((left.group, right.group)),
        np.concatenate((left.item, right.item)),
        np.concatenate((left.error, right.error)),
        np.concatenate((left.code, right.code)),
    )


def by_group(groups: I64) -> Iterator[tuple[int, I64 | slice]]:
    """Give each distinct group and where it occurs."""
    distinct = np.bincount(groups).nonzero()[0].tolist()
    for group in distinct:
        yield group, slice(None) if len(distinct) == 1 else (groups == group).nonzero()[0]


PAIRS_KEPT = 1 << 20
"""Pairs that are kept of one part of a pass, about 20 MB; those of broad writes are looked up again,
window by window."""


class Found:
    """The matches of one batch's groups on the rows that its writes may change.

    Parameters
    ----------
    groups : sequence of Group
    n_operations : int
        Of the batch.
    uncertain : iterable of int
        Groups of which no pairs need be kept, since the batch may change what they test.
    """

    def __init__(self, groups: Sequence[Group], n_operations: int, uncertain: Iterable[int]) -> None:
        self._groups = groups
        self._counts: I64 = np.zeros(n_operations, np.int64)
        self._pending: list[tuple[int, Matched]] = []
        self._rows: I64 = np.zeros(0, np.int64)
        self._first = 0
        self._pieces: dict[int, list[tuple[I64, I64, Errors | None]]] = {}
        self._n_left = PAIRS_KEPT
        self._lost = set(uncertain)

    def fresh(self) -> Found:
        """Give one of the same groups in which nothing is found yet."""
        return Found(self._groups, len(self._counts), self._lost)

    def add(self, index: int, found: Matched) -> None:
        """Add what a write matches in the present block, all of which is replayed."""
        if self._keeps(index, found.operations):
            self._pending.append((index, found))

    def place(self, rows: I64, first: int) -> None:
        """Learn which rows of the present block are replayed, ascending, and the first one's image."""
        self._rows, self._first = rows, first
        for index, found in self._pending:
            self._put(index, found)
        self._pending.clear()

    def add_read(self, index: int, found: Matched) -> None:
        """Add what a read matches among the rows that are replayed."""
        if len(found.rows) and self._keeps(index, found.operations):
            self._put(index, found)

    def _keeps(self, index: int, operations: I64) -> bool:
        """Say whether there is room for matches of a group; those without are counted."""
        if index not in self._lost and len(operations) <= self._n_left:
            self._n_left -= len(operations)
            return True
        self._lost.add(index)
        self._count(index, operations)
        return False

    def _put(self, index: int, found: Matched) -> None:
        images = self._first + self._rows.searchsorted(found.rows)
        self._pieces.setdefault(index, []).append((images, found.operations, found.errors))

    def join(self, others: Found, first: int) -> None:
        """Add what was found elsewhere, on images that are numbered from `first` here."""
        self._counts += others._counts
        self._lost |= others._lost
        for index, pieces in others._pieces.items():
            moved = [(images + first, operations, errors) for images, operations, errors in pieces]
            self._pieces.setdefault(index, []).extend(moved)

    def counts(self) -> I64:
        """Give how many matches each operation has, by its place in the batch; ends the finding."""
        for index, pieces in self._pieces.items():
            self._count(index, np.concatenate([operations for _, operations, _ in pieces]))
        return self._counts

    def _count(self, index: int, operations: I64) -> None:
        order = self._groups[index].order
        self._counts[order] += np.bincount(operations, minlength=len(order))

    def has(self, index: int) -> bool:
        """Say whether all matches of a group are kept."""
        return index not in self._lost

    def parts(self, index: int, width: int) -> list[Part]:
        """Give a group's matches as events; `width` is how many times an operation has."""
        order = self._groups[index].order
        return [
            (images, order[operations] * width, index, operations, errors)
            for images, operations, errors in self._pieces.get(index, ())
        ]
