"""Choose the destinations of reads and writes on a ring with failed processes: read one, write all.

A `Cover` depends only on its arguments, so it can be shared and its caches can be cleared at any time. Sets
of key ranges and of primary partitions are bit masks (see `ring`). Each process owns f consecutive primary
partitions, where f is the replication factor.

*Writes* (RB13 §6.2, Alg. 3) go to every live owner of each touched range, and to the receivers of its
transfers. The first live owner in successor order reports the result.

*Reads* go to a minimum set of live owners that covers the touched ranges:

1. Pick a *start*: a live owner of the lowest touched range, or any live process if all partitions are
   touched. It serves all touched ranges that it owns.
2. Going clockwise, assign the first unserved range, with as many following ones as possible, to one owner.
   Repeat until all are served.

This is optimal for a given start, and every cover contains a start, so the best starts give minimum covers.
The message's replica offset chooses among the best starts, and its quotient (the *turn*) among equivalent
owners in step 2 (RB13 §6.3). Any live owner can thus serve a point read.

A *pending* process is one that a majority of the supervisors suspects, but that remains a member as a last
replica. It gets no reads, and a read that only it could serve is refused. Writes to its ranges are refused
too, because they would have to wait for it or let its replica diverge.

`SharingCover` adds the reference tables, which are written on all live processes and read on any.
"""

import math
from collections.abc import Iterable, Iterator, Mapping
from types import MappingProxyType

import numpy as np
from numpy.typing import NDArray

from crescando.routing.base import Refusal, Route, Routes
from crescando.routing.batch import Submission
from crescando.routing.membership import too_few_replicas
from crescando.routing.rubberband.ring import Ring
from crescando.types import REFERENCE_POSITION, REFERENCE_RANGE, ProcessId, Scope

CACHED_ROUTES_MAX = 4096
"""Maximum number of cached routes, not tuned: a few megabytes, or tens with 100 processes. The cache is
cleared when it is full.
"""

CACHED_RUNS_MAX = 8
"""Maximum number of cached runs, equal to the default consensus window. They keep submissions alive."""

NOWHERE: Mapping[ProcessId, Scope] = MappingProxyType({})
"""The destinations of a void message."""

NO_RECEIVERS: Mapping[ProcessId, int] = MappingProxyType({})

_WRITE = -1
_UNAVAILABLE = -2
"""Sentinels that replace the start in the cache keys of writes and of unavailable reads."""


