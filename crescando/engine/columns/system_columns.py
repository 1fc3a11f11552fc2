"""Ids of the columns that engines store and transfer in addition to those of a table's schema."""

HIDDEN_POSITION, HIDDEN_ORDINAL = -1, -2
"""The hidden key of a table without a primary key: the insert's log position and the row's ordinal in it."""

STAGED_ATTEMPT, STAGED_ROW = -3, -4
"""A staged row's order in its load; see `load_state.pack_attempt` and `pack_row`."""
