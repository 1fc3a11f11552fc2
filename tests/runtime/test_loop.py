"""The event loop thread."""

import subprocess
import sys

SCRIPT = """
import os
from crescando.runtime.loop import LoopThread
os.close(0)
loop = LoopThread("test")
print(loop.call(lambda: 6 * 7, 60))
loop.stop(60)
"""


def test_a_loop_runs_and_stops_without_standard_input():
    done = subprocess.run([sys.executable, "-c", SCRIPT], capture_output=True, timeout=180, check=True)
    assert done.stdout.strip() == b"42"
