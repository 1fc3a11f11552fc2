"""``pg_cancel_backend`` and ``pg_terminate_backend``. Importing this module registers them."""

from __future__ import annotations

import asyncio
from functools import partial
from time import monotonic

from crescando_postgres import messages
from crescando_postgres.access.roles import roles_of
from crescando_postgres.activity.backends import Backend
from crescando_postgres.catalog.overloads import FUNCTIONS
from crescando_postgres.errors import PgError
from crescando_postgres.session.state import SessionState

_POLL_S = 0.005


@FUNCTIONS.define("pg_cancel_backend", "int4 -> bool", is_volatile=True, is_destructive=True)
def _cancel(session: SessionState, pid: int) -> bool:
    return session.locks.call(_signal(session, pid, False, 0))


@FUNCTIONS.define("pg_terminate_backend", "int4 int8? -> bool", is_volatile=True, is_destructive=True)
def _terminate(session: SessionState, pid: int, timeout_ms: int = 0) -> bool:
    if timeout_ms < 0:
        raise PgError("22003", '"timeout" must not be negative')
    return session.locks.call(_signal(session, pid, True, timeout_ms))


async def _signal(session: SessionState, pid: int, terminates: bool, timeout_ms: int) -> bool:
    backends, interrupts = session.backends, session.interrupts
    interrupts.check()
    if (target := backends.get(pid)) is None:
        _warn(session, f"PID {pid} is not a PostgreSQL backend process")
        return False
    if not roles_of(session.store.schemas()).may_signal(session.guard.role, target.role):
        raise PgError(
            "42501",
            f"permission denied to {'terminate' if terminates else 'cancel the statement of'} process {pid}",
            hint="This needs its role or pg_signal_backend, and a superuser if its role is one.",
        )
    if pid == session.pid:  # The query's other rows come first.
        session.waits.append(partial(_send, target, terminates))
        return True
    await _send(target, terminates)
    end_s = monotonic() + timeout_ms / 1000
    while timeout_ms and backends.get(pid) is target:
        if monotonic() > end_s:
            _warn(session, f"backend with PID {pid} did not terminate within {timeout_ms} milliseconds")
            return False
        await asyncio.sleep(_POLL_S)
        interrupts.check()
    return True


async def _send(target: Backend, terminates: bool) -> None:
    if terminates:
        target.terminate(PgError("57P01", "terminating connection due to administrator command"))
    else:
        target.cancel()


def _warn(session: SessionState, message: str) -> None:
    if own := session.backends.get(session.pid):
        own.output.write(messages.notice_response(PgError("01000", message, severity="WARNING")))
