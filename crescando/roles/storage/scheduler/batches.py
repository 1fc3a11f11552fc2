"""`OperationBatch`, the unit in which `Admission` queues operations. It is split when a cycle is full."""

from collections.abc import Collection, Sequence

import msgspec
import numpy as np

from crescando.compute.statement.operations import Entry, Operations
from crescando.compute.statement.shape import Kind, Operation, Shape
from crescando.types import ProcessId

_READ = Kind.READ
_NO_SHAPE, _NO_SENDER = Shape(_READ, -1, 0), ProcessId("", "")

WEIGHT_BYTES = 1024
"""The size that counts as one operation in time estimates, because an insert may have many rows."""


class OperationBatch(msgspec.Struct, eq=False, gc=False):
    """Operations of one client, of any shapes, in log order.

    Attributes
    ----------
    work : Operations or sequence of Operation
    bytes_each : int
        The mean memory per operation.
    is_read : bool
        Whether it is known to contain only reads.
    each_s : float
        The mean estimated time per operation on arrival, excluding scans.
    arrival : int
        Its sequence number among the queued reads.
    n_admitted : int
        The length of the prefix that the next cycle takes.
    n, n_bytes : int
        The number of operations and their approximate memory.
    weight : float
        The number of operations that each counts as in time estimates; see `WEIGHT_BYTES`.
    shape, sender, last_position
        The shape of the first operation, the client, and the position of the last operation.
    entries : sequence
        The engine's input.
    """

    work: Operations | Sequence[Operation]
    bytes_each: int
    is_read: bool
    each_s: float = 0.0
    arrival: int = 0
    n_admitted: int = 0
    # Read often, so computed once in `__post_init__`.
    n: int = 0
    n_bytes: int = 0
    weight: float = 1.0
    shape: Shape = _NO_SHAPE
    sender: ProcessId = _NO_SENDER
    last_position: int = -1
    entries: Sequence[Entry] = ()

    def __post_init__(self) -> None:
        work = self.work
        self.n = n = len(work)
        self.n_bytes = n * self.bytes_each
        if self.bytes_each > WEIGHT_BYTES:
            self.weight = self.bytes_each / WEIGHT_BYTES
        if isinstance(work, Operations):
            self.shape, self.sender, self.entries = work.shape, work.sender, (work,)
            self.last_position = work.position.item(-1) if n else -1
        elif n:
            self.shape, self.sender, self.entries = work[0].shape, work[0].sender, work
            self.last_position = work[-1].position

    def __len__(self) -> int:
        return self.n

    @property
    def expected_s(self) -> float:
        """The estimated time on arrival."""
        return self.each_s * self.n

    def cut(self, start: int, stop: int) -> OperationBatch:
        """Return operations ``start:stop``."""
        work = self.work
        if start == 0 and stop == len(work):
            return self
        return self._with(work.cut(start, stop) if isinstance(work, Operations) else work[start:stop])

    def split_reads(self) -> list[OperationBatch]:
        """Split off the reads before the first write and after the last, grouped by shape."""
        work = self.work
        if isinstance(work, Operations) or len(work) == 1:
            return [self]
        writes = [index for index, each in enumerate(work) if each.shape.kind is not _READ]
        if not writes:
            return self._reads(work)
        start, stop = writes[0], writes[-1] + 1
        return [*self._reads(work[:start]), self.cut(start, stop), *self._reads(work[stop:])]

    def _reads(self, reads: Sequence[Operation]) -> list[OperationBatch]:
        by_shape: dict[int, list[Operation]] = {}
        for each in reads:
            by_shape.setdefault(id(each.shape), []).append(each)
        return [OperationBatch(group, self.bytes_each, True, self.each_s) for group in by_shape.values()]

    def without_reads(self, numbers: Collection[int]) -> tuple[OperationBatch, list[int]]:
        """Remove reads by number; returns the remainder and the numbers removed."""
        work = self.work
        if isinstance(work, Operations):
            removed = [number for number in work.number.tolist() if number in numbers] if self.is_read else []
            return self._with(work.keep(~np.isin(work.number, removed))) if removed else self, removed
        found = {each.number for each in work if each.number in numbers and each.shape.kind is _READ}
        return self._with([each for each in work if each.number not in found]) if found else self, [*found]

    def _with(self, work: Operations | Sequence[Operation]) -> OperationBatch:
        return OperationBatch(work, self.bytes_each, self.is_read, self.each_s, self.arrival)

    def split_admitted(self) -> tuple[OperationBatch, OperationBatch | None]:
        """Return the prefix that the next cycle takes, and the remainder."""
        n, self.n_admitted = self.n_admitted, 0
        return self.cut(0, n), self.cut(n, len(self)) if n < len(self) else None
