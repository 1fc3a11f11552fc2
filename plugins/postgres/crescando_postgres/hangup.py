"""The command's SIGHUP handler.

Importing this module installs it, so that the signal cannot end the process while the larger modules load.
"""

import signal
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from queue import SimpleQueue

# Unlike an Event, this queue is safe in a handler that another signal interrupts.
_requests: SimpleQueue[bool] = SimpleQueue()

if sys.platform != "win32" and threading.current_thread() is threading.main_thread():
    signal.signal(signal.SIGHUP, lambda *_: _requests.put(True))


@contextmanager
def handled_by(reload: Callable[[], object]) -> Iterator[None]:
    """Call `reload` now if a signal has arrived, and in a thread for each later one."""

    def run() -> None:
        while _requests.get():
            reload()

    if [_requests.get() for _ in range(_requests.qsize())]:
        reload()
    thread = threading.Thread(target=run, name="crescando-postgres-reload", daemon=True)
    thread.start()
    try:
        yield
    finally:
        _requests.put(False)
        thread.join()
