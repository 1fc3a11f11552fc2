"""A storage process's part in the check of a client's partitioner (`composition.backend.partitioners`)."""

from collections.abc import Iterator

import numpy as np

from crescando.compute.statement.shape import Column
from crescando.engine.base import Engine
from crescando.roles.protocol.samples import SampleReply, SampleRequest
from crescando.roles.storage.bulk.migration_worker import TimeBudget
from crescando.schema import DataType
from crescando.types import ProcessId

SAMPLES_MAX = 256
"""A client with more unanswered requests is disconnected."""

KEY_BYTES = 128
"""A sample of longer strings is thinned, which bounds the size of the reply."""


class SampleJob:
    """Samples a table in cycles of maintenance, once the log is executed up to position `after`."""

    def __init__(self, client: ProcessId, request: SampleRequest, after: int) -> None:
        self.client, self.after = client, after
        self.reply: SampleReply | None = None
        self._request = request
        self._steps: Iterator[None] | None = None

    def advance(self, engine: Engine, budget: TimeBudget) -> None:
        """Continue until there is a `reply`, or the time is used up."""
        if self._steps is None:
            self._steps = self._sample(engine)
        budget.run(self._steps)

    def _sample(self, engine: Engine) -> Iterator[None]:
        request, parts = self._request, []
        if (sample := getattr(engine, "sample_positions", None)) is None:
            self.reply = SampleReply(request.request, None)
            return
        for keys, positions in sample(request.table, abs(request.seed), request.is_thorough):
            if len(keys):
                parts.append(_thinned(keys, Column(DataType.INT64, positions.view(np.int64))))
            yield
        self.reply = SampleReply(request.request, tuple(parts))


def _thinned(keys: Column, positions: Column) -> tuple[Column, Column]:
    step = keys.strings.n_bytes // (KEY_BYTES * max(len(keys), 1_024))
    if step < 2:
        return keys, positions
    strings = keys.strings.take(keys.values[::step])
    thinned = Column(keys.type, np.arange(len(strings), dtype=np.int32), None, strings)
    return thinned, Column(positions.type, positions.values[::step].copy())
