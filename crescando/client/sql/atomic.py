"""Runs a SQL write that could fail half way so that it changes all its rows or none.

It is sent as a guarded write. Only after an abort does the client look for the cause.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any

from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.guarded import guarded_write, send_guarded
from crescando.client.futures.waiting import wait
from crescando.client.serializable.retry import BACKOFF_MAX_S, BACKOFF_S, retrying
from crescando.client.sql.infallible import may_reject
from crescando.client.sql.rejections import Rejections, writes_of
from crescando.client.sql.running import StatementRun
from crescando.errors import ConflictError
from crescando.protocol.requests import Request, WriteOutcome


def can_guard(dispatcher: Dispatcher, request: Request) -> bool:
    """Return False if a write may reject a row that an earlier write of the same statement has changed."""
    has_inserted = False
    for write in writes_of(request):
        if write.shape.columns:
            has_inserted = True
        elif has_inserted and may_reject(dispatcher, write):
            return False
    return True


def run_guarded(run: StatementRun, request: Request, rejections: Rejections) -> WriteOutcome:
    """Send a write until it commits, or raise the error that makes it abort."""
    dispatcher = run.dispatcher
    commit = guarded_write(rejections.guards, writes_of(request), dispatcher.backend.request_bytes_max)
    pause_s, patience_s = BACKOFF_S, dispatcher.timeout_s
    while True:
        conflict = None
        if not rejections.is_certain:
            run.check()
            steps = send_guarded(dispatcher, commit)
            try:
                return wait(steps, run.left_s, what="the statement", flush=dispatcher.backend.flush)
            except ConflictError as error:
                conflict, run.may_change = error, False
        if (failure := rejections.error(run)) is not None:
            raise failure
        # The offending rows are gone, or the abort had a transient cause such as a sealed load.
        if pause_s >= min(patience_s, run.left_s):
            raise ConflictError(f"the statement had no effect: {conflict}")
        time.sleep(pause_s)
        pause_s, patience_s = min(2 * pause_s, BACKOFF_MAX_S), patience_s - pause_s


def run_in_transaction(run: StatementRun, write: Callable[[Dispatcher], Any]) -> Any:
    """Run a write that guards cannot cover in a transaction of its own, which reads the rows of its keys."""

    def attempt(dispatcher: Dispatcher) -> Any:
        run.check()
        return write(dispatcher)

    return retrying(run.dispatcher, attempt, run.left_s)
