"""Worker threads at the end of a program."""

import subprocess
import sys

PROGRAM = """
import time
from concurrent.futures import Future
import numpy as np
from crescando.client.futures.workers import WorkerPool
def work():
    values, end = np.arange(20000), time.monotonic() + 0.3
    while time.monotonic() < end:
        np.unique(values)
    print("finished")
WorkerPool(1, "busy", is_daemon=True).submit(Future(), work)
time.sleep(.1)
"""


def test_a_daemon_worker_in_native_code_does_not_abort_the_exit():
    done = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, timeout=60)

    assert (done.returncode, done.stdout, done.stderr) == (0, "finished\n", "")
