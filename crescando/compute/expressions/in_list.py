"""The IN operator, for many operations that each have their own list.

List items are converted exactly to the tested value's order keys, so IN agrees with = on every value,
including NaN, both zeros, long strings, and int64 against float.
"""

import numpy as np

from crescando.compute.columns.sort_keys import I64, Mask, key_intervals, order_keys
from crescando.compute.expressions.constants import InLists
from crescando.compute.expressions.searching import candidates
from crescando.compute.expressions.values import Value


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
    data = value.data.astype(np.int64) if value.type.is_textual else order_keys(value.data)
    if isinstance(operations, int):
        return _contains(_index(value, lists, operations)[0], data)
    keys, pairs = _index(value, lists, None)
    if len(keys) == 0:
        return np.zeros(len(operations), np.bool_)
    index = np.searchsorted(keys, data)
    index[index == len(keys)] = 0
    member: Mask = (keys[index] == data) & _contains(pairs, operations * len(keys) + index)
    return member


def _index(value: Value, lists: InLists, operation: int | None) -> tuple[I64, I64]:
    """Return the sorted keys of one operation or of all, and for all also their (operation, key) pairs.

    They are built once for all blocks of a scan, except for strings, whose keys depend on the dictionary.
    """
    found = lists.indexes.get((value.type, operation))
    if found is None:
        keys, owners = list_keys(value, lists)
        # Sorting is much faster than np.unique, and the searches allow duplicates.
        ordered = np.sort(keys if operation is None else keys[owners == operation])
        # A key's first position numbers it densely enough that a pair fits one integer.
        pairs = owners * len(ordered) + np.searchsorted(ordered, keys) if operation is None else ordered[:0]
        found = ordered, np.sort(pairs)
        if not value.type.is_textual:
            lists.indexes[value.type, operation] = found
    return found


def _contains(ordered: I64, data: I64) -> Mask:
    if len(ordered) == 0:
        return np.zeros(data.shape, np.bool_)
    found: Mask = ordered[candidates(ordered, data)] == data
    return found
