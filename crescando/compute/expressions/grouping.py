"""GROUP BY for many reads at once, with groups and aggregates held in arrays.

Each chunk of rows is grouped on its own, and its groups are appended under provisional numbers. Once their
count has doubled, they are *compacted*: grouped again, so that equal ones merge. The client merges the
results of several scopes likewise, with `merge_groups`.

NULL forms a group, NaN equals NaN, and -0.0 equals 0.0. The order of groups is unspecified.
"""

from collections.abc import Sequence
from itertools import pairwise

import numpy as np

from crescando.compute.columns.sort_keys import I64
from crescando.compute.expressions.aggregate import Accumulator, accumulator_of, count_states, merge_states
from crescando.compute.expressions.distinct import equality_keys, factorise
from crescando.compute.expressions.states import States
from crescando.compute.expressions.values import Value, concatenate, from_column, normalise_zero, to_column
from crescando.compute.statement.shape import Aggregate, Column

MERGING_FACTOR = 4
"""`merge_groups` takes up to this many times the memory of its input."""

_PENDING_MIN = 1 << 16


class Grouping:
    """Accumulates the groups of `n_operations` reads of one shape.

    `n_keys` is the number of GROUP BY expressions. Without any, each read is one group.
    """

    def __init__(self, aggregates: Sequence[Aggregate], n_keys: int, n_operations: int) -> None:
        self._accumulators = [accumulator_of(aggregate) for aggregate in aggregates]
        self._n_keys = n_keys
        self._n_operations = n_operations
        self._operations: list[I64] = []
        self._keys: list[list[Value]] = []
        self._n_groups = 0 if n_keys else n_operations
        self._n_compacted = 0  # Groups after the last compaction.
        only_counts = not n_keys and all(aggregate.term is None for aggregate in aggregates)
        self.counts = np.zeros(n_operations, np.int64) if only_counts else None
        """The row count of each read if all aggregates are ungrouped count(*), which needs no accumulator."""

    @property
    def n_entries(self) -> int:
        """The number of groups and partial states that are held."""
        return self._n_groups + sum(each.n_entries for each in self._accumulators)

    def add(self, operations: I64, keys: Sequence[Value], values: Sequence[Value | None]) -> None:
        """Add rows, given each row's read, grouping keys and aggregate arguments (None for count(*)).

        Keys and arguments must have no errors.
        """
        if self.counts is not None:
            self.counts += np.bincount(operations, minlength=self._n_operations)
            return
        if not self._n_keys:
            for accumulator, value in zip(self._accumulators, values, strict=True):
                accumulator.add(operations, self._n_operations, value)
            return
        rows, numbers = factorise([operations, *(word for key in keys for word in equality_keys(key))])
        self._operations.append(operations[rows])
        self._keys.append([normalise_zero(key.take(rows)) for key in keys])
        for accumulator, value in zip(self._accumulators, values, strict=True):
            accumulator.add(numbers, len(rows), value, self._n_groups)
        self._n_groups += len(rows)
        self._maybe_compact()

    def add_aggregated(
        self, owners: I64 | None, keys: list[Value], accumulators: Sequence[Accumulator]
    ) -> None:
        """Add distinct groups, given the read of each; `owners` is None if there are no keys."""
        for accumulator, other in zip(self._accumulators, accumulators, strict=True):
            accumulator.join(other, 0 if owners is None else self._n_groups)
        if owners is not None:
            self._operations.append(owners)
            self._keys.append(keys)
            self._n_groups += len(owners)
            self._maybe_compact()

    def join(self, others: Grouping) -> None:
        """Merge in the groups that another part of the scan accumulated for the same reads."""
        if self.counts is not None and others.counts is not None:
            self.counts += others.counts
        first = self._n_groups if self._n_keys else 0
        for accumulator, other in zip(self._accumulators, others._accumulators, strict=True):
            accumulator.join(other, first)
        if self._n_keys:
            self._operations.extend(others._operations)
            self._keys.extend(others._keys)
            self._n_groups += others._n_groups
            self._maybe_compact()

    def _maybe_compact(self) -> None:
        if self._n_groups > max(_PENDING_MIN, 2 * self._n_compacted):
            self._compact()

    def drop(self, operations: Sequence[int]) -> None:
        """Discard the groups of the given reads."""
        slots = np.arange(self._n_operations)
        slots[list(operations)] = -1
        self._reorder(slots, self._n_operations, keeps_operations=True)

    def _owners(self) -> I64:
        """Return the read of each group."""
        if not self._n_keys:
            return np.arange(self._n_operations)
        return np.concatenate([np.zeros(0, np.int64), *self._operations])

    def _compact(self) -> None:
        """Merge equal groups."""
        if len(self._operations) > 1:
            owners = self._owners()
            keys = self._concatenated_keys()
            rows, numbers = factorise([owners, *(word for key in keys for word in equality_keys(key))])
            self._operations, self._keys = [owners[rows]], [[key.take(rows) for key in keys]]
            self._n_groups = len(rows)
            for accumulator in self._accumulators:
                accumulator.renumber(numbers)
        self._n_compacted = self._n_groups

    def _concatenated_keys(self) -> list[Value]:
        lengths = [len(chunk) for chunk in self._operations]
        return [concatenate([keys[index] for keys in self._keys], lengths) for index in range(self._n_keys)]

    def finish(self, slots: I64, n_slots: int) -> tuple[I64, list[Value], list[States]]:
        """Finish accumulating; return the offsets, keys and partial states of all groups, ordered by read.

        `slots` gives each read's position in the output, or a negative number to omit it. The groups of slot
        s are ``offsets[s]:offsets[s + 1]``. The list of keys is empty if nothing was grouped.
        """
        if self.counts is not None:
            counts = np.zeros(n_slots + 1, np.int64)
            counts[np.maximum(slots, -1)] = self.counts
            return np.arange(n_slots + 1), [], [count_states(counts[:-1])] * len(self._accumulators)
        offsets = self._reorder(slots, n_slots, keeps_operations=False)
        keys = self._keys[0] if self._keys else []
        return offsets, keys, [accumulator.states() for accumulator in self._accumulators]

    def _reorder(self, slots: I64, n_slots: int, *, keeps_operations: bool) -> I64:
        """Sort the groups by their read's slot, drop those with a negative one, and return the offsets."""
        self._compact()
        group_slots = slots[self._owners()]
        if len(group_slots) and group_slots[0] >= 0 and (group_slots[1:] >= group_slots[:-1]).all():
            return group_slots.searchsorted(np.arange(n_slots + 1))
        order = np.argsort(group_slots, kind="stable")
        order = order[int(np.count_nonzero(group_slots < 0)) :]
        offsets = np.zeros(n_slots + 1, np.int64)
        np.cumsum(np.bincount(group_slots[order], minlength=n_slots), out=offsets[1:])
        numbers = np.full(len(group_slots), -1)
        numbers[order] = order if keeps_operations and not self._n_keys else np.arange(len(order))
        for accumulator in self._accumulators:
            accumulator.renumber(numbers, merges=False)
        if self._n_keys and self._operations:
            self._operations = [self._owners()[order]]
            self._keys = [[key.take(order) for key in self._keys[0]]]
            self._n_groups = self._n_compacted = len(order)
        return offsets


