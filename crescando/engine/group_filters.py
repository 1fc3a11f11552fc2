"""Apply a `GroupFilter` to whole groups, so that a storage process sends only those that remain.

The client applies its clauses again, so keeping too many groups is harmless. That happens where an expression
fails, since the client reports the error, and where the order of a type is not known here.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING

import numpy as np

from crescando.common.lazy import lazy_import
from crescando.compute.columns.sort_keys import I64, KEY_MIN, Mask, order_keys
from crescando.compute.expressions.aggregate import finish_value, is_holistic
from crescando.compute.expressions.fused import Evaluator
from crescando.compute.expressions.states import States
from crescando.compute.expressions.unpacked import unpacked
from crescando.compute.expressions.values import Value
from crescando.compute.kernels.strings import load_prefixes
from crescando.compute.statement.shape import GroupFilter, Shape, Term
from crescando.engine.fallible import fallible_parts
from crescando.errors import ReadFailedError

if TYPE_CHECKING:
    from crescando.compute.expressions.constants import Constants
    from crescando.compute.expressions.evaluate import evaluate, matches
    from crescando.compute.expressions.frame import RowFrame
else:
    lazy_import(globals(), "crescando.compute.expressions.evaluate", "evaluate", "matches")
    lazy_import(globals(), "crescando.compute.expressions.frame", "RowFrame")

FILTERED_GROUPS_MIN = 1 << 12
"""Fewer groups are all sent, which is cheaper than applying the clauses twice."""

_COMPARED_BYTES_MAX = 128
"""Strings that agree in so many bytes are left to the client's sort."""


class GroupColumns:
    """The keys and then the aggregates of some groups. Each is computed on first use."""

    def __init__(self, n_rows: int, compute: Callable[[int], Value]) -> None:
        self.n_rows, self._compute = n_rows, compute
        self._columns: dict[int, Value] = {}

    @staticmethod
    def of(n_groups: int, keys: Sequence[Value], states: Sequence[States]) -> GroupColumns:
        """Return the columns of groups that have partial states."""

        def compute(index: int) -> Value:
            return keys[index] if index < len(keys) else finish_value(states[index - len(keys)], n_groups)

        return GroupColumns(n_groups, compute)

    def column(self, column_id: int) -> Value:
        """See `RowSource.column`."""
        if column_id not in self._columns:
            self._columns[column_id] = self._compute(column_id)
        return self._columns[column_id]


class GroupSelector:
    """The filter of one read, whose parameters have the index `operation` in `constants`."""

    def __init__(
        self, clauses: GroupFilter, constants: Constants, operation: int, evaluator: Evaluator
    ) -> None:
        self.clauses, self._constants = clauses, constants
        self._operation, self._evaluator = operation, evaluator

    def remaining(self, groups: GroupColumns) -> I64:
        """Return the ascending numbers of the groups that can be in the result."""
        rows = np.arange(groups.n_rows)
        try:
            if self.clauses.having is not None:
                is_true, errors = matches(self._evaluate(self.clauses.having, groups, rows), len(rows))
                if errors is not None and errors.any():
                    return np.flatnonzero(is_true | (errors != 0))
                rows = np.flatnonzero(is_true)
            return self._first(groups, rows)
        except ReadFailedError:  # A sum has overflowed.
            return rows

    def _evaluate(self, term: Term, groups: GroupColumns, rows: I64) -> Value:
        selected = None if len(rows) == groups.n_rows else rows
        frame = RowFrame(groups, self._constants, selected, self._operation, self._evaluator)
        return evaluate(term, frame).broadcast(len(rows))

    def _first(self, groups: GroupColumns, rows: I64) -> I64:
        """Return the rows within the limit. Each sort key is read only for the ties at its boundary."""
        if self.clauses.limit is None or not len(rows):
            return rows
        count = int(self._evaluate(self.clauses.limit, groups, rows[:1]).data[0])
        if not 0 < count < len(rows):
            return rows
        for term, _ in self.clauses.order:
            errors = self._evaluate(term, groups, rows).error if any(fallible_parts(term)) else None
            if errors is not None and errors.any():
                return rows
        ranking = _Ranking(rows, count)
        for term, is_descending in self.clauses.order:
            value = self._evaluate(term, groups, ranking.tied)
            if not ranking.narrow(value, is_descending=is_descending):
                break
        return np.sort(np.concatenate([*ranking.chosen, ranking.tied]))


