"""Refuse writes that their destinations have no memory for.

A storage process that is short of memory logs the largest write that it accepts. A larger write to it is
refused if it may add data (`batch.GROWS`); other writes and reads pass. A Config keeps a `Headroom` value and
filters its routes through it, whatever its placement. All routers then refuse the same writes, and a refused
write reaches no replica and no disk.
"""

from collections.abc import Container

import msgspec
import numpy as np

from crescando.errors import MEMORY_FULL
from crescando.routing.base import Refusal, Route, Routes
from crescando.routing.batch import GROWS, Message, Submission
from crescando.types import MessageKind, ProcessId


class ReportHeadroom(msgspec.Struct, frozen=True, array_like=True, tag="headroom"):
    """The largest growing write that the sender accepts: 0 if it is full, None for any size."""

    n_bytes: int | None


class Headroom(msgspec.Struct, frozen=True, array_like=True):
    """The processes that are short of memory, sorted, each with the largest write that it accepts."""

    limits: tuple[tuple[ProcessId, int], ...] = ()

    @property
    def full(self) -> tuple[ProcessId, ...]:
        """The processes that accept no growing write."""
        return tuple(process for process, n_bytes in self.limits if n_bytes <= 0)

    def after(self, sender: ProcessId, report: ReportHeadroom) -> Headroom:
        """Return the value after a report."""
        own = [] if report.n_bytes is None else [(sender, report.n_bytes)]
        return Headroom(tuple(sorted(own + [each for each in self.limits if each[0] != sender])))

    def among(self, members: Container[ProcessId]) -> Headroom:
        """Return the value without the processes that have left or failed."""
        return Headroom(tuple(each for each in self.limits if each[0] in members))

    def filter(self, route: Route, message: Message) -> Route:
        """Return the route of a data message, or its refusal."""
        if self.limits and message.kind is MessageKind.WRITE and message.replica_offset & GROWS:
            for process, n_bytes in self._limits_of(route):
                if len(message.payload) > n_bytes:
                    return _refusal(process, n_bytes)
        return route

    def require(self, route: Route, n_bytes: int) -> None:
        """Raise the refusal, if any, of a configuration message with `n_bytes` of growing writes."""
        if isinstance(route, Refusal):
            raise Refusal(route.reason)
        for process, limit in self._limits_of(route):
            if n_bytes > max(limit, 0):
                raise _refusal(process, limit)

    def filter_all(self, routes: Routes, batch: Submission, start: int, stop: int) -> Routes:
        """Apply `filter` to the routes of the data messages ``start:stop``."""
        if not self.limits:
            return routes
        grows = (batch.kind[start:stop] == MessageKind.WRITE) & (batch.replica_offset[start:stop] >= GROWS)
        sizes = np.diff(batch.payload_offsets[start : stop + 1])
        group, found = routes.group.copy(), list(routes.routes)
        for index, route in enumerate(routes.routes):
            for process, n_bytes in self._limits_of(route):
                group[grows & (group == index) & (sizes > n_bytes)] = len(found)
                found.append(_refusal(process, n_bytes))
        used, group = np.unique(group, return_inverse=True)
        return Routes(group.astype(np.int64), tuple(found[index] for index in used.tolist()))

    def _limits_of(self, route: Route) -> list[tuple[ProcessId, int]]:
        return [] if isinstance(route, Refusal) else [each for each in self.limits if each[0] in route]


NO_SHORTAGE = Headroom()


def _refusal(process: ProcessId, n_bytes: int) -> Refusal:
    problem = (
        "is full;" if n_bytes <= 0 else f"accepts at most {n_bytes:,} bytes per write; write less at once,"
    )
    return Refusal(
        f"{MEMORY_FULL}: {process} {problem} delete rows, expand the cluster, or raise storage.memory_bytes"
    )
