"""Store the results of many reads in shared columns, in which each read has a slice of rows.

Conversion to Python values runs on slices of many rows, so that reads share its fixed cost. In return,
holding one result keeps the whole block in memory.
"""

from __future__ import annotations

from itertools import pairwise
from typing import Any

import msgspec
import numpy as np
from numpy.typing import NDArray

from crescando.engine.base import Partials
from crescando.engine.expressions.python_values import TEMPORAL, python_value, python_values
from crescando.engine.statement.shape import Column
from crescando.schema import DECIMALS, DataType
from crescando.types import Scope

ROWS_TOGETHER = 1 << 12
"""Rows per converted slice: enough for about a thousand small reads. Converting them holds the GIL for about
1 ms.
"""

STRETCHES_KEPT = 8
"""Number of converted slices that a block caches. It limits the memory that one retained result holds."""

FEW_ROWS = 64
"""Fewer rows than this are converted value by value."""

FEW_BYTES = 4096
"""Up to this size in bytes, a dictionary is decoded without a kernel call."""

Row = tuple[Any, ...]

_TEXTUAL = frozenset({DataType.STRING, DataType.BYTES})
_CONVERTED = frozenset({*TEMPORAL, *DECIMALS})


class Block:
    """Named columns of equal length that hold the rows of several reads."""

    __slots__ = ("_stretches", "_texts", "columns", "names")

    def __init__(self, names: tuple[str, ...], columns: tuple[Column, ...]) -> None:
        self.names = names
        self.columns = columns
        self._stretches: dict[int, list[Row]] = {}
        """The converted rows, by ``start // SLICE_ROWS``."""
        self._texts: list[NDArray[np.object_]] = []
        """The decoded dictionary of each column; empty unless it holds strings or bytes."""

    def __len__(self) -> int:
        return len(self.columns[0].values) if self.columns else 0

    def slice(self, start: int, stop: int) -> tuple[Column, ...]:
        """Return the columns of a range of rows."""
        if start == 0 and stop == len(self):
            return self.columns
        return tuple([column.slice(start, stop) for column in self.columns])

    def rows(self, start: int, stop: int) -> list[Row]:
        """Return a range of rows as tuples of Python values."""
        at = start // ROWS_TOGETHER
        before = at * ROWS_TOGETHER
        rows = self._stretches.get(at)
        if rows is None:
            n = stop - start
            if n <= 0:
                return []
            if n == len(self) or n > ROWS_TOGETHER:
                return self._rows(start, stop)
            rows = self._stretch(at)
        found = rows[start - before : stop - before]
        if stop - before > ROWS_TOGETHER:
            found += self.rows(before + ROWS_TOGETHER, stop)
        return found

    def _stretch(self, at: int) -> list[Row]:
        start = at * ROWS_TOGETHER
        # No lock is needed: concurrent threads compute equal rows.
        rows = self._stretches[at] = self._rows(start, min(start + ROWS_TOGETHER, len(self)))
        for old in list(self._stretches)[:-STRETCHES_KEPT]:
            self._stretches.pop(old, None)
        return rows

    def _rows(self, start: int, stop: int) -> list[Row]:
        columns = self.slice(start, stop)
        if stop - start < FEW_ROWS:
            return list(zip(*map(_few_values, columns), strict=True))
        texts = self._texts
        if not texts:
            texts = self._texts = [_texts_of(column) for column in self.columns]
        values = [
            _looked_up(column, known) if column.type.is_textual else python_values(column)
            for column, known in zip(columns, texts, strict=True)
        ]
        return list(zip(*values, strict=True))


class GroupBlock:
    """The partial aggregates of several reads."""

    __slots__ = ("_counts", "partials")

    def __init__(self, partials: Partials) -> None:
        self.partials = partials
        self._counts: list[int] = []

    def count(self, index: int) -> int:
        """Return the result of read `index`, if the only aggregate is a count without GROUP BY."""
        if not self._counts:
            (states,), offsets = self.partials.states, self.partials.offsets.tolist()
            counts = [0] * offsets[-1]
            for group, count in zip(states.group.tolist(), states.digit.tolist(), strict=True):
                counts[group] += count
            self._counts = [sum(counts[start:stop]) for start, stop in pairwise(offsets)]
        return self._counts[index]


def _few_values(column: Column) -> list[Any]:
    """Like `python_values`, without its fixed cost per column."""
    kind, values = column.type, column.values.tolist()
    if column.valid is not None:
        values = [each if valid else None for each, valid in zip(values, column.valid.tolist(), strict=True)]
    if kind in _TEXTUAL:
        texts = column.texts
        if texts.heap.size > FEW_BYTES or texts.offsets.size > 4 * FEW_ROWS:
            strings: Any = texts if len(values) < 4 else texts.to_list()
            return [None if code is None else strings[code] for code in values]
        data, ends = texts.heap.tobytes(), texts.offsets.tolist()
        decode: Any = bytes if texts.binary else bytes.decode
        return [None if code is None else decode(data[ends[code] : ends[code + 1]]) for code in values]
    return [python_value(kind, each) for each in values] if kind in _CONVERTED else values


def _texts_of(column: Column) -> NDArray[np.object_]:
    known = column.texts.to_list() if column.type.is_textual else []
    texts = np.empty(len(known), np.object_)
    texts[:] = known
    return texts


def _looked_up(column: Column, texts: NDArray[np.object_]) -> list[Any]:
    """Like `python_values` for a string or bytes column with a decoded dictionary, in a third of the time."""
    if column.valid is None:
        found = texts[column.values]
    else:
        # The codes of NULLs are undefined.
        found = np.full(len(column), None, np.object_)
        found[column.valid] = texts[column.values[column.valid]]
    values: list[Any] = found.tolist()
    return values


class Piece(msgspec.Struct, frozen=True, gc=False):
    """The rows that one storage process returned for one scope of a read: ``start:stop`` of `block`."""

    scope: Scope
    block: Block
    start: int
    stop: int

    @staticmethod
    def of(scope: Scope, names: tuple[str, ...], columns: tuple[Column, ...]) -> Piece:
        """Return a page with its own block, made from columns of equal length."""
        block = Block(names, columns)
        return Piece(scope, block, 0, len(block))

    def __len__(self) -> int:
        return self.stop - self.start

    @property
    def names(self) -> tuple[str, ...]:
        """The column names."""
        return self.block.names

    @property
    def columns(self) -> tuple[Column, ...]:
        """The rows as columns, which share the block's arrays."""
        return self.block.slice(self.start, self.stop)

    def rows(self) -> list[Row]:
        """Return the rows as tuples of Python values."""
        return self.block.rows(self.start, self.stop)
