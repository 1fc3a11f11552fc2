"""The IN operator, for many operations that each have their own list.

List items are converted exactly to the tested value's order keys, so IN agrees with = on every value,
including NaN, both zeros, long strings, and int64 against float.
"""

from __future__ import annotations

import numpy as np

from crescando.engine.columns.sort_keys import I64, Mask, key_intervals, order_keys
from crescando.engine.expressions.constants import InLists
from crescando.engine.expressions.values import Value


def list_keys(value: Value, lists: InLists) -> tuple[I64, I64]:
    """Return the list items as order keys of `value`'s type, and the operation of each.

    For strings the keys are codes in `value`'s dictionary. Items that no value can equal are omitted.
    """
    owners = np.repeat(np.arange(len(lists.offsets) - 1), np.diff(lists.offsets))
    constants = lists.values
    if value.type.is_textual:
        keys = constants.get_dictionary().codes_in(value.get_dictionary())[constants.data]
        keep = keys >= 0
    else:
        column, scale = value.type, constants.type.scale
        keys, high = key_intervals(column.is_float, "=", constants.data, column.scale, scale)
        keep = keys <= high
    return keys[keep], owners[keep]


def is_member(value: Value, lists: InLists, operations: I64 | int) -> Mask:
    """Return whether each value is in its operation's list; arbitrary on NULL and ERROR rows."""
    keys, owners = list_keys(value, lists)
    data = value.data.astype(np.int64) if value.type.is_textual else order_keys(value.data)
    if isinstance(operations, int):
        return _contains(np.unique(keys[owners == operations]), data)
    distinct = np.unique(keys)
    if len(distinct) == 0:
        return np.zeros(len(operations), np.bool_)
    # Number the keys densely, so that an (operation, key) pair fits one integer.
    index = np.searchsorted(distinct, data)
    index[index == len(distinct)] = 0
    present = distinct[index] == data
    pairs = np.unique(owners * len(distinct) + np.searchsorted(distinct, keys))
    member: Mask = present & _contains(pairs, operations * len(distinct) + index)
    return member


def _contains(ordered: I64, data: I64) -> Mask:
    if len(ordered) == 0:
        return np.zeros(data.shape, np.bool_)
    index = np.searchsorted(ordered, data)
    index[index == len(ordered)] = 0
    found: Mask = ordered[index] == data
    return found
