"""The end of a shared directory's holder: known outcomes after its death, and exits that stall nobody."""

import asyncio
import os
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from random import Random
from subprocess import PIPE
from types import SimpleNamespace

import pytest

import crescando
from crescando.cluster import handover
from crescando.cluster.handover import Phase, Stage, State, Status
from crescando.composition.durability import receipts
from crescando.engine.write_results import Count, Written
from crescando.errors import OperationError, RowsRejectedError
from crescando.types import FULL_RING, ProcessId
from tests.cluster.test_shared import holder_process, path, repeating, value, wait_until
from tests.scale import scaled

__all__ = ["path"]

DYING = """
from crescando.composition.durability.log import LogWriter
append, n_left = LogWriter.append, {n_records}
def dying(log, record, sync):
    global n_left
    n_left -= bool(record.entries)
    if n_left or {is_logged}:
        n_bytes = append(log, record, sync=sync)
    return n_bytes if n_left else os._exit(0)
LogWriter.append = dying
print("ready", flush=True)
sys.stdin.readline()
"""

INCREMENT = "UPDATE counters SET n = n + 1 WHERE id = 1 RETURNING n, id > 0"
"""Its outputs cannot fail, so it needs no transaction, and its receipt has the returned row."""


def instruct(holder, code):
    print(f"exec({code!r})", file=holder.stdin, flush=True)
    assert holder.stdout.readline() == "ready\n"


def die_at_record(holder, *, is_logged, n_records=1):
    instruct(holder, DYING.format(n_records=n_records, is_logged=is_logged))


def never_holding(path, **options):
    store = crescando.open(path, shared=True, **options)
    store.cluster._participant._locks.try_to_hold = lambda: False
    return store


@pytest.mark.parametrize("is_logged", [False, True])
def test_a_write_in_flight_takes_effect_once(path, is_logged):
    with holder_process(path) as holder, crescando.open(path, shared=True) as store:
        die_at_record(holder, is_logged=is_logged)
        result = store.sql(INCREMENT)
        assert (result.affected, result.returned.rows()) == (1, [(1, True)])
        assert store.cluster.is_holder
        assert value(store, "SELECT sum(n) FROM counters") == 1


SLOW_OPENING = """
import sys, time, crescando
from crescando.cluster.sharing_locks import SharingLocks
report = SharingLocks.report_outcomes
def slowly(locks, recovery):
    print("opening", flush=True)
    time.sleep(5)
    report(locks, recovery)
SharingLocks.report_outcomes = slowly
with crescando.open(sys.argv[1], shared=True):
    sys.stdin.readline()
"""


def test_calls_wait_for_a_successor_that_reads_many_rows(path, monkeypatch):
    command = [sys.executable, "-c", SLOW_OPENING, str(path)]
    with ExitStack() as stack:
        with holder_process(path) as holder:
            store = stack.enter_context(never_holding(path))
            holder.kill()
        successor = stack.enter_context(subprocess.Popen(command, stdin=PIPE, stdout=PIPE, text=True))
        assert successor.stdout.readline() == "opening\n"
        with monkeypatch.context() as patch, ThreadPoolExecutor(1) as thread:
            patch.setattr("crescando.client.futures.waiting.OUTAGE_S", 4.0)
            patch.setattr("crescando.composition.backend.reconnecting.HOLD_S_MIN", 0.0)
            patch.setattr("crescando.cluster.shared.JOIN_S", 0.0)
            joining = thread.submit(never_holding, path)
            assert store.sql(INCREMENT).affected == 1
            joining.result().close()
        store.close()


def test_a_lost_receipt_is_detected(path, monkeypatch):
    monkeypatch.setattr(receipts.Outcomes, "of", lambda *_: [])
    with pytest.raises(AssertionError):
        test_a_write_in_flight_takes_effect_once(path, is_logged=True)


@pytest.mark.parametrize("is_logged", [False, True])
def test_ddl_in_flight_takes_effect_once(path, is_logged):
    with holder_process(path) as holder, crescando.open(path, shared=True) as store:
        die_at_record(holder, is_logged=is_logged)
        store.sql("CREATE TABLE late (n INT)")
        assert "late" in store.tables()


@pytest.mark.parametrize(("is_atomic", "n_written"), [(True, 0), (False, 1)])
def test_rejected_rows_are_reported_after_the_death(path, is_atomic, n_written):
    with (
        holder_process(path) as holder,
        crescando.open(path, shared=True, atomic_statements=is_atomic) as store,
    ):
        die_at_record(holder, is_logged=True)
        with pytest.raises(RowsRejectedError) as raised:
            store.sql("INSERT INTO counters VALUES (3, 0), (4, 0)")
        assert (raised.value.affected, raised.value.key) == (n_written, (3,))
        assert value(store, "SELECT count(*) FROM counters") == 3 + n_written


