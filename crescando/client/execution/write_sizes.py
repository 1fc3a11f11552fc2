"""Recognize small writes without a request, from what storage has reported of its long tables."""

from collections.abc import Mapping

from crescando.engine import preparing
from crescando.engine.table_profiles import TableProfile
from crescando.roles.protocol.requests import Request

PIPELINED_MAX = 32
"""A session with this many undecided writes that `may_be_large` takes further ones for small, since their
estimates would cost far more than their shared scan.
"""

SAMPLED_MAX = 4
"""With more undecided writes than this, storage estimates their sizes instead of the client.

A caller that tested each write against the table's sample would be too slow to fill its pipeline.
"""


def may_be_large(long_tables: Mapping[int, TableProfile], write: Request) -> bool:
    """Return whether a write is a single update or delete that can match many rows of a long table."""
    shape = write.shape
    if shape.table not in long_tables or shape.columns or write.steps or write.entry or write.load:
        return False
    return long_tables[shape.table].may_match_many(shape.where, write.parameters)


def needs_estimate(long_tables: Mapping[int, TableProfile], write: Request, n_undecided: int) -> bool:
    """Return whether to ask storage about the latest of `n_undecided` writes that `may_be_large`."""
    if n_undecided > SAMPLED_MAX:
        return n_undecided <= PIPELINED_MAX
    profile = long_tables[write.shape.table]
    return not profile.matches_fewer(preparing.LARGE_ROWS, write.shape.where, write.parameters)
