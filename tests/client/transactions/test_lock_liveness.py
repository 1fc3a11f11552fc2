"""Questions between clients always end, long ones go in parts, and long waits are logged."""

import asyncio
import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict
from queue import SimpleQueue
from subprocess import PIPE, Popen

import pytest

import crescando
from crescando.certificates import Authority
from crescando.client.futures.waiting import block, wait
from crescando.client.locks import foreign, long_waits, questions
from crescando.client.locks.locker import Locker
from crescando.client.locks.requester import LockSettings
from crescando.client.locks.table import LockTable
from crescando.errors import ClosedError, LockNotAvailableError, OperationError
from tests.cluster.nodes.clusters import until
from tests.scale import full_only

WAIT_S = 60


@pytest.fixture
def pair():
    with crescando.open() as store, store.session("other") as other:
        store.sql("CREATE TABLE t (id INT PRIMARY KEY, n INT)")
        store.sql("INSERT INTO t SELECT i, 0 FROM generate_series(1, 100) AS s (i)")
        for each in store, other:
            result_of(locks_of(each).questions.list_waits())  # It begins a session with the manager.
        yield store, other


def locks_of(session):
    return LockTable.of(session._dispatcher)


def result_of(promise):
    assert block(promise, WAIT_S)
    return promise.result()


def ask(pair, responder):
    asker, answerer = map(locks_of, pair)
    answerer.questions.responders["test"] = responder
    return asker.questions.ask("test", b"", [answerer.backend.process])


def fail_at_once(question, reply):
    raise TypeError("unhashable")


@pytest.mark.parametrize("is_later", [False, True])
def test_the_error_of_a_responder_reaches_the_asker(pair, is_later):
    state = locks_of(pair[1])

    def steps():
        yield state.pause()
        raise TypeError("unhashable")

    asked = ask(
        pair, (lambda _, reply: state.run_in_turns(reply.after(steps()))) if is_later else fail_at_once
    )
    with pytest.raises(OperationError, match=r"could not report its locks \(TypeError: unhashable\)"):
        result_of(asked)
    assert list(result_of(ask(pair, lambda _, reply: reply(b"well"))).values()) == [b"well"]


def test_a_question_outlasts_its_checks_and_ends_with_its_responder(pair, monkeypatch):
    monkeypatch.setattr(questions, "CHECK_S", 0.001)
    received = SimpleQueue()
    asked = ask(pair, lambda _, reply: received.put(reply))
    received.get(timeout=WAIT_S)
    assert not block(asked, 0.05)
    pair[1].close()
    assert result_of(asked) == {}


def test_a_question_fails_when_its_asker_closes(pair):
    received = SimpleQueue()
    asked = ask(pair[::-1], lambda _, reply: received.put(reply))
    received.get(timeout=WAIT_S)
    pair[1].close()
    with pytest.raises(ClosedError):
        result_of(asked)


@pytest.mark.parametrize("reconnecting", [0, 1])
def test_a_question_is_repeated_in_a_new_session(pair, reconnecting):
    received = SimpleQueue()
    asked = ask(pair, lambda _, reply: received.put(reply))
    received.get(timeout=WAIT_S)
    backend = locks_of(pair[reconnecting]).backend
    backend.core.locks.is_new = True
    backend.flush_locks()
    received.get(timeout=WAIT_S)(b"again")
    assert list(result_of(asked).values()) == [b"again"]


def test_many_locks_stay_exclusive_and_are_listed_in_parts(pair, monkeypatch):
    monkeypatch.setattr("crescando.locking.delegate.LISTED_MAX", 10)
    monkeypatch.setattr(foreign, "_PART_NAMES", 16)
    sizes, encode = [], foreign.encode
    holders = [pair[0].begin(locks=True) for _ in range(4)]
    for number, each in enumerate(holders):
        each.sql("SELECT id FROM t WHERE id % 5 = ? FOR UPDATE", [number])
    with pair[1].begin(locks=True) as other:
        with pytest.raises(LockNotAvailableError):
            other.sql("SELECT id FROM t WHERE id = 1 FOR UPDATE NOWAIT")
        assert len(other.sql("SELECT id FROM t FOR UPDATE SKIP LOCKED").rows()) == 20
    monkeypatch.setattr(foreign, "encode", lambda x: sizes.append(len(getattr(x, "locks", ()))) or encode(x))
    asker = Locker(locks_of(pair[1]), LockSettings())
    locks = wait(foreign.locks_of_others(asker, pair[0].schemas()["t"].id), WAIT_S, what="the locks")
    assert sorted(name[2][0] for name in locks) == [each for each in range(1, 101) if each % 5 != 4]
    assert 0 < max(sizes) <= 16


