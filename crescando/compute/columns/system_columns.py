"""Ids of the columns that engines store and transfer in addition to those of a table's schema."""

from collections.abc import Collection

HIDDEN_POSITION, HIDDEN_ORDINAL = -1, -2
"""The hidden key of a table without a primary key: the insert's log position and the row's ordinal in it."""

STAGED_ATTEMPT, STAGED_ROW = -3, -4
"""A staged row's order in its load; see `load_state.pack_attempt` and `pack_row`."""

RING_POSITION, KEY_POSITION, KEY_ORDINAL = ROW_KEY_IDS = range(0x7FFF_FF00, 0x7FFF_FF03)
"""The ids under which a merge reads the ring position and the hidden key; see `statement.row_keys`.

They are positive, since joins and programs use negative ids for values of their own. A table of staged rows
has ordinary columns with these ids, which take precedence.
"""

STORED_IDS = {KEY_POSITION: HIDDEN_POSITION, KEY_ORDINAL: HIDDEN_ORDINAL}
"""The stored column behind each readable part of the hidden key."""


def descriptor_indexes(column_ids: Collection[int]) -> dict[int, int]:
    """Return the index in a segment's descriptor of each stored column, and of each part of a row key."""
    indexes = {column: index for index, column in enumerate(sorted(column_ids))}
    if HIDDEN_ORDINAL not in indexes:
        return indexes
    readable = {column: indexes[stored] for column, stored in STORED_IDS.items()}
    return {**readable, RING_POSITION: len(indexes), **indexes}