class _Ranking:
    """The rows that are certainly among the first, and those that are `tied` for the last `count` places."""

    def __init__(self, rows: I64, count: int) -> None:
        self.chosen: list[I64] = []
        self.tied, self._count = rows, count

    def narrow(self, value: Value, *, is_descending: bool) -> bool:
        """Break ties by a value of each tied row. Return whether the next sort key can break more."""
        if value.valid is not None:  # NULL sorts lowest.
            is_tied = self._narrow(value.valid.astype(np.int64), is_descending)
            if not value.valid[is_tied.argmax()]:
                return len(self.tied) > self._count
            value = value.take(is_tied)
            value.valid = None
        at: I64 | None = None
        for word in _order_words(value):
            if word is None:
                return False
            n_tied = len(self.tied)
            is_tied = self._narrow(word(at), is_descending)
            if len(self.tied) <= self._count:
                return False
            if len(self.tied) < n_tied:
                at = np.flatnonzero(is_tied) if at is None else at[is_tied]
        return True

    def _narrow(self, keys: I64, is_descending: bool) -> Mask:
        """Break ties by an integer of each tied row, and return which of them are still tied."""
        keys = ~keys if is_descending else keys
        bound = keys.min()
        is_tied: Mask = keys == bound
        if np.count_nonzero(is_tied) < self._count:  # Selection is slow if most keys are equal.
            bound = np.partition(keys, self._count - 1)[self._count - 1]
            self.chosen.append(self.tied[keys < bound])
            self._count -= len(self.chosen[-1])
            is_tied = keys == bound
        self.tied = self.tied[is_tied]
        return is_tied


_Word = Callable[[I64 | None], I64]
"""Returns an integer for each of some rows, or for all if it is given None."""


def _order_words(value: Value) -> Iterator[_Word | None]:
    """Yield integers that order values without NULL, the most significant first.

    A final None means that the values can still differ where all the integers are equal.
    """
    if value.type.is_wide_decimal and (numbers := unpacked(value)) is not None:
        yield from map(_stored_word, reversed(numbers.units))
    elif value.type.is_wide_decimal or value.type.descriptor.canonical:
        yield None
    elif value.type.is_textual:
        yield from _string_words(value)
    else:
        yield _stored_word(order_keys(value.data))


def _stored_word(keys: I64) -> _Word:
    return lambda at: (keys if at is None else keys[at]).astype(np.int64, copy=False)


def _string_words(value: Value) -> Iterator[_Word | None]:
    """Compare eight bytes at a time, since ranking the strings would sort all of them."""
    heap, starts, lengths = value.get_dictionary().slices(value.data)
    longest = int(lengths.max())

    def word_at(offset: int) -> _Word:
        def word(at: I64 | None) -> I64:
            own = slice(None) if at is None else at
            return load_prefixes(heap, starts[own] + offset, lengths[own] - offset).view(np.int64) ^ KEY_MIN

        return word

    yield from map(word_at, range(0, min(longest, _COMPARED_BYTES_MAX), 8))
    # Padding makes a string tie with those that continue it with zero bytes.
    yield _stored_word(lengths) if longest <= _COMPARED_BYTES_MAX else None


def hashed_terms(shape: Shape) -> Sequence[Term]:
    """Return the expressions by whose hash the rows of a grouped read can be divided into passes, if any.

    Without clauses, those are its distinct values, of which even few groups can have many. Their counts then
    add up, since each value belongs to one pass. Otherwise they are its keys.
    """
    counted = list({x.term for x in shape.aggregates if x.term and x.function == "count_distinct"})
    has_clauses = shape.group_filter is not None and bool(shape.group_filter.terms())
    are_mergeable = not any(is_holistic(each.function) for each in shape.aggregates)
    return counted if len(counted) == 1 and are_mergeable and not has_clauses else shape.group_by


def take_groups(
    n_groups: int, keys: Sequence[Value], states: Sequence[States], kept: I64
) -> tuple[int, list[Value], list[States]]:
    """Return the number, keys and states of the groups with some ascending numbers."""
    if len(kept) == n_groups:
        return n_groups, list(keys), list(states)
    numbers = np.full(n_groups, -1)
    numbers[kept] = np.arange(len(kept))
    return len(kept), [each.take(kept) for each in keys], [each.renumbered(numbers) for each in states]
