"""An interrupted query does not keep its program from ending."""

import subprocess
import sys

PROGRAM = """
from contextlib import suppress
from unittest.mock import patch
from crescando.query.execute.analytic import Cancellation, query
with patch.object(query.WorkerPool, "submit", side_effect=KeyboardInterrupt), suppress(KeyboardInterrupt):
    query.run_interruptibly(print, 60, Cancellation())
"""


def test_an_interrupt_before_the_thread_starts():
    assert subprocess.run([sys.executable, "-c", PROGRAM], timeout=60).returncode == 0
