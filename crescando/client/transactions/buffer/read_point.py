"""Keep a transaction that has not written valid as of its latest read, so that later writes cannot abort it.

This applies to a transaction without a level, whose statements read the latest state. Any read may be its
last, so each must be shown to hold at a log position where all earlier reads hold too.

While the earlier reads are few, they are repeated with each statement. That costs quadratic time, so beyond
`BUDGET` they are validated once on a snapshot, and later reads only there. A read that sees a newer commit
causes a new snapshot. If the reads do not hold together, the commit validates them as usual.
"""

from collections.abc import Collection, Sequence

from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.together import are_consecutive
from crescando.client.futures.pending import Pending
from crescando.client.futures.waiting import Steps
from crescando.client.transactions.buffer.overlay import Overlay
from crescando.client.transactions.buffer.reads import TRIES, RecordedRead
from crescando.client.transactions.sender import Sender
from crescando.errors import ReadLostError, SnapshotExpiredError

BUDGET, SCAN_COST = 16, 8
"""The cost up to which earlier reads are repeated with a statement, and that of a scan; a lookup costs 1."""

Repeats = list[tuple[RecordedRead, Pending]]


class ReadPoint:
    """Finds a log position at which all reads of a transaction hold. `overlays` is a live view."""

    def __init__(self, sender: Sender, overlays: Collection[Overlay]) -> None:
        self._sender, self._overlays = sender, overlays
        self._on_snapshot: Sender | None = None
        self._valid: set[RecordedRead] = set()
        """Reads that hold at one position, which is that of the snapshot if there is one."""
        self._is_closed = False

    def _reads(self) -> list[RecordedRead]:
        return [read for overlay in self._overlays for read in overlay.reads.completed]

    @property
    def is_found(self) -> bool:
        """Whether the transaction can commit without writes at a position that has been validated."""
        return self._valid.issuperset(self._reads())

    def start(self) -> Repeats:
        """Repeat the earlier reads if they are few. Call it just before a query submits its own."""
        if self._is_closed or self._on_snapshot is not None or not (reads := self._reads()):
            return []
        if _cost(reads) > BUDGET:
            return []
        return list(zip(reads, self._sender.send([x.repeat for x in reads], may_defer=True), strict=True))

    def advance(self, repeats: Repeats) -> Steps[None]:
        """Extend the validation to the reads of the statement that has just run."""
        if self._is_closed or self.is_found:
            return
        reads = self._reads()
        try:
            holds = yield from self._validate(reads, repeats)
        except SnapshotExpiredError, ReadLostError:
            holds = False
        if holds:
            self._valid = set(reads)
        else:
            self.close()

    def _validate(self, reads: list[RecordedRead], repeats: Repeats) -> Steps[bool]:
        if self._on_snapshot is None and _cost(self._valid) <= BUDGET:
            for _ in range(1 + TRIES):
                if not (yield from _hold(repeats)):
                    return False
                repeated = {read: (sent.result().position,) for read, sent in repeats}
                if are_consecutive([at for read in reads for at in repeated.get(read) or read.positions]):
                    return True
                repeats = _repeat(self._sender, reads)
        return (yield from self._validate_on_snapshot(self._sender.home, reads))

    def _validate_on_snapshot(self, home: Dispatcher, reads: list[RecordedRead]) -> Steps[bool]:
        sender = self._on_snapshot = self._on_snapshot or Sender(home)
        new = [each for each in reads if each not in self._valid]
        if sender.snapshot is not None and (yield from _hold(_repeat(sender, new))):
            return True
        yield from sender.take_snapshot()
        return sender.snapshot is not None and (yield from _hold(_repeat(sender, reads)))

    def forget_others(self) -> None:
        """Forget the reads that the transaction has withdrawn."""
        self._valid.intersection_update(self._reads())

    def close(self) -> None:
        """Stop validating, because the transaction has written or ended, or its reads have changed."""
        self._is_closed = True
        if self._on_snapshot is not None:
            self._on_snapshot.close()


def _cost(reads: Collection[RecordedRead]) -> int:
    return sum(1 if each.is_lookup else SCAN_COST for each in reads)


def _repeat(sender: Sender, reads: Sequence[RecordedRead]) -> Repeats:
    return list(zip(reads, sender.send([each.repeat for each in reads]), strict=True))


def _hold(repeats: Repeats) -> Steps[bool]:
    yield from (sent for _, sent in repeats)
    return all(sent.exception() is None and read.agrees_with(sent.result()) for read, sent in repeats)
