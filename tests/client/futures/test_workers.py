"""The reuse of worker threads, and their end."""

import subprocess
import sys
import threading
from concurrent.futures import Future

import pytest

from crescando.client.futures import workers
from crescando.client.futures.workers import SPARES, WorkerPool

PROGRAM = """
import time
from concurrent.futures import Future
import numpy as np
from crescando.client.futures.workers import WorkerPool
import crescando
crescando.open().close()
def work():
    values, end = np.arange(20000), time.monotonic() + 0.3
    while time.monotonic() < end:
        np.unique(values)
    print("finished")
WorkerPool(1, "busy", is_daemon=True).submit(Future(), work)
time.sleep(.1)
"""


@pytest.mark.slow
def test_a_daemon_worker_in_native_code_does_not_abort_the_exit():
    done = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, timeout=60)

    assert (done.returncode, done.stdout, done.stderr) == (0, "finished\n", "")


def test_a_sequential_pool_of_a_server_keeps_its_thread_for_the_next_function(monkeypatch):
    monkeypatch.setattr(workers, "LINGER_S", 60)
    pool = WorkerPool(1, "script")
    SPARES.keep_for(owner := object())
    try:
        pool.submit(first := Future(), threading.current_thread)
        (thread := first.result(30)).join(0.1)
        assert thread.is_alive()
        pool.submit(second := Future(), threading.current_thread)
        assert second.result(30) is thread
        pool.submit(Future(), lambda: monkeypatch.setattr(workers, "LINGER_S", 0))
        thread.join(30)
        assert not thread.is_alive()
    finally:
        SPARES.release(owner)


def test_pools_reuse_threads_until_their_owner_releases_them():
    def thread_of(name):
        WorkerPool(1, name, is_daemon=True).submit(future := Future(), threading.current_thread)
        thread = future.result(30)
        for _ in range(3000):
            if thread.name != name:
                break
            thread.join(0.01)
        return thread

    SPARES.keep_for(owner := object())
    try:
        thread = thread_of("first")
        assert thread_of("second") is thread
    finally:
        SPARES.release(owner)
    thread.join(30)
    assert not thread.is_alive()
