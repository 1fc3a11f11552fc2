"""The event loop thread."""

import subprocess
import sys
from concurrent.futures import Future
from contextvars import ContextVar

import pytest

from crescando.composition.runtime.loop import LoopThread

SCRIPT = """
import os
from crescando.composition.runtime.loop import LoopThread
os.close(0)
loop = LoopThread("test")
print(loop.call(lambda: 6 * 7, 60))
loop.stop(60)
"""


@pytest.mark.slow
def test_a_loop_runs_and_stops_without_standard_input():
    done = subprocess.run([sys.executable, "-c", SCRIPT], capture_output=True, timeout=180, check=True)
    assert done.stdout.strip() == b"42"


def test_callbacks_and_timers_do_not_keep_the_context_of_their_caller():
    variable = ContextVar("variable", default="empty")
    loop, soon, later = LoopThread("test"), Future(), Future()

    def schedule():
        variable.set("of a task")
        loop.scheduler.call_soon(lambda: soon.set_result(variable.get()))
        loop.scheduler.call_at(0.0, lambda: later.set_result(variable.get()))

    token = variable.set("of a statement")
    try:
        assert loop.call(variable.get, 60) == "empty"
        loop.loop.call_soon_threadsafe(schedule)
        assert (soon.result(60), later.result(60)) == ("empty", "empty")
    finally:
        variable.reset(token)
        loop.stop(60)