def test_an_outcome_that_the_successor_cannot_report_is_unknown(path, monkeypatch):
    monkeypatch.setattr("crescando.cluster.sharing_locks.recovered_receipts", lambda _: b"")
    with holder_process(path) as holder, crescando.open(path, shared=True) as store:
        die_at_record(holder, is_logged=True)
        with pytest.raises(OperationError) as raised:
            store.sql(INCREMENT)
        assert (raised.value.applied, value(store, "SELECT sum(n) FROM counters")) == ("unknown", 1)


def test_a_write_whose_receipt_omits_its_rows_takes_effect_once(path):
    with holder_process(path) as holder, crescando.open(path, shared=True) as store:
        limit = "from crescando.composition.durability import receipts; receipts.RETURNED_BYTES_MAX = 0"
        instruct(holder, limit + DYING.format(n_records=1, is_logged=True))
        with pytest.raises(OperationError) as raised:
            store.sql(INCREMENT)
        assert (raised.value.applied, value(store, "SELECT sum(n) FROM counters")) == ("yes", 1)


def test_an_outcome_outlasts_checkpoints_and_holders(path, monkeypatch):
    monkeypatch.setattr(handover, "SILENT_S", 0.1)
    monkeypatch.setattr("crescando.roles.storage.reporting.Reporter.take_to_send", lambda _: [])
    with crescando.open(path, shared=True) as holder, never_holding(path) as store:
        locks = store.cluster._participant._locks
        monkeypatch.setattr(locks, "attach", lambda _: None)
        monkeypatch.setattr(locks, "report", lambda *_: None)
        written = store.table("counters").update("id = 1", "n = n + 1")
        written.stable()
        holder.close()
        for _ in range(2):
            crescando.open(path, shared=True).close()
        monkeypatch.undo()
        with crescando.open(path, shared=True):
            assert written.result().affected == value(store, "SELECT sum(n) FROM counters") == 1


def test_the_outcomes_of_a_forgotten_client_are_unknown():
    book, member = receipts.ReceiptBook(), ProcessId("client", "lasting")
    clients = [ProcessId("client", "brief", number) for number in range(receipts.EXPELLED_MAX + 1)]
    for position, client in enumerate(clients, 1):
        book.add_writes(client, Written.of(2, position, [Count(FULL_RING, 1, 0)]))
        book.follow_members(member, position, member.__eq__)
    outcomes = receipts.Outcomes(b"\x91" + book.encoded())  # A list of one.
    assert outcomes.of(clients[0], joined=0, lowest=2) is None
    assert len(outcomes.of(clients[1], joined=0, lowest=2)) == 1
    assert outcomes.of(member, joined=0, lowest=2) == []


def test_concurrent_work_is_neither_lost_nor_repeated(path):
    random = Random(1)

    def transfer(tx):
        tx.sql(
            "UPDATE counters SET n = ? WHERE id = 2", [value(tx, "SELECT n FROM counters WHERE id = 2") + 1]
        )

    def pipeline(n):
        table = store.table("counters")
        writes = [table.update("id = 3 AND n = ?", "n = n + 1", [20 * n + step]) for step in range(20)]
        assert [each.result().affected for each in writes] == [1] * 20

    def increment(n):
        assert store.sql(INCREMENT).returned.rows() == [(n + 1, True)]

    actions = (
        increment,
        *[lambda _: store.run_transaction(transfer)] * 2,
        pipeline,
        lambda n: store.sql("INSERT INTO notes (tag) VALUES (?)", [n]),
        lambda _: store.sql("SELECT sum(n) FROM counters"),
    )
    with ExitStack() as stack:
        holder = stack.enter_context(holder_process(path))
        store = stack.enter_context(never_holding(path))
        with repeating(*actions) as (counts, await_progress):
            for _ in range(scaled(4, 60)):
                await_progress()
                die_at_record(holder, is_logged=random.random() < 0.5, n_records=random.randint(2, 20))
                holder.wait(30)
                holder = stack.enter_context(holder_process(path))
        expected = [(counts[0],), (counts[1] + counts[2],), (20 * counts[3],)]
        assert store.sql("SELECT n FROM counters ORDER BY id").rows() == expected
        assert value(store, "SELECT count(*) FROM notes") == counts[4]