class Cover:
    """Routes reads and writes for one ring and one set of live processes.

    Parameters
    ----------
    live : frozenset of ProcessId
        The processes that have not failed; it may include some that are not on the ring.
    pending : frozenset of ProcessId
        The live ring members that are not responding.
    receiving : mapping of ProcessId to int, optional
        For each receiver of a transfer, the mask of the ranges whose writes it also gets.
    relieved : frozenset of ProcessId, optional
        Draining processes, which get writes, but no reads, and report no results.

    Attributes
    ----------
    n_point_choices : ndarray of int64
        `n_choices` for each single key range.
    """

    def __init__(
        self,
        ring: Ring,
        live: frozenset[ProcessId],
        pending: frozenset[ProcessId],
        receiving: Mapping[ProcessId, int] = NO_RECEIVERS,
        relieved: frozenset[ProcessId] = frozenset(),
        min_replicas: int = 1,
    ) -> None:
        self.ring = ring
        self._relieved = relieved
        self._min_replicas = min_replicas
        self._routes: dict[tuple[int, int, int], Route] = {}
        self._runs: dict[int, tuple[Submission, int, int, Routes]] = {}
        self._prepare(live, pending, receiving)
        self.n_point_choices: NDArray[np.int64] = np.array(
            [self.n_choices(1 << range_id) for range_id in range(len(ring.key_ranges))], np.int64
        )

    def _prepare(
        self, live: frozenset[ProcessId], pending: frozenset[ProcessId], receiving: Mapping[ProcessId, int]
    ) -> None:
        ring = self.ring
        self._receiving = tuple(sorted(receiving.items()))
        n, f = len(ring.ids), ring.replication
        window = (1 << f) - 1
        self._n = n
        self._full = (1 << n) - 1
        # Process k owns the primary partitions k - f + 1 … k.
        self._owned = tuple(self._rotated(window, k - f + 1) for k in range(n))
        self._live = tuple(process in live for process in ring.processes)
        serving = live - pending - self._relieved
        self._readable = tuple(process in serving for process in ring.processes)
        # For each primary partition, the clockwise distance to its farthest readable owner, or -1.
        self._farthest = tuple(
            max((r for r in range(f) if self._readable[(i + r) % n]), default=-1) for i in range(n)
        )
        self._unreadable = sum(1 << i for i in range(n) if self._farthest[i] < 0)
        reports = [0] * n
        unwritable = 0
        self._short: dict[int, int] = {}  # The live owners of each partition that has too few for a write.
        for i in range(n):
            owners = [(i + r) % n for r in range(f) if self._live[(i + r) % n]]
            if len(owners) < self._min_replicas:
                self._short[i] = len(owners)
            if owners and pending.isdisjoint(ring.processes[k] for k in owners):
                reports[next(k for k in owners if self._readable[k])] |= 1 << i
            else:
                unwritable |= 1 << i
        self._reports = tuple(reports)  # By process, the partitions whose write results it reports.
        self._unwritable = unwritable
        # Divisible by every number up to f (for f up to 4), so equivalent owners get equal load.
        self._turns = f * max(1, f - 1)
        self._starts: dict[int, tuple[tuple[int, ...], int]] = {}

    def cached_run(self, batch: Submission, start: int, stop: int) -> Routes | None:
        """Return the cached routes of the messages ``start:stop`` of this submission object, or None.

        The routers of an embedded store share submissions and a `Cover`, and route each submission in turn.
        """
        known = self._runs.get(id(batch))
        if known is None or known[0] is not batch or known[1:3] != (start, stop):
            return None
        return known[3]

    def cache_run(self, batch: Submission, start: int, stop: int, routes: Routes) -> None:
        """Cache the routes of a run, which must not name an unknown table."""
        while len(self._runs) >= CACHED_RUNS_MAX:
            del self._runs[next(iter(self._runs))]
        self._runs[id(batch)] = batch, start, stop, routes

    def mask(self, ranges: Iterable[tuple[int, int]]) -> int:
        """Return the mask by which an operation on some non-empty intervals is routed."""
        return self.ring.mask(ranges)

    def n_choices(self, mask: int) -> int:
        """Return n such that the route of a read depends only on its replica offset modulo n."""
        starts, turns = self._starts_of(mask)
        return max(1, len(starts) * turns)

    def read(self, mask: int, offset: int) -> Route:
        """Route a read of a non-empty mask of key ranges."""
        starts, turns = self._starts_of(mask)
        if not starts:
            return self._cached_route(mask, _UNAVAILABLE, 0)
        turn, index = divmod(offset, len(starts))
        return self._cached_route(mask, starts[index], turn % turns)

    def write(self, mask: int) -> Route:
        """Route a write to a non-empty mask of key ranges."""
        return self._cached_route(mask, _WRITE, 0)

    def _cached_route(self, mask: int, start: int, turn: int) -> Route:
        key = mask, start, turn
        route = self._routes.get(key)
        if route is None:
            if start == _WRITE:
                route = self._write(mask)
            elif start == _UNAVAILABLE:
                route = self._refusal(mask, self._unreadable, "no replica is responding")
            else:
                route = self._read(mask, start, turn)
            if len(self._routes) >= CACHED_ROUTES_MAX:
                self._routes.clear()
            self._routes[key] = route
        return route

    def _write(self, mask: int) -> Route:
        primaries = self.ring.primaries_of(mask)
        if primaries & self._unwritable:
            return self._refusal(mask, self._unwritable, "a replica that must be written is not responding")
        if counts := [n_live for i, n_live in self._short.items() if primaries >> i & 1]:
            return Refusal(too_few_replicas("a key range", min(counts), self._min_replicas))
        reports = {
            process: self._scope(mask, primaries & self._reports[k])
            for k, process in enumerate(self.ring.processes)
            if self._live[k] and self._owned[k] & primaries
        }
        for process, received in self._receiving:
            if received & mask:
                reports.setdefault(process, ())
        return MappingProxyType(reports)

    def _read(self, mask: int, start: int, turn: int) -> Route:
        primaries = self.ring.primaries_of(mask)
        shares = {start: primaries & self._owned[start]}
        for at, share in self._walk(primaries, start):
            alternatives = self._alternatives(start, at, share)
            shares[alternatives[turn % len(alternatives)]] = self._rotated(share, start + 1)
        return MappingProxyType(
            {self.ring.processes[k]: self._scope(mask, shares[k]) for k in sorted(shares)}
        )

    def _starts_of(self, mask: int) -> tuple[tuple[int, ...], int]:
        """Return the best starts (none if a range is unavailable) and the number of distinct turns."""
        found = self._starts.get(mask)
        if found is None:
            found = self._search_starts(mask)
            if len(self._starts) >= CACHED_ROUTES_MAX:
                self._starts.clear()
            self._starts[mask] = found
        return found

    def _search_starts(self, mask: int) -> tuple[tuple[int, ...], int]:
        """Try each possible start, and keep those that need the fewest further owners."""
        primaries = self.ring.primaries_of(mask)
        if primaries & self._unreadable:
            return (), 1
        first = self.ring.primary((mask & -mask).bit_length() - 1)
        n_starts = self._n if primaries == self._full else self.ring.replication
        walks = {
            start: self._walk(primaries, start)
            for start in ((first + r) % self._n for r in range(n_starts))
            if self._readable[start]
        }
        fewest = min(map(len, walks.values()))
        best = tuple(start for start, walk in walks.items() if len(walk) == fewest)
        has_choice = any(
            len(self._alternatives(start, at, share)) > 1 for start in best for at, share in walks[start]
        )
        return best, self._turns if has_choice else 1

    def _walk(self, primaries: int, start: int) -> list[tuple[int, int]]:
        """Cover the partitions that `start` does not own, clockwise and in as few steps as possible.

        Each step is the first unserved partition and the mask of those served with it, both relative to the
        partition after `start`.
        """
        rest = self._rotated(primaries & ~self._owned[start], -(start + 1))
        steps = []
        while rest:
            at = (rest & -rest).bit_length() - 1
            reach = at + self._farthest[(start + 1 + at) % self._n]
            share = rest & (2 << reach) - 1
            rest &= ~share
            steps.append((at, share))
        return steps

    def _alternatives(self, start: int, at: int, share: int) -> list[int]:
        """Return the readable processes that own all partitions of a step, clockwise."""
        last = share.bit_length() - 1
        owners = ((start + 1 + d) % self._n for d in range(last, at + self.ring.replication))
        return [k for k in owners if self._readable[k]]

    def _rotated(self, primaries: int, shift: int) -> int:
        shift %= self._n
        return (primaries << shift | primaries >> self._n - shift) & self._full

    def _scope(self, mask: int, primaries: int) -> Scope:
        # A wrapping partition has two key ranges, of which only the touched ones are in scope.
        return self.ring.merged(mask & self.ring.ranges_of(primaries))

    def _refusal(self, mask: int, unavailable: int, reason: str) -> Refusal:
        at = mask & self.ring.ranges_of(unavailable)
        range_id = (at & -at).bit_length() - 1
        owners = ", ".join(map(str, self.ring.owners(range_id)))
        low, high = self.ring.key_ranges[range_id]
        return Refusal(f"ring range [{low}, {high}] is unavailable: {reason}; its owners are {owners}")


