"""The thread that runs administrative jobs one at a time and polls moves between them.

Planning blocks for up to seconds, so it can run neither in the event loop nor in the caller's thread.
"""

import threading
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any

from crescando.common.logs import get_logger
from crescando.common.threads import Condition, Future, in_one_step
from crescando.errors import ClosedError

logger = get_logger(__name__)

Job = Callable[[], Any]


class Worker:
    """A job queue whose thread runs only while it has work.

    `poll` runs after each job and returns the delay until its next call, or None to wait for a job.
    `on_error` receives its exceptions, so that waiting callers can be failed.
    """

    def __init__(self, poll: Callable[[], float | None], on_error: Callable[[Exception], object]) -> None:
        self._poll = poll
        self._on_error = on_error
        self._jobs: deque[tuple[Job, Future[Any]]] = deque()
        self._changed = Condition()
        self._thread: threading.Thread | None = None
        self._is_closed = False

    def submit(self, job: Job) -> Future[Any]:
        """Queue a job; raises `ClosedError` after `close`."""
        future: Future[Any] = Future()
        in_one_step(partial(self._append, job, future))
        return future

    def _append(self, job: Job, future: Future[Any]) -> None:
        with self._changed:
            if self._is_closed:
                raise ClosedError("the store is closed")
            self._jobs.append((job, future))
            if self._thread is None:
                self._thread = threading.Thread(
                    target=self._run, name="crescando-administration", daemon=True
                )
                self._thread.start()
            self._changed.notify()

    def close(self, timeout_s: float) -> None:
        """Stop the thread; queued jobs fail with `ClosedError`."""
        with self._changed:
            self._is_closed = True
            self._changed.notify()
            thread = self._thread
        if thread is not None and thread is not threading.current_thread():
            thread.join(timeout_s)

    def _run(self) -> None:
        delay_s: float | None = None
        while True:
            with self._changed:
                if not self._jobs and delay_s is None:
                    self._thread = None  # An idle thread would keep an unused store open.
                    return
                if not self._jobs and not self._is_closed:
                    self._changed.wait(delay_s)
                if self._is_closed:
                    left, self._jobs = self._jobs, deque()
                    break
                job, future = self._jobs.popleft() if self._jobs else (None, None)
            if job is not None and future is not None:
                try:
                    future.set_result(job())
                except BaseException as error:  # noqa: BLE001  # Re-raised in the caller.
                    future.set_exception(error)
            try:
                delay_s = self._poll()
            except Exception as error:  # The thread must survive any error.
                logger.error("could not poll the changes in progress: %r", error, exc_info=error)
                self._on_error(error)
                delay_s = None
        for _, future in left:
            future.set_exception(ClosedError("the store was closed before the request completed"))
