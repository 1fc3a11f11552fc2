"""The components behind `api.Administration`, which creates them for its first request."""

from collections.abc import Callable

from crescando.cluster.administration.events import EventLog
from crescando.cluster.administration.moves import MoveTracker
from crescando.cluster.administration.queries import AdminQueries
from crescando.cluster.administration.worker import Worker
from crescando.composition.backend.loop_backend import LoopBackend
from crescando.errors import ClosedError


class Services:
    """Creating them starts neither a thread nor a client.

    `connected` returns the administration's client, and `current` does so without connecting. `denial`
    returns why that client may not change the cluster, or an empty string.
    """

    def __init__(
        self,
        connected: Callable[[], LoopBackend],
        current: Callable[[], LoopBackend],
        denial: Callable[[], str],
    ) -> None:
        self.queries = AdminQueries(connected)
        self.event_log = EventLog(current)
        self.moves = MoveTracker(connected, self.queries, self.event_log, denial)
        self.worker = Worker(self.moves.poll, self.moves.fail_all)

    def close(self, timeout_s: float) -> None:
        """End the event streams, stop the worker and fail the moves that are awaited."""
        self.event_log.close()
        self.worker.close(timeout_s)
        self.moves.fail_all(ClosedError("the store was closed; the change is not cancelled"))
