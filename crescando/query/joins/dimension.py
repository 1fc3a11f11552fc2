"""Indexes the rows of a dimension, a small table of a shared join, so that `merge` can probe them.

Each distinct join key receives a code, and the rows are grouped by code. A join that expands beyond
`PAIRS_MAX` rows raises `UnshareableError`, and the query then runs in DuckDB.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import count, repeat
from typing import Any

import numpy as np

from crescando.client.data.columns import concatenate, take
from crescando.engine.columns.scaled import UNITS_MAX
from crescando.engine.columns.sort_keys import I64
from crescando.engine.columns.string_heap import StringArray
from crescando.engine.expressions.values import from_column, to_column
from crescando.engine.statement.shape import Column
from crescando.protocol.requests import ReadOutcome
from crescando.query.joins.query import UnshareableError
from crescando.schema import DataType
from crescando.sql.constant import INT64_MAX, INT64_MIN

PAIRS_MAX = 1 << 20
"""Rows to which duplicate keys may expand a join. The sums of that many partial states cannot overflow."""

MISSING, NULL = -1, -2
"""The codes of values without a match. Arrays by code have two extra entries for them."""

Translations = dict[tuple[Any, int], tuple[StringArray, I64]]
"""The codes of result dictionaries, by `Keys` and dictionary identity. The reads of a batch share one."""


class Keys:
    """Numbers the distinct values of a column, except NULL."""

    def __init__(self, column: Column) -> None:
        present = column if column.valid is None else column.keep(column.valid)
        # Codes by offset value, if the range is small; otherwise a binary search.
        self._dense: I64 | None = None
        if column.type.is_textual:
            self._codes = dict(zip(dict.fromkeys(present.to_list()), count(), strict=False))
            self.values: tuple[Any, ...] = tuple(self._codes)
            return
        distinct = np.unique(present.values)
        self.values, self._sorted = tuple(distinct.tolist()), distinct.astype(np.int64)
        low, high = (int(distinct[0]) - 1, int(distinct[-1]) + 1) if len(distinct) else (0, 0)
        if high - low <= 8 * len(distinct) + 4096 and low >= INT64_MIN and high <= INT64_MAX:
            self._low, self._high, self._dense = low, high, np.full(high - low + 1, MISSING)
            self._dense[self._sorted - low] = np.arange(len(distinct))

    def codes(self, column: Column, translations: Translations) -> I64:
        """Return the code of each row's value."""
        valid, values = column.valid, column.values
        if column.type.is_textual:
            if not len(column.strings):  # There are no rows, or all are NULL.
                return np.full(len(values), NULL)
            codes = self._of_strings(
                column.strings, values if valid is None else values * valid, translations
            )
        elif self._dense is not None:
            inside = np.minimum(np.maximum(values.astype(np.int64, copy=False), self._low), self._high)
            codes = self._dense[inside - self._low]
        else:
            at = np.minimum(self._sorted.searchsorted(values), len(self._sorted) - 1)
            codes = np.where(self._sorted[at] == values, at, MISSING)
        return codes if valid is None else np.where(valid, codes, NULL)

    def _of_strings(self, dictionary: StringArray, rows: Any, translations: Translations) -> I64:
        if (found := translations.get((self, id(dictionary)))) is None:
            strings = dictionary.to_list()
            if 8 * len(rows) < len(strings):
                return self._looked_up([strings[row] for row in rows.tolist()])
            found = translations[self, id(dictionary)] = dictionary, self._looked_up(strings)
        codes: I64 = found[1].take(rows)
        return codes

    def _looked_up(self, strings: Sequence[Any]) -> I64:
        return np.fromiter(map(self._codes.get, strings, repeat(MISSING)), np.int64, len(strings))


def _copied(outcome: ReadOutcome) -> list[Column]:
    """Return a read's columns without references to the results of its batch."""
    parts = [[take(x, np.arange(len(page))) for x in page.columns] for page in outcome.pages]
    return [concatenate(columns) for columns in zip(*parts, strict=True)]


def fingerprint(outcome: ReadOutcome) -> list[bytes]:
    """Return a read's rows as bytes that depend neither on its batch nor on the order of replies."""
    parts = []
    for page in sorted(outcome.pages, key=lambda page: page.scope):
        for column in page.columns if len(page) else ():
            valid = None if column.valid is None or column.valid.all() else column.valid
            parts.append(b"" if valid is None else valid.tobytes())
            if column.type.is_textual and len(column.strings):
                strings = column.strings.take(column.values, valid)
                parts += strings.offsets.tobytes(), strings.heap.tobytes()
            else:
                parts += column.values.tobytes(), b""
    return parts


