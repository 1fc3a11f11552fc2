"""Split routed messages into one `Delivery` per destination, using column operations.

The destinations, with their last positions and sizes, are computed eagerly for the send window. The
deliveries themselves are built only when a leader sends them. Destinations that receive a whole *run*
(consecutive messages of one submission, routed by one Config) share its columns.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence

import msgspec
import numpy as np

from crescando.routing.base import Config, Refusal, Routes
from crescando.routing.batch import HEADER_BYTES, I64, Delivery, Submission, gather
from crescando.types import ProcessId, Scope

_FIRST_SCOPE = np.zeros(1, np.int64)
_FIRST_SCOPE.flags.writeable = False


class RunSplit:
    """One run of a submission, split by destination. Refused messages have no destination.

    Parameters
    ----------
    start : int
        The index in `batch` of the first message.
    routes, positions : Routes, ndarray
        The routes and log positions of the messages.
    joined : Config, optional
        If the run is a join, the Config after it, which is sent to the joining process.

    Attributes
    ----------
    last, sizes : dict of ProcessId to int
        For each destination, the position of its last message and its `Delivery.n_bytes`.
    """

    def __init__(
        self,
        batch: Submission,
        start: int,
        routes: Routes,
        positions: I64,
        joined: Config | None = None,
    ) -> None:
        self._batch, self._start, self._routes, self._positions = batch, start, routes, positions
        self._joined = joined
        self._groups: dict[ProcessId, list[tuple[int, Scope]]] = {}
        self._whole: Delivery | None = None
        self.last: dict[ProcessId, int] = {}
        self.sizes: dict[ProcessId, int] = {}
        fixed, n = len(batch.shared) + HEADER_BYTES, len(positions)
        if len(routes.routes) == 1:
            # Fast path: one route, as for a single message or a single partition.
            target = routes.routes[0]
            if not isinstance(target, Refusal) and n:
                ends = batch.payload_offsets
                size = ends.item(start + n) - ends.item(start) + HEADER_BYTES * n
                last_position = positions.item(n - 1)
                for process in target:
                    self.last[process], self.sizes[process] = last_position, fixed + size
            return
        last, sizes = self._by_group()
        for group, target in enumerate(routes.routes):
            if isinstance(target, Refusal) or last[group] < 0:
                continue
            for process, scope in target.items():
                groups = self._groups.get(process)
                if groups is None:
                    self._groups[process] = [(group, scope)]
                    self.last[process] = last[group]
                    self.sizes[process] = fixed + sizes[group]
                else:
                    groups.append((group, scope))
                    self.last[process] = max(self.last[process], last[group])
                    self.sizes[process] += sizes[group]

    def _by_group(self) -> tuple[Sequence[int], Sequence[int]]:
        """Return each route's last position (-1 if it is unused) and the size of its messages."""
        n, n_groups = len(self._positions), len(self._routes.routes)
        ends = self._batch.payload_offsets[self._start : self._start + n + 1]
        group = self._routes.group
        last = np.full(n_groups, -1, np.int64)
        # With repeated indices the last assignment wins, and positions ascend.
        last[group] = self._positions
        lengths = ends[1:] - ends[:-1]
        sizes = np.bincount(group, lengths + HEADER_BYTES, n_groups).astype(np.int64)
        return last.tolist(), sizes.tolist()

    def of(self, process: ProcessId) -> Delivery:
        """Return the delivery for one destination."""
        routes = self._routes.routes
        # No refusal has destinations.
        part = self._all(routes[0][process]) if len(routes) == 1 else self._of(process)  # type: ignore[index]
        if self._joined is not None and process == self._batch.sender:
            # The Config is not counted in `sizes`, since a process joins only once.
            return msgspec.structs.replace(part, config=self._joined.encode())
        return part

    def _of(self, process: ProcessId) -> Delivery:
        routes = self._routes.routes
        groups = self._groups[process]
        n = len(self._positions)
        scopes = tuple(dict.fromkeys(scope for _, scope in groups))
        n_groups = len(routes)
        if len(groups) == n_groups:
            selected = np.arange(n, dtype=np.int64)
        else:
            is_selected = np.zeros(n_groups, np.bool_)
            for group, _ in groups:
                is_selected[group] = True
            selected = is_selected[self._routes.group].nonzero()[0]
        if len(scopes) == 1:
            code = np.zeros(len(selected), np.int64)
        else:
            code_of = np.zeros(n_groups, np.int64)
            for group, scope in groups:
                code_of[group] = scopes.index(scope)
            code = code_of[self._routes.group[selected]]
        positions = self._positions if len(selected) == n else self._positions[selected]
        if self._start:
            selected += self._start
        return gather(self._batch, selected, code, scopes, positions)

    def _all(self, scope: Scope) -> Delivery:
        """Return the whole run with one scope, sharing the columns between calls."""
        whole = self._whole
        if whole is None:
            n, run = self._positions.size, self._batch
            if n < run.kind.size:
                run = run.slice(self._start, self._start + n)
            whole = self._whole = Delivery(
                run.sender,
                np.arange(run.first, run.first + n, dtype=np.int64),
                self._positions,
                run.kind,
                run.table,
                _FIRST_SCOPE if n == 1 else np.zeros(n, np.int64),
                (scope,),
                run.payload_offsets,
                run.payload,
                run.shared,
            )
        if whole.scopes[0] is scope:
            return whole
        return msgspec.structs.replace(whole, scopes=(scope,))


class Deliveries(Mapping[ProcessId, tuple[Delivery, ...]]):
    """The deliveries of one instance by destination, built on each access (normally once).

    `splits` holds the instance's runs in log order.
    """

    def __init__(self, splits: Sequence[RunSplit], destinations: Collection[ProcessId]) -> None:
        self._splits, self._destinations = splits, destinations

    def __getitem__(self, process: ProcessId) -> tuple[Delivery, ...]:
        if process not in self._destinations:
            raise KeyError(process)
        if len(self._splits) == 1:
            return (self._splits[0].of(process),)
        return tuple([run.of(process) for run in self._splits if process in run.last])

    def __iter__(self) -> Iterator[ProcessId]:
        return iter(self._destinations)

    def __len__(self) -> int:
        return len(self._destinations)


def split(
    batch: Submission, start: int, routes: Routes, positions: I64
) -> Iterable[tuple[ProcessId, Delivery]]:
    """Return each destination's delivery of the messages from `start` on; see `RunSplit`."""
    parts = RunSplit(batch, start, routes, positions)
    return ((process, parts.of(process)) for process in parts.last)
