"""Decide when concurrent reads form a *crowd*, which shares a cycle instead of running as programs.

A cycle shares the matching of rows, but not the groups of its reads, so it can be slower than their programs.
The time of each deferred cycle is therefore compared with their work, and after a loss its shapes run apart
for a while. The choice affects only speed.
"""

from __future__ import annotations

from collections.abc import Mapping

from crescando.engine.scan.programs.prepared import Prepared

OF_SHAPE, OF_TABLE = 16, 96
"""A crowd has more reads of one shape in a batch, or of one table in progress; see ``make bench-shared``."""

WORTH_THE_LOG = 64
"""Reads that could skip the log take it only if more of their shape are waiting."""

TEAM, TEAM_WORK, TEAM_BYTES_MAX = 4, 3_000_000, 16 << 20
"""So do this many joins of this much work, to form a team, unless their own groups need more memory."""

_FIXED_WORK = 300_000
"""What an execution costs in Python, beyond the work that it counts."""

_REPAYMENT = 16
"""After a loss, programs do this many times the lost work before a cycle is tried again."""


def is_crowd(prepared: Prepared | None, n_of_shape: int, n_of_table: int) -> bool:
    """Return whether reads from the log share a cycle. `prepared` is None for a shape without programs."""
    if prepared is not None and prepared.n_apart > 0:
        return False
    return n_of_shape > OF_SHAPE or n_of_table > OF_TABLE


def takes_log(prepared: Prepared, n_waiting: int) -> bool:
    """Return whether a read should take the log, if so many of its shape that skipped it are waiting."""
    if prepared.is_join and prepared.work > TEAM_WORK and prepared.facts.peak_bytes < TEAM_BYTES_MAX:
        return n_waiting >= TEAM
    return n_waiting > WORTH_THE_LOG and prepared.n_apart <= 0


def record_cycle(n_reads: Mapping[Prepared, int], seconds: float) -> None:
    """Keep the shapes of a finished cycle apart if their programs would have been faster."""
    expected = sum([(each.work + _FIXED_WORK) * n for each, n in n_reads.items()])
    lost_share = seconds * 1e9 / expected - 1
    if lost_share > 0:
        for prepared, n in n_reads.items():
            prepared.n_apart = round(_REPAYMENT * lost_share * n)
