"""Route reads that bypass the log around busy or unreachable replicas.

A read's *replica offset* is the random number by which the Config chooses among replicas. Trying the
following offsets finds other replicas without knowledge of the Config's placement. The leader calls this for
snapshot reads and the client for basic reads, each with its own ranking of the replicas.
"""

from collections.abc import Callable, Iterable, Mapping

import msgspec
import numpy as np

from crescando.routing.base import Config, Refusal, Route, Routes, route
from crescando.routing.batch import I64, Delivery, Submission
from crescando.routing.ecast.split import split
from crescando.types import ProcessId

OFFSETS_MAX = 8
"""Number of replica offsets tried for each read, including its own."""


def best_routes(
    config: Config,
    reads: Submission,
    rank: Callable[[ProcessId], int],
    refusals: Mapping[int, Refusal],
) -> Routes:
    """Route each read by the first replica offset whose worst destination has the lowest rank.

    `rank` returns 0 for a preferred process, and at most the highest key of `refusals`. A read whose best
    route has a rank listed in `refusals` gets that refusal instead.
    """
    n, worst = len(reads), max(refusals)
    targets: list[Route] = [refusals[worst]]
    choice: I64 = np.zeros(n, np.int64)
    best: I64 = np.full(n, worst, np.int64)
    for shift in range(OFFSETS_MAX):
        offsets = reads.replica_offset + np.uint32(shift)
        routes = route(config, msgspec.structs.replace(reads, replica_offset=offsets), 0, n)
        for number, target in enumerate(routes.routes):
            # The Config's own refusal ranks 0, because no other offset would change it.
            served = () if isinstance(target, Refusal) else target
            route_rank = max(map(rank, served), default=0)
            better = np.flatnonzero((routes.group == number) & (best > route_rank))
            if len(better):
                best[better], choice[better] = route_rank, len(targets)
                targets.append(refusals.get(route_rank, target))
        if not best.any():
            break
    return Routes(choice, tuple(targets))


def split_reads(reads: Submission, routes: Routes) -> Iterable[tuple[ProcessId, Delivery]]:
    """Split reads by destination, with 0 for their log positions."""
    return split(reads, 0, routes, np.zeros(len(reads), np.int64))
