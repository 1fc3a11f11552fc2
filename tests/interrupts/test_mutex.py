"""A real signal never leaves a mutex held."""

import subprocess
import sys

PROGRAM = """
import signal
from crescando.common.threads import Condition, Mutex

def spin(lock):
    while True:
        with lock:
            pass

signal.signal(signal.SIGALRM, signal.default_int_handler)
for kind in Mutex, Condition:
    n_held = 0
    for _ in range(500):
        lock = kind()
        try:
            signal.setitimer(signal.ITIMER_REAL, 0.0002)
            spin(lock)
        except KeyboardInterrupt:
            n_held += lock._is_owned()
    print(n_held)
"""


def test_a_signal_at_the_start_of_a_with_block_leaves_the_lock_free():
    """On Python 3.14, a built-in lock stays held after more than half of these signals."""
    printed = subprocess.check_output([sys.executable, "-c", PROGRAM], text=True, timeout=120)

    assert printed.split() == ["0", "0"]
