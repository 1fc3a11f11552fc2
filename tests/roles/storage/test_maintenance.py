"""Maintenance has short cycles of its own, a limited share while clients work, and always finishes."""

from collections import Counter
from typing import Any

import numpy as np
import pytest

from crescando.engine.base import TransferChunk
from crescando.engine.scan.bulk.pinned import ScanPinnedRead
from crescando.roles.protocol.messages import PinReply, PinRequest, SizeReply, SizeRequest
from crescando.roles.protocol.migration import TransferId
from crescando.roles.storage.bulk.migration_worker import (
    ExportChunks,
    ImportChunks,
    OpenShadow,
    TakeSnapshot,
    TransferWorker,
)
from crescando.roles.storage.maintenance import MaintenanceWork
from crescando.roles.storage.persistence import Checkpoint, JournalStatus, Persistence
from crescando.routing.control import HaveLoad, LoadId, MessageId, Ready, Sync
from crescando.types import FULL_RING, ProcessId
from tests.roles.stage import sent
from tests.roles.storage.bulk.test_pins import PinDesk, fetch
from tests.roles.storage.test_core import ALICE, BOB, Desk, insert

PIECE_S, IDLE_S = 0.003, 0.005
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


def cycles(n: int) -> Busy:
    """Do cycles in which a process sends two copies and receives one."""
    engine: Any = Busy()
    areas = TransferWorker()
    for copy in SENT:
        areas.apply(TakeSnapshot(copy, (FULL_RING,), 1), engine)
    areas.apply(OpenShadow(RECEIVED, (FULL_RING,), (FULL_RING,), ()), engine)
    hands: tuple[ImportChunks, ...] = (ImportChunks(RECEIVED, (PIECE,) * n * 9, is_last=False),)
    for turn in range(n):
        makes = tuple(ExportChunks(copy, 0, 1 << 30) for copy in SENT)
        MaintenanceWork(turn, IDLE_S, 1, makes, hands).run(engine, areas, None, engine.clock)
        for made in areas.take_result(measures=False).exported:
            engine.done[f"sent {made.transfer_id.number}"] += len(made.chunks)
        hands = ()
    busy: Busy = engine
    return busy


def test_a_cycle_overruns_by_at_most_a_step_and_every_transfer_advances() -> None:
    n = 60
    engine = cycles(n)

    assert IDLE_S * n - PIECE_S <= engine.now_s <= (IDLE_S + PIECE_S) * n
    assert all(engine.done[copy] >= n // 6 for copy in ("sent 0", "sent 1", "received")), engine.done


@pytest.mark.parametrize(
    ("interval_s", "operations_s", "is_repair", "low", "high"),
    [
        (None, 0, False, 0.99, 1.01),
        (0.02, 0.001, False, 0.7, 0.95),
        (0.001, 0.002, False, 0.15, 0.3),
        (0.001, 0.05, False, 0.15, 0.3),
        (0.001, 0.2, False, 0.2, 0.35),
        (0.001, 1.0, False, 0.06, 0.11),
        (0.001, 0.05, True, 0.33, 0.5),
    ],
)
def test_the_share_of_maintenance(interval_s, operations_s, is_repair, low, high, monkeypatch):
    desk, n_ranges = Desk(), 100
    desk.run()
    desk.core.transfers.is_repairing = is_repair

    def weigh(scope, *, may_sample):
        desk.now_s += PIECE_S
        return 1, 1

    monkeypatch.setattr(desk.engine, "weigh", weigh)
    desk.core.on_message(BOB, SizeRequest(1, (FULL_RING,) * n_ranges), desk.now_s)
    number, arrival_s = 1, 0.0 if interval_s else np.inf
    while not sent(output := desk.flush(), SizeReply, to=BOB):
        assert desk.now_s < 10
        if desk.work:
            work, began_s = desk.work.pop(), desk.now_s
            result = work.run(desk.engine, lambda: desk.now_s)
            assert desk.now_s - began_s <= (0 if work.operations else IDLE_S + PIECE_S)
            result.took_s = operations_s if work.operations else 0
            desk.now_s += result.took_s
            desk.core.on_executed(result, desk.now_s)
        else:
            desk.now_s = min(output.wake_at_s, arrival_s)
        if desk.now_s >= arrival_s:
            number, arrival_s = number + 1, arrival_s + interval_s
            desk.deliver(ALICE, number, insert(number))
    assert low < n_ranges * PIECE_S / desk.now_s < high


def test_maintenance_pauses_for_a_client_that_fetches_pages(monkeypatch):
    desk, n_ranges = PinDesk(), 100
    pin = desk.pin(2)
    desk.run()

    def weigh(scope, *, may_sample):
        desk.now_s += PIECE_S
        return 1, 1

    def look(read, original=ScanPinnedRead.look):
        desk.now_s += PIECE_S
        return original(read)

    monkeypatch.setattr(desk.engine, "weigh", weigh)
    monkeypatch.setattr(ScanPinnedRead, "look", look)
    desk.core.on_message(BOB, SizeRequest(1, (FULL_RING,) * n_ranges), desk.now_s)
    desk.core.on_message(ALICE, PinRequest(1, fetch(pin)), desk.now_s)
    while not sent(output := desk.flush(), SizeReply, to=BOB):
        assert desk.now_s < 10
        if sent(output, PinReply, to=ALICE):
            desk.core.on_message(ALICE, PinRequest(1, fetch(pin)), desk.now_s)
        elif desk.work:
            result = desk.work.pop().run(desk.engine, lambda: desk.now_s)
            desk.core.on_executed(result, desk.now_s)
        else:
            desk.now_s = output.wake_at_s
    assert 0.15 < n_ranges * PIECE_S / desk.now_s < 0.35


def test_maintenance_finishes_the_upkeep_that_an_operation_leaves(monkeypatch):
    desk, steps = Desk(), [True] * 5
    desk.run()
    (stored,) = desk.engine.tables_to_change().values()
    monkeypatch.setattr(stored, "advance_upkeep", lambda: bool(steps) and steps.pop())
    stored.untidy.add(stored.schema.id)
    desk.deliver(ALICE, 2, insert(2))
    desk.run()
    assert not steps
    assert not desk.engine.untidy


def test_one_checkpoint_covers_all_transfers_of_a_change():
    steps, submitted = [], []
    persistence = Persistence(steps.append, submitted.append)
    for number, receiving in enumerate([{CHANGE}, {MessageId(BOB, 9)}]):
        assert not steps
        persistence.submit(Ready(CHANGE, number))
        persistence.advance(acknowledged=0, is_alone=False, receiving=receiving)
    assert (steps, submitted) == ([Checkpoint()], [])
    persistence.on_cycle(steps, 1)
    persistence.on_executed(JournalStatus())
    assert submitted == [Ready(CHANGE, 0), Ready(CHANGE, 1)]


def test_a_load_waits_for_its_checkpoint_but_not_for_the_previous_trim():
    steps, submitted, have = [], [], HaveLoad(LoadId(BOB, 1), b"")
    persistence = Persistence(steps.append, lambda message: submitted.append(message) or len(submitted))

    def cycle(**status):
        persistence.on_cycle(steps, 1)
        steps.clear()
        persistence.on_executed(JournalStatus(**status))
        persistence.advance(acknowledged=0, is_alone=False)

    cycle(is_due=True)
    cycle()
    persistence.submit(have)
    cycle(unsaved_loads=frozenset({str(have.load)}))
    assert (steps, submitted) == ([Checkpoint()], [Sync()])
    cycle()
    cycle()
    assert have in submitted
