"""Operations submitted together behave like those submitted one at a time."""

import asyncio
import threading
from collections import deque
from typing import Any

import pytest

import crescando
from crescando.client.futures.pending import Pending
from crescando.cluster.session.store import Session
from crescando.common import slices as stretches
from crescando.errors import ClosedError, LostError, RefusedError
from crescando.roles.protocol.requests import MultiPartRead, SchemaChanged, WriteOutcome
from crescando.types import Position
from tests.client.backend import EngineBackend
from tests.client.tables import FLIGHTS


def test_no_wait_is_lost_between_two_threads() -> None:
    n = 400
    for _ in range(20):
        batch = [Pending() for _ in range(n)]
        woken = threading.Semaphore(0)

        def wait(batch: list[Pending] = batch, woken: threading.Semaphore = woken) -> None:
            for place in range(n):
                batch[place].add_done_callback(lambda _: woken.release())

        waiter = threading.Thread(target=wait)
        waiter.start()
        for start in range(0, n, 40):
            Pending.notify_all(
                Pending.fulfil_all(batch[start : start + 40], [MultiPartRead(Position(0))] * 40)
            )
        waiter.join()
        assert all(woken.acquire(timeout=60) for _ in range(n))


@pytest.mark.parametrize("stretch", [1, 2, 3, 4, 100])
def test_refused_ones_are_sent_again_unasked(stretch: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stretches, "SLICE_SIZE", stretch)
    backend = EngineBackend()
    flights = Session(backend, atomic_statements=False).create_table(FLIGHTS)
    insert = flights.prepare_update("id = ?", "origin = ?")
    flights.insert([{"id": n} for n in range(4)]).result()
    backend.hold()
    handles = insert.many([(f"c{n}"[:2], n) for n in range(4)])
    backend.fail_next.extend([None, None, None, SchemaChanged("it changed")])
    backend.release()

    assert [row[0] for row in flights.select(["origin"], order_by="id").rows()] == ["c0", "c1", "c2", "c3"]
    assert [handle.result().affected for handle in handles] == [1, 1, 1, 1]


def test_a_session_that_closes_between_two_stretches_loses_no_handle(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stretches, "SLICE_SIZE", 2)
    backend = EngineBackend()
    flights = Session(backend, atomic_statements=False).create_table(FLIGHTS)
    flights.insert([{"id": n} for n in range(5)]).result()
    submit, n_batches = backend.submit_batch, 0

    def closes(*arguments: Any) -> None:
        nonlocal n_batches
        n_batches += 1
        if n_batches > 1:
            raise ClosedError("the session is closed")
        return submit(*arguments)

    monkeypatch.setattr(backend, "submit_batch", closes)
    update = flights.prepare_update("id = ?", "origin = ?")
    handles = update.many(deque([("c", n) for n in range(5)]))

    assert [handle.result().affected for handle in handles[:2]] == [1, 1]
    for handle in handles[2:]:
        with pytest.raises(ClosedError):
            handle.result()
    with pytest.raises(ClosedError):
        update.many([("d", 0), ("d", 1)])


def test_everything_one_handle_can_do_a_handle_of_many_can() -> None:
    with crescando.open() as store:
        table = store.create_table("t", like={"id": [1], "n": [0]}, primary_key="id")
        table.insert([{"id": n, "n": n} for n in range(50)]).result()
        read = table.prepare_select(["n"], "id = ?")
        add = table.prepare_update("id = ?", "n = n + ?")

        writes = add.many([(1, n) if n % 2 else (2, n) for n in range(50)])
        reads = read.many([(n,) for n in range(50)])

        writes[7].stable()
        assert [handle.result().affected for handle in writes] == [1] * 50
        assert [handle.number for handle in reads] == list(range(reads[0].number, reads[0].number + 50))
        assert all(handle.done() for handle in writes)
        assert writes[3].position == writes[3].result().position
        reads[9].cancel()
        assert [handle.result().rows() for handle in reversed(reads[10:])] == [
            [(n + 2 - n % 2,)] for n in reversed(range(10, 50))
        ]

        async def awaited() -> list[object]:
            return [each.rows() for each in await asyncio.gather(*read.many([(1,), (2,), (3,)]))]

        assert asyncio.run(awaited()) == [[(2,)], [(4,)], [(4,)]]
        mixed = store.submit_many([read.bind((1,)), add.bind((5, 1)), read.bind((1,))])
        assert [mixed[0].result().rows(), mixed[2].result().rows()] == [[(2,)], [(7,)]]
        assert isinstance(mixed[1]._operations[0].peek(), WriteOutcome)


def test_a_batch_that_is_refused_whole_sends_nothing() -> None:
    backend = EngineBackend()
    flights = Session(backend, atomic_statements=False).create_table(FLIGHTS)
    flights.insert({"id": 1}).result()
    read = flights.prepare_select(["id"], "id = ?")
    backend.hold()
    handles = read.many([(1,), (2,)])
    backend.fail_next.extend([RefusedError("no"), LostError("gone")])
    backend.release()

    with pytest.raises(RefusedError):
        handles[0].result()
    with pytest.raises(LostError):
        handles[1].result()
