"""The output of ``timestamptz`` in a session's zone. See `zones` for settings."""

import numpy as np

from crescando.catalog.datatypes.temporal.datetime_strings import format_instant
from crescando.catalog.datatypes.temporal.zones import offset_string
from crescando.compute.columns.sort_keys import I64
from crescando.compute.expressions.local_times import offsets
from crescando.sql.postgres import zones


def instant_text(stored: int, setting: str) -> str:
    """Return the text form of one value."""
    return format_instant(stored, zones.of_setting(setting))


def localized(stored: I64, setting: str) -> tuple[I64, list[str], I64]:
    """Return the local times of a column, its distinct offsets as strings, and each row's index in them."""
    shifts = offsets(zones.of_setting(setting), stored)
    distinct, index = np.unique(shifts, return_inverse=True)
    return stored + shifts, list(map(offset_string, distinct.tolist())), np.broadcast_to(index, len(stored))
