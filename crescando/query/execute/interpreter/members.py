"""The rows of each group, for the aggregates that sort or compare them: modes and percentiles."""

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.expressions.distinct import extreme_rows
from crescando.compute.expressions.ties import ties_of
from crescando.compute.expressions.values import Value
from crescando.query.execute.interpreter.vectors import identities, numbered, ordered, padded


class GroupingLevel(NamedTuple):
    """The groups of one grouping set. `ids` assigns the rows to them, or the groups of a `finer` level."""

    firsts: I64
    ids: I64
    finer: int | None


class Members(NamedTuple):
    """Pairs of a row and its group. A row is in several groups of a window, or of grouping sets.

    The masks, keys and values that the methods take are by row.
    """

    rows: I64
    groups: I64
    n_groups: int

    def _take(self, index: I64 | Mask) -> Members:
        return Members(self.rows[index], self.groups[index], self.n_groups)

    def _with_groups(self, keys: Sequence[I64]) -> list[I64]:
        return [self.groups, *(each[self.rows] for each in keys)]

    def where(self, is_kept: Mask | None) -> Members:
        """Keep some rows, or all for None."""
        return self if is_kept is None else self._take(is_kept[self.rows])

    def sorted(self, keys: Sequence[I64]) -> Members:
        """Sort stably by group, and within it by some keys."""
        order, _ = ordered(self._with_groups(keys), len(self.rows))
        return self._take(order)

    def tied_rows(self, keys: Sequence[I64]) -> I64:
        """Return the rows that have the same keys as another row of one of their groups."""
        return np.unique(self.rows[ties_of(self._with_groups(keys), len(self.rows)).rows])

    def distinct(self, value: Value) -> Members:
        """Keep the first of equal values in each group."""
        firsts, _ = numbered(self._with_groups(identities([value])), len(self.rows))
        return self._take(np.sort(firsts))

    def sizes(self) -> I64:
        """Return the number of rows of each group."""
        return np.bincount(self.groups, minlength=self.n_groups)

    def value_at(self, value: Value, positions: I64) -> Value:
        """Return the value at a position in each group, or NULL if it is empty. They must be `sorted`."""
        sizes = self.sizes()
        places = np.where(sizes > 0, sizes.cumsum() - sizes + positions, -1)
        return padded(value, np.append(self.rows, -1)[places])

    def mode(self, value: Value) -> Value:
        """Return the most frequent value of each group; of several, the one that comes first."""
        _, ids = numbered(self._with_groups(identities([value])), len(self.rows))
        best = extreme_rows(self.groups, self.n_groups, np.bincount(ids)[ids], greatest=True)
        rows = np.full(self.n_groups, -1)
        rows[self.groups[best]] = self.rows[best]
        return padded(value, rows)

    def percentile(self, name: str, value: Value, fraction: float) -> Value:
        """Return a percentile of `sorted` groups without NULLs, with PostgreSQL's roundings."""
        sizes = self.sizes()
        if name == "percentile_disc":
            return self.value_at(value, np.maximum(np.ceil(fraction * sizes).astype(np.int64) - 1, 0))
        positions = fraction * (sizes - 1)
        low, high = (self.value_at(value, each(positions).astype(np.int64)) for each in (np.floor, np.ceil))
        if name != "percentile_cont":
            return low if name == "value_below" else high
        shares = positions - np.floor(positions)
        with np.errstate(all="ignore"):
            between = np.where(shares > 0, low.data + shares * (high.data - low.data), low.data)
        return Value(value.type, between, low.valid)
