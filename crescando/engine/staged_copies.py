"""Obtain the staged rows of a load from an engine plug-in that cannot pin them itself.

They come from a range snapshot. Without that capability, no rows ever move, so the adapter keeps the chunks
that it passes on.
"""

from collections.abc import Iterable, Iterator

import numpy as np

from crescando.compute.statement.load_steps import Abort, Begin, Commit, LoadStep, Publish, Stage
from crescando.compute.statement.operations import Entry
from crescando.compute.statement.partition import row_positions
from crescando.compute.statement.shape import Column
from crescando.engine.base import Image, TransferChunk
from crescando.engine.load_state import pack_attempt, pack_row
from crescando.schema import DataType, TableSchema


def staged_in(image: Image, load: str) -> Iterator[TransferChunk]:
    """Yield a load's chunks of a range snapshot, and close that."""
    try:
        yield from (chunk for chunk in map(image.chunk, range(image.n_chunks)) if chunk.load == load)
    finally:
        image.close()


class StagedCopies:
    """The steps of the open loads."""

    def __init__(self) -> None:
        self._loads: dict[str, tuple[Begin, list[Stage]]] = {}

    def note(self, entries: Iterable[Entry]) -> None:
        """Record the load steps of a batch."""
        for work in (each.work for each in entries if isinstance(each, LoadStep)):
            if isinstance(work, Begin):
                self._loads[work.load] = work, []
            elif isinstance(work, Stage) and work.load in self._loads:
                self._loads[work.load][1].append(work)
            elif isinstance(work, Abort | Commit | Publish):
                self._loads.pop(work.load, None)

    def chunks(self, load: str, table: TableSchema) -> Iterator[TransferChunk]:
        """Yield the rows of a load into a table, including those of key ranges that are not owned."""
        if load not in self._loads:
            return
        begin, stages = self._loads[load]
        for stage in stages:
            positions = row_positions(table, begin.columns, stage.columns)
            attempts = np.full(len(positions), pack_attempt(stage.partition, stage.attempt))
            numbers = pack_row(stage.chunk, 0) + np.arange(len(positions))
            order = Column(DataType.INT64, attempts), Column(DataType.INT64, numbers)
            yield TransferChunk(table.id, table.version, positions, (*stage.columns, *order), load)