def merge_groups(
    partials: Sequence[tuple[int, Sequence[Column], Sequence[States]]],
) -> tuple[int, list[Column], list[States]]:
    """Merge one read's partial results, of which there is one per scope and at least one.

    Each of them, like the result, is ``(n_groups, key columns, states)``.
    """
    if len(partials) == 1 and partials[0][0] == 1:
        return 1, list(partials[0][1]), list(partials[0][2])
    lengths = [n_groups for n_groups, _, _ in partials]
    starts = np.cumsum([0, *lengths])
    first = partials[0][1]
    if first:
        filled = [index for index, length in enumerate(lengths) if length] or [0]
        by_key = zip(*[partials[index][1] for index in filled], strict=True)
        keys = [from_column(Column.join(columns)) for columns in by_key]
        rows, numbers = factorise([word for key in keys for word in equality_keys(key)])
        keys = [key.take(rows) for key in keys]
        n_groups = len(rows)
    else:
        keys, n_groups = [], 1
        numbers = np.zeros(int(starts[-1]), np.int64)
    split = [numbers[start:stop] for start, stop in pairwise(starts.tolist())]
    states = [
        merge_states([partial[2][index] for partial in partials], split)
        for index in range(len(partials[0][2]))
    ]
    return n_groups, [to_column(key) for key in keys], states
