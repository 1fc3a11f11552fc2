"""Stop the reads of a cycle inside a block; see `compute.guard`."""

from collections.abc import Collection, Iterator, Sequence

from crescando.engine.base import Cancelled
from crescando.engine.memory import Reservation
from crescando.engine.scan.match.group import ShapeGroup
from crescando.types import ProcessId

LATE_CHECKS_MAX = 8
"""A block may continue for so many checks after a cancellation. Other reads then keep their work."""


class ReadsCancelled(Exception):  # noqa: N818  # A signal to repeat a cycle, not a fault.
    """A block takes long, and some of its reads have been cancelled; no result has been reported."""


class CycleGuard:
    """The `Guard` of one thread of a cycle.

    A scan drops cancelled reads between blocks, so it is interrupted only if the current block drags on.
    Reads that `has_only_totals` are never denied memory: the checks of commits are such reads, and must have
    the same result on every replica. `expressions.batches` bounds what they need.
    """

    def __init__(
        self,
        groups: Sequence[ShapeGroup],
        reservation: Reservation,
        cancelled: Cancelled | None,
        *,
        may_wait: bool,
    ) -> None:
        self._groups, self._reservation = groups, reservation
        self._cancelled, self._may_wait = cancelled, may_wait
        self._known: Collection[tuple[ProcessId, int]] = ()
        self._n_late_checks = 0

    def begin_block(self, known: Collection[tuple[ProcessId, int]]) -> None:
        """Note the cancelled reads that the next block leaves out."""
        self._known, self._n_late_checks = known, 0

    def check(self) -> None:
        """See `Guard.check`."""
        self._reservation.check()
        latest = self._known if self._cancelled is None else self._cancelled()
        if latest is self._known:
            return
        self._n_late_checks += 1
        if self._n_late_checks == 1 and all(name in latest for name in self._names()):
            raise ReadsCancelled
        if self._n_late_checks >= LATE_CHECKS_MAX:
            if any(name in latest and name not in self._known for name in self._names()):
                raise ReadsCancelled
            self.begin_block(latest)

    def _names(self) -> Iterator[tuple[ProcessId, int]]:
        for members in (group.members for group in self._groups if group.plan.is_read):
            senders = map(members.senders.__getitem__, members.sender.tolist())
            yield from zip(senders, members.number.tolist(), strict=True)

    def claim(self, n_bytes: int) -> None:
        """See `Guard.claim`."""
        self.check()
        if any(group.plan.is_read and not group.plan.shape.has_only_totals for group in self._groups):
            self._reservation.claim(n_bytes, may_wait=self._may_wait)