class ZonedCover(Cover):
    """Routing on a ring of several zones. They share no owners, so their minimum covers add up to one."""

    def _prepare(
        self, live: frozenset[ProcessId], pending: frozenset[ProcessId], receiving: Mapping[ProcessId, int]
    ) -> None:
        self._zones: list[tuple[Cover, int]] = []
        first = 0
        for circle in self.ring.circles:
            received = {process: mask >> first for process, mask in receiving.items()}
            self._zones.append(
                (Cover(circle, live, pending, received, self._relieved, self._min_replicas), first)
            )
            first += len(circle.key_ranges)

    def n_choices(self, mask: int) -> int:
        # Replica offsets have 32 bits.
        return min(1 << 32, math.lcm(*(cover.n_choices(part) for cover, part in self._parts(mask))))

    def read(self, mask: int, offset: int) -> Route:
        return self._cached_route(mask, offset % self.n_choices(mask), 0)

    def _read(self, mask: int, start: int, turn: int) -> Route:
        return _merge_routes(cover.read(part, start) for cover, part in self._parts(mask))

    def _write(self, mask: int) -> Route:
        return _merge_routes(cover.write(part) for cover, part in self._parts(mask))

    def _parts(self, mask: int) -> Iterator[tuple[Cover, int]]:
        for cover, first in self._zones:
            if part := mask >> first & (1 << len(cover.ring.key_ranges)) - 1:
                yield cover, part


