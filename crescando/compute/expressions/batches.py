"""Evaluate an expression on strings in batches of rows whose intermediate values have a bounded size.

Nothing is estimated. All rows are tried at once, and an allocation that is too large raises before it is made
(`compute.guard`). The result is the same for any division of the rows.
"""

from collections.abc import Callable, Iterator

import numpy as np

from crescando.compute import guard
from crescando.compute.columns.sort_keys import I64
from crescando.compute.expressions.distinct import factorise
from crescando.compute.expressions.frame import RowFrame
from crescando.compute.expressions.values import Value, as_integers, concatenate, new_dictionary, recode
from crescando.compute.guard import BATCH_BYTES, IS_DIVISIBLE, BatchTooLargeError
from crescando.compute.statement.shape import Apply, ColumnRef, Term

Operator = Callable[[Apply, RowFrame], Value]

_LONG_ROW_BYTES = 512
"""From this size of a row's values, it pays to evaluate rows with equal inputs only once."""

_GROWTH_STREAK = 8
"""After so many batches that fit, the next one has twice the rows."""


def in_batches(apply: Operator, term: Apply, frame: RowFrame) -> Value:
    """Return ``apply(term, frame)`` for a frame of several rows, outside any batch."""
    try:
        IS_DIVISIBLE.set(True)
        return apply(term, frame)
    except BatchTooLargeError as error:
        n_bytes = error.n_bytes
    finally:
        IS_DIVISIBLE.set(False)
    n_rows = _fewer(frame.n_rows, n_bytes)
    if n_bytes < _LONG_ROW_BYTES * frame.n_rows:
        return _joined(apply, term, frame, np.arange(frame.n_rows), n_rows)
    rows, index = _distinct_rows(term, frame)
    return _joined(apply, term, frame, rows, n_rows).take(index)


def bounded_batches[T](work: Callable[[int, int], T], start: int, stop: int, n_rows: int) -> Iterator[T]:
    """Yield ``work(first, end)`` for batches that cover a range of rows, beginning with `n_rows`.

    Unlike with `in_batches`, the caller sees the strings of one batch before the next is computed, and so can
    stop. A batch that is too large is repeated with fewer rows, so `work` must evaluate before any effect.
    """
    n_fitting = 0
    while start < stop:
        end = min(start + n_rows, stop)
        try:
            result = guard.call_with(IS_DIVISIBLE, end - start > 1, work, start, end)
        except BatchTooLargeError as error:
            n_rows, n_fitting = _fewer(end - start, error.n_bytes), 0
            continue
        yield result
        start, n_fitting = end, n_fitting + 1
        if n_fitting % _GROWTH_STREAK == 0:
            n_rows *= 2


def _fewer(n_rows: int, n_bytes: int) -> int:
    """Return the size of the next attempt. It leaves room for rows that are longer than the average."""
    return max(n_rows * BATCH_BYTES // (2 * n_bytes), 1)


def _joined(apply: Operator, term: Apply, frame: RowFrame, rows: I64, n_rows: int) -> Value:
    """Evaluate some rows of a frame, beginning with batches of `n_rows`."""
    dictionary = new_dictionary(term.type) if term.type.is_textual else None
    parts, lengths = list[Value](), list[int]()

    def evaluated(start: int, stop: int) -> tuple[int, Value]:
        guard.check()
        return stop - start, apply(term, _restricted(frame, rows[start:stop])).broadcast(stop - start)

    for length, part in bounded_batches(evaluated, 0, len(rows), n_rows):
        parts.append(part if dictionary is None else recode(part, dictionary))
        lengths.append(length)
    return concatenate(parts, lengths)


def _restricted(frame: RowFrame, batch: I64) -> RowFrame:
    rows = batch if frame.rows is None else frame.rows[batch]
    operations = frame.operations if isinstance(frame.operations, int) else frame.operations[batch]
    return RowFrame(frame.source, frame.constants, rows, operations, frame.evaluator)


def _distinct_rows(term: Apply, frame: RowFrame) -> tuple[I64, I64]:
    """Return one row for each combination of the expression's inputs, and each row's index among those."""
    arrays = [np.broadcast_to(frame.operations, frame.n_rows)]
    for column in dict.fromkeys(_columns(term)):
        value = frame.column(column).broadcast(frame.n_rows)
        arrays += [as_integers(each) for each in (value.data, value.valid, value.error) if each is not None]
    return factorise([each.astype(np.int64) for each in arrays])


def _columns(term: Term) -> Iterator[int]:
    if isinstance(term, ColumnRef):
        yield term.column
    elif isinstance(term, Apply):
        for each in term.args:
            yield from _columns(each)
