"""Run the application's log handlers outside the store's threads.

A handler may be slow, write to a store, or wait for its lock while another thread does so. The store's
threads therefore queue their records for a thread that exists only while there are any.
"""

import atexit
import logging
import os
import threading
import traceback
from collections import deque

from crescando.common.threads import cannot_wait, holds_mutex, in_one_step, is_own_thread, this_thread

RECORDS_MAX = 10_000
"""Queued records beyond which further ones are only counted."""

FLUSH_S = 2.0
"""How long `flush_logs` waits for slow handlers."""

_THREAD = "crescando-log"


class _Relay:
    """Passes records to their loggers' handlers, in order."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        """Forget the thread and the records, which a forked process leaves to its parent."""
        self._records: deque[logging.LogRecord] = deque()
        self._n_dropped = 0
        self._running = threading.Lock()
        """Held on behalf of the thread that empties the queue."""
        self._handling: int | None = None

    def filter(self, record: logging.LogRecord) -> bool:
        """Return whether this thread may handle a record, and queue it otherwise."""
        if threading.get_ident() == self._handling or not (is_own_thread() or holds_mutex()):
            return True
        if len(self._records) < RECORDS_MAX:
            self._records.append(record)
        else:
            self._n_dropped += 1
        this_thread.has_queued_logs = True
        in_one_step(self._start)
        return False

    def _start(self) -> None:
        if self._records and self._running.acquire(blocking=False):
            try:
                threading.Thread(target=self._run, name=_THREAD, daemon=True).start()
            except RuntimeError:  # From Python 3.12, an exit handler cannot start threads.
                self._run()

    def _run(self) -> None:
        self._handling = threading.get_ident()
        try:
            while self._records:
                _handle(self._records.popleft())
            n_dropped, self._n_dropped = self._n_dropped, 0
            if n_dropped:
                logging.getLogger("crescando").warning(
                    "%d log records were dropped, because the log handlers are too slow", n_dropped
                )
        finally:
            self._handling = None
            self._running.release()
            self._start()

    def flush(self) -> None:
        """Wait briefly until the queued records have been handled."""
        if self._running.locked() and threading.get_ident() != self._handling and not cannot_wait():
            in_one_step(self._await_thread)

    def _await_thread(self) -> None:
        if self._running.acquire(timeout=FLUSH_S):
            self._running.release()
            self._start()


def _handle(record: logging.LogRecord) -> None:
    try:
        logging.getLogger(record.name).handle(record)
    except Exception:  # noqa: BLE001  # No caller could receive a handler's error.
        traceback.print_exc()


_relay = _Relay()
flush_logs = atexit.register(_relay.flush)
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_relay.reset)


def get_logger(name: str) -> logging.Logger:
    """Return a logger that the store's threads can use."""
    logger = logging.getLogger(name)
    logger.addFilter(_relay)
    return logger


LINE_FORMAT = "%(asctime)s %(levelname)s %(name)s: %(message)s"
"""The format of the lines that a node logs."""
