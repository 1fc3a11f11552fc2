"""How much of a cycle copies may take: half as long as the operations, on average, and each copy its turn."""

from __future__ import annotations

from collections import Counter
from typing import Any

import numpy as np
import pytest

from crescando.engine.base import TransferChunk
from crescando.protocol.migration import TransferId
from crescando.roles.storage.bulk.migration_worker import (
    ExportChunks,
    ImportChunks,
    OpenShadow,
    TakeSnapshot,
    TransferWorker,
)
from crescando.roles.storage.cycles import BULK_SHARE, TransferWork
from crescando.routing.control import MessageId
from crescando.types import FULL_RING, ProcessId

PIECE_S, OPERATIONS_S, IDLE_S = 0.003, 0.002, 0.005
PIECE = TransferChunk(1, 1, np.zeros(1, np.uint64), ())
CHANGE = MessageId(ProcessId("client", "c", 1), 2)
SENT = (TransferId(CHANGE, 0), TransferId(CHANGE, 1))
RECEIVED = TransferId(CHANGE, 2)


class Busy:
    """An engine, and an image of it, of which each piece takes a while."""

    n_chunks = n_rows = n_bytes = 1 << 20

    def __init__(self) -> None:
        self.now_s = 0.0
        self.done: Counter[str] = Counter()

    def clock(self) -> float:
        return self.now_s

    def shadow(self, _: Any) -> Busy:
        return self

    def image(self, _: Any) -> Busy:
        return self

    def chunk(self, _: int) -> TransferChunk:
        self.now_s += PIECE_S
        return PIECE

    def import_chunk(self, _: TransferChunk) -> None:
        self.now_s += PIECE_S
        self.done["received"] += 1

    def statistics(self) -> dict[str, int]:
        return {"bytes": 0}


def cycles(n: int, operations_s: float | None) -> Busy:
    """Do cycles in which a process sends two copies and receives one."""
    engine: Any = Busy()
    areas = TransferWorker()
    for copy in SENT:
        areas.apply(TakeSnapshot(copy, (FULL_RING,), 1), engine)
    areas.apply(OpenShadow(RECEIVED, (FULL_RING,), (FULL_RING,), ()), engine)
    hands: tuple[ImportChunks, ...] = (ImportChunks(RECEIVED, (PIECE,) * n * 9, is_last=False),)
    for _ in range(n):
        makes = tuple(ExportChunks(copy, 0, 1 << 30) for copy in SENT)
        work = TransferWork(areas, makes, hands, IDLE_S, 1)
        for made in work.run(engine, engine.clock, operations_s, measures=False).exported:
            engine.done[f"sent {made.transfer_id.number}"] += len(made.chunks)
        hands = ()
    busy: Busy = engine
    return busy


def test_operations_keep_their_share_and_every_copy_advances() -> None:
    n = 300
    engine = cycles(n, OPERATIONS_S)

    assert BULK_SHARE * OPERATIONS_S * n - PIECE_S <= engine.now_s <= BULK_SHARE * OPERATIONS_S * n + PIECE_S
    n_pieces = sum(engine.done.values())
    assert all(engine.done[copy] >= n_pieces // 6 for copy in ("sent 0", "sent 1", "received")), engine.done


@pytest.mark.parametrize("operations_s", [None, 10.0])
def test_a_cycle_works_no_longer_on_copies_than_whoever_comes_may_wait(operations_s: float | None) -> None:
    n = 60
    engine = cycles(n, operations_s)

    assert IDLE_S * n - PIECE_S <= engine.now_s <= (IDLE_S + PIECE_S) * n
    assert all(engine.done[copy] >= n // 6 for copy in ("sent 0", "sent 1", "received")), engine.done
