"""Reads that see one state, because no other operation lies between their log positions.

SQL statements that read several tables use them through `handles.read_together`. The reads of one submission
receive consecutive positions. A session can split them between two submissions, so the positions are verified
and the reads repeated, up to `ATTEMPTS` times; then `ConflictError` is raised.
"""

from collections.abc import Sequence

from crescando.client.execution.backend import Backend
from crescando.client.futures.pending import Pending
from crescando.client.futures.waiting import Steps
from crescando.errors import (
    ConflictError,
    ReadCancelledError,
    RefusedError,
    TableChangedError,
)
from crescando.roles.protocol.requests import ReadOutcome, Request, SchemaChanged

ATTEMPTS = 16
"""Attempts to place the reads of one statement at consecutive positions."""

SCATTERED = (
    "the reads of the statement were too large to run at one log position while other sessions were active; "
    "pass fewer values, or run it again"
)


def are_consecutive(positions: Sequence[int]) -> bool:
    """Return whether log positions have no gap; those of different instances normally have one."""
    # The reads of a snapshot share one position.
    return max(positions) - min(positions) < len(set(positions))


class ConsistentReads:
    """Several reads for consecutive log positions. Nothing is sent before `outcome_steps` runs."""

    def __init__(self, backend: Backend, requests: Sequence[Request], sessions: tuple[int, ...] = ()) -> None:
        self._backend, self._requests, self._sessions = backend, requests, sessions
        self._sent: tuple[Pending, ...] = ()
        self._is_cancelled = False

    def cancel(self) -> None:
        """Cancel the reads; any thread may call this."""
        self._is_cancelled = True
        if waiting := tuple(each for each in self._sent if not each.done()):
            self._backend.cancel(waiting)

    def outcome_steps(self) -> Steps[list[ReadOutcome]]:
        """Send the reads until their positions are consecutive, yielding each promise to wait for.

        Return their outcomes, or raise `ConflictError` after `ATTEMPTS` attempts.
        """
        for _ in range(ATTEMPTS):
            sent = tuple(Pending(sessions=self._sessions, is_concurrent=True) for _ in self._requests)
            self._backend.submit_batch(self._requests, sent)
            self._sent = sent
            if self._is_cancelled:
                self.cancel()
                raise ReadCancelledError("the statement was cancelled")
            yield from sent
            try:
                outcomes: list[ReadOutcome] = [each.result() for each in sent]
            except (SchemaChanged, RefusedError) as error:
                yield (refreshed := self._backend.catalog.refresh())
                known = list(refreshed.result().values())
                if isinstance(error, RefusedError) and all(x.schema in known for x in self._requests):
                    raise
                raise TableChangedError from None
            if are_consecutive([each.position for each in outcomes]):
                return outcomes
        raise ConflictError(SCATTERED)
