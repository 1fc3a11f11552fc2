"""The partial states of aggregates as processes exchange them; `aggregate` computes and merges them."""

import msgspec
import numpy as np
from numpy.typing import NDArray

from crescando.compute.columns.sort_keys import I64
from crescando.compute.expressions.values import from_column, to_column
from crescando.compute.statement.shape import Column, column_bytes
from crescando.schema import DataType

Limbs = NDArray[np.uint8]


class States(msgspec.Struct, frozen=True, array_like=True):
    """Partial states of one aggregate for many groups, as parallel arrays of entries.

    Attributes
    ----------
    function : str
    type : DataType
        The argument's type; INT64 for count(*).
    group : ndarray of int64
        The group of each entry, ascending.
    limb, digit : ndarray of uint8, ndarray of int64
        The digit position or counter to which an entry adds, and the amount. With `values`, `limb` is empty
        and `digit` has their *weights*, if any. For a percentile, a weight is a number of rows. For
        count_distinct of integers it is a mask, whose bit n stands for the value, a multiple of 64, plus n.
    values : Column or None
        For min and max, the extreme of each non-empty group; for a percentile, each group's values; with
        DISTINCT, its distinct values.
    """

    function: str
    type: DataType
    group: I64
    limb: Limbs
    digit: I64
    values: Column | None = None

    def of_groups(self, start: int, stop: int) -> States:
        """Return the states of groups ``start:stop``, renumbered from 0."""
        low, high = self.group.searchsorted((start, stop)).tolist()
        if start == 0 and high == len(self.group):
            return self
        return States(
            self.function,
            self.type,
            self.group[low:high] - start,
            self.limb[low:high],
            self.digit[low:high],
            None if self.values is None else self.values.slice(low, high),
        )

    def renumbered(self, numbers: I64) -> States:
        """Return the states with group i as ``numbers[i]``, or without it if that is negative.

        The other numbers must ascend.
        """
        group = numbers[self.group]
        is_kept = group >= 0
        return States(
            self.function,
            self.type,
            group[is_kept],
            self.limb[is_kept] if len(self.limb) else self.limb,
            self.digit[is_kept] if len(self.digit) else self.digit,
            None if self.values is None else self.values.keep(is_kept),
        )

    def weights(self, n_groups: int) -> I64:
        """Return the approximate size of each group's entries in bytes."""
        per_entry = 17 + column_bytes(self.values) // max(len(self.group), 1)
        return np.bincount(self.group, minlength=n_groups) * per_entry

    def compacted(self) -> States:
        """Return the states with unused strings removed, if the dictionary is longer than the values."""
        if self.values is None or len(self.values.dictionary) <= len(self.values):
            return self
        values = to_column(from_column(self.values))
        return States(self.function, self.type, self.group, self.limb, self.digit, values)

    @property
    def n_bytes(self) -> int:
        """The approximate size in memory."""
        return self.group.nbytes + self.limb.nbytes + self.digit.nbytes + column_bytes(self.values)
