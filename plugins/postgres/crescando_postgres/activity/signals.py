"""``pg_cancel_backend`` and ``pg_terminate_backend``. Importing this module registers them."""

import asyncio
from functools import partial
from time import monotonic

from crescando.types import ProcessId
from crescando_postgres import messages
from crescando_postgres.access.roles import roles_of
from crescando_postgres.activity.backends import Backend
from crescando_postgres.activity.peers import Signal
from crescando_postgres.catalog.overloads import FUNCTIONS
from crescando_postgres.errors import PgError
from crescando_postgres.session.state import SessionState

_POLL_S = 0.01


@FUNCTIONS.define("pg_cancel_backend", "int4 -> bool", is_volatile=True, is_destructive=True)
def _cancel(session: SessionState, pid: int) -> bool:
    return _signal(session, Signal("cancel", pid), 0)


@FUNCTIONS.define("pg_terminate_backend", "int4 int8? -> bool", is_volatile=True, is_destructive=True)
def _terminate(session: SessionState, pid: int, timeout_ms: int = 0) -> bool:
    if timeout_ms < 0:
        raise PgError("22003", '"timeout" must not be negative')
    return _signal(session, Signal("terminate", pid), timeout_ms)


def _signal(session: SessionState, signal: Signal, timeout_ms: int) -> bool:
    pid = signal.pid
    session.interrupts.check()
    if (backend := session.peers.find(pid)) is not None:
        role, client = backend.role, None
    elif (listed := session.all_sessions.get(pid)) is not None and listed.client != session.peers.client:
        role, client = listed.record.role, listed.client
    else:
        return session.locks.call(_fail(session, _not_found(pid)))
    if not roles_of(session.store.schemas()).may_signal(session.guard.role, role):
        action = "terminate" if signal.action == "terminate" else "cancel the statement of"
        raise PgError(
            "42501",
            f"permission denied to {action} process {pid}",
            hint="This needs its role or pg_signal_backend, and a superuser if its role is one.",
        )
    if backend is not None and pid == session.pid:  # The query's other rows come first.
        session.waits.append(partial(_signal_self, signal, backend))
        return True
    return session.locks.call(_send(session, signal, client, timeout_ms))


async def _signal_self(signal: Signal, backend: Backend) -> None:
    signal.apply(backend)


async def _send(session: SessionState, signal: Signal, client: ProcessId | None, timeout_ms: int) -> bool:
    pid, peers = signal.pid, session.peers
    session.interrupts.check()
    exists = await peers.send(signal, client)
    if exists is None:
        return await _fail(session, f"could not send signal to process {pid}: its server is not responding")
    if not exists:
        return await _fail(session, _not_found(pid))
    end_s = monotonic() + timeout_ms / 1000
    while timeout_ms and await peers.send(Signal("probe", pid), client) is not False:
        if monotonic() > end_s:
            message = f"backend with PID {pid} did not terminate within {timeout_ms} milliseconds"
            return await _fail(session, message)
        await asyncio.sleep(_POLL_S)
        session.interrupts.check()
    return True


def _not_found(pid: int) -> str:
    return f"PID {pid} is not a PostgreSQL backend process"


async def _fail(session: SessionState, message: str) -> bool:
    """Send a warning, which only the loop may do, and return the result of a failed call."""
    if own := session.backends.get(session.pid):
        own.output.write(messages.notice_response(PgError("01000", message, severity="WARNING")))
    return False