def test_a_holder_serves_those_that_were_waiting(path):
    with crescando.open(path, shared=True) as first, never_holding(path) as store:
        table = store.table("counters")
        first.close()
        for _ in range(3):
            wait_until(lambda: store.cluster._participant._is_orphaned)
            written = table.update("id = 1", "n = n + 1")
            crescando.open(path, shared=True).close()
            assert written.result(5).affected == 1


@pytest.mark.parametrize("connecting_s", [0.2, 1.0])
@pytest.mark.parametrize("busy_until_s", [0.0, 3.0])
def test_a_stream_of_short_jobs_does_not_keep_a_holder(monkeypatch, connecting_s, busy_until_s):
    clock, phases, arrivals_s = SimpleNamespace(now_s=0.0), [Phase(1)], [-0.1]

    def sleep(seconds):
        clock.now_s += seconds
        if not phases[-1].is_paused and clock.now_s > arrivals_s[-1] + connecting_s / 3:
            arrivals_s.append(clock.now_s)

    def statuses():
        jobs = [Status(1, 0, State.WAITING, x, x) for x in arrivals_s if clock.now_s < x + connecting_s]
        state = State.BUSY if clock.now_s < busy_until_s else State.QUIET
        return [*jobs, Status(1, phases[-1].pause, state, clock.now_s, joined_s=-60.0)]

    monkeypatch.setattr(handover, "time", SimpleNamespace(monotonic=lambda: clock.now_s, sleep=sleep))
    assert handover.Exit(1, statuses, phases.append).run()
    first_served_s = connecting_s - 0.1
    assert max(first_served_s, busy_until_s) <= clock.now_s <= busy_until_s + 2 * connecting_s + 0.1


@pytest.mark.parametrize("obstacle", ["pin", "advisory lock", "suspended process"])
def test_others_continue_while_the_holder_waits(path, obstacle, monkeypatch):
    monkeypatch.setattr(handover, "SILENT_S", 15.0)
    with ExitStack() as stores, ThreadPoolExecutor(1) as pool, ExitStack() as stack:
        holder, owner, other = (stores.enter_context(crescando.open(path, shared=True)) for _ in range(3))
        if obstacle == "pin":
            stack.enter_context(owner.pin("counters"))
        elif obstacle == "advisory lock":
            runner, locks = stack.enter_context(asyncio.Runner()), owner.advisory_locks()
            runner.run(locks.acquire((1,)))
            stack.callback(lambda: runner.run(locks.release((1,))))
        else:
            code = "import crescando, os, sys, time\nstore = crescando.open(sys.argv[1], shared=True)\n"
            code += f"time.sleep(1)\nos.kill(os.getpid(), {signal.SIGSTOP})"
            child = stack.enter_context(subprocess.Popen([sys.executable, "-c", code, str(path)]))
            stack.callback(child.kill)
            os.waitpid(child.pid, os.WUNTRACED)
        closing = pool.submit(holder.close)
        wait_until(lambda: other.cluster._participant._phase.stage == Stage.DELAYED)
        with crescando.open(path, shared=True) as newcomer:
            for store in owner, other, newcomer:
                store.sql(INCREMENT)
        assert not closing.done()
        stack.close()
        closing.result()
        assert value(other, "SELECT sum(n) FROM counters") == 3


@pytest.mark.parametrize("request_name", ["KeepPin", "FetchPinned"])
def test_a_backup_begins_again_with_the_successor(path, tmp_path, request_name):
    code = f"""
from crescando.roles.storage.core import Storage
handle = Storage.on_message
def dying(core, peer, message, now_s):
    is_fatal = type(getattr(message, "question", None)).__name__ == {request_name!r}
    os._exit(0) if is_fatal else handle(core, peer, message, now_s)
Storage.on_message = dying
print("ready", flush=True)
sys.stdin.readline()
"""
    with holder_process(path) as holder, crescando.open(path, shared=True) as store:
        instruct(holder, code)
        assert crescando.backup(store, tmp_path / "backup").rows["counters"] == 3
        assert store.cluster.is_holder


def test_vacuum_begins_again_with_the_successor(path):
    code = """
from crescando.roles.storage.vacuum import VacuumJob
VacuumJob.advance = lambda *_: os._exit(0)
print("ready", flush=True)
sys.stdin.readline()
"""
    with holder_process(path) as holder, crescando.open(path, shared=True) as store:
        instruct(holder, code)
        store.sql("VACUUM")
        assert store.cluster.is_holder