def test_a_large_rollback_to_a_savepoint_keeps_the_earlier_locks(pair, monkeypatch):
    monkeypatch.setattr("crescando.locking.delegate.LISTED_MAX", 10)
    with pair[0].begin(locks=True) as holder, pair[1].begin(locks=True) as other:
        other.sql("SELECT id FROM t WHERE id = 100 FOR UPDATE")
        holder.sql("SELECT id FROM t WHERE id = 1 FOR UPDATE")
        holder.sql("SAVEPOINT s")
        holder.sql("SELECT id FROM t WHERE id < 100 FOR UPDATE")
        holder.sql("ROLLBACK TO s")
        assert other.sql("SELECT id FROM t ORDER BY id FOR UPDATE SKIP LOCKED").rows()[:2] == [(2,), (3,)]


def test_a_commit_releases_many_locks_in_parts(pair, monkeypatch):
    monkeypatch.setattr("crescando.client.locks.locker.RELEASED_MAX", 7)
    with pair[0].begin(locks=True) as holder:
        holder.sql("SELECT id FROM t FOR UPDATE")
        holder.sql("UPDATE t SET n = 1 WHERE id = 100")
    with pair[1].begin(locks=True) as other:
        assert other.sql("SELECT n FROM t ORDER BY id FOR UPDATE").rows()[-2:] == [(0,), (1,)]
    until(lambda: not locks_of(pair[0]).queues.name_holders, "no lock is left")


HOLDER = """
import asyncio, sys, crescando
async def hold():
    locks = store.advisory_locks()
    await locks.acquire((7,))
    while True:
        print(locks.is_lost, flush=True)
        input()
store = crescando.connect(sys.argv[1], tls=sys.argv[2])
asyncio.run(hold())
"""


@full_only
def test_a_paused_process_keeps_its_advisory_lock_until_it_is_killed(pair, tmp_path):
    def is_free():
        return runner.run(locks.try_acquire((7,)))

    Authority.create(tmp_path).issue("client/app")
    command = [sys.executable, "-c", HOLDER, pair[0].serve(tls=tmp_path), tmp_path]
    locks = pair[0].advisory_locks()
    with Popen(command, stdin=PIPE, stdout=PIPE, bufsize=0) as child, asyncio.Runner() as runner:
        try:
            assert child.stdout.readline() == b"False\n"
            child.send_signal(signal.SIGSTOP)
            assert not is_free()  # It waits until the manager has given up on the holder.
            child.send_signal(signal.SIGCONT)
            child.stdin.write(b"\n")
            assert (child.stdout.readline(), is_free()) == (b"False\n", False)
            child.send_signal(signal.SIGSTOP)
        finally:
            child.kill()
        until(is_free, "the lock is free")


@pytest.mark.parametrize("is_fenced", [False, True])
def test_a_long_wait_is_logged_once(pair, monkeypatch, caplog, is_fenced):
    store, checks, log = pair[0], [], long_waits.log_long_waits
    store.sql("INSERT INTO t SELECT i, 0 FROM generate_series(101, ?) AS s (i)", [20_000 * is_fenced])
    monkeypatch.setattr(long_waits, "LONG_WAIT_S", 0.2)
    monkeypatch.setattr("crescando.client.locks.table.log_long_waits", lambda *x: checks.append(log(*x)))
    lock = "a large write or DDL on" if is_fenced else "a row of"
    expected = f"has waited 0.2 s for {lock} table 't', held by a transaction of thread 'MainThread'"
    waiter = store.subsession()
    waiter.locking.is_default = not is_fenced
    with ThreadPoolExecutor(1) as pool, store.begin(locks=not is_fenced) as holder:
        holder.sql("UPDATE t SET n = n + 1")
        waiting = pool.submit(waiter.sql, "UPDATE t SET n = n + 1 WHERE id = 1")
        until(lambda: any(expected in each for each in caplog.messages), "the wait is logged")
        checks.clear()
        until(lambda: len(checks) >= 2, "the waits are checked again")
        assert sum(expected in each for each in caplog.messages) == 1
    assert waiting.result().affected == 1


def test_lock_settings_are_a_dataclass():
    assert asdict(LockSettings()) == {"is_default": False, "timeout_s": 0.0}
