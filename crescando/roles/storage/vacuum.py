"""A storage process's part in ``VACUUM``: the engine frees deleted values, and then the files lose them."""

from collections.abc import Iterator
from typing import cast

from crescando.engine.base import Engine, ReclaimingEngine, VacuumingEngine
from crescando.roles.protocol.vacuum import VacuumReply, VacuumRequest
from crescando.roles.storage.bulk.migration_worker import TimeBudget
from crescando.roles.storage.persistence import Persistence
from crescando.types import ProcessId

VACUUMS_MAX = 256
"""A client with more unanswered requests is disconnected."""


class VacuumJob:
    """Runs in cycles of maintenance, once the log is executed up to position `after`."""

    def __init__(self, client: ProcessId, request: VacuumRequest, after: int) -> None:
        self.client, self.after = client, after
        self.needs_engine = True
        self._request = request
        self._skipped: list[int] = []
        self._steps: Iterator[None] | None = None
        self._checkpoint: int | None = None

    def advance(self, engine: Engine, budget: TimeBudget) -> None:
        """Continue in the scan thread while there is time."""
        if self._steps is None:
            self._steps = self._vacuum(engine)
        budget.run(self._steps)

    def reply(self, persistence: Persistence | None) -> VacuumReply | None:
        """Return the reply once all is done. Call it in the event loop, since it requests the checkpoint."""
        if self.needs_engine:
            return None
        if persistence is not None:
            if self._checkpoint is None:
                self._checkpoint = persistence.request_purge()
            if persistence.n_trimmed < self._checkpoint:
                return None
        return VacuumReply(self._request.request, tuple(self._skipped))

    def _vacuum(self, engine: Engine) -> Iterator[None]:
        if hasattr(type(engine), "vacuum"):  # The adapter of a plug-in forwards any attribute.
            for table in self._request.tables:
                if not (yield from cast("VacuumingEngine", engine).vacuum(table)):
                    self._skipped.append(table)
        elif isinstance(engine, ReclaimingEngine):
            engine.reclaim()
        self.needs_engine = False