class Dimension:
    """The result of a dimension's read: one key column per type in `probes`, then the columns `names`.

    Attributes
    ----------
    columns : dict of Column
        Each has an extra last row of NULL if `is_outer`. Their dictionaries have no duplicates.
    keys : list of Keys
        Of each key column, as physical values of the type that it is compared with.
    """

    def __init__(
        self, outcome: ReadOutcome, probes: Sequence[DataType], names: Sequence[str], *, is_outer: bool
    ) -> None:
        self.fingerprint, columns = fingerprint(outcome), _copied(outcome)
        self.n_rows = len(columns[0])
        self.has_null_key = columns[0].valid is not None and not columns[0].valid.all()
        self.n_bytes = 3 * sum(map(len, self.fingerprint)) + 150 * self.n_rows + 40_000
        self.columns = {
            name: with_unique_strings(_with_null(column) if is_outer else column)
            for name, column in zip(names, columns[len(probes) :], strict=True)
        }
        keys = list(map(_comparable, columns, probes))
        self.keys = list(map(Keys, keys))
        parts = [each.codes(column, {}) for each, column in zip(self.keys, keys, strict=True)]
        self._composite = Keys(self._combined(parts)) if len(parts) > 1 else None
        codes = self._code(parts)
        rows = (codes >= 0).nonzero()[0]
        self._counts = np.bincount(codes[rows], minlength=len((self._composite or self.keys[0]).values) + 2)
        self._starts = self._counts.cumsum() - self._counts
        self._rows = np.append(rows[codes[rows].argsort(kind="stable")], -1)
        self.is_unique = bool(self._counts.max() <= 1)
        self._first = self._rows[self._starts]

    def _combined(self, parts: Sequence[I64]) -> Column:
        combined, valid = parts[0], parts[0] >= 0
        for keys, codes in zip(self.keys[1:], parts[1:], strict=True):
            combined, valid = combined * len(keys.values) + codes, valid & (codes >= 0)
        return Column(DataType.INT64, combined, valid)

    def _code(self, parts: Sequence[I64]) -> I64:
        return parts[0] if self._composite is None else self._composite.codes(self._combined(parts), {})

    def survivors(self, kind: str, parts: Sequence[I64]) -> I64:
        """Return the probing rows that a semi or anti join keeps, given their codes in each of `keys`."""
        codes = self._code(parts)
        if kind == "not in" and self.n_rows:
            return np.flatnonzero((codes == MISSING) & (not self.has_null_key))
        return (codes >= 0 if kind == "semi" else codes < 0).nonzero()[0]

    def pairs(self, kind: str, parts: Sequence[I64]) -> tuple[I64, I64]:
        """Return the probing row and the own row of each match; -1 stands for a left join's NULLs."""
        codes = self._code(parts)
        if self.is_unique:
            kept = np.arange(len(codes)) if kind == "left" else (codes >= 0).nonzero()[0]
            return kept, self._first[codes[kept]]
        counts = self._counts[codes]
        kept, at = expanded(self._starts[codes], np.maximum(counts, 1) if kind == "left" else counts)
        return kept, self._rows[at]


def expanded(starts: I64, counts: I64) -> tuple[I64, I64]:
    """Enumerate ranges: return the number of the range and the index for each of their elements."""
    total = int(counts.sum())
    if total > max(PAIRS_MAX, len(counts)):
        raise UnshareableError
    owners = np.arange(len(counts)).repeat(counts)
    return owners, np.arange(total) + (starts - counts.cumsum() + counts)[owners]


def with_unique_strings(column: Column) -> Column:
    """Return a column in which equal strings have equal codes."""
    strings = column.strings
    if not column.type.is_textual or (len(strings) <= 512 and len(set(strings.to_list())) == len(strings)):
        return column
    return to_column(from_column(column))


def _with_null(column: Column) -> Column:
    valid = np.ones(len(column), np.bool_) if column.valid is None else column.valid
    values = np.append(column.values, np.zeros(1, column.values.dtype))
    return Column(column.type, values, np.append(valid, False), column.dictionary)


def _comparable(column: Column, kind: DataType) -> Column:
    """Rescale exact numbers to the type `kind`. One that equals no value of that type becomes NULL."""
    if not kind.is_exact or column.type is kind or (kind.is_integer and column.type.is_integer):
        return column
    shift, values = kind.scale - column.type.scale, column.values.astype(np.int64)
    factor, limit = 10 ** abs(shift), UNITS_MAX if kind.is_decimal else INT64_MAX
    fits = np.ones(len(values), np.bool_) if column.valid is None else column.valid
    if shift < 0:
        fits, values, factor = fits & (values % factor == 0), values // factor, 1
    fits = fits & (values >= -(limit // factor)) & (values <= limit // factor)
    return Column(DataType.INT64, values * fits * factor, fits)