class SharingCover(Cover):
    """Routing on a ring that shares its reference tables. The bit above the key ranges stands for them."""

    def _prepare(
        self, live: frozenset[ProcessId], pending: frozenset[ProcessId], receiving: Mapping[ProcessId, int]
    ) -> None:
        ring = self.ring
        self._partitions = _partition_cover(ring)(
            ring, live, pending, receiving, self._relieved, self._min_replicas
        )
        self._references, self._around = 1 << len(ring.key_ranges), ring.mask((REFERENCE_RANGE,))
        self._members = [each for each in ring.processes if each in live]
        self._responding = [each for each in self._members if each not in pending]
        self._serving = [each for each in self._responding if each not in self._relieved]
        self._receivers = [each for each, mask in sorted(receiving.items()) if mask & self._around]

    def mask(self, ranges: Iterable[tuple[int, int]]) -> int:
        others, references = [], 0
        for low, high in ranges:
            if low <= REFERENCE_POSITION <= high:
                references = self._references
            if not low == REFERENCE_POSITION == high:
                others.append((low, high))
        return self.ring.mask(others) | references

    def n_choices(self, mask: int) -> int:
        if rest := mask & ~self._references:
            return self._partitions.n_choices(rest)
        return max(1, len(self._serving))

    def read(self, mask: int, offset: int) -> Route:
        return self._cached_route(mask, offset % self.n_choices(mask), 0)

    def _read(self, mask: int, start: int, turn: int) -> Route:
        if rest := mask & ~self._references:
            return self._with_references(mask, self._partitions.read(rest, start))
        if not self._serving:
            return Refusal("the reference tables are unavailable: no replica is responding")
        return MappingProxyType({self._serving[start]: (REFERENCE_RANGE,)})

    def _write(self, mask: int) -> Route:
        rest = mask & ~self._references
        route = self._partitions.write(rest) if rest else {(self._serving or self._members)[0]: ()}
        if rest == mask or isinstance(route, Refusal):
            return route
        if silent := [str(each) for each in self._members if each not in self._responding]:
            return Refusal(
                "the reference tables are unavailable: a replica that must be written is not responding; "
                f"it is {', '.join(silent)}"
            )
        if len(self._members) < self._min_replicas:
            return Refusal(too_few_replicas("a reference table", len(self._members), self._min_replicas))
        # Only an owner can report, and the route lists those before the receivers of transfers.
        scopes = {**route, **{x: () for x in (*self._members, *self._receivers) if x not in route}}
        return self._with_references(mask, MappingProxyType(scopes))

    def _with_references(self, mask: int, route: Route) -> Route:
        """Add the reference tables to the scope of the first destination, unless some scope has them."""
        if isinstance(route, Refusal) or not mask & self._references or mask & self._around:
            return route
        process, scope = next(each for each in route.items() if each[0] not in self._relieved)
        return MappingProxyType({**route, process: tuple(sorted((*scope, REFERENCE_RANGE)))})


def cover_of(
    ring: Ring,
    live: frozenset[ProcessId],
    pending: frozenset[ProcessId],
    receiving: Mapping[ProcessId, int],
    relieved: frozenset[ProcessId],
    min_replicas: int = 1,
) -> Cover:
    """Return the kind of `Cover` that a ring needs."""
    kind = SharingCover if ring.shares_references else _partition_cover(ring)
    return kind(ring, live, pending, receiving, relieved, min_replicas)


def _partition_cover(ring: Ring) -> type[Cover]:
    return ZonedCover if len(ring.zones) > 1 else Cover


def _merge_routes(routes: Iterator[Route]) -> Route:
    scopes: dict[ProcessId, Scope] = {}
    for route in routes:
        if isinstance(route, Refusal):
            return route
        for process, scope in route.items():
            # A process that changes zones is an owner in one and a receiver in the other.
            scopes[process] = scopes.get(process, ()) + scope
    return MappingProxyType(scopes)
